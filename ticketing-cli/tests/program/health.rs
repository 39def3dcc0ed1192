//! Credentials that differ between nodes, rejected reloads, and files that would not start a server.

use std::assert_matches;
use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::{Command, Output};
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use nix::fcntl::{OFlag, open};
use nix::sys::signal::Signal;
use nix::sys::stat::Mode;
use serde_json::json;
use ticketing_proto::server::{Credential, Credentials};
use ticketing_testkit::cluster::ADMIN_TOKEN;
use ticketing_testkit::peer::{Received, Reply};
use ticketing_testkit::port::Port;

use crate::cluster::Cluster;
use crate::credentials::{NEW, OLD, reload, scoped};
use crate::input::assert_exit;
use crate::members::is_healthy;
use crate::operate::AdminServer;
use crate::support::{Evidence, Server, Wire, eventually, eventually_within, stdout};

const RANDOM: &str = "3f9c2a7be1d04c58a6b7f0e2d9c81a45";

/// A cluster in which each node has a configuration file and a credentials file of its own.
struct Fixture {
    cluster: Cluster,
    http: [Port; 3],
    entries: AtomicU64,
}

impl Fixture {
    fn start() -> Self {
        Self::with(&format!("ci {OLD} *\n"))
    }

    fn with(credentials: &str) -> Self {
        let mut cluster = Cluster::empty(3);
        cluster.require_admin_token();
        Self::configured(cluster, |files, id| {
            files.write(&format!("credentials{id}"), credentials);
            format!("credentials-file = 'credentials{id}'\n")
        })
    }

    fn open() -> Self {
        Self::configured(Cluster::empty(3), |_, _| String::new())
    }

    fn configured(cluster: Cluster, config: impl Fn(&Evidence, usize) -> String) -> Self {
        let mut fixture =
            Self { cluster, http: [(); 3].map(|()| Port::reserve()), entries: AtomicU64::new(1) };
        for id in 1..=3 {
            let files = &fixture.cluster.evidence;
            files.write(&format!("{id}.toml"), config(files, id));
            let node = fixture.spawn(id);
            fixture.cluster.nodes.push(Some(node));
        }
        eventually("a healthy cluster", || is_healthy(&fixture.status_with_writes()));
        fixture
    }

    fn spawn(&self, id: usize) -> Server {
        let file = self.cluster.evidence.text(&format!("{id}.toml"));
        let mut command = self.cluster.command(id);
        command.args(["--config", &file, "--listen-http", &self.http[id - 1].address().to_string()]);
        command.stderr(File::create(self.cluster.evidence.path(&format!("{id}.log"))).expect("made"));
        Server::spawn(command)
    }

    fn status(&self) -> Output {
        self.cluster.ask("cluster", &["status", "--admin", &self.cluster.endpoint(1)])
    }

    /// Without a fault, `cluster status` waits up to 5 s for a new log entry. An idle leader appends one only every 2 s.
    fn status_with_writes(&self) -> Output {
        thread::scope(|scope| {
            let status = scope.spawn(|| self.status());
            while !status.is_finished() {
                self.append_entry();
                thread::sleep(Duration::from_millis(100));
            }
            status.join().expect("no panic")
        })
    }

    /// Raises a checkpoint through the admin API. A client's write would count as a use of its credential.
    fn append_entry(&self) {
        let number = self.entries.fetch_add(1, Ordering::Relaxed);
        let body = json!({"checkpoints": [{"key": "entries", "number": number}]}).to_string();
        let headers =
            format!("{}Content-Type: application/json\r\nContent-Length: {}\r\n", admin_header(), body.len());
        request(&self.cluster.endpoint(1), "POST /api/checkpoints/import", &headers, &body);
    }

    #[track_caller]
    fn assert_status(&self, code: i32, text: &str) -> String {
        let output = if code == 0 { self.status_with_writes() } else { self.status() };
        assert!(output.status.code() == Some(code) && stdout(&output).contains(text), "{output:?}");
        stdout(&output)
    }

    fn log(&self, id: usize) -> String {
        self.cluster.evidence.read(&format!("{id}.log"))
    }

