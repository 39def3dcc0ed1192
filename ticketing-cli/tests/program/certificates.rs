//! Reloaded and expired certificates, and `--reload-on-change`.

use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::process::Output;
use std::time::{Duration, UNIX_EPOCH};

use nix::sys::signal::Signal;
use rcgen::{CertificateParams, DnType, Issuer, KeyPair, date_time_ymd};
use ticketing_testkit::certificates::Authority;

use crate::cluster::Cluster;
use crate::input::assert_exit;
use crate::provision::{cluster, succeeded, with_env};
use crate::support::{Evidence, Server, eventually, stderr, stdout, ticketing};

/// A cluster from `cluster init` in the directory `out`.
struct Generated {
    nodes: Vec<Option<Server>>,
    addresses: Vec<String>,
    files: Evidence,
}

impl Generated {
    fn new(count: usize) -> Self {
        // Each host belongs to this test, so the default ports are free there.
        let at_default_port =
            |address: &String| format!("{}:5225", address.split(':').next().expect("a host"));
        let files = Evidence::new();
        let addresses: Vec<_> = Cluster::empty(count).addresses().iter().map(at_default_port).collect();
        let hosts: Vec<&str> = addresses[..count].iter().map(String::as_str).collect();
        succeeded(&cluster(&files, &[&["init", "--out", "out"], &hosts[..]].concat()));
        // A long election timeout prevents spurious elections on a busy machine, but delays a single node's start.
        for file in (1..=count).filter(|_| count > 1).map(|id| format!("out/node{id}/cluster.toml")) {
            files.write(&file, format!("election-timeout = 20\n{}", files.read(&file)));
        }
        Self { nodes: (0..count).map(|_| None).collect(), addresses, files }
    }

    fn start(&mut self, id: usize) {
        self.nodes[id - 1] = None;
        let mut serve = ticketing("serve");
        serve.args(["--config", &self.files.text(&format!("out/node{id}/serve.toml"))]);
        serve.args(["--reload-socket", &self.files.text(&format!("reload{id}"))]);
        serve.stderr(File::create(self.files.path(&format!("log{id}"))).expect("created"));
        self.nodes[id - 1] = Some(Server::spawn(serve));
    }

    fn reload(&self, id: usize) -> Output {
        let socket = self.files.text(&format!("reload{id}"));
        ticketing("reload").args(["--reload-socket", &socket]).output().expect("it starts")
    }

    fn client(&self, script: &str) -> Output {
        with_env("sh", &self.files.path("out/client/env"), script)
    }

    fn log(&self, id: usize) -> String {
        self.files.read(&format!("log{id}"))
    }

    fn wait_for_log(&self, id: usize, text: &str) {
        eventually(text, || self.log(id).contains(text));
    }

    /// Waits until `cluster status` at node `id` prints `text`, without verifying the node's certificate.
    fn wait_for_status(&self, id: usize, code: i32, text: &str) -> String {
        let admin = self.addresses[id - 1].replace(":5225", ":5226");
        let status = format!(
            "unset TICKETING_TLS_CA; ticketing cluster status --admin {admin} --tls-dangerously-without-verification"
        );
        let mut printed = String::new();
        eventually(text, || {
            let output = self.client(&status);
            printed = stdout(&output);
            output.status.code() == Some(code) && printed.contains(text)
        });
        printed
    }

    /// Gives node `id` a certificate from the cluster's CA that expires at the Unix time `end`.
    fn certify(&self, id: usize, end: u64) {
        let key = |path: &str| KeyPair::from_pem(&self.files.read(path)).expect("a key");
        let (ca_key, mut ca) = (key("out/ca/ca.key"), CertificateParams::default());
        let suffix: String =
            ca_key.public_key_raw().iter().rev().take(8).map(|byte| format!("{byte:02x}")).collect();
        ca.distinguished_name.push(DnType::CommonName, format!("Ticketing CA {suffix}"));
        let mut params =
            CertificateParams::new([self.addresses[id - 1].replace(":5225", "")]).expect("a name");
        params.not_after = date_time_ymd(1970, 1, 1) + Duration::from_secs(end);
        let signed = params.signed_by(&key(&format!("out/node{id}/node.key")), &Issuer::new(ca, ca_key));
        self.files.write(&format!("out/node{id}/node.pem"), signed.expect("a certificate").pem());
    }

