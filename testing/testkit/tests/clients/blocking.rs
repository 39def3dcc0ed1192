//! The blocking API of `ticketing-mio`.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use ticketing_mio::{
    AcquireError, AcquireOptions, Client, ClientBuilder, Released, Secret, Server, ServerConfig, fresh_tokens,
};

const OPTIONS: AcquireOptions = AcquireOptions::new(Duration::from_secs(1)).wait(Duration::from_secs(20));

/// Returns a client of a server that runs until the process exits.
fn client() -> Client {
    let config = ServerConfig::new(Secret::default(), fresh_tokens().expect("a clock"));
    let server = Server::bind("127.0.0.1:0", config).expect("a loopback address");
    let client = ClientBuilder::new().address(server.local_addrs()[0].to_string());
    thread::spawn(move || server.run());
    client.build().expect("a valid configuration")
}

#[test]
fn threads_exclude_each_other_and_tokens_increase() {
    let client = client();
    let latest = Arc::new(AtomicU64::new(0));
    let threads: Vec<_> = (0..16)
        .map(|_| {
            let (client, latest) = (client.clone(), Arc::clone(&latest));
            thread::spawn(move || {
                for _ in 0..50 {
                    let ticket = client.acquire("k", OPTIONS).expect("a grant");
                    let token = ticket.token().value();
                    assert!(latest.swap(token, Ordering::Relaxed) < token);
                    assert_eq!(latest.load(Ordering::Relaxed), token, "the lock is exclusive");
                    assert_eq!(ticket.release(), Ok(Released::Released));
                }
            })
        })
        .collect();
    threads.into_iter().for_each(|thread| thread.join().expect("no panic"));
}

#[test]
fn a_dropped_ticket_is_released() {
    let client = client();
    let ticket = client.acquire("k", OPTIONS).expect("a grant");
    let held = client.acquire("k", AcquireOptions::new(Duration::ZERO)).expect_err("the key is held");
    assert_eq!(held, AcquireError::Timeout { unreached: None });
    drop(ticket);
    // The 30 s lease is longer than this wait, so only a release can free the key in time.
    drop(client.acquire("k", OPTIONS).expect("the key is free"));
}

#[test]
fn close_wakes_blocked_callers() {
    let client = client();
    let holder = client.acquire("k", OPTIONS).expect("a grant");
    let waiter = client.begin("k", OPTIONS);
    let waiting = thread::spawn(move || waiter.wait());
    client.wait_ready().expect("the client is open");
    client.begin_close();
    let error = waiting.join().expect("no panic").expect_err("the client is closed");
    assert_matches!(error, AcquireError::Closed | AcquireError::Indeterminate);
    drop(holder);
    client.close();
    client.wait_ready().expect_err("the client is closed");
}
