//! `ticketing cluster init`, `issue`, `renew` and `demo`.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader};
use std::mem::DropGuard;
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::{Duration, UNIX_EPOCH};
use std::{fs, thread};

use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;
use ticketing_tokio::tls::ServerFiles;

use crate::cluster::Cluster;
use crate::support::{
    Evidence, Running, Server, eventually, pid, process_state, quiet_serve, stderr, stdout, ticketing,
};

pub(crate) fn cluster(files: &Evidence, arguments: &[&str]) -> Output {
    ticketing("cluster").args(arguments).current_dir(files.path("")).output().expect("it starts")
}

#[track_caller]
pub(crate) fn succeeded(output: &Output) -> String {
    assert!(output.status.success(), "{}{}", stdout(output), stderr(output));
    stdout(output)
}

#[track_caller]
fn assert_refused(output: &Output, cause: &str) {
    assert!(output.status.code() == Some(64) && stderr(output).contains(cause), "{output:?}");
}

/// Returns the contents of every file in the subdirectories of `root`.
fn contents(root: &Path) -> BTreeMap<PathBuf, String> {
    let list =
        |path: &Path| fs::read_dir(path).expect("a directory").map(|entry| entry.expect("an entry").path());
    let files = list(root).flat_map(|directory| list(&directory));
    files.map(|path| (path.clone(), fs::read_to_string(path).expect("text"))).collect()
}

/// Runs `script` in `shell`, in the root directory, after it has loaded `env`.
pub(crate) fn with_env(shell: &str, env: &Path, script: &str) -> Output {
    let program = Path::new(env!("CARGO_BIN_EXE_ticketing")).parent().expect("a directory");
    let mut command = Command::new(shell);
    command.env_clear().env("PATH", format!("{}:/usr/bin:/bin", program.display())).current_dir("/");
    command.args(["-ec", &format!(". \"$1\"; {script}"), shell]).arg(env).output().expect("a shell")
}

/// Moves a node's directory out of `out`, and starts the node there.
fn move_and_start(files: &Evidence, id: usize) -> Server {
    fs::rename(files.path(&format!("out/node{id}")), files.path(&format!("host {id}"))).expect("moved");
    // A long election timeout prevents spurious elections on a busy machine.
    let file = format!("host {id}/cluster.toml");
    files.write(&file, format!("election-timeout = 20\n{}", files.read(&file)));
    start(files, id)
}

fn start(files: &Evidence, id: usize) -> Server {
    let mut serve = quiet_serve();
    serve.args(["--config", &files.text(&format!("host {id}/serve.toml"))]);
    Server::spawn(serve)
}

/// Generates and starts three nodes whose certificates expire in 10 days.
fn start_cluster(files: &Evidence) -> Vec<Option<Server>> {
    let addresses = Cluster::empty(3).addresses();
    let hosts: Vec<&str> = addresses[..3].iter().map(String::as_str).collect();
    succeeded(&cluster(files, &[&["init", "--out", "out", "--days", "10"], &hosts[..]].concat()));
    (1..=3).map(|id| Some(move_and_start(files, id))).collect()
}

