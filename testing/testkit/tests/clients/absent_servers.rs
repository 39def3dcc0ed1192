//! A client's warnings while no server is available. The log subscriber is global, so each test has its own
//! process.

use std::assert_matches;
use std::net::TcpListener;
use std::path::Path;
use std::sync::Mutex;
use std::time::{Duration, Instant};
use std::{fs, thread};

use tempfile::NamedTempFile;
use ticketing_proto::client::LockOptions;

use ticketing_testkit::adapter::{Adapter, block_on};
use ticketing_testkit::client::Client;
use ticketing_testkit::peer::TEST_TIMEOUT;
use ticketing_testkit::port::Port;
use ticketing_testkit::{on_each_adapter, process};

on_each_adapter! {
    a_client_logs_once_why_no_server_is_available,
}

fn a_client_logs_once_why_no_server_is_available(adapter: Adapter) {
    if process::passed_in_child() {
        return;
    }
    let log = NamedTempFile::new().unwrap();
    tracing_subscriber::fmt().with_ansi(false).with_writer(Mutex::new(log.reopen().unwrap())).init();
    let closed = Port::reserve();
    assert_logs_once(log.path(), adapter, &closed.address().to_string(), "refused");
    // A TLS server also sends nothing until the client does.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    assert_logs_once(log.path(), adapter, &silent.local_addr().unwrap().to_string(), "requires TLS");
}

fn assert_logs_once(log: &Path, adapter: Adapter, address: &str, cause: &str) {
    let earlier = fs::read(log).unwrap().len();
    let warnings = || {
        let log = String::from_utf8_lossy(&fs::read(log).unwrap()[earlier..]).into_owned();
        log.split_inclusive('\n')
            .filter(|line| line.ends_with('\n') && line.contains("WARN") && line.contains(address))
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
    assert_matches!(&warnings()[..], [line] if line.contains(cause));
    block_on(client.close());
}
