//! Timeouts, the causes that they report, and keepalive.

use std::assert_matches;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use serde_json::{Value, json};
use ticketing_proto::server::Keyring;
use ticketing_proto::wire::auth::Secret;
use tokio::io::{AsyncRead, AsyncReadExt as _, ReadBuf};

use super::*;
use crate::{Access, Backend, Connecting};

struct NoLeader;

impl Backend for NoLeader {
    fn connect(&self) -> Connecting {
        Box::pin(pending())
    }

    fn readiness(&self) -> Result<(), String> {
        Err("no leader is known".into())
    }
}

fn state() -> State {
    state_of(Arc::new(NoLeader))
}

fn state_of(backend: Arc<dyn Backend>) -> State {
    State::new(backend, Access::new(Keyring::new(Secret::default(), None), None), 10)
}

/// Sends `request`, and returns the response and the time until the gateway closed the connection.
async fn exchange(request: &str) -> (String, Duration) {
    exchange_with(state(), request, &|_| {}).await
}

async fn exchange_with(state: State, request: &str, probe: &(dyn Fn(bool) + Sync)) -> (String, Duration) {
    let (mut client, mut server) = tokio::io::duplex(4096);
    client.write_all(request.as_bytes()).await.unwrap();
    let (slot, start) = (state.connections.admit().await, Instant::now());
    let _ = serve_http(
        &mut server,
        ([127, 0, 0, 1], 1).into(),
        &slot,
        &state,
        start + READ_TIMEOUT,
        probe,
        &HalfClose::default(),
    )
    .await;
    drop(server);
    let mut response = String::new();
    client.read_to_string(&mut response).await.unwrap();
    (response, start.elapsed())
}

#[tokio::test(start_paused = true)]
async fn stalled_headers_close_the_connection() {
    for request in ["", "POST /v1/acquire HTTP/1.1\r\nHost: loc"] {
        assert_eq!(exchange(request).await, (String::new(), READ_TIMEOUT));
    }
}

#[tokio::test(start_paused = true)]
async fn a_stalled_body_gets_400_rather_than_408() {
    let (response, elapsed) =
        exchange("POST /v1/acquire HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9\r\n\r\n{").await;
    assert!(response.starts_with("HTTP/1.1 400") && response.contains("within 10s"), "{response}");
    assert_eq!(elapsed, READ_TIMEOUT);
}

struct NoMemory;

impl AsyncRead for NoMemory {
    fn poll_read(self: Pin<&mut Self>, _: &mut Context<'_>, _: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Err(io::ErrorKind::OutOfMemory.into()))
    }
}

#[tokio::test(start_paused = true)]
async fn a_body_without_memory_gets_503_rather_than_400() {
    let state = state();
    let slot = state.connections.admit().await;
    let request = "POST /v1/renew HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9000\r\n\r\n{";
    let mut transport = tokio::io::join(request.as_bytes().chain(NoMemory), Vec::new());
    let deadline = Instant::now() + READ_TIMEOUT;
    serve_http(
        &mut transport,
        ([127, 0, 0, 1], 1).into(),
        &slot,
        &state,
        deadline,
        &|_| {},
        &HalfClose::default(),
    )
    .await
    .unwrap();
    let response = String::from_utf8_lossy(transport.writer());
    assert!(response.starts_with("HTTP/1.1 503") && response.contains("no memory"), "{response}");
}

#[tokio::test(start_paused = true)]
async fn the_health_check_needs_no_host_and_fails_without_a_leader() {
    let (response, _) = exchange("GET /readyz HTTP/1.0\r\n\r\n").await;
    assert!(response.starts_with("HTTP/1.0 503") && response.contains("no leader is known"), "{response}");
}

const QUARANTINE: &str = "in quarantine for another 9 s";

/// A standalone server that confirms no request.
struct Standalone {
    readiness: Result<(), String>,
    lookups: AtomicUsize,
}

impl Standalone {
    fn new(readiness: Result<(), String>) -> Arc<Self> {
        Arc::new(Self { readiness, lookups: AtomicUsize::new(0) })
    }
}

impl Backend for Standalone {
    fn connect(&self) -> Connecting {
        Box::pin(pending())
    }

    fn readiness(&self) -> Result<(), String> {
        self.lookups.fetch_add(1, Ordering::Relaxed);
        self.readiness.clone()
    }

    fn is_standalone(&self) -> bool {
        true
    }
}

/// Returns the body of the response. The gateway's own timeouts use the real clock, so callers must not pause time.
async fn post(backend: Arc<dyn Backend>, operation: &str, body: &Value) -> Value {
    let body = body.to_string();
    let headers = format!("Host: localhost\r\nConnection: close\r\nContent-Length: {}", body.len());
    let request = format!("POST /v1/{operation} HTTP/1.1\r\n{headers}\r\n\r\n{body}");
    let (response, _) = exchange_with(state_of(backend), &request, &|_| {}).await;
    let (_, body) = response.split_once("\r\n\r\n").unwrap();
    serde_json::from_str(body).unwrap()
}