#[test]
#[ignore = "restarts several nodes: .ci/full slow-tests"]
fn a_generated_cluster_survives_a_renewal_and_the_replacement_of_a_node() {
    let files = Evidence::new();
    let mut nodes = start_cluster(&files);
    let env = files.path("out/client/env");
    let client = |script: &str| with_env("sh", &env, script);
    let wait_for_status = |text: &str| {
        eventually(text, || {
            let status = client("ticketing cluster status");
            status.status.success() && stdout(&status).contains(text)
        });
    };
    succeeded(&client("ticketing run -w 60 k true"));
    wait_for_status("warning: certificates of nodes 1, 2, 3 expire in 9 days");
    assert_eq!(client("unset TICKETING_SECRET_FILE; ticketing ping").status.code(), Some(77));
    assert_eq!(client("unset TICKETING_ADMIN_TOKEN_FILE; ticketing status").status.code(), Some(77));
    assert!(!client("ticketing ping --tls=false -t 1").status.success());

    succeeded(&cluster(&files, &["renew", "--dir", "out", "--days", "365", "2"]));
    for name in ["node.pem", "node.key"] {
        fs::copy(files.path("out/node2").join(name), files.path("host 2").join(name)).expect("copied");
    }
    nodes[1].as_ref().expect("it runs").signal(Signal::SIGHUP);
    wait_for_status("\ncertificate of node 2 expires in 364 days");

    // Node 1 is the first that clients try.
    nodes[0] = None;
    let issued = succeeded(&cluster(&files, &["issue", "--dir", "out", "--replace", "1"]));
    nodes[0] = Some(move_and_start(&files, 4));
    let replace = issued.lines().find(|line| line.contains("cluster replace 1 4")).expect("a command");
    eventually("the replacement", || client(&format!("{replace} --yes")).status.success());
    wait_for_status("certificates of nodes 3, 4 expire in 9 days");

    // The admin commands skip a node that is down.
    nodes[1] = None;
    succeeded(&client("ticketing run -w 60 k true"));
    assert!(stdout(&client("ticketing cluster status")).contains("GONE"));
}

#[test]
#[ignore = "restarts several nodes: .ci/full slow-tests"]
fn the_documented_rolling_restart_waits_for_health_and_stops_at_wrong_credentials() {
    let (_, section) = include_str!("../../../docs/runbooks.md").split_once("## Rolling restart").unwrap();
    let (script, _) = section.split_once("```sh\n").unwrap().1.split_once("```").unwrap();
    let files = Evidence::new();
    let mut nodes = start_cluster(&files);
    let env = files.path("out/client/env");
    let restart =
        |setup: &str| with_env("sh", &env, &format!("systemctl() {{ echo $@; }}; {setup}; {script}"));
    succeeded(&with_env("sh", &env, "ticketing run -w 60 k true"));

    succeeded(&cluster(&files, &["init", "--out", "other", "a"]));
    for mistake in [
        "unset TICKETING_TLS_CA".to_owned(),
        "unset TICKETING_ADMIN_TOKEN_FILE".to_owned(),
        format!("TICKETING_TLS_CA='{}'", files.text("other/client/ca.pem")),
        format!("TICKETING_ADMIN_TOKEN_FILE='{}'", files.text("other/client/admin.token")),
    ] {
        let output = restart(&format!("sleep() {{ exit 99; }}; {mistake}"));
        assert_eq!((output.status.code(), &*stdout(&output)), (Some(1), ""), "{mistake}: {output:?}");
    }

    nodes[2] = None;
    let printed = thread::scope(|scope| {
        let waiting = scope.spawn(|| restart(&format!("sleep() {{ : >'{}'; }}", files.text("retried"))));
        while !files.path("retried").exists() && !waiting.is_finished() {
            thread::sleep(Duration::from_millis(10));
        }
        nodes[2] = Some(start(&files, 3));
        succeeded(&waiting.join().unwrap())
    });
    let (before, last) = printed.rsplit_once("locks: node").expect("a status with a leader");
    assert!(before.contains("GONE") && !last.contains("GONE"), "{printed}");
    assert!(last.ends_with("\nrestart ticketing\n"), "{printed}");
}

