//! Replays admin API transcripts of 0.3.0. `ticketing-program/tests/fixtures/README.md` has their format.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::process::Stdio;
use std::time::{Duration, Instant};
use std::{fmt, thread};

use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::Value;

use crate::cluster::Cluster;
use crate::operate::AdminServer;
use crate::support::{Evidence, Running, Server, TEST_TIMEOUT, eventually, ticketing};

const STANDALONE: &str = include_str!("../../../ticketing-program/tests/fixtures/0.3.0-admin/standalone.txt");
const CLUSTER: &str = include_str!("../../../ticketing-program/tests/fixtures/0.3.0-admin/cluster.txt");

/// A JSON value with its field order, nulls and booleans, but only the types of its numbers and strings.
///
/// An array is reduced to the distinct shapes of its objects, because lengths and node ids vary between runs.
#[derive(PartialEq, Debug)]
struct Shape(String);

impl<'de> Deserialize<'de> for Shape {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ShapeVisitor).map(Self)
    }
}

struct ShapeVisitor;

impl<'de> Visitor<'de> for ShapeVisitor {
    type Value = String;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON without negative integers")
    }

    fn visit_unit<E>(self) -> Result<String, E> {
        Ok("null".to_owned())
    }

    fn visit_bool<E>(self, value: bool) -> Result<String, E> {
        Ok(value.to_string())
    }

    fn visit_u64<E>(self, _: u64) -> Result<String, E> {
        Ok("integer".to_owned())
    }

    fn visit_f64<E>(self, _: f64) -> Result<String, E> {
        Ok("float".to_owned())
    }

    fn visit_str<E>(self, _: &str) -> Result<String, E> {
        Ok("string".to_owned())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<String, A::Error> {
        let mut objects = BTreeSet::new();
        while let Some(Shape(item)) = items.next_element()? {
            if item.starts_with('{') {
                objects.insert(item);
            }
        }
        Ok(format!("[{}]", Vec::from_iter(objects).join(", ")))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<String, A::Error> {
        let mut fields = Vec::new();
        while let Some((name, Shape(value))) = entries.next_entry::<String, Shape>()? {
            fields.push(format!("{name}: {value}"));
        }
        Ok(format!("{{{}}}", fields.join(", ")))
    }
}

/// Splits a response into its status and the shape of its body.
fn shape(response: &str) -> (String, Shape) {
    let (status, body) = response.split_once(' ').expect("a status");
    (status.to_owned(), serde_json::from_str(body).expect(response))
}

/// An HTTP address, and the bearer token to send to it.
struct Target {
    address: String,
    token: Option<&'static str>,
}

impl Target {
    /// Sends a request, and returns the status with the body or the first event.
    fn ask(&self, method: &str, path: &str, body: &str) -> String {
        let mut stream = TcpStream::connect(&self.address).expect("it listens");
        stream.set_read_timeout(Some(TEST_TIMEOUT)).expect("TCP");
        let token = self.token.map_or_default(|token| format!("Authorization: Bearer {token}\r\n"));
        // HTTP/1.0 has no chunks.
        let request = format!(
            "{method} {path} HTTP/1.0\r\nHost: localhost\r\n{token}Content-Type: application/json\r\n\
             Content-Length: {}\r\n\r\n{body}",
            body.len()
        );
        stream.write_all(request.as_bytes()).expect("sent");
        let mut lines = BufReader::new(stream).lines().map(|line| line.expect("a response"));
        let status = lines.next().expect("a status line");
        let body = lines.skip_while(|line| !line.is_empty()).nth(1).expect("a body");
        format!("{} {}", status.split(' ').nth(1).expect("a status"), body.trim_start_matches("data: "))
    }
}

/// Runs the commands of `transcript` against `server`, and checks the shape of each response.
fn replay(transcript: &str, server: &str, targets: &BTreeMap<&str, Target>, mut kill: impl FnMut()) {
    let client = |arguments: &str| {
        let mut words = arguments.split(' ');
        let mut command = ticketing(words.next().expect("a subcommand"));
        command.args(["--server", server]).args(words);
        command
    };
    let mut waiters = Vec::new();
    let mut lines = transcript.lines();
    while let Some(line) = lines.next() {
        match line.split_once(' ').unwrap_or((line, "")) {
            ("#", _) => {}
            ("kill", _) => kill(),
            ("&", arguments) => {
                let mut command = client(arguments);
                command.stdout(Stdio::null()).stderr(Stdio::null());
                waiters.push(Running::spawn(command));
            }
            ("$", arguments) => {
                let output = client(arguments).output().expect("it starts");
                let recorded = lines.next().and_then(|code| code.parse().ok());
                assert_eq!(output.status.code(), recorded, "{line}: {output:?}");
            }
            (method, rest) => {
                let mut words = rest.splitn(3, ' ');
                let [target, path, body] = [(); 3].map(|()| words.next().unwrap_or_default());
                let recorded = shape(lines.next().expect("a response"));
                let deadline = Instant::now() + TEST_TIMEOUT;
                let ask = || shape(&targets[target].ask(method, path, body));
                let mut actual = ask();
                // Waiters, disconnects and expiries take effect asynchronously.
                while actual != recorded && method == "GET" && Instant::now() < deadline {
                    thread::sleep(Duration::from_millis(100));
                    actual = ask();
                }
                assert_eq!(actual, recorded, "{line}");
            }
        }
    }
}

#[test]
fn a_standalone_server_responds_like_the_last_release() {
    const ADMIN: &str = "an-admin-token-for-the-tests";
    const READER: &str = "a-read-token-for-the-tests";
    let files = Evidence::new();
    let options = [
        "--first-token=1000".to_owned(),
        "--listen-http=127.0.0.1:0".to_owned(),
        format!("--state-dir={}", files.text("state")),
        format!("--admin-token-file={}", files.write("admin", ADMIN)),
        format!("--admin-read-token-file={}", files.write("reader", READER)),
    ];
    let fixture = AdminServer::with(files, &options.each_ref().map(String::as_str));
    let admin = |token| Target { address: fixture.admin.clone(), token };
    let targets = BTreeMap::from([
        ("admin", admin(Some(ADMIN))),
        ("reader", admin(Some(READER))),
        ("anonymous", admin(None)),
        ("http", Target { address: fixture.server.addresses[1].to_string(), token: None }),
    ]);
    replay(STANDALONE, &fixture.server.address(), &targets, || panic!("there is no other member"));
}

#[test]
fn a_leader_and_a_follower_respond_like_the_last_release() {
    let mut cluster = Cluster::empty(3);
    let start = |id| {
        let mut command = cluster.command(id);
        command.args(["--first-token=1000", "--listen-http=127.0.0.1:0"]);
        thread::spawn(|| Server::spawn(command))
    };
    cluster.nodes = [1, 2, 3].map(start).map(|node| Some(node.join().expect("a node"))).into();
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    let addresses = cluster.nodes[follower].as_ref().expect("it runs").addresses.clone();
    let admin = |index: usize| Target { address: cluster.endpoint(index + 1), token: None };
    let targets = BTreeMap::from([
        ("leader", admin(leader)),
        ("follower", admin(follower)),
        ("http", Target { address: addresses[1].to_string(), token: None }),
    ]);
    eventually("the highest feature level", || {
        let response = targets["follower"].ask("GET", "/api/status", "");
        let status: Value = serde_json::from_str(response.trim_start_matches("200 ")).expect("JSON");
        status["diagnostics"][0]["feature_level"] == status["diagnostics"][0]["max_feature_level"]
    });
    replay(CLUSTER, &addresses[0].to_string(), &targets, || cluster.nodes[(leader + 2) % 3] = None);
}
