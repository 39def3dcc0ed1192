//! Every server flag, environment variable and configuration key of release 0.1.0 still works.

use ticketing_testkit::certificates::Authority;

use crate::support::{Evidence, stderr, ticketing};

/// The name, a valid value and an invalid value of each option, in TOML syntax.
const OPTIONS: [(&str, &str, &str); 16] = [
    ("listen", "['127.0.0.1:0']", "['x']"),
    ("token-file", "'secret'", "'missing'"),
    ("tls-cert", "'cert'", "'missing'"),
    ("tls-key", "'key'", "'missing'"),
    ("allow-no-token", "true", "7"),
    ("state-dir", "'state'", "'missing/state'"),
    ("first-token", "5", "0"),
    ("max-connections", "5", "0"),
    ("max-unauthenticated", "5", "0"),
    ("max-keys", "5", "0"),
    ("max-acquires", "5", "0"),
    ("max-waiters", "5", "0"),
    ("max-waiters-per-key", "5", "0"),
    ("max-acquires-per-connection", "5", "0"),
    ("log-format", "'json'", "'x'"),
    ("log-level", "'debug'", "'x'"),
];

#[test]
fn options_of_0_1_0_are_read_from_every_source() {
    let files = Evidence::new();
    let identity = Authority::new("own").identity(&["127.0.0.1"]);
    files.write("cert", identity.certificate);
    files.write("key", identity.key);
    files.write("secret", "sixteen bytes or more");
    for source in ["flag", "variable", "file"] {
        // Rejecting an invalid value shows that the option is not ignored.
        for broken in OPTIONS.iter().map(|&(name, ..)| Some(name)).chain([None]) {
            let (mut command, mut file) = (ticketing("serve"), String::new());
            for (name, valid, invalid) in OPTIONS {
                let value = if broken == Some(name) { invalid } else { valid };
                let plain = value.trim_matches(['[', ']', '\'']);
                let variable = format!("TICKETING_{}", name.replace('-', "_").to_uppercase());
                match source {
                    "flag" => _ = command.arg(format!("--{name}={plain}")),
                    "variable" => _ = command.env(variable, plain),
                    _ => file.extend([name, " = ", value, "\n"]),
                }
            }
            command.env("TICKETING_CONFIG", files.write("config.toml", file)).current_dir(files.path(""));
            let output = command.arg("--check-config").output().expect("started");
            assert_eq!(output.status.success(), broken.is_none(), "{source} {broken:?}: {}", stderr(&output));
        }
    }
}