    /// Returns the expiry of node 1's client and peer certificates, from its metrics.
    fn expiries(&self) -> Vec<u64> {
        let admin = self.addresses[0].replace(":5225", ":5226");
        let token = self.files.read("out/client/admin.token");
        let page = https_get(&admin, &self.files.read("out/client/ca.pem"), token.trim(), "/metrics");
        let samples = page.lines().filter(|line| line.starts_with("ticketing_"));
        let values = samples.filter_map(|line| line.split_once("certificate_expiry_timestamp_seconds "));
        values.map(|(_, value)| value.parse().expect("a time")).collect()
    }
}

fn https_get(address: &str, ca: &str, token: &str, path: &str) -> String {
    use std::io::{Read as _, Write as _};

    use ticketing_proto::tls::rustls::{ClientConnection, StreamOwned};
    use ticketing_proto::tls::{ClientTls, Roots};

    let tls =
        ClientTls::with_roots(Roots::Pem(ca.as_bytes()), ticketing_tokio::tls::system_time()).expect("a CA");
    let connection = ClientConnection::new(tls.config().clone(), tls.name_at(address).expect("a name"));
    let socket = std::net::TcpStream::connect(address).expect("it listens");
    let mut stream = StreamOwned::new(connection.expect("a connection"), socket);
    write!(stream, "GET {path} HTTP/1.0\r\nHost: {address}\r\nAuthorization: Bearer {token}\r\n\r\n")
        .expect("sent");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("a response");
    response
}

fn now() -> u64 {
    UNIX_EPOCH.elapsed().expect("after 1970").as_secs()
}

#[test]
fn a_reload_applies_a_peer_certificate_only_if_the_cas_verify_it() {
    let mut generated = Generated::new(1);
    generated.start(1);
    let (files, end) = (&generated.files, now() + 100_000);
    generated.certify(1, end);
    assert_exit(&generated.reload(1), 0, "");
    assert_eq!(generated.expiries(), [end, end]);

    let (ca, other) = (files.read("out/ca/ca.pem"), Authority::new("other").pem());
    generated.certify(1, end + 1);
    files.write("out/node1/ca.pem", &other);
    assert_exit(&generated.reload(1), 64, "peers will reject this certificate");
    assert_eq!(generated.expiries(), [end, end]);
    files.write("out/node1/ca.pem", "");
    assert_exit(&generated.reload(1), 64, "failed to parse the CA certificate");
    assert_eq!(generated.expiries(), [end, end]);
    files.write("out/node1/ca.pem", other + &ca);
    assert_exit(&generated.reload(1), 0, "");
    assert_eq!(generated.expiries(), [end + 1, end + 1]);

    generated.certify(1, now() - 10);
    assert_exit(&generated.reload(1), 64, "expired");
    assert_eq!(generated.expiries(), [end + 1, end + 1]);
}

#[test]
#[ignore = "waits for several polls: .ci/full slow-tests"]
fn changed_files_are_reloaded_without_a_signal() {
    let mut generated = Generated::new(1);
    let path = |generated: &Generated, name: &str| generated.files.path(&format!("out/node1/{name}"));
    let config = generated.files.read("out/node1/serve.toml");
    generated.files.write("out/node1/serve.toml", config + "reload-on-change = true\n");

    // Lay the files out as the kubelet does.
    let names = ["node.pem", "node.key", "ca.pem", "client.secret"];
    for directory in ["..1", "..2"] {
        fs::create_dir(path(&generated, directory)).expect("created");
        for name in names {
            fs::copy(path(&generated, name), path(&generated, directory).join(name)).expect("copied");
        }
    }
    let end = now() + 100_000;
    generated.certify(1, end);
    fs::copy(path(&generated, "node.pem"), path(&generated, "..2/node.pem")).expect("copied");
    symlink("..1", path(&generated, "..data")).expect("linked");
    for name in names {
        fs::remove_file(path(&generated, name)).expect("removed");
        symlink(format!("..data/{name}"), path(&generated, name)).expect("linked");
    }
    generated.start(1);
    let path = |name: &str| path(&generated, name);
    assert_ne!(generated.expiries(), [end, end]);
    symlink("..2", path("..data_tmp")).expect("linked");
    fs::rename(path("..data_tmp"), path("..data")).expect("swapped");
    fs::remove_dir_all(path("..1")).expect("removed");
    eventually("the swapped certificate", || generated.expiries() == [end, end]);

    // The key arrives long before its certificate.
    fs::write(path("node.key"), KeyPair::generate().expect("a key").serialize_pem()).expect("written");
    generated.wait_for_log(1, "reload failed");
    assert_eq!(generated.expiries(), [end, end]);
    generated.certify(1, end + 1);
    eventually("the new pair", || generated.expiries() == [end + 1, end + 1]);

    // Only the cluster file names the CA.
    let reloads = || generated.log(1).matches("peer certificate reloaded").count();
    let before = reloads();
    fs::write(path("ca.pem"), generated.files.read("out/ca/ca.pem") + &Authority::new("next").pem())
        .expect("written");
    eventually("the new CA", || reloads() > before);

    for secret in ["out/node1/client.secret", "out/client/client.secret"] {
        generated.files.write(secret, "hunter2-the-next-secret");
    }
    eventually("the new secret", || generated.client("ticketing ping").status.success());
}