const REQUEST_ID: &str = "7d444840-9dc0-41d1-b245-5ffdce74fad2";

#[tokio::test]
async fn only_a_standalone_server_appends_why_it_is_not_ready() {
    let check = async |operation: &str, body: Value| {
        let (node, ready, quarantined) = tokio::join!(
            post(Arc::new(NoLeader), operation, &body),
            post(Standalone::new(Ok(())), operation, &body),
            post(Standalone::new(Err(QUARANTINE.into())), operation, &body),
        );
        let reason = format!(" ({QUARANTINE})");
        for (problem, appended) in [(node, ""), (ready, ""), (quarantined, reason.as_str())] {
            let end = format!("; repeat the request, on any node{appended}");
            assert!(problem["detail"].as_str().unwrap().ends_with(&end), "{operation}: {problem}");
            assert_eq!(problem["code"], "unavailable");
            assert_eq!(problem["definite"], false);
        }
    };
    tokio::join!(
        check("acquire", json!({"key": "k"})),
        check("acquire", json!({"key": "k", "request_id": REQUEST_ID, "wait": 60, "poll": 2})),
        check("renew", json!({"key": "k", "request_id": REQUEST_ID, "token": 1})),
        check("release", json!({"key": "k", "token": 1})),
        check("cancel", json!({"request_id": REQUEST_ID})),
        check("watch", json!({"key": "k"})),
    );
}

#[tokio::test]
async fn a_batch_looks_up_the_reason_once_and_only_for_operations_that_lack_a_leader() {
    let acquire = json!({"op": "acquire", "key": "k", "wait": 60, "request_id": REQUEST_ID});
    let release = json!({"op": "release", "key": "k", "token": 1});
    let invalid = json!({"op": "release", "key": "", "token": 1});
    for (operations, are_explained, lookups) in
        [(json!([acquire, invalid, release]), &[true, false, true][..], 1), (json!([invalid]), &[false], 0)]
    {
        let server = Standalone::new(Err(QUARANTINE.into()));
        let body = post(server.clone(), "batch", &json!({"operations": operations})).await;
        let results = body["results"].as_array().unwrap();
        let found: Vec<bool> = results.iter().map(|result| result.to_string().contains(QUARANTINE)).collect();
        assert_eq!(found, are_explained, "{body}");
        assert_eq!(server.lookups.load(Ordering::Relaxed), lookups);
    }
}

#[tokio::test(start_paused = true)]
async fn the_keepalive_changes_only_while_a_request_is_pending() {
    let prompt = "GET /readyz HTTP/1.1\r\nHost: localhost\r\n\r\n";
    let slow = "POST /v1/acquire HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9\r\n\r\n{";
    for (request, expected) in [(prompt, &[][..]), (slow, &[true, false])] {
        let changes = Mutex::new(Vec::new());
        exchange_with(state(), request, &|is_enabled| changes.lock().unwrap().push(is_enabled)).await;
        assert_eq!(*changes.lock().unwrap(), expected);
    }
}

/// `TR-11`
#[cfg(target_os = "linux")]
#[tokio::test]
async fn the_host_of_a_waiting_caller_is_probed_every_second() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let mut caller = TcpStream::connect(address).await.unwrap();
    let (stream, peer) = listener.accept().await.unwrap();
    let body = r#"{"key": "k", "wait": 600}"#;
    let head = format!("POST /v1/acquire HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}", body.len());
    caller.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).await.unwrap();

    // The socket has no other keepalive, so its first keepalive timer (kind 02) is the fast one.
    let ports = [address, peer].map(|address| format!(":{:04X}", address.port()));
    let next_probe = || {
        std::fs::read_to_string("/proc/net/tcp").unwrap().lines().find_map(|line| {
            let row: Vec<_> = line.split_ascii_whitespace().collect();
            let is_ours = row[1].ends_with(&ports[0]) && row[2].ends_with(&ports[1]);
            row[5].strip_prefix("02:").filter(|_| is_ours).map(|due| u64::from_str_radix(due, 16).unwrap())
        })
    };
    let probed = async {
        loop {
            match next_probe() {
                Some(hundredths) => return hundredths,
                None => sleep(Duration::from_millis(50)).await,
            }
        }
    };
    let state = state();
    let slot = state.connections.admit().await;
    tokio::select! {
        () = serve(stream, peer, &slot, reserve_memory(&state), &state) => panic!("the connection closed"),
        due = timeout(Duration::from_secs(60), probed) => assert_matches!(due, Ok(..=100)),
    }
}