    fn reload(&self, id: usize, credentials: &str, outcome: &str) {
        let before = self.log(id).matches(outcome).count();
        self.cluster.evidence.write(&format!("credentials{id}"), credentials);
        self.cluster.nodes[id - 1].as_ref().expect("it runs").signal(Signal::SIGHUP);
        eventually(outcome, || self.log(id).matches(outcome).count() > before);
    }

    fn metrics(&self, id: usize) -> String {
        request(&self.cluster.endpoint(id), "GET /metrics", &admin_header(), "")
    }
}

fn admin_header() -> String {
    format!("Authorization: Bearer {ADMIN_TOKEN}\r\n")
}

fn request(address: &str, line: &str, headers: &str, body: &str) -> String {
    let mut stream = TcpStream::connect(address).expect("it listens");
    write!(stream, "{line} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n{headers}\r\n{body}")
        .expect("sent");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("a response");
    response
}

#[test]
fn a_voter_that_missed_a_rotation_fails_the_status_once_clients_use_the_new_secret() {
    let fixture = Fixture::start();
    let leader = fixture.cluster.leader() + 1;
    let stale = leader % 3 + 1;
    let both = format!("ci {OLD} *\nci {NEW} *\n");
    for id in (1..=3).filter(|&id| id != stale) {
        fixture.reload(id, &both, "credentials reloaded");
    }
    let warning = format!(
        "warning: node {stale}: its credentials differ from those of node {leader} in the credential \"ci\""
    );
    fixture.assert_status(0, &warning);

    let fault = format!("! Node {stale} would refuse the credential \"ci\"");
    let client = Wire::connect(&fixture.cluster.address(leader), NEW.as_bytes());
    eventually("the fault", || stdout(&fixture.status()).contains(&fault));
    fixture.assert_status(75, &fault);
    eventually("the metric", || {
        fixture.metrics(stale).contains("\nticketing_cluster_refuses_secret_in_use 1\n")
    });
    assert!(fixture.metrics(leader).contains("\nticketing_cluster_members_with_other_credentials 1\n"));
    assert!(fixture.metrics(leader).contains("\nticketing_cluster_refuses_secret_in_use 0\n"));
    eventually("the log line", || fixture.log(stale).contains("WARN this node would refuse"));
    drop(client);

    fixture.reload(stale, &both, "credentials reloaded");
    assert!(!fixture.assert_status(0, "").contains("differ"));
    assert!((1..=3).all(|id| !fixture.log(id).contains("hunter2")));
}

#[test]
fn a_client_that_has_left_counts_until_the_rotation_is_complete() {
    let fixture = Fixture::with(&format!("ci {OLD} *\nweb {RANDOM} *\n"));
    let leader = fixture.cluster.leader() + 1;
    let first = leader % 3 + 1;
    let secret = fixture.cluster.evidence.write("secret", OLD);
    assert_exit(&fixture.cluster.ask("run", &["--secret-file", &secret, "job", "--", "true"]), 0, "");
    let gateway = fixture.http[leader - 1].address().to_string();
    request(&gateway, "POST /v1/watch", &format!("Authorization: Bearer {RANDOM}\r\n"), "");

    let rotated = format!("ci {NEW} *\n");
    fixture.reload(first, &rotated, "credentials reloaded");
    let refused = "the credential \"ci\" and the credential \"web\"";
    fixture.assert_status(75, &format!("! Node {first} would refuse {refused}, which clients use. Give all"));
    for id in (1..=3).filter(|&id| id != first) {
        fixture.reload(id, &rotated, "credentials reloaded");
    }
    eventually("no fault", || is_healthy(&fixture.status_with_writes()));
}

