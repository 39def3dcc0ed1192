//! A minimal HTTP client that can disconnect at any point.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::thread;

use serde_json::{Value, json};
use tempfile::TempDir;
use ticketing_testkit::cluster::ADMIN_TOKEN;

use crate::cluster::Cluster;
use crate::support::{Evidence, Server, TEST_TIMEOUT, add_required_admin_token, eventually, ticketing};

pub(super) const ID: &str = "7d444840-9dc0-41d1-b245-5ffdce74fad2";
pub(super) const OTHER_ID: &str = "e902893a-9d22-4c7e-a7b8-d6e313b71d9f";

/// The addresses of one node, and the headers to send to it.
#[derive(Clone)]
pub(super) struct Api {
    address: SocketAddr,
    admin: SocketAddr,
    headers: String,
    /// The directory of a standalone server, whose reloads read the admin token from it.
    files: Option<Arc<TempDir>>,
}

impl Api {
    /// Starts a standalone server that logs everything to the file `log`.
    pub(super) fn start_in(files: &Evidence, arguments: &[&str]) -> (Server, Self) {
        // The ready line omits the admin address, so use a loopback address that belongs to this process.
        static PORT: AtomicU16 = AtomicU16::new(6000);
        let [.., high, low] = std::process::id().to_be_bytes();
        let admin = format!("{}:{}", Ipv4Addr::new(127, 9, high, low), PORT.fetch_add(1, Ordering::Relaxed));
        let mut command = ticketing("serve");
        command.args(["--listen=127.0.0.1:0", "--listen-http=127.0.0.1:0", "--log-level=trace"]);
        command.args(["--admin", &admin]).args(arguments).stderr(File::create(files.path("log")).unwrap());
        add_required_admin_token(&mut command, files);
        let server = Server::spawn(command);
        let api = Self { files: Some(Arc::clone(&files.0)), ..Self::of(&server, &admin) };
        (server, api)
    }

    pub(super) fn start(arguments: &[&str]) -> (Server, Self) {
        Self::start_in(&Evidence::new(), arguments)
    }

    pub(super) fn of(server: &Server, admin: &str) -> Self {
        assert!(server.ready_line.ends_with(" (http)\n"), "{}", server.ready_line);
        Self {
            address: server.addresses[1],
            admin: admin.parse().unwrap(),
            headers: "Host: localhost".into(),
            files: None,
        }
    }

    pub(super) fn with_headers(&self, headers: &str) -> Self {
        Self { headers: headers.into(), ..self.clone() }
    }

    pub(super) fn with_secret(&self, secret: &str) -> Self {
        self.with_headers(&format!("Host: locks.example\r\nAuthorization: Bearer {secret}"))
    }

    /// Opens a connection and sends exactly `bytes`.
    pub(super) fn open(&self, bytes: &str) -> Sent {
        Sent::to(self.address, bytes)
    }

    /// Sends a request line and the usual headers, followed by `rest`.
    pub(super) fn raw(&self, target: &str, rest: &str) -> Sent {
        Sent::to(
            self.address,
            &format!("{target} HTTP/1.1\r\n{}\r\nConnection: close\r\n{rest}", self.headers),
        )
    }

    pub(super) fn send(&self, operation: &str, body: impl std::fmt::Display) -> Sent {
        let body = body.to_string();
        self.raw(&format!("POST /v1/{operation}"), &format!("Content-Length: {}\r\n\r\n{body}", body.len()))
    }

    /// Acquires a free key and returns its token.
    #[track_caller]
    pub(super) fn take(&self, key: &str) -> Value {
        self.send("acquire", json!({"key": key, "lease": 250, "wait": 25})).ok()["token"].take()
    }

    #[track_caller]
    pub(super) fn release(&self, key: &str, token: &Value) -> bool {
        self.send("release", json!({"key": key, "token": token})).ok()["released"].as_bool().unwrap()
    }

    /// Starts a request for `k` whose wait and lease outlast the test.
    pub(super) fn queue(&self, request_id: Option<&str>) -> Sent {
        self.send("acquire", json!({"key": "k", "wait": 600, "lease": 250, "request_id": request_id}))
    }

    pub(super) fn open_admin(&self, bytes: &str) -> Sent {
        Sent::to(self.admin, bytes)
    }

    pub(super) fn admin(&self, path: &str) -> Sent {
        let headers = format!("Host: localhost\r\nAuthorization: Bearer {ADMIN_TOKEN}");
        Sent::to(self.admin, &format!("GET {path} HTTP/1.1\r\n{headers}\r\n\r\n"))
    }

    /// Runs `ticketing locks` against the admin API of a server with a secret, and returns its output.
    pub(super) fn locks(&self, arguments: &[&str]) -> String {
        let admin = format!("--admin={}", self.admin);
        let token = format!(
            "--admin-token-file={}",
            self.files.as_ref().unwrap().path().join("admin.token").display()
        );
        let output = ticketing("locks").args(arguments).args([admin, token]).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    }

    pub(super) fn await_waiters(&self, count: u32) {
        eventually(&format!("{count} waiters"), || self.admin("/api/locks/k").json().1["waiters"] == count);
    }

    pub(super) fn await_metric(&self, sample: &str) {
        eventually(sample, || self.admin("/metrics").text().lines().any(|line| line == sample));
    }
}

/// Starts three nodes with gateways. Returns the cluster, the APIs of the leader and the two followers in
/// that order, and the first follower's node index.
pub(super) fn three_gateways(arguments: &[&str]) -> (Cluster, [Api; 3], usize) {
    let mut cluster = Cluster::empty(3);
    let start = |id| {
        let mut command = cluster.command(id);
        command.arg("--listen-http=127.0.0.1:0").args(arguments);
        thread::spawn(|| Server::spawn(command))
    };
    cluster.nodes = [1, 2, 3].map(start).map(|node| node.join().ok()).into();
    let leader = cluster.leader();
    let apis = [leader, (leader + 1) % 3, (leader + 2) % 3]
        .map(|index| Api::of(cluster.nodes[index].as_ref().unwrap(), &cluster.endpoint(index + 1)));
    (cluster, apis, (leader + 1) % 3)
}

/// A request whose response has not been read. Dropping it disconnects.
#[must_use]
pub(super) struct Sent(pub(super) TcpStream);

impl Sent {
    fn to(address: SocketAddr, request: &str) -> Self {
        let mut stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
        stream.write_all(request.as_bytes()).unwrap();
        Self(stream)
    }

    #[track_caller]
    pub(super) fn text(mut self) -> String {
        let mut text = String::new();
        self.0.read_to_string(&mut text).unwrap();
        text
    }

    #[track_caller]
    fn json(self) -> (String, Value) {
        let text = self.text();
        let (head, body) = text.split_once("\r\n\r\n").unwrap();
        (head.into(), serde_json::from_str(body).expect(&text))
    }

    #[track_caller]
    pub(super) fn ok(self) -> Value {
        let (head, body) = self.json();
        assert!(head.starts_with("HTTP/1.1 200"), "{body}");
        body
    }

    #[track_caller]
    pub(super) fn problem(self, status: u16, code: &str) -> Value {
        let (head, body) = self.json();
        assert!(head.starts_with(&format!("HTTP/1.1 {status}")) && body["code"] == code, "{body}");
        assert!(head.contains("content-type: application/problem+json"), "{head}");
        body
    }
}
