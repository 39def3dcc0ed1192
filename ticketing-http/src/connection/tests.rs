//! Timeouts and keepalive.

use std::sync::{Arc, Mutex};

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
    State::new(Arc::new(NoLeader), Access::new(Keyring::new(Secret::default(), None), None), 10)
}

/// Sends `request`, and returns the response and the time until the gateway closed the connection.
async fn exchange(request: &str) -> (String, Duration) {
    exchange_with(request, &|_| {}).await
}

async fn exchange_with(request: &str, probe: &(dyn Fn(bool) + Sync)) -> (String, Duration) {
    let state = state();
    let (mut client, mut server) = tokio::io::duplex(4096);
    client.write_all(request.as_bytes()).await.unwrap();
    let (slot, start) = (state.connections.admit().await, Instant::now());
    let _ =
        serve_http(&mut server, ([127, 0, 0, 1], 1).into(), &slot, &state, start + READ_TIMEOUT, probe).await;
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
    serve_http(&mut transport, ([127, 0, 0, 1], 1).into(), &slot, &state, deadline, &|_| {}).await.unwrap();
    let response = String::from_utf8_lossy(transport.writer());
    assert!(response.starts_with("HTTP/1.1 503") && response.contains("no memory"), "{response}");
}

#[tokio::test(start_paused = true)]
async fn the_health_check_needs_no_host_and_fails_without_a_leader() {
    let (response, _) = exchange("GET /readyz HTTP/1.0\r\n\r\n").await;
    assert!(response.starts_with("HTTP/1.0 503") && response.contains("no leader is known"), "{response}");
}

#[tokio::test(start_paused = true)]
async fn the_keepalive_changes_only_while_a_request_is_pending() {
    let prompt = "GET /readyz HTTP/1.1\r\nHost: localhost\r\n\r\n";
    let slow = "POST /v1/acquire HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9\r\n\r\n{";
    for (request, expected) in [(prompt, &[][..]), (slow, &[true, false])] {
        let changes = Mutex::new(Vec::new());
        exchange_with(request, &|is_enabled| changes.lock().unwrap().push(is_enabled)).await;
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
        due = timeout(Duration::from_secs(60), probed) => assert!(matches!(due, Ok(..=100)), "{due:?}"),
    }
}
