//! The crate `ticketing` 0.4.0, which speaks V3.

use std::assert_matches;
use std::net::SocketAddr;
use std::time::Duration;

use published_0_4::{ReleaseOutcome, TicketBroker, TicketError, TlsMode};
use ticketing_interop::{Kind, SECRET, Server, TEST_TIMEOUT, Terms, on_each_server};
use ticketing_testkit::certificates::Authority;
use ticketing_testkit::port::Port;
use ticketing_testkit::relay::Relay;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::{AUTHORITY, IDENTITY, trusted};

on_each_server! {
    acquires_and_releases,
    a_timeout_does_not_affect_other_calls,
    a_full_queue_is_reported,
    unwanted_grants_are_released,
    a_wrong_secret_is_refused,
    survives_a_restart,
    a_lost_reply_is_indeterminate,
    releases_on_another_connection,
    acquires_several_keys_atomically,
    connects_over_tls,
}

const LEASE: Duration = Duration::from_secs(250);
const BUDGET: Duration = Duration::from_secs(1);

async fn connect(address: SocketAddr) -> TicketBroker {
    let broker = TicketBroker::builder().addrs([address.to_string()]).token(SECRET).connect().unwrap();
    assert!(broker.wait_ready(TEST_TIMEOUT).await);
    broker
}

async fn start(kind: Kind) -> (Server, TicketBroker) {
    let server = Server::start(kind, Terms::default());
    let broker = connect(server.v3).await;
    (server, broker)
}

async fn acquires_and_releases(kind: Kind) {
    let (_server, broker) = start(kind).await;
    let first = broker.acquire("k", TEST_TIMEOUT, LEASE, BUDGET).await.unwrap();
    let other = broker.acquire("other", TEST_TIMEOUT, LEASE, BUDGET).await.unwrap();
    assert!(other.token() > first.token());
    let refused = broker.acquire("k", Duration::ZERO, LEASE, BUDGET).await;
    assert_matches!(refused, Err(TicketError::Timeout));
    assert_eq!(first.release().await.unwrap(), ReleaseOutcome::Released);

    let brief = Duration::from_secs(1);
    let brief = broker.acquire("k", TEST_TIMEOUT, brief, Duration::ZERO).await.unwrap();
    let next = broker.acquire("k", TEST_TIMEOUT, LEASE, BUDGET).await.unwrap();
    assert_eq!(brief.release().await.unwrap(), ReleaseOutcome::AlreadyGoneOrNotCurrent);
    assert_eq!(next.release().await.unwrap(), ReleaseOutcome::Released);
}

/// If `T` arrived only at the end of the wait, this client would close the connection and fail its other
/// calls.
async fn a_timeout_does_not_affect_other_calls(kind: Kind) {
    for _ in 0..5 {
        let (_server, broker) = start(kind).await;
        let held = broker.acquire("k", TEST_TIMEOUT, LEASE, BUDGET).await.unwrap();
        let mut patient = JoinSet::new();
        let mut hasty = JoinSet::new();
        for at in 0..8 {
            let wait = if at % 2 == 0 { TEST_TIMEOUT } else { Duration::from_secs(1 + at / 4) };
            let broker = broker.clone();
            let calls = if at % 2 == 0 { &mut patient } else { &mut hasty };
            calls.spawn(async move { broker.acquire("k", wait, LEASE, BUDGET).await });
        }
        let hasty = hasty.join_all().await;
        // On a busy machine, the client may give up before it reads the reply.
        if hasty.iter().any(|result| matches!(result, Err(TicketError::Indeterminate))) {
            continue;
        }
        for result in hasty {
            assert_matches!(result, Err(TicketError::Timeout));
        }
        held.release().await.unwrap();
        while let Some(result) = patient.join_next().await {
            assert_eq!(result.unwrap().unwrap().release().await.unwrap(), ReleaseOutcome::Released);
        }
        return;
    }
    panic!("the client never read a reply in time");
}

async fn a_full_queue_is_reported(kind: Kind) {
    let server = Server::start(kind, Terms { waiters_per_key: Some(1), ..Terms::default() });
    let broker = connect(server.v3).await;
    let held = broker.acquire("k", TEST_TIMEOUT, LEASE, BUDGET).await.unwrap();
    let mut waiting = JoinSet::new();
    for _ in 0..2 {
        let broker = broker.clone();
        waiting.spawn(async move { broker.acquire("k", TEST_TIMEOUT, LEASE, BUDGET).await });
    }
    let second = waiting.join_next().await.unwrap().unwrap();
    assert_matches!(second, Err(TicketError::Busy));
    held.release().await.unwrap();
    waiting.join_next().await.unwrap().unwrap().unwrap().release().await.unwrap();
}

async fn unwanted_grants_are_released(kind: Kind) {
    let server = Server::start(kind, Terms { waiters_per_key: Some(1), ..Terms::default() });
    let broker = connect(server.v3).await;
    // The work budget equals the lease, so the grant is unusable when it arrives.
    let late = broker.acquire("late", TEST_TIMEOUT, LEASE, LEASE).await;
    assert_matches!(late, Err(TicketError::InsufficientLease));
    broker.acquire("late", TEST_TIMEOUT, LEASE, BUDGET).await.unwrap().release().await.unwrap();

    // Abandon a waiting acquire.
    let held = broker.acquire("k", TEST_TIMEOUT, LEASE, BUDGET).await.unwrap();
    let given_up = broker.acquire("k", TEST_TIMEOUT, LEASE, BUDGET);
    assert!(timeout(Duration::from_millis(300), given_up).await.is_err());
    // The client closes the abandoned acquire's connection asynchronously, and a grant sent before the server
    // notices would be lost. Once another acquire times out in the only queue slot, the abandoned waiter is
    // gone.
    loop {
        match broker.acquire("k", Duration::from_secs(1), LEASE, BUDGET).await {
            Err(TicketError::Timeout) => break,
            Err(TicketError::Busy | TicketError::Indeterminate) => {}
            other => panic!("{:?}", other.err()),
        }
    }
    held.release().await.unwrap();
    broker.acquire("k", TEST_TIMEOUT, LEASE, BUDGET).await.unwrap().release().await.unwrap();
}