#[test]
fn secrets_are_private_and_the_ca_key_stays_in_one_directory() {
    let files = Evidence::new();
    let init =
        "umask 0; exec \"$0\" cluster init --out out --alias lb.example a.example 10.0.0.2 2001:db8::3";
    let mut shell = Command::new("sh");
    shell.args(["-c", init, env!("CARGO_BIN_EXE_ticketing")]).current_dir(files.path(""));
    let printed = succeeded(&shell.output().expect("a shell"));
    let mode = |path: &Path| path.metadata().expect("it exists").permissions().mode() & 0o777;
    let (ca_key, mut secrets) = (files.read("out/ca/ca.key"), 0);
    for (path, text) in contents(&files.path("out")) {
        let is_secret = path.extension().is_some_and(|end| end == "key" || end == "secret" || end == "token");
        secrets += usize::from(is_secret);
        assert_eq!(mode(&path), if is_secret { 0o600 } else { 0o644 }, "{path:?}");
        assert_eq!(mode(path.parent().expect("a directory")), 0o700, "{path:?}");
        assert_eq!(text == ca_key, path.ends_with("ca/ca.key"), "{path:?}");
        assert!(!is_secret || !printed.contains(text.trim()), "{path:?}");
    }
    assert_eq!(secrets, 4 + 3 * 4 + 2);
    for id in 1..=3 {
        let config = files.text(&format!("out/node{id}/serve.toml"));
        let check =
            ticketing("serve").args(["--config", &config, "--check-config"]).output().expect("it starts");
        assert!(!(succeeded(&check) + &stderr(&check)).contains("other users"), "{check:?}");
    }
}

#[test]
fn a_refused_command_changes_no_file() {
    let files = Evidence::new();
    for (arguments, cause) in [
        (&["a", "b", "A"][..], "repeats the host of node 1"),
        (&["a", "b/c"], "expected a host name"),
        (&["a", "--name", "a b"], "the name must be"),
        (&["a", "--days", "0"], "--days"),
    ] {
        assert_refused(&cluster(&files, &[&["init", "--out", "out"], arguments].concat()), cause);
        assert!(!files.path("out").exists(), "{arguments:?}");
    }
    fs::create_dir_all(files.path("taken/client")).expect("created");
    files.write("taken/client/env", "mine");
    assert_refused(&cluster(&files, &["init", "--out", "taken", "a"]), "taken/client already exists");
    assert_eq!(contents(&files.path("taken")).into_values().collect::<Vec<_>>(), ["mine"]);

    succeeded(&cluster(&files, &["init", "--out", "out", "a", "b", "c"]));
    let before = contents(&files.path("out"));
    for (arguments, cause) in [
        (&["init", "--out", "out", "d"][..], "already exists"),
        (&["issue", "--dir", "out", "b"], "repeats the host of node 2"),
        (&["issue", "--dir", "out", "--replace", "7"], "node 7 is not in the inventory"),
        (&["issue", "--dir", "out", "b:5280"], "HTTP port of node 2"),
        (&["issue", "--dir", "out", "--new-cluster", "locks"], "choose another name"),
        (&["issue", "--dir", "out", "--new-cluster", "a b"], "the name must be"),
        (&["renew", "--dir", "out", "1", "7"], "node 7 is not in the inventory"),
        (&["renew", "--dir", "out/node1"], "--dir must be"),
    ] {
        assert_refused(&cluster(&files, arguments), cause);
        assert!(contents(&files.path("out")) == before, "{arguments:?}");
    }
}

#[test]
fn a_renewal_replaces_only_the_certificates() {
    let files = Evidence::new();
    succeeded(&cluster(&files, &["init", "--out", "out", "a", "b"]));
    assert!(succeeded(&cluster(&files, &["issue", "--dir", "out", "c"])).contains("cluster add 3 c:5227"));
    let before = contents(&files.path("out"));
    succeeded(&cluster(&files, &["renew", "--dir", "out"]));
    let changed =
        contents(&files.path("out")).into_iter().filter(|(path, text)| before.get(path) != Some(text));
    let changed: Vec<_> = changed.map(|(path, _)| path).collect();
    assert_eq!(changed, [1, 2, 3].map(|id| files.path(&format!("out/node{id}/node.pem"))));
}

