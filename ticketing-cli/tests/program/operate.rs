//! The admin API over plain HTTP, and the subcommands that use it.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};

use nix::sys::signal::Signal;
use serde_json::Value;
use ticketing_testkit::certificates::Authority;
use ticketing_testkit::cluster::ADMIN_TOKEN;

use crate::support::{
    Evidence, Running, Server, TEST_TIMEOUT, Wire, add_required_admin_token, eventually, stderr, stdout,
    ticketing,
};

/// A server with the admin API enabled. It logs to the file `log`.
pub(crate) struct AdminServer {
    pub(crate) server: Server,
    pub(crate) admin: String,
    pub(crate) evidence: Evidence,
    /// The file of the admin token, if the fixture has added one.
    token_file: Option<PathBuf>,
}

impl AdminServer {
    pub(crate) fn start(arguments: &[&str]) -> Self {
        Self::with(Evidence::new(), arguments)
    }

    pub(crate) fn with(evidence: Evidence, arguments: &[&str]) -> Self {
        Self::spawn(ticketing("serve"), evidence, arguments)
    }

    pub(crate) fn spawn(mut command: Command, evidence: Evidence, arguments: &[&str]) -> Self {
        command.args(["--listen", "127.0.0.1:0", "--admin", "0"]).args(arguments);
        let token_file = add_required_admin_token(&mut command, &evidence);
        command.stderr(Stdio::from(fs::File::create(evidence.path("log")).expect("made")));
        let server = Server::spawn(command);
        let mut admin = String::new();
        eventually("the endpoint's address", || {
            let log = evidence.read("log");
            let text =
                log.split_once("serving operators address=").and_then(|(_, rest)| rest.split_once('\n'));
            admin = text.map_or_default(|(address, _)| address.to_owned());
            !admin.is_empty()
        });
        Self { server, admin, evidence, token_file }
    }

    /// Sends an HTTP request and returns the response's status and body.
    pub(crate) fn ask(&self, head: &str, body: &str) -> (u16, String) {
        let mut stream = TcpStream::connect(&self.admin).expect("it listens");
        stream.set_read_timeout(Some(TEST_TIMEOUT)).expect("TCP");
        let len = body.len();
        write!(stream, "{head}\r\nContent-Length: {len}\r\n\r\n{body}").expect("sent");
        let mut answer = String::new();
        stream.read_to_string(&mut answer).expect("an answer");
        let (head, body) = answer.split_once("\r\n\r\n").expect("a head");
        (head.split(' ').nth(1).and_then(|code| code.parse().ok()).expect("a status"), body.to_owned())
    }

    pub(crate) fn get(&self, path: &str) -> (u16, String) {
        let mut head = format!("GET {path} HTTP/1.1\r\nHost: {}", self.admin);
        if self.token_file.is_some() {
            head.extend(["\r\nAuthorization: Bearer ", ADMIN_TOKEN]);
        }
        self.ask(&head, "")
    }

    pub(crate) fn json(&self, path: &str) -> Value {
        let (status, body) = self.get(path);
        assert_eq!(status, 200, "{path}: {body}");
        serde_json::from_str(&body).expect("JSON")
    }

    fn break_k(&self, fields: &str, token: u64) -> u16 {
        let head = format!("POST /api/locks/k/break HTTP/1.1\r\nHost: {}{fields}", self.admin);
        self.ask(&head, &format!("{{\"token\":{token}}}")).0
    }

    pub(crate) fn run(&self, arguments: &[&str]) -> Output {
        let [subcommand, arguments @ ..] = arguments else { panic!("no subcommand") };
        ticketing(subcommand)
            .args(arguments)
            .args(["--admin", &self.admin])
            .envs(self.token_file.iter().map(|file| ("TICKETING_ADMIN_TOKEN_FILE", file)))
            .output()
            .expect("the program starts")
    }
}

/// The header that a break request requires.
const JSON: &str = "\r\nContent-Type: application/json";

/// Returns the keys of a JSON object, in order.
fn names(object: &Value) -> Vec<&str> {
    object.as_object().expect("an object").keys().map(String::as_str).collect()
}