async fn a_wrong_secret_is_refused(kind: Kind) {
    let server = Server::start(kind, Terms::default());
    let addresses = [server.v3.to_string()];
    let broker =
        TicketBroker::builder().addrs(addresses).token("a wrong secret for these tests").connect().unwrap();
    let refused = broker.acquire("k", TEST_TIMEOUT, LEASE, BUDGET).await;
    assert_matches!(refused, Err(TicketError::Auth));
}

async fn survives_a_restart(kind: Kind) {
    let ports = [Port::reserve(), Port::reserve()];
    let terms = Terms { at: Some(ports.each_ref().map(Port::address)), ..Terms::default() };
    for _ in 0..5 {
        let server = Server::start(kind, terms);
        let broker = connect(server.v3).await;
        let old = broker.acquire("k", TEST_TIMEOUT, LEASE, BUDGET).await.unwrap();
        let waiting = tokio::spawn({
            let broker = broker.clone();
            async move { broker.acquire("k", Duration::from_secs(250), LEASE, BUDGET).await }
        });
        // Give the acquire time to reach the server.
        sleep(Duration::from_millis(200)).await;
        tokio::task::spawn_blocking(|| server.stop()).await.unwrap();
        let _server = Server::start(kind, terms);
        match waiting.await.unwrap() {
            // The server reported that the acquire was not executed, and the client retried.
            Ok(ticket) => {
                assert_eq!(old.release().await.unwrap(), ReleaseOutcome::AlreadyGoneOrNotCurrent);
                assert_eq!(ticket.release().await.unwrap(), ReleaseOutcome::Released);
                return;
            }
            // The acquire was still in transit when the server stopped.
            Err(error) => assert_matches!(error, TicketError::Indeterminate),
        }
    }
    panic!("the acquire was indeterminate in every attempt");
}

async fn a_lost_reply_is_indeterminate(kind: Kind) {
    let server = Server::start(kind, Terms::default());
    let proxy = Relay::to(server.v3);
    let [holder, broker] = [connect(server.v3).await, connect(proxy.address).await];
    let held = holder.acquire("k", TEST_TIMEOUT, LEASE, BUDGET).await.unwrap();
    let mut waiting = tokio::spawn({
        let broker = broker.clone();
        async move { broker.acquire("k", TEST_TIMEOUT, LEASE, BUDGET).await.err() }
    });
    // Repeat the cut, because an acquire that was still unsent moves to the next connection.
    let lost = loop {
        proxy.cut();
        if let Ok(lost) = timeout(Duration::from_millis(200), &mut waiting).await {
            break lost.unwrap();
        }
    };
    assert_matches!(lost, Some(TicketError::Indeterminate));
    held.release().await.unwrap();
    holder.acquire("k", TEST_TIMEOUT, LEASE, BUDGET).await.unwrap().release().await.unwrap();
}

async fn releases_on_another_connection(kind: Kind) {
    let server = Server::start(kind, Terms::default());
    let proxy = Relay::to(server.v3);
    let broker = connect(proxy.address).await;
    let ticket = broker.acquire("k", TEST_TIMEOUT, LEASE, BUDGET).await.unwrap();
    proxy.cut();
    assert_eq!(ticket.release().await.unwrap(), ReleaseOutcome::Released);
}

async fn acquires_several_keys_atomically(kind: Kind) {
    let (_server, broker) = start(kind).await;
    let first = broker.acquire_set(&["b", "a", "b"], TEST_TIMEOUT, LEASE, BUDGET).await.unwrap();
    assert_eq!(first.keys().collect::<Vec<_>>(), ["a", "b"]);
    for key in ["a", "b"] {
        let refused = broker.acquire(key, Duration::ZERO, LEASE, BUDGET).await;
        assert_matches!(refused, Err(TicketError::Timeout));
    }
    let refused = broker.acquire_set(&["b", "c"], Duration::ZERO, LEASE, BUDGET).await;
    assert_matches!(refused, Err(TicketError::Timeout));
    broker.acquire("c", Duration::ZERO, LEASE, BUDGET).await.unwrap().release().await.unwrap();

    let second = tokio::spawn({
        let broker = broker.clone();
        async move { broker.acquire_set(&["b", "c"], TEST_TIMEOUT, LEASE, BUDGET).await }
    });
    assert_eq!(first.release().await.unwrap(), ReleaseOutcome::Released);
    let second = second.await.unwrap().unwrap();
    assert_eq!(second.release().await.unwrap(), ReleaseOutcome::Released);
}

async fn connects_over_tls(kind: Kind) {
    let server = Server::start(kind, Terms { identity: Some(&IDENTITY), ..Terms::default() });
    let connect = |authority: &Authority| {
        let (_files, path) = trusted(authority);
        let broker = TicketBroker::builder().addrs([server.v3.to_string()]).token(SECRET);
        broker.tls(TlsMode::Ca(path)).connect().unwrap()
    };
    let broker = connect(&AUTHORITY);
    let ticket = broker.acquire("k", TEST_TIMEOUT, LEASE, BUDGET).await.unwrap();
    assert_eq!(ticket.release().await.unwrap(), ReleaseOutcome::Released);
    let refused = connect(&Authority::new("another")).acquire("k", TEST_TIMEOUT, LEASE, BUDGET).await;
    assert_matches!(refused, Err(TicketError::Auth));
}
