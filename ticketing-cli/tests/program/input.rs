//! Files, flags and keys as people type them.

use std::process::Output;

use crate::operate::AdminServer;
use crate::support::{Evidence, Wire, in_memory_by_default, stderr, stdout, ticketing};

const TOKEN: &str = "sixteen bytes or more";

#[track_caller]
pub(crate) fn assert_exit(output: &Output, code: i32, message: &str) {
    assert!(output.status.code() == Some(code) && stderr(output).contains(message), "{output:?}");
}

pub(crate) fn check_config(arguments: &[&str]) -> Output {
    in_memory_by_default(ticketing("serve").arg("--check-config").args(arguments))
        .output()
        .expect("it starts")
}

#[test]
fn admin_tokens_match_whatever_an_editor_added_on_either_side() {
    let files = Evidence::new();
    let forms = ["{}", "{} \n", "{}\r\n\r\n", "\u{feff}{}", "\n {}"].map(|form| form.replace("{}", TOKEN));
    for ours in &forms {
        let fixture = AdminServer::start(&["--admin-token-file", &files.write("server", ours)]);
        for theirs in &forms {
            assert_exit(
                &fixture.run(&["status", "--admin-token-file", &files.write("client", theirs)]),
                0,
                "",
            );
        }
    }
}

#[test]
fn an_unusable_admin_token_prevents_the_start() {
    let files = Evidence::new();
    for (content, cause) in [
        (&b"first line\nsecond line\n"[..], "contains a newline"),
        (b"\xff\xfea\0b\0", "UTF-16"),
        (&[b' '; 20], "is blank"),
        (b"short               ", "too short"),
    ] {
        assert_exit(
            &check_config(&["--admin", "0", "--admin-token-file", &files.write("token", content)]),
            64,
            cause,
        );
    }
}

#[test]
fn a_secret_keeps_its_invisible_bytes_and_the_server_names_them() {
    let files = Evidence::new();
    for (secret, hint) in
        [(format!("\u{feff}{TOKEN}"), "byte order mark"), (format!("{TOKEN} "), "ends with whitespace")]
    {
        let arguments = ["--secret-file", &files.write("secret", &secret)];
        assert_exit(&check_config(&arguments), 0, hint);
        let fixture = AdminServer::start(&arguments);
        Wire::connect(&fixture.server.address(), secret.as_bytes()).peer.acquire(0, 9, 1, "k");
    }
}

#[test]
fn endless_files_are_rejected() {
    for flags in [&["--config"][..], &["--node", "1", "--cluster"], &["--credentials-file"]] {
        assert_exit(&check_config(&[flags, &["/dev/zero"]].concat()), 64, "larger than 1048576 bytes");
    }
}

#[test]
fn the_configuration_file_accepts_a_bom_units_and_upper_case() {
    let files = Evidence::new();
    let text = "\u{feff}log-level = 'INFO'\r\nt2-max-lease = '2m'\r\nadmin = 'http://127.0.0.1:5226/'\r\n";
    assert_exit(&check_config(&["--in-memory", "--config", &files.write("serve.toml", text)]), 0, "");
}

#[test]
fn a_secret_file_passed_as_configuration_is_not_quoted() {
    let files = Evidence::new();
    let output = check_config(&["--config", &files.write("secret", "c2VjcmV0IHNlY3JldCBzZWNyZXQ=\n")]);
    assert_exit(&output, 64, "line 1");
    assert!(!stderr(&output).contains("c2Vj"), "{output:?}");
}

#[test]
fn the_check_finds_overlapping_addresses() {
    assert_exit(&check_config(&["--admin", "5225"]), 71, "overlap");
    assert_exit(&check_config(&["--listen", "0.0.0.0:7,127.0.0.1:7", "--allow-no-secret"]), 71, "overlap");
    assert_exit(&check_config(&["--listen", "0.0.0.0:7,[::]:7", "--allow-no-secret"]), 0, "");
}

#[test]
fn the_admin_address_may_be_a_url() {
    let fixture = AdminServer::start(&[]);
    for (url, flag, code, message) in [
        ("http://{}/", "--json", 0, ""),
        ("https://{}", "--tls=false", 64, "conflicts"),
        ("http://{}/metrics", "--json", 64, "without a path"),
    ] {
        let output = ticketing("status").args(["--admin", &url.replace("{}", &fixture.admin), flag]).output();
        assert_exit(&output.expect("it starts"), code, message);
    }
}

#[test]
fn show_and_break_accept_the_keys_that_list_prints() {
    let fixture = AdminServer::start(&[]);
    let mut holder = Wire::connect(&fixture.server.address(), b"").peer;
    let unchanged = ["हिन्दी", ".", "..", "-x", r"a\b", "a/break", "%2e+?#"].map(|key| (key, key));
    let escaped = [("a\u{202e}\t", r"a\u{202e}\u{9}"), (r"a\u{9}", r"a\u{5c}u{9}")];
    for (key, printed) in unchanged.into_iter().chain(escaped) {
        let token = holder.acquire(0, 99, 1, key).to_string();
        let listed = stdout(&fixture.run(&["locks", "list", &format!("--prefix={printed}")]));
        assert_eq!(listed.split_whitespace().last(), Some(printed));
        for (command, key) in
            [(&["show"][..], printed), (&["show", "--literal"], key), (&["break", "-y"], printed)]
        {
            let output =
                ticketing("locks").args(command).args(["--admin", &fixture.admin, "--", key]).output();
            let output = output.expect("it starts");
            assert!(stdout(&output).contains(&token), "{key}: {output:?}");
        }
    }
}

#[test]
fn a_held_key_that_looks_escaped_is_found_as_typed() {
    let fixture = AdminServer::start(&[]);
    let mut holder = Wire::connect(&fixture.server.address(), b"").peer;
    let typed = r"a\u{9}";
    let [literal, decoded] = [typed, "a\t"].map(|key| holder.acquire(0, 99, 1, key).to_string());
    let assert_finds = |arguments: &[&str], token: &str| {
        let output = fixture.run(&[&["locks"], arguments].concat());
        assert!(stdout(&output).contains(token), "{arguments:?}: {output:?}");
    };
    assert_finds(&["show", typed], &literal);
    assert_finds(&["list", "--prefix", typed], &literal);
    assert_finds(&["break", "-y", "--token", &decoded, typed], &decoded);
    holder.acquire(0, 99, 1, "a\t");
    assert_finds(&["break", "-y", typed], &literal);
    assert_eq!(fixture.run(&["locks", "break", "-y", "--literal", typed]).status.code(), Some(75));

    // The printed form can exceed the length limit of a key.
    let (token, printed) = (holder.acquire(0, 99, 1, &"\t".repeat(128)).to_string(), r"\u{9}".repeat(128));
    assert_finds(&["show", &printed], &token);
    assert_finds(&["list", "--prefix", &printed], &token);
}

#[test]
fn pasted_characters_that_break_toml_are_named() {
    let files = Evidence::new();
    for (text, cause) in [("\na =\u{a0}'b'", "space (U+00A0)"), ("a = “b”", "typographic quote")] {
        for flags in [&["--config"][..], &["--node", "1", "--cluster"]] {
            assert_exit(&check_config(&[flags, &[&files.write("file", text)]].concat()), 64, cause);
        }
    }
}