#[test]
fn each_response_matches_its_schema() {
    let fixture = AdminServer::start(&[]);
    let (mut holder, mut waiter) = (fixture.wire(), fixture.wire());
    holder.acquire(0, 100, 1, "a/b");
    let (_, token) = holder.acquired("a/b");
    waiter.acquire(100, 9, 1, "a/b");
    eventually("it waits", || fixture.json("/api/status")["waiters"]["used"] == 1);

    let lock = [
        "blocks_queue",
        "connection",
        "held_seconds",
        "held_since",
        "holder_count",
        "key",
        "lease_left_seconds",
        "limit",
        "oldest_wait_seconds",
        "peer",
        "renews",
        "slot",
        "token",
        "waiters",
    ];
    let page = fixture.json("/api/locks?prefix=a&limit=1");
    let fields = vec!["before", "behind", "locks", "next"];
    assert_eq!((names(&page), names(&page["locks"][0])), (fields, lock.to_vec()));
    assert_eq!(page["locks"][0]["token"].as_u64(), token);
    assert_eq!(page["locks"][0]["peer"], holder.peer.stream.local_addr().expect("TCP").to_string());
    for query in ["order=queue", "order=age&prefix=a%2Fb", "order=lease&limit=1"] {
        assert_eq!(
            fixture.json(&format!("/api/locks?{query}"))["locks"][0]["token"].as_u64(),
            token,
            "{query}"
        );
    }
    assert_eq!(fixture.json("/api/locks?prefix=b")["locks"].as_array().map(Vec::len), Some(0));
    for path in ["/api/locks/a%2Fb", "/api/locks/a/b"] {
        let shown = fixture.json(path);
        assert_eq!(names(&shown).len(), lock.len() + 1);
        let waits =
            ["connection", "lease_seconds", "peer", "wait_left_seconds", "waited_seconds", "waiting_since"];
        assert_eq!(names(&shown["queue"][0]), waits);
    }
    let page = fixture.json("/api/connections?limit=1");
    assert_eq!(names(&page["connections"][0]), ["connection", "is_authenticated", "peer"]);
    let next = fixture.json(&format!("/api/connections?limit=1&from={}", page["next"]));
    assert_eq!(next["connections"][0]["peer"], waiter.peer.stream.local_addr().expect("TCP").to_string());
    let status = fixture.json("/api/status");
    assert_eq!(names(&status["keys"]), ["is_closed", "limit", "used"]);
    assert_eq!(status["totals"]["granted_at_once"], 1);
    for (path, code) in [
        ("/api/locks/free", 404),
        ("/api/nothing", 404),
        ("/api/locks?limit=1001", 400),
        ("/api/locks?order=size", 400),
        ("/api/locks/%20", 400),
    ] {
        let (status, body) = fixture.get(path);
        let fault: Value = serde_json::from_str(&body).expect("JSON");
        assert_eq!((status, names(&fault)), (code, vec!["error"]), "{path}");
    }
}

#[test]
fn cross_origin_requests_cannot_break_a_lock() {
    let fixture = AdminServer::start(&[]);
    let mut holder = fixture.wire();
    holder.acquire(0, 100, 1, "k");
    let token = holder.acquired("k").1.expect("it is free");
    assert_eq!(fixture.break_k("\r\nContent-Type: text/plain", token), 415);
    assert_eq!(fixture.break_k(&format!("{JSON}\r\nOrigin: http://evil.example"), token), 403);
    assert_eq!(fixture.break_k(&format!("{JSON}\r\nSec-Fetch-Site: cross-site"), token), 403);
    let rebound = format!("POST /api/locks/k/break HTTP/1.1\r\nHost: evil.example{JSON}");
    assert_eq!(fixture.ask(&rebound, &format!("{{\"token\":{token}}}")).0, 403);
    assert_eq!(fixture.ask("GET /api/status HTTP/1.1", "").0, 400, "no Host");
    let own = format!("{JSON}\r\nOrigin: http://{}\r\nSec-Fetch-Site: same-origin", fixture.admin);
    assert_eq!(fixture.break_k(&own, token), 200, "a same-origin request succeeds");
}

#[test]
fn a_json_body_may_have_a_byte_order_mark_and_a_type_in_any_case() {
    let fixture = AdminServer::start(&[]);
    let mut holder = fixture.wire();
    holder.acquire(0, 100, 1, "k");
    let token = holder.acquired("k").1.expect("it is free");
    let head = "POST /api/locks/k/break HTTP/1.1\r\nHost: localhost\r\nContent-Type: Application/JSON ; charset=utf-8";
    assert_eq!(fixture.ask(head, &format!("\u{feff}{{\"token\":{token}}}")).0, 200);
}