#[test]
fn a_voter_that_needs_a_secret_fails_the_status_while_clients_have_none() {
    let mut cluster = Cluster::start();
    let status = |cluster: &Cluster| cluster.ask("cluster", &["status", "--admin", &cluster.endpoint(1)]);
    let follower = (cluster.leader() + 1) % 3 + 1;
    cluster.acquire("job");
    cluster.nodes[follower - 1] = None;
    cluster.require_admin_token();
    let mut command = cluster.command(follower);
    command.args(["--secret-file", &cluster.evidence.write("secret", RANDOM)]);
    cluster.nodes[follower - 1] = Some(Server::spawn(command));
    let fault = format!("! Node {follower} would refuse the connections without a secret");
    eventually("the fault", || stdout(&status(&cluster)).contains(&fault));
    assert_eq!(status(&cluster).status.code(), Some(75));
}

#[test]
fn an_open_cluster_gets_a_secret_one_node_at_a_time() {
    let mut fixture = Fixture::open();
    let secret = fixture.cluster.evidence.write("secret", RANDOM);
    let run = |fixture: &Fixture| {
        let output = fixture.cluster.ask("run", &["--secret-file", &secret, "job", "--", "true"]);
        assert_exit(&output, 0, "");
    };
    let leader = fixture.cluster.leader() + 1;
    let first = leader % 3 + 1;
    run(&fixture);
    fixture.cluster.require_admin_token();
    for id in 1..=3 {
        let config = "secret-file = 'secret'\nadmin-token-file = 'admin.token'\n";
        fixture.cluster.evidence.write(&format!("{id}.toml"), config);
    }
    for id in [first, first % 3 + 1, leader] {
        eventually("no other problem", || {
            let text = stdout(&fixture.status());
            let faults: Vec<&str> = text.lines().filter(|line| line.starts_with("! ")).collect();
            faults.len() == 3 && faults.iter().all(|fault| fault.contains("A node that checks no secret"))
        });
        run(&fixture);
        fixture.cluster.nodes[id - 1] = None;
        fixture.cluster.nodes[id - 1] = Some(fixture.spawn(id));
    }
    eventually("no fault", || is_healthy(&fixture.status_with_writes()));
    run(&fixture);
}

#[test]
#[ignore = "three nodes with the largest credentials file"]
fn the_maximum_number_of_credentials_and_prefixes_is_compared() {
    let secret = |at: usize| format!("{RANDOM}{at:03}");
    let prefixes: String = (0..Credential::MAX_PREFIXES).map(|at| format!(" team/{at:02}/")).collect();
    let lines = (0..Credentials::MAX_LEN).map(|at| format!("service-{at} {}{prefixes}\n", secret(at)));
    let credentials: String = lines.collect();
    let fixture = Fixture::with(&credentials);
    let leader = fixture.cluster.leader() + 1;
    for at in 0..Credentials::MAX_LEN {
        let mut client = Wire::connect(&fixture.cluster.address(leader), secret(at).as_bytes());
        // A node names the leader once the client has authenticated.
        assert_matches!(client.peer.receive(), Received::Reply(Reply::LeaderChanged { .. }));
    }
    let narrowed = leader % 3 + 1;
    fixture.reload(
        narrowed,
        credentials.strip_suffix(" team/63/\n").expect("a prefix"),
        "credentials reloaded",
    );
    let fault =
        format!("! Node {narrowed} would refuse some rights of the credential \"service-255\", which");
    eventually("the fault", || stdout(&fixture.status()).contains(&fault));
}

