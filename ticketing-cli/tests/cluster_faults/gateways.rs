//! The HTTP APIs of a cluster, and callers that hold locks through them while a test injects faults.

use std::fs;
use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use ticketing_testkit::port::Port;

use crate::cluster::{Cluster, IDS, current, wait_until};

pub(crate) fn request_id(number: usize) -> String {
    format!("7d444840-9dc0-41d1-b245-{number:012}")
}

fn secret(credential: usize) -> String {
    format!("the-secret-number-{credential}")
}

/// Writes `count` credentials, and returns the option that loads them. TCP clients use the first.
pub(crate) fn credentials(cluster: &mut Cluster, count: usize) -> &'static str {
    let lines: String = (0..count).map(|number| format!("caller {} *\n", secret(number))).collect();
    fs::write(cluster.path("credentials"), lines).unwrap();
    fs::write(cluster.path("client.secret"), secret(0)).unwrap();
    cluster.client_env = vec![("TICKETING_SECRET_FILE", cluster.path("client.secret"))];
    cluster.require_admin_token();
    "--credentials-file=credentials"
}

fn post(address: SocketAddr, credential: usize, operation: &str, body: &Value) -> io::Result<TcpStream> {
    let (mut stream, body, secret) = (TcpStream::connect(address)?, body.to_string(), secret(credential));
    stream.set_read_timeout(Some(Duration::from_secs(60)))?;
    let headers = format!("Host: localhost\r\nAuthorization: Bearer {secret}\r\nConnection: close");
    let head = format!("POST /v1/{operation} HTTP/1.1\r\n{headers}\r\nContent-Length: {}", body.len());
    stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes())?;
    Ok(stream)
}

fn response(mut stream: TcpStream) -> io::Result<Value> {
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(serde_json::from_str(response.split_once("\r\n\r\n").unwrap_or_default().1)?)
}

pub(crate) struct Gateways([Port; 3]);

impl Gateways {
    /// Chooses the ports, for nodes that the caller starts.
    pub(crate) fn reserve() -> Self {
        Self(IDS.map(|_| Port::reserve()))
    }

    pub(crate) fn address(&self, id: usize) -> SocketAddr {
        self.0[id - 1].address()
    }

    pub(crate) fn start() -> (Cluster, Self) {
        let mut cluster = Cluster::new("");
        let gateways = Self::start_in(&mut cluster, &current(), &[]);
        (cluster, gateways)
    }

    pub(crate) fn start_in(cluster: &mut Cluster, program: &Path, options: &[&str]) -> Self {
        let gateways = Self::reserve();
        for id in IDS {
            cluster.start_with(id, program, &[options, &[&gateways.option(id)]].concat());
        }
        cluster.wait_until_healthy();
        gateways
    }

    /// Returns the option that starts the gateway of node `id`.
    pub(crate) fn option(&self, id: usize) -> String {
        format!("--listen-http={}", self.address(id))
    }

    /// Sends a request to node `id`, and returns a function that reads the response.
    pub(crate) fn send(&self, id: usize, operation: &str, body: &Value) -> impl FnOnce() -> Value + use<> {
        let stream = post(self.address(id), 0, operation, body).unwrap();
        move || response(stream).expect("a response")
    }

    /// Repeats a request until its result is definite.
    pub(crate) fn call(&self, id: usize, operation: &str, body: &Value) -> Value {
        let mut reply = Value::Null;
        wait_until("the result is definite", || {
            reply = self.send(id, operation, body)();
            reply["definite"] != false
        });
        reply
    }

    /// Acquires a free key, and returns the body that releases it.
    pub(crate) fn take(&self, id: usize, key: &str, number: usize) -> Value {
        let held =
            self.call(id, "acquire", &json!({"key": key, "lease": 250, "request_id": request_id(number)}));
        assert!(held["token"].is_u64(), "{held}");
        json!({"key": key, "token": held["token"]})
    }

    /// Holds one key with each of `count` credentials, through `nodes`. Returns once all are held.
    pub(crate) fn hold(&self, nodes: &[usize], count: usize, lease: u64) -> HttpHolders {
        let addresses: Vec<_> = nodes.iter().map(|&id| self.address(id)).collect();
        let (acquired, all_acquired) = mpsc::channel::<()>();
        let start = |credential| {
            let (mut caller, acquired) =
                (Caller { addresses: addresses.clone(), turn: credential, credential }, acquired.clone());
            let (running, stopped) = mpsc::channel::<()>();
            let thread = thread::spawn(move || {
                let (key, request_id) = (format!("http-{credential}"), request_id(1000 + credential));
                let mut body = json!({"key": key, "request_id": request_id, "lease": lease});
                body["token"] = caller.call("acquire", &body)["token"].take();
                drop(acquired);
                while stopped.recv_timeout(Duration::from_secs(lease) / 4) == Err(RecvTimeoutError::Timeout) {
                    caller.call("renew", &body);
                }
                // An expired hold cannot be renewed, so this shows that the lock was held throughout.
                caller.call("renew", &body);
                caller.call("release", &json!({"key": key, "token": body["token"]}));
            });
            (running, thread)
        };
        let holders = HttpHolders((0..count).map(start).collect());
        drop(acquired);
        all_acquired.recv().unwrap_err();
        holders
    }
}

struct Caller {
    addresses: Vec<SocketAddr>,
    turn: usize,
    credential: usize,
}

impl Caller {
    /// Repeats a request on each node in turn until its result is definite, and asserts that it succeeded.
    fn call(&mut self, operation: &str, body: &Value) -> Value {
        let deadline = Instant::now() + Duration::from_secs(60);
        loop {
            let address = self.addresses[self.turn % self.addresses.len()];
            match post(address, self.credential, operation, body).and_then(response) {
                Ok(reply) if reply["definite"] != false => {
                    assert!(reply["code"].is_null(), "{operation}: {reply}");
                    return reply;
                }
                failure => assert!(Instant::now() < deadline, "{operation}: {failure:?}"),
            }
            self.turn += 1;
            thread::sleep(Duration::from_millis(250));
        }
    }
}

/// Callers that renew their locks until [`finish`](Self::finish).
pub(crate) struct HttpHolders(Vec<(mpsc::Sender<()>, JoinHandle<()>)>);

impl HttpHolders {
    /// Releases the locks, and asserts that none was lost.
    pub(crate) fn finish(self) {
        let threads: Vec<_> = self.0.into_iter().map(|(_running, thread)| thread).collect();
        assert_eq!(
            threads.into_iter().filter_map(|thread| thread.join().err()).count(),
            0,
            "locks were lost"
        );
    }
}
