//! Timeouts, in paused time.

use std::sync::Arc;

use ticketing_proto::server::Keyring;
use ticketing_proto::wire::auth::Secret;
use tokio::io::AsyncReadExt as _;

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

/// Sends `request`, and returns the response and the time until the gateway closed the connection.
async fn exchange(request: &str) -> (String, Duration) {
    let state = State::new(Arc::new(NoLeader), Access::new(Keyring::new(Secret::default(), None), None), 10);
    let (mut client, mut server) = tokio::io::duplex(4096);
    client.write_all(request.as_bytes()).await.unwrap();
    let start = Instant::now();
    let _ = serve_http(&mut server, ([127, 0, 0, 1], 1).into(), &state, start + READ_TIMEOUT).await;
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

#[tokio::test(start_paused = true)]
async fn the_health_check_needs_no_host_and_fails_without_a_leader() {
    let (response, _) = exchange("GET /readyz HTTP/1.0\r\n\r\n").await;
    assert!(response.starts_with("HTTP/1.0 503") && response.contains("no leader is known"), "{response}");
}
