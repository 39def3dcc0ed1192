//! `--check-config` and `serve` reach the same verdict on a cluster node.

use std::fs;
use std::process::{Command, Stdio};

use ticketing_testkit::certificates::{Authority, Identity};

use crate::cluster::Cluster;
use crate::support::{Running, Server, quiet_serve};

fn node(cluster: &Cluster, state_dir: &str) -> Command {
    let mut command = quiet_serve();
    command.current_dir(cluster.evidence.path(""));
    command.args(["--cluster", "cluster.toml", "--node", "1", "--state-dir", state_dir]);
    command
}

#[track_caller]
fn assert_exits(command: &mut Command, code: i32, message: &str) {
    let mut process = Running::spawn_piped(command.stdout(Stdio::null()));
    let (actual, stderr) = (process.code(), process.stderr());
    assert!(actual == Some(code) && stderr.contains(message), "{actual:?}: {stderr}");
}

#[track_caller]
fn assert_both_reject(cluster: &Cluster, code: i32, message: &str) {
    assert_exits(node(cluster, "state").arg("--check-config"), code, message);
    assert_exits(&mut node(cluster, "state"), code, message);
}

fn use_tls(cluster: &Cluster, ca: &Authority, identity: &Identity) {
    let files = &cluster.evidence;
    let tls = "tls = { cert = 'cert', key = 'key', ca = 'ca' }";
    files.write("cluster.toml", files.read("cluster.toml").replace("secret-file = \"peers.secret\"", tls));
    files.write("ca", ca.pem());
    files.write("cert", &identity.certificate);
    files.write("key", &identity.key);
}

#[test]
fn peer_certificates_need_both_usages_the_peer_name_and_the_ca() {
    let (cluster, ca) = (Cluster::empty(3), Authority::new("own"));
    let peer = cluster.peer(1);
    let (host, _) = peer.split_once(':').expect("a port");
    let any_usage = |ca: &Authority, name| ca.sign(&[name], |params| params.extended_key_usages.clear());
    for (identity, remedy) in [
        (ca.identity(&[host]), "extendedKeyUsage=serverAuth,clientAuth"),
        (any_usage(&ca, "other.example"), &format!("subjectAltName for {host}")),
        (any_usage(&Authority::new("other"), host), "issued by the CA in `ca`"),
    ] {
        use_tls(&cluster, &ca, &identity);
        assert_both_reject(&cluster, 64, remedy);
        assert!(!cluster.evidence.path("state").exists());
    }

    // Expiry depends on the local clock, so it does not prevent a start.
    for (identity, code, message) in [(any_usage(&ca, host), 0, ""), (ca.expired(&[host]), 64, "expired")] {
        use_tls(&cluster, &ca, &identity);
        assert_exits(node(&cluster, "state").arg("--check-config"), code, message);
        Server::spawn(node(&cluster, "state"));
    }

    // A single node has no peer that could reject it.
    cluster.list(1);
    use_tls(&cluster, &ca, &ca.identity(&[host]));
    assert_exits(node(&cluster, "single").arg("--check-config"), 0, "clientAuth");
    Server::spawn(node(&cluster, "single"));
}

#[test]
fn both_apply_the_same_rules_to_the_state_directory() {
    let cluster = Cluster::empty(1);
    assert_exits(node(&cluster, "missing/state").arg("--check-config"), 0, "");
    assert!(!cluster.evidence.path("missing").exists());
    Server::spawn(node(&cluster, "missing/state"));

    fs::create_dir(cluster.evidence.path("state")).expect("created");
    cluster.evidence.write("state/tokens", "garbage");
    assert_both_reject(&cluster, 71, "is corrupt");
    cluster.evidence.write("state/tokens", format!("tokens up to {}\n", u64::MAX));
    assert_both_reject(&cluster, 64, "exhausted");
}

#[test]
fn both_apply_the_same_rules_to_addresses() {
    let cluster = Cluster::empty(1);
    let (file, client) = (cluster.evidence.read("cluster.toml"), cluster.address(1));
    for extra in [&["--check-config"][..], &[]] {
        assert_exits(node(&cluster, "state").args(["--admin", &cluster.peer(1)]).args(extra), 71, "overlap");
    }
    for (address, cause) in [(format!("tcp://{client}"), "not a URL"), (format!(" {client}"), "contain ' '")]
    {
        cluster.evidence.write("cluster.toml", file.replace(&client, &address));
        assert_both_reject(&cluster, 64, cause);
    }
}