#[test]
fn a_rejected_reload_or_files_that_would_not_start_a_node_fail_the_status() {
    let fixture = Fixture::start();
    let files = &fixture.cluster.evidence;
    let good = files.read("credentials2");
    fixture.reload(2, "ci short *\n", "reload failed");
    eventually("the rejection", || fixture.metrics(2).contains("\nticketing_reload_failed 1\n"));
    fixture.assert_status(75, "! Node 2 would not return from a restart");
    files.write("credentials2", &good);
    fixture.assert_status(75, "! Node 2 rejected its last reload (");
    fixture.reload(2, &good, "credentials reloaded");
    eventually("the success", || fixture.metrics(2).contains("\nticketing_reload_failed 0\n"));
    fixture.assert_status(0, "");

    let cluster_file = files.read("cluster.toml");
    for (name, content, cause) in [
        ("3.toml", "max-kyes = 1".to_owned(), "max-kyes"),
        ("3.toml", "credentials-file = 'missing'".to_owned(), "missing"),
        ("cluster.toml", cluster_file.replace("\"tests\"", "\"other\""), "of cluster \"other\""),
        ("cluster.toml", cluster_file.replace("id = 3", "id = 4"), "matches no `id`"),
        ("peers.secret", String::new(), "peers.secret"),
        ("peers.secret", NEW.to_owned(), "none of the peer secrets"),
        ("cluster.toml", cluster_file.replace(&fixture.cluster.peer(3), "127.0.0.9:9"), "at 127.0.0.9:9"),
        ("3.toml", "listen-peers = '127.0.0.1:0'".to_owned(), "no longer listen"),
        ("3.toml", format!("listen-v3 = '{}'", fixture.http[0].address()), "could not listen"),
        ("3.toml", format!("secret-file = '{RANDOM}'"), "pass a path, not the secret"),
    ] {
        let original = files.read(name);
        files.write(name, content);
        let text = fixture.assert_status(75, "! Node 3 would not return from a restart");
        assert!(text.contains(cause) && !text.contains(RANDOM), "{cause}: {text}");
        assert!(fixture.metrics(3).contains("\nticketing_restart_would_fail 1\n"));
        files.write(name, original);
    }
    fs::rename(files.path("3"), files.path("moved")).expect("renamed");
    let output = fixture.status();
    fs::rename(files.path("moved"), files.path("3")).expect("renamed");
    assert!(stdout(&output).contains("is not the state directory in use"), "{output:?}");

    files.write("credentials1", format!("ci {NEW} *\n"));
    fixture.assert_status(0, "warning: node 1: its credential files have changed since it loaded them");
    let _client = Wire::connect(&fixture.cluster.address(fixture.cluster.leader() + 1), OLD.as_bytes());
    let fault = "! Node 1 would refuse the credential \"ci\" after a restart";
    eventually("the fault", || stdout(&fixture.status()).contains(fault));

    files.write("2/snapshot", "junk");
    // A node repeats this check after 100 times its duration, which includes any time spent preempted.
    eventually_within(Duration::from_mins(5), "the damage", || {
        stdout(&fixture.status()).contains("! Node 2 would not return from a restart")
    });
}

#[test]
fn a_standalone_server_reports_its_files() {
    let fixture = scoped(&[]);
    reload(&fixture, "credentials", "team-a short a/\n", "reload failed");
    eventually("the rejection", || fixture.get("/metrics").1.contains("\nticketing_reload_failed 1\n"));
    assert!(fixture.get("/metrics").1.contains("\nticketing_restart_would_fail 1\n"));
    let status = stdout(&fixture.run(&["status"]));
    assert!(status.contains("warning: this server would not return from a restart"), "{status}");
    eventually("the log line", || fixture.evidence.read("log").contains("WARN the server would not return"));
}

#[test]
fn a_standalone_server_notices_that_its_state_is_gone() {
    let files = Evidence::new();
    let state = files.text("state");
    let fixture = AdminServer::with(files, &["--state-dir", &state]);
    assert!(fixture.json("/api/status")["files"]["start_error"].is_null());
    fs::remove_dir_all(state).expect("removed");
    assert!(stdout(&fixture.run(&["status"])).contains("is not the state directory in use"));
}

#[test]
fn a_secret_from_a_pipe_is_not_read_again() {
    let files = Evidence::new();
    let pipe = files.text("pipe");
    assert!(Command::new("mkfifo").arg(&pipe).status().expect("mkfifo").success());
    let path = pipe.clone();
    let writer = thread::spawn(move || fs::write(path, OLD).expect("written"));
    let fixture = AdminServer::with(files, &["--secret-file", &pipe]);
    writer.join().expect("no panic");
    assert!(stdout(&fixture.run(&["status"])).contains("not checked, because one of them is a pipe"));
    assert!(!fixture.get("/metrics").1.contains("ticketing_restart_would_fail"));
    // Opening a pipe without a reader fails instead of blocking.
    let flags = OFlag::O_WRONLY | OFlag::O_NONBLOCK;
    assert!(open(pipe.as_str(), flags, Mode::empty()).is_err());
}
