//! Behaviour common to every client and server pair.

use std::assert_matches;
use std::io::{Read as _, Write as _};
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use ticketing_testkit::adapter::Adapter;
use ticketing_testkit::port::Port;
use ticketing_tokio::{AcquireError, ReleaseError, Released};

use super::clients::{Client, Ticket};
use super::raw::Raw;
use super::{OPTIONS, Pair, SECOND, secured_servers, with_each};

/// Acquires, retrying while the result is indeterminate because the request went to the previous server.
fn acquire_anew(client: &Client) -> Ticket {
    loop {
        match client.acquire("k", OPTIONS) {
            Err(AcquireError::Indeterminate) => {}
            other => return other.expect("the restarted server grants the key"),
        }
    }
}

#[test]
fn acquire_and_release_yield_increasing_tokens() {
    with_each(Pair::all(), |pair| {
        let (_server, client) = pair.start();
        let mut last = 0;
        for _ in 0..3 {
            let ticket = client.acquire("k", OPTIONS).expect("the key is free");
            assert!(ticket.token() > last);
            last = ticket.token();
            assert_eq!(ticket.release(), Ok(Released::Released));
        }
        client.close();
        assert_eq!(client.acquire("k", OPTIONS).err(), Some(AcquireError::Closed));
    });
}

/// Clients of every adapter contend for one lock.
#[test]
fn contending_clients_exclude_each_other_and_all_progress() {
    with_each(secured_servers(), |(kind, security)| {
        let server = kind.start(security.settings());
        let (holder, last) = (&AtomicU64::new(0), &AtomicU64::new(0));
        thread::scope(|scope| {
            for client in Adapter::ALL.into_iter().chain(Adapter::ALL) {
                let client = Pair { client, server: kind, security }.connect(&server);
                scope.spawn(move || {
                    for _ in 0..10 {
                        let ticket = client.acquire("hot", OPTIONS).expect("every client is granted");
                        assert_eq!(
                            holder.swap(ticket.token(), Ordering::SeqCst),
                            0,
                            "the lock has another holder"
                        );
                        assert!(last.swap(ticket.token(), Ordering::SeqCst) < ticket.token());
                        thread::yield_now();
                        assert_eq!(holder.swap(0, Ordering::SeqCst), ticket.token());
                        assert_eq!(ticket.release(), Ok(Released::Released));
                    }
                });
            }
        });
    });
}

#[test]
fn an_acquire_of_a_held_lock_times_out() {
    with_each(Pair::all(), |pair| {
        let (_server, client) = pair.start();
        let held = client.acquire("k", OPTIONS.lease(Duration::from_secs(60))).expect("the key is free");
        for wait in [Duration::ZERO, SECOND] {
            let start = Instant::now();
            let options = OPTIONS.wait(wait).response_grace(Duration::from_secs(10));
            assert_eq!(client.acquire("k", options).err(), Some(AcquireError::Timeout { unreached: None }));
            assert!(start.elapsed() >= wait, "{:?} of {wait:?}", start.elapsed());
        }
        assert_eq!(held.release(), Ok(Released::Released));
    });
}

#[test]
fn a_released_or_dropped_lock_passes_to_the_waiter() {
    with_each(Pair::all(), |pair| {
        let (server, client) = pair.start();
        let waiting = pair.connect(&server);
        for is_dropped in [false, true] {
            let held = client.acquire("k", OPTIONS.lease(Duration::from_secs(60))).expect("the key is free");
            let token = held.token();
            thread::scope(|scope| {
                let waiter = scope.spawn(|| waiting.acquire("k", OPTIONS).expect("the waiter is granted"));
                if is_dropped {
                    drop(held);
                } else {
                    assert_eq!(held.release(), Ok(Released::Released));
                }
                let ticket = waiter.join().expect("no panic");
                assert!(ticket.token() > token);
                assert_eq!(ticket.release(), Ok(Released::Released));
            });
        }
    });
}

#[test]
fn a_client_outlives_its_server() {
    with_each(Pair::all(), |pair| {
        let port = Port::reserve();
        let server = pair.start_at(&port);
        let client = pair.connect(&server);
        let ticket = client.acquire("k", OPTIONS).expect("the key is free");
        assert_eq!(ticket.release(), Ok(Released::Released));
        server.end();
        let _server = pair.start_at(&port);
        let ticket = acquire_anew(&client);
        assert_eq!(ticket.release(), Ok(Released::Released));
    });
}

#[test]
fn a_killed_server_restarts_without_its_holds() {
    with_each(Pair::all(), |pair| {
        let port = Port::reserve();
        let server = pair.start_at(&port);
        let client = pair.connect(&server);
        let held = client.acquire("k", OPTIONS.lease(Duration::from_secs(60))).expect("the key is free");
        server.kill();
        let _server = pair.start_at(&port);
        let ticket = acquire_anew(&client);
        assert_ne!(ticket.token(), held.token());
        let released = held.release();
        assert_matches!(
            released,
            Ok(Released::NotHeld) | Err(ReleaseError::Unconfirmed),
            "the restarted server knows the old hold: {released:?}"
        );
        assert_eq!(ticket.release(), Ok(Released::Released));
    });
}

/// `TR-9`, `TR-12`
#[test]
fn a_half_closed_connection_still_gets_its_reply() {
    with_each(secured_servers(), |(kind, security)| {
        let server = kind.start(security.settings());
        let mut peer = Raw::authenticated(server.address(), security);
        peer.write_all(b"A\0\x3c\0\0\0\0\0\0\0\x07k\n").expect("sent");
        peer.shut_down_writing();
        let mut said = Vec::new();
        peer.read_to_end(&mut said).expect("the end of the stream");
        assert_eq!((said[0], &said[9..]), (b'A', &b"\0\0\0\0\0\0\0\x07k\n"[..]));
    });
}