#[test]
fn a_new_ca_certifies_only_new_keys() {
    let files = Evidence::new();
    succeeded(&cluster(&files, &["init", "--out", "out", "a", "b"]));
    succeeded(&cluster(&files, &["init", "--out", "next", "localhost"]));
    let keys = || [1, 2].map(|id| files.read(&format!("out/node{id}/node.key")));
    let stolen = keys();
    // The old CA's certificate may follow the new one.
    files.write("out/ca/ca.pem", files.read("next/ca/ca.pem") + &files.read("out/ca/ca.pem"));
    files.write("out/ca/ca.key", files.read("next/ca/ca.key"));

    assert!(stderr(&cluster(&files, &["renew", "--dir", "out", "1"])).contains("node 1 has a new key"));
    let halfway = keys();
    assert!(halfway[0] != stolen[0] && halfway[1] == stolen[1]);
    succeeded(&cluster(&files, &["renew", "--dir", "out"]));
    let replaced = keys();
    assert!(replaced[0] == halfway[0] && replaced[1] != stolen[1]);

    files.write("out/node1/node.key", &stolen[0]);
    succeeded(&cluster(&files, &["renew", "--dir", "out"]));
    assert!(keys()[0] != stolen[0], "a key from a backup was certified");
}

#[test]
fn a_new_cluster_updates_the_client_files_if_a_host_changed() {
    let files = Evidence::new();
    succeeded(&cluster(&files, &["init", "--out", "out", "a", "old"]));
    let start_over = |name| succeeded(&cluster(&files, &["issue", "--dir", "out", "--new-cluster", name]));
    assert!(!start_over("second").contains("Give clients"));
    files.write("out/ca/inventory.toml", files.read("out/ca/inventory.toml").replace("old:", "new:"));
    assert!(start_over("third").contains("Give clients the updated out/client."));
    for name in ["client.toml", "client.env", "env"] {
        let text = files.read(&format!("out/client/{name}"));
        assert!(text.contains("new:5225") && !text.contains("old:"), "{text}");
    }
}

#[test]
fn a_new_cluster_from_a_backup_has_the_files_of_its_clients() {
    let files = Evidence::new();
    succeeded(&cluster(&files, &["init", "--out", "out", "a"]));
    let names = ["ca.pem", "client.secret", "admin.token", "client.toml", "client.env", "env"];
    let read = || names.map(|name| files.read(&format!("out/client/{name}")));
    let original = read();
    assert!(original.iter().all(|text| !text.is_empty()));
    fs::remove_dir_all(files.text("out/client")).expect("it exists");
    succeeded(&cluster(&files, &["issue", "--dir", "out", "--new-cluster", "restored"]));
    assert_eq!(read(), original);
}

#[test]
fn a_bind_address_must_suit_every_host() {
    for (hosts, bind, cause) in [
        ("10.0.0.1 10.0.0.2 10.0.0.3", "10.0.0.1", Some("cannot both listen on 10.0.0.1")),
        ("10.0.0.1:7000 10.0.0.2:7003", "10.0.0.1", Some("cannot both listen")),
        ("a b c", "10.0.0.1", Some("cannot both listen")),
        ("2001:db8::1 2001:db8::2", "2001:db8::1", Some("cannot both listen")),
        ("a 2001:db8::2", "0.0.0.0", Some("no connections to 2001:db8::2")),
        ("10.0.0.1 10.0.0.2", "::", Some("no connections to 10.0.0.1")),
        ("10.0.0.1", "2001:db8::1", Some("no connections to 10.0.0.1")),
        ("127.0.0.1 127.0.0.2", "127.0.0.1", Some("no connections to 127.0.0.2")),
        ("localhost", "10.0.0.1", Some("no connections to localhost")),
        ("127.0.0.1 127.0.0.2", "0.0.0.0", Some("the same ports")),
        ("a", "224.0.0.1", Some("cannot listen on 224.0.0.1")),
        ("192.0.2.1 192.0.2.2", "0.0.0.0", None),
        ("a 2001:db8::2", "::", None),
        ("192.0.2.1", "10.0.0.1", None),
        ("a:7000 a:7003", "10.0.0.1", None),
        ("10.0.0.1:7000 a:7003", "10.0.0.1", None),
        ("127.0.0.1:7000 localhost:7003", "0.0.0.0", None),
        ("10.0.0.1 10.0.0.2", "127.0.0.1", None),
    ] {
        let files = Evidence::new();
        let line = format!("init --out out --bind {bind} {hosts}");
        let output = cluster(&files, &line.split(' ').collect::<Vec<_>>());
        match cause {
            Some(cause) => assert_refused(&output, cause),
            None => drop(succeeded(&output)),
        }
        assert_eq!(files.path("out").exists(), cause.is_none(), "{line}");
    }
}

