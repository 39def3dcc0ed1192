//! The connection limit.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::Shutdown;

use serde_json::json;

use super::support::{Api, ID, Sent};

const BODY: &str = r#"{"key": "other", "token": 1}"#;

/// Returns a request that keeps its connection open.
fn post(route: &str, body: &str) -> String {
    format!("POST /v1/{route} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n{body}", body.len())
}

fn release() -> String {
    post("release", BODY)
}

/// Reads one response, and leaves the connection open.
fn read_response(sent: &mut Sent) {
    let (mut response, mut byte) = (Vec::new(), [0]);
    while !response.ends_with(b"}\n") {
        sent.0.read_exact(&mut byte).unwrap();
        response.extend(byte);
    }
    assert!(response.starts_with(b"HTTP/1.1 200"));
}

fn is_open(sent: &Sent) -> bool {
    sent.0.set_nonblocking(true).unwrap();
    let peeked = sent.0.peek(&mut [0]);
    sent.0.set_nonblocking(false).unwrap();
    peeked.is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
}

#[test]
fn a_renewal_replaces_the_oldest_connection_that_waits_for_its_caller() {
    let request = release();
    // Nothing, part of the headers, part of the body, and a whole request.
    for len in [0, 20, request.len() - 1, request.len()] {
        let (_server, api) = Api::start(&["--http-max-connections=10"]);
        let held = api.queue(Some(ID)).ok();
        let mut idle = Vec::new();
        for count in 0..8 {
            api.await_metric(&format!("ticketing_http_connections {count}"));
            idle.push(api.open(&request[..len]));
            if len == request.len() {
                read_response(&mut idle[count]);
            }
        }
        let waiting = [api.queue(None), api.queue(None)];
        api.await_waiters(2);
        api.send("renew", json!({"key": "k", "token": held["token"], "request_id": ID})).ok();
        assert!(idle[1..].iter().chain(&waiting).all(is_open), "{len}");
        assert_eq!(idle.remove(0).text(), "", "{len}");
    }
}

#[test]
fn an_idle_connection_is_closed_before_an_older_request_in_progress() {
    let (_server, api) = Api::start(&["--http-max-connections=2"]);
    let request = release();
    let (start, rest) = request.split_at(request.len() - 1);
    let (mut slow, mut idle) = (api.open(start), api.open(&request));
    read_response(&mut idle);
    // Both grace periods must have passed.
    std::thread::sleep(std::time::Duration::from_secs(1));
    api.take("k");
    assert_eq!(idle.text(), "");
    slow.0.write_all(rest.as_bytes()).unwrap();
    read_response(&mut slow);
}

#[test]
fn a_burst_beyond_the_limit_loses_no_request() {
    let (_server, api) = Api::start(&["--http-max-connections=4"]);
    let mut burst: Vec<_> = (0..60).map(|_| api.open(&release())).collect();
    burst.iter_mut().for_each(read_response);
}

#[test]
fn a_holders_connection_outlives_newer_silent_ones() {
    let (_server, api) = Api::start(&["--http-max-connections=4"]);
    let mut holder = api.open(&post("acquire", r#"{"key": "k"}"#));
    read_response(&mut holder);
    let _silent: Vec<_> = (0..8).map(|_| api.open("")).collect();
    api.take("sentinel");
    assert!(is_open(&holder));
}

#[test]
fn a_half_close_drops_no_health_check_or_release() {
    let (_server, api) = Api::start(&[]);
    let half_closed = |request: &str| {
        let sent = api.open(request);
        sent.0.shutdown(Shutdown::Write).unwrap();
        sent.text()
    };
    // The end of the input races with the request.
    for _ in 0..50 {
        assert!(half_closed("GET /readyz HTTP/1.0\r\n\r\n").starts_with("HTTP/1.0 200"));
        let body = json!({"key": "k", "token": api.take("k")});
        assert!(half_closed(&post("release", &body.to_string())).contains(r#""released":true"#));
    }
    let _held = api.take("k");
    assert_eq!(half_closed(&post("acquire", r#"{"key": "k", "wait": 600}"#)), "");
    api.await_waiters(0);
}