#[test]
#[ignore = "waits for certificates to expire: .ci/full slow-tests"]
fn an_expired_cluster_names_the_cause_and_recovers_by_a_reload() {
    let mut generated = Generated::new(3);
    (1..=3).for_each(|id| generated.start(id));
    generated.wait_for_status(1, 0, "node 1 leads");
    // The leader goes last, because it would resign if only its own certificate had expired.
    for id in [3, 2, 1] {
        eventually("a reload before the expiry", || {
            generated.certify(id, now() + 2);
            generated.reload(id).status.success()
        });
    }
    for id in 1..=3 {
        generated.wait_for_log(id, "this node's certificate expired on");
        generated.wait_for_log(id, "so clients reject it");
    }
    let status = generated.client("ticketing cluster status");
    assert!(status.status.code() == Some(77) && stderr(&status).contains("cluster renew"), "{status:?}");
    for id in 1..=3 {
        let printed = generated.wait_for_status(id, 75, "Renew the certificates");
        assert!(printed.contains("node 1 leads") && !printed.contains("NO QUORUM"), "{printed}");
    }
    let unverified =
        "unset TICKETING_TLS_CA; ticketing run --tls-dangerously-without-verification -w 60 k true";
    succeeded(&generated.client(unverified));

    // A reload drops node 2's TLS sessions, so only established connections join it to the leader.
    succeeded(&cluster(&generated.files, &["renew", "--dir", "out", "2"]));
    assert_exit(&generated.reload(2), 0, "");
    let printed = generated.wait_for_status(2, 75, "Node 1 cannot connect to node 2 (the peer rejected");
    assert!(printed.contains("node 1 leads") && !printed.contains("GONE"), "{printed}");

    // A restarted node cannot rejoin, and both sides log why.
    generated.start(3);
    generated.wait_for_log(3, "the peer's certificate expired on");
    generated.wait_for_log(3, "the peer rejected this node's certificate as expired");
    generated.wait_for_log(1, "the peer's certificate expired on");
    assert!(!generated.wait_for_status(3, 75, "CERTIFICATE EXPIRED").contains("NO QUORUM"));

    succeeded(&cluster(&generated.files, &["renew", "--dir", "out"]));
    generated.nodes.iter().flatten().for_each(|node| node.signal(Signal::SIGHUP));
    let printed = generated.wait_for_status(3, 0, "certificates of nodes 1, 2, 3 expire in 364 days");
    assert!(printed.contains("node 1 leads in term 1"), "{printed}");
    assert!(!generated.log(2).contains("firewall"), "{}", generated.log(2));

    // The failure that would have stopped the expired cluster.
    generated.nodes[0] = None;
    succeeded(&generated.client("ticketing run -w 60 k true"));
}

#[test]
#[ignore = "waits for a certificate to expire: .ci/full slow-tests"]
fn a_leader_whose_certificate_alone_has_expired_hands_over() {
    let mut generated = Generated::new(3);
    (1..=3).for_each(|id| generated.start(id));
    generated.wait_for_status(1, 0, "node 1 leads");
    // A reload drops the TLS sessions with which the followers could still reach the leader.
    (2..=3).for_each(|id| assert_exit(&generated.reload(id), 0, ""));
    eventually("a reload before the expiry", || {
        generated.certify(1, now() + 2);
        generated.reload(1).status.success()
    });
    generated.wait_for_log(1, "this node's certificate expired on");
    succeeded(&generated.client("ticketing run -w 20 k true"));
    assert!(generated.log(1).contains("transferring leadership, because"), "{}", generated.log(1));
}