#[test]
fn an_added_host_must_suit_the_bind_address_unless_the_others_already_do_not() {
    let files = Evidence::new();
    succeeded(&cluster(&files, &["init", "--out", "out", "--bind", "0.0.0.0", "a", "b"]));
    let before = contents(&files.path("out"));
    assert_refused(&cluster(&files, &["issue", "--dir", "out", "2001:db8::3"]), "remove `bind` in out/ca");
    assert!(contents(&files.path("out")) == before);

    // Earlier releases accepted this, and it works if each host translates to the same private address.
    files
        .write("out/ca/inventory.toml", files.read("out/ca/inventory.toml").replace("0.0.0.0", "172.17.0.2"));
    for command in [&["renew"][..], &["issue", "c"], &["issue", "--new-cluster", "next"]] {
        let output = cluster(&files, &[command, &["--dir", "out"]].concat());
        succeeded(&output);
        assert!(stderr(&output).contains("warning: a and b are different hosts"), "{output:?}");
    }
}

/// Returns the days until a node's certificate expires, rounded up.
fn days_left(files: &Evidence, id: usize) -> u64 {
    let [certificate, key] = ["pem", "key"].map(|end| files.path(&format!("out/node{id}/node.{end}")));
    let end = ServerFiles::new(certificate, key).read_and_judge().expect("valid").end.expect("an expiry");
    (end - UNIX_EPOCH.elapsed().expect("after 1970").as_secs()).div_ceil(24 * 3600)
}

#[test]
fn the_lifetime_that_was_last_given_for_all_nodes_is_remembered() {
    let files = Evidence::new();
    succeeded(&cluster(&files, &["init", "--out", "out", "--days", "30", "a"]));
    for (arguments, id, days) in [
        (&["issue", "b"][..], 2, 30),
        (&["issue", "c", "--days", "5"], 3, 5),
        (&["renew", "1", "--days", "7"], 1, 7),
        (&["renew"], 3, 30),
        (&["renew", "--days", "90"], 1, 90),
        (&["issue", "--replace", "1"], 4, 90),
    ] {
        succeeded(&cluster(&files, &[arguments, &["--dir", "out"]].concat()));
        assert_eq!(days_left(&files, id), days, "{arguments:?}");
    }
}

#[test]
fn settings_that_exclude_some_clients_get_a_warning() {
    for (arguments, warning) in [
        (&["a", "b", "c", "--days", "824", "--bind", "0.0.0.0"][..], None),
        (&["127.0.0.1:7000", "localhost:7003", "127.0.0.1:7006", "--bind", "127.0.0.1"], None),
        (&["a", "b", "c", "--days", "825"], Some("macOS")),
        (&["a", "b_1", "c"], Some("`_` in b_1")),
        (&["a", "b", "c", "--alias", "l_b"], Some("`_` in l_b")),
        (&["a", "b", "c", "--bind", "::1"], Some("--bind ::1 is a loopback")),
    ] {
        let files = Evidence::new();
        for command in
            [&[&["init", "--out", "out"], arguments].concat()[..], &["issue", "-d", "out", "--replace", "1"]]
        {
            let output = cluster(&files, command);
            succeeded(&output);
            let text = stderr(&output);
            assert!(warning.map_or(text.is_empty(), |it| text.contains(it)), "{command:?}: {text}");
        }
    }
}

