//! Log contents, rate limits and redaction. The subscriber is global, so each test has its own process.

use std::fs;
use std::sync::Mutex;
use std::time::Instant;

use tempfile::NamedTempFile;
use ticketing_proto::wire::auth::Secret;
use tracing_subscriber::filter::LevelFilter;

use ticketing_testkit::adapter::Adapter;
use ticketing_testkit::peer::{Peer, Received, acquire, response};
use ticketing_testkit::server::{Running, config};
use ticketing_testkit::{on_each_adapter, process};

on_each_adapter! {
    errors_are_logged_with_the_address_at_a_bounded_rate_and_without_secrets,
}

const SECRET: &str = "correct-horse-battery";

/// A11, R12
fn errors_are_logged_with_the_address_at_a_bounded_rate_and_without_secrets(adapter: Adapter) {
    if process::passed_in_child() {
        return;
    }
    let log = NamedTempFile::new().unwrap();
    let file = Mutex::new(log.reopen().unwrap());
    tracing_subscriber::fmt().with_max_level(LevelFilter::TRACE).with_ansi(false).with_writer(file).init();
    let mut config = config();
    config.secret = Secret::new(SECRET.as_bytes());
    let told = format!("{config:?}");
    assert!(!told.contains(SECRET), "{told}");
    let server = Running::with(adapter, config);
    let address = server.address();

    let start = Instant::now();
    let mut responses = Vec::new();
    let mut unauthenticated_peers = Vec::new();
    for _ in 0..200 {
        let mut client = Peer::connect(address);
        unauthenticated_peers.push(format!("peer={} ", client.stream.local_addr().unwrap()));
        let nonce = client.challenge();
        let wrong = response(&Secret::new(*b"wrong"), &nonce);
        client.send(&wrong);
        assert_eq!(client.receive_all(), [Received::error("auth_failed"), Received::End]);
        responses.push(String::from_utf8(wrong).unwrap().trim_end().to_owned());
    }
    let seconds = start.elapsed().as_secs() + 1;
    // Send a key with terminal control characters, then many invalid frames.
    let mut client = Peer::connect(address);
    let nonce = client.challenge();
    let good = response(&Secret::new(SECRET.as_bytes()), &nonce);
    client.send(&good);
    client.acquire(0, 60, 1, "evil\u{1b}[2J\r\u{2028}\u{202e}");
    for _ in 0..1000 {
        client.send(&acquire(0, 60, 2, "a bad key"));
        assert_eq!(client.receive(), Received::error("bad_key"));
    }
    client.send(b"\x1b");
    assert_eq!(client.receive_all(), [Received::error("bad_op"), Received::End]);
    drop(server);

    let text = fs::read_to_string(&log).unwrap();
    let failures: Vec<&str> = text.lines().filter(|line| line.contains("wrong secret")).collect();
    assert!(
        unauthenticated_peers.iter().any(|unauthenticated| failures[0].contains(unauthenticated)),
        "{text}"
    );
    assert!(failures.len() as u64 <= 10 * (seconds + 1), "{} lines in {seconds} s", failures.len());
    assert!(!text.contains(SECRET) && !text.contains('\u{1b}') && !text.contains('\u{202e}'), "{text}");
    // Keys appear only in the debug-level lines about individual locks.
    let with_key: Vec<&str> = text.lines().filter(|line| line.contains("evil")).collect();
    assert!(!with_key.is_empty() && with_key.iter().all(|line| line.contains(" DEBUG ")), "{text}");
    assert!(with_key[0].contains(r#"key="evil\u{1b}[2J\r\u{2028}\u{202e}""#), "{text}");
    assert!(!text.contains("bad key"), "{text}");
    assert!(!text.contains(std::str::from_utf8(&good).unwrap().trim_end()));
    assert!(responses.iter().all(|response| !text.contains(response)));
}
