//! Log contents, rate limits and redaction. The subscriber is global.

use std::io;
use std::sync::{Arc, LazyLock, Mutex, PoisonError, RwLock};
use std::thread;
use std::time::{Duration, Instant};

use ticketing_proto::client::LockOptions;
use ticketing_proto::wire::auth::Secret;
use tracing_subscriber::filter::LevelFilter;

use ticketing_testkit::adapter::{Adapter, block_on};
use ticketing_testkit::client::Client;
use ticketing_testkit::on_each_adapter;
use ticketing_testkit::peer::{Peer, Received, TEST_TIMEOUT, acquire, response};
use ticketing_testkit::port::Port;
use ticketing_testkit::server::{Running, config};

on_each_adapter! {
    a_client_logs_once_why_no_server_is_available,
    errors_are_logged_with_the_address_at_a_bounded_rate_and_without_secrets,
}

const SECRET: &str = "correct-horse-battery";

/// An in-memory log.
#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<u8>>>);

impl io::Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

static LOG: LazyLock<Log> = LazyLock::new(|| {
    let log = Log::default();
    let writer = log.clone();
    tracing_subscriber::fmt()
        .with_max_level(LevelFilter::TRACE)
        .with_ansi(false)
        .with_writer(move || writer.clone())
        .init();
    log
});

/// Tests that only read the lines about their own address share the log. The others need it to themselves.
static TURN: RwLock<()> = RwLock::new(());

fn a_client_logs_once_why_no_server_is_available(adapter: Adapter) {
    let _turn = TURN.read().unwrap_or_else(PoisonError::into_inner);
    let closed = Port::reserve();
    assert_logs_once(adapter, &closed.address().to_string(), "refused");
    // A TLS server also sends nothing until the client does.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    assert_logs_once(adapter, &silent.local_addr().unwrap().to_string(), "requires TLS");
}

fn assert_logs_once(adapter: Adapter, address: &str, cause: &str) {
    let earlier = LOG.0.lock().unwrap().len();
    let warnings = || {
        let log = String::from_utf8_lossy(&LOG.0.lock().unwrap()[earlier..]).into_owned();
        log.lines()
            .filter(|line| line.contains("WARN") && line.contains(address))
            .map(String::from)
            .collect::<Vec<_>>()
    };
    let client = Client::builder(adapter).address(address).build().unwrap();
    let _waiting = client.acquire_with(&["k"], &LockOptions::new(Duration::ZERO).wait(TEST_TIMEOUT));
    let wait_until = |is_done: &dyn Fn() -> bool| {
        let start = Instant::now();
        while !is_done() {
            assert!(start.elapsed() < TEST_TIMEOUT, "{:?}", warnings());
            thread::sleep(Duration::from_millis(20));
        }
    };
    wait_until(&|| !warnings().is_empty());
    let failed = client.stats().failed_sessions;
    wait_until(&|| client.stats().failed_sessions > failed + 1);
    assert!(matches!(&warnings()[..], [line] if line.contains(cause)), "{:?}", warnings());
    block_on(client.close());
}

/// A11, R12
fn errors_are_logged_with_the_address_at_a_bounded_rate_and_without_secrets(adapter: Adapter) {
    let _turn = TURN.write().unwrap_or_else(PoisonError::into_inner);
    LOG.0.lock().unwrap().clear();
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

    let bytes = LOG.0.lock().unwrap().clone();
    let text = String::from_utf8(bytes).unwrap();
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