#[test]
fn break_revokes_only_the_given_token_and_promotes_the_waiter() {
    let fixture = AdminServer::start(&[]);
    let (mut first, mut second) = (fixture.wire(), fixture.wire());
    first.acquire(0, 100, 1, "k");
    let seen = first.acquired("k").1.expect("it is free");
    second.acquire(100, 100, 1, "k");
    eventually("it waits", || fixture.json("/api/status")["waiters"]["used"] == 1);
    let refused = fixture.run(&["locks", "break", "k"]);
    assert_eq!(refused.status.code(), Some(64), "there is no terminal to ask on: {}", stderr(&refused));
    let (by_token, why) = (["--yes", "--token", &seen.to_string()], ["--reason", "its host is gone"]);
    let broken = fixture.run(&[&["locks", "break", "k"], &by_token[..], &why].concat());
    assert_eq!(broken.status.code(), Some(0), "{}", stderr(&broken));
    let next = second.acquired("k").1.expect("the waiter is granted");
    assert!(next > seen);
    let stale = fixture.run(&["locks", "break", "k", "--yes", "--token", &seen.to_string()]);
    assert_eq!(stale.status.code(), Some(75), "{}", stderr(&stale));
    assert_eq!(fixture.json("/api/locks/k")["token"], next, "the newer hold is not hit");
    first.release(seen, "k");
    assert_eq!(first.released("k"), b'N', "the former holder is told");
    let text = format!("reason=\"its host is gone\" key=k token={seen}");
    eventually("the log says who, and why", || fixture.evidence.read("log").contains(&text));
}

#[test]
fn oversized_requests_are_rejected() {
    let fixture = AdminServer::start(&[]);
    // The server does not read an oversized request to its end, so a reset may follow the response.
    let status = |request: &str| {
        let mut stream = TcpStream::connect(&fixture.admin).expect("it listens");
        stream.set_read_timeout(Some(TEST_TIMEOUT)).expect("TCP");
        stream.write_all(request.as_bytes()).expect("sent");
        let mut line = [0; "HTTP/1.1 200".len()];
        stream.read_exact(&mut line).expect("an answer");
        String::from_utf8_lossy(&line[9..]).into_owned()
    };
    let head = |len| {
        let rest = "x".repeat(len);
        status(&format!("GET /livez HTTP/1.1\r\nHost: {}\r\nX-Rest: {rest}\r\n\r\n", fixture.admin))
    };
    assert_eq!([head(15_000), head(17_000)], ["200", "431"]);
    let body = |len| {
        let (admin, body) = (&fixture.admin, format!("{:len$}", "{\"token\":1}"));
        status(&format!(
            "POST /api/locks/k/break HTTP/1.1\r\nHost: {admin}{JSON}\r\nContent-Length: {len}\r\n\r\n{body}"
        ))
    };
    assert_eq!([body(4096), body(4097)], ["404", "413"]);
}

#[test]
fn admin_subcommands_show_locks_and_status() {
    let fixture = AdminServer::start(&[]);
    let mut holder = fixture.wire();
    for (owner, key) in [(1, "one"), (2, "two")] {
        holder.acquire(0, 100, owner, key);
        holder.acquired(key);
    }
    let listed = fixture.run(&["locks", "list", "--order", "age"]);
    let keys: Vec<_> =
        stdout(&listed).lines().map(|line| line.rsplit(' ').next().map(str::to_owned)).collect();
    assert_eq!(keys, ["KEY", "one", "two"].map(|key| Some(key.to_owned())));
    let first = fixture.run(&["locks", "list", "--order", "age", "--limit", "1"]);
    assert!(stderr(&first).contains("1 more"), "{}", stderr(&first));
    let all = stdout(&fixture.run(&["locks", "list", "--all", "--json"]));
    assert!(all.lines().all(|line| serde_json::from_str::<Value>(line).is_ok()) && all.lines().count() == 2);
    let none = fixture.run(&["locks", "list", "--prefix", "three"]);
    assert!(stdout(&none).is_empty() && stderr(&none).contains("no lock"), "{}", stderr(&none));
    assert!(stdout(&fixture.run(&["locks", "show", "two"])).starts_with("two\n  token "));
    assert_eq!(fixture.run(&["locks", "show", "three"]).status.code(), Some(75));
    assert_eq!(fixture.run(&["status"]).status.code(), Some(0));
    assert_eq!(fixture.run(&["top"]).status.code(), Some(64), "there is no terminal");
    let unread = stderr(&fixture.run(&["status", "--admin-token-file", "/nonexistent"]));
    assert!(unread.contains("admin token") && unread.contains("/nonexistent"), "{unread}");
    drop(fixture.server);
    let gone = ticketing("status").args(["--admin", &fixture.admin]).output().expect("the program starts");
    assert_eq!(gone.status.code(), Some(69), "{}", stderr(&gone));
}