#[test]
fn the_client_files_agree_and_follow_the_inventory() {
    let files = Evidence::new();
    succeeded(&cluster(&files, &["init", "--out", "out", "a:7000", "a:7003", "::2"]));
    succeeded(&cluster(&files, &["issue", "--dir", "out", "--replace", "1", "b"]));
    assert!(files.read("out/node2/serve.toml").contains("\nlisten-http = \"0.0.0.0:7058\"\n"));
    let exported = succeeded(&with_env("sh", &files.path("out/client/env"), "env | grep ^TICKETING_ | sort"));
    assert!(
        exported.contains("TICKETING_URL=https://a:7058,https://[::2]:5280,https://b:5280\n"),
        "{exported}"
    );

    let plain = files.read("out/client/client.env").replace("/etc/ticketing", &files.text("out/client"));
    let mut plain: Vec<&str> = plain.lines().filter(|line| !line.starts_with('#')).collect();
    plain.sort_unstable();
    assert_eq!(plain, exported.lines().collect::<Vec<_>>());

    let config = files.read("out/client/client.toml");
    assert!(config.contains(r#"servers = ["a:7003", "[::2]:5225", "b:5225"]"#), "{config}");
    assert!(config.contains(r#"admin-servers = ["a:7004", "[::2]:5226", "b:5226"]"#), "{config}");
}

#[test]
fn an_inventory_of_release_0_1_3_still_issues_and_renews() {
    let files = Evidence::new();
    fs::create_dir_all(files.path("out/ca")).expect("created");
    let fixture = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/0.1.3-ca");
    for entry in fs::read_dir(fixture).expect("the fixture").map(|entry| entry.expect("an entry")) {
        fs::copy(entry.path(), files.path("out/ca").join(entry.file_name())).expect("copied");
    }
    let inventory = files.read("out/ca/inventory.toml");
    // The commands verify each certificate against the stored CA.
    succeeded(&cluster(&files, &["renew", "--dir", "out"]));
    assert_eq!((days_left(&files, 3), files.read("out/ca/inventory.toml")), (365, inventory));
    succeeded(&cluster(&files, &["issue", "--dir", "out", "--replace", "2"]));
    succeeded(&cluster(&files, &["issue", "--dir", "out", "127.0.0.1:7055"]));
    let config = files.text("out/node4/serve.toml");
    succeeded(&ticketing("serve").args(["--config", &config, "--check-config"]).output().expect("it starts"));
    // The other nodes have no HTTP API, and a firewall may not expect one.
    assert!(!files.read("out/node4/serve.toml").contains("listen-http"));
    let env = files.read("out/client/env");
    assert!(env.contains("='127.0.0.1:7000,127.0.0.1:7006,127.0.0.1:7003,127.0.0.1:7055'"), "{env}");
    assert!(!env.contains("TICKETING_URL"), "{env}");
}

#[test]
fn a_repeated_renewal_lists_the_key_that_an_earlier_one_wrote() {
    let files = Evidence::new();
    succeeded(&cluster(&files, &["init", "--out", "out", "a"]));
    fs::rename(files.path("out/node1"), files.path("host")).expect("moved");
    for _ in 0..2 {
        assert!(succeeded(&cluster(&files, &["renew", "--dir", "out"])).contains("out/node1/node.key"));
    }
}

#[test]
fn issued_nodes_never_form_a_second_cluster() {
    let (files, addresses) = (Evidence::new(), Cluster::empty(1).addresses());
    succeeded(&cluster(&files, &["init", "--out", "out", &addresses[0]]));
    succeeded(&cluster(&files, &["issue", "--dir", "out", "--replace", "1"]));
    let mut serve = ticketing("serve");
    serve.args(["--config", &files.text("out/node2/serve.toml")]);
    serve.stderr(fs::File::create(files.path("log")).expect("created"));
    let _node = Running::spawn(serve);
    eventually("the refusal", || files.read("log").contains("has `bootstrap = false`"));
}

#[test]
fn a_node_warns_about_the_client_environment_of_another_cluster() {
    let files = Evidence::new();
    let [own, other] = ["own", "other"].map(|name| {
        succeeded(&cluster(&files, &["init", "--out", name, "127.0.0.1:7000"]));
        let check =
            format!("ticketing serve --check-config --config '{}'", files.text("own/node1/serve.toml"));
        stderr(&with_env("sh", &files.path(&format!("{name}/client/env")), &check))
    });
    assert!(!own.contains("overrides"), "{own}");
    for variable in ["TICKETING_SECRET_FILE", "TICKETING_ADMIN_TOKEN_FILE"] {
        assert!(other.contains(&format!("{variable} overrides")), "{other}");
    }
}

#[test]
fn the_client_environment_follows_its_directory() {
    let files = Evidence::new();
    succeeded(&cluster(&files, &["init", "--out", "out", "a", "::2"]));
    let moved = files.path("it's $moved");
    fs::rename(files.path("out/client"), &moved).expect("moved");
    fs::remove_file(moved.join("admin.token")).expect("removed");
    for shell in ["sh", "bash"] {
        let script = "echo \"$TICKETING_SERVERS $TICKETING_TLS_CA ${TICKETING_ADMIN_TOKEN_FILE-none}\"";
        let expected = format!("a:5225,[::2]:5225 {}/ca.pem none\n", moved.display());
        assert_eq!(succeeded(&with_env(shell, &moved.join("env"), script)), expected, "{shell}");
    }
}

#[test]
fn node_options_come_from_the_file_unless_overridden() {
    let files = Evidence::new();
    succeeded(&cluster(&files, &["init", "--out", "out", "127.0.0.1:7000"]));
    let check = |arguments: &[&str]| {
        let mut serve = ticketing("serve");
        serve.arg("--check-config").args(arguments).current_dir(files.path("")).output().expect("it starts")
    };
    assert_refused(&check(&["--config", "out/node1/serve.toml", "--node", "9"]), "--node \"9\" matches no");
    assert_refused(&check(&["--node", "1"]), "--node requires --cluster");
    assert_refused(&check(&["--cluster", "out/node1/cluster.toml"]), "--cluster requires --node");
    assert_refused(&check(&["--listen-peers", "127.0.0.1:7002"]), "--listen-peers requires --cluster");
}

#[test]
fn the_demo_fails_over_and_cleans_up() {
    let files = Evidence::new();
    let mut command = ticketing("cluster");
    command.arg("demo").env("TMPDIR", files.path("")).env("TICKETING_SECRET", "for another cluster");
    command.stdout(Stdio::piped()).process_group(0);
    let mut demo = Running::spawn(command);
    let group = DropGuard::new(pid(&demo.0), |group| _ = killpg(group, Signal::SIGKILL));
    let mut lines = BufReader::new(demo.0.stdout.take().expect("a pipe")).lines().map_while(Result::ok);
    let mut after = |marker: &str| {
        lines.find_map(|line| Some(line.split_once(marker)?.1.to_owned())).expect("the demo prints this")
    };
    let servers = after("export TICKETING_SERVERS=");
    let urls = after("export TICKETING_URL=");
    for url in urls.split(',') {
        TcpStream::connect(url.strip_prefix("http://").expect("a URL")).expect("the HTTP API listens");
    }
    let leader = Pid::from_raw(after("kill -9 ").parse().expect("a pid"));
    kill(leader, Signal::SIGKILL).expect("the leader runs");
    after("is down");
    let successor = Pid::from_raw(after("kill -9 ").parse().expect("a pid"));
    assert!(successor != leader && process_state(successor).is_some());
    succeeded(&ticketing("run").args(["-s", &servers, "-w", "60", "k", "true"]).output().expect("it starts"));

    demo.signal(Signal::SIGINT);
    assert_eq!(demo.code(), Some(0));
    assert!(killpg(*group, None).is_err(), "a node is still running");
    assert_eq!(fs::read_dir(files.path("")).expect("a directory").count(), 0);
}