#[test]
fn an_unanswered_break_is_indeterminate() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let admin = listener.local_addr().expect("bound").to_string();
    let mut command = ticketing("locks");
    command.args(["break", "k", "--token", "5", "--yes", "--admin", &admin]).stderr(Stdio::piped());
    let mut breaking = Running::spawn(command);
    let (mut stream, _) = listener.accept().expect("a connection");
    assert_eq!(stream.read(&mut [0; 4]).expect("a request"), 4);
    drop(stream);
    assert_eq!(breaking.code(), Some(76), "{}", breaking.stderr());
}

#[test]
fn the_admin_api_requires_the_token_and_uses_the_server_certificate() {
    let evidence = Evidence::new();
    let authority = Authority::new("own");
    let identity = authority.identity(&["127.0.0.1"]);
    let ca = evidence.write("ca", authority.pem());
    let token = evidence.write("token", "a token for operators\n");
    let [cert, key] = [("cert", &identity.certificate), ("key", &identity.key)]
        .map(|(name, pem)| evidence.write(name, pem));
    let options = ["--admin-token-file", &token, "--tls-cert", &cert, "--tls-key", &key];
    let fixture = AdminServer::with(evidence, &options);
    let code = |arguments: &[&str]| {
        let output = fixture.run(&[&["status", "--tls-ca", &ca], arguments].concat());
        output.status.code().unwrap_or_else(|| panic!("{}", stderr(&output)))
    };
    eventually("it is ready", || code(&["--admin-token-file", &token]) == 0);
    assert_eq!(code(&[]), 77);
    assert_eq!(code(&["--admin-token-file", &fixture.evidence.write("other", "another token")]), 77);
    assert_eq!(fixture.run(&["status", "--tls"]).status.code(), Some(77), "the certificate is untrusted");

    fs::write(&token, "a new token for operators\n").expect("written");
    fixture.server.signal(Signal::SIGHUP);
    eventually("it is read again", || fixture.evidence.read("log").contains("credentials reloaded"));
    assert_eq!(code(&["--admin-token-file", &token]), 0);
}

#[test]
fn only_health_probes_work_without_a_token() {
    let evidence = Evidence::new();
    let token = evidence.write("token", "a token for operators");
    let fixture = AdminServer::with(evidence, &["--admin-token-file", &token]);
    eventually("it is ready", || fixture.get("/readyz").0 == 200);
    for (path, code) in [
        ("/livez", 200),
        ("/readyz", 200),
        ("/metrics", 401),
        ("/api/status", 401),
        ("/api/locks", 401),
        ("/api/locks/k", 401),
        ("/api/connections", 401),
    ] {
        assert_eq!(fixture.get(path).0, code, "{path}");
    }
    assert_eq!(fixture.break_k(JSON, 1), 401);
    let open =
        ticketing("serve").args(["--admin", "0.0.0.0:0", "--check-config"]).output().expect("it starts");
    assert_eq!(open.status.code(), Some(64));
    assert!(stderr(&open).contains("--admin-token-file"), "{}", stderr(&open));
}

impl AdminServer {
    /// Runs an admin subcommand that prints one JSON object per line.
    pub(crate) fn objects(&self, arguments: &[&str]) -> Vec<Value> {
        stdout(&self.run(arguments)).lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
    }

    pub(crate) fn wire(&self) -> Wire {
        Wire::connect(&self.server.address(), b"")
    }
}
