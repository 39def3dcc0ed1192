//! The crate `ticketing` 0.3.0, which speaks T2.

use std::assert_matches;
use std::net::SocketAddr;
use std::time::Duration;

use published_0_3::{TicketBroker, TicketError, TlsMode};
use ticketing_interop::{Kind, SECRET, Server, TEST_TIMEOUT, Terms, on_each_server};
use ticketing_testkit::port::Port;
use ticketing_testkit::relay::Relay;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::{AUTHORITY, IDENTITY, trusted};

on_each_server! {
    acquires_and_releases,
    honours_the_wait,
    retries_while_the_queue_is_full,
    a_wrong_secret_is_refused,
    survives_a_restart,
    keeps_its_place_after_a_disconnect,
    connects_over_tls,
}

const LEASE: Duration = Duration::from_secs(250);
const BRIEF: Duration = Duration::from_secs(1);
const FOR_EVER: Duration = Duration::ZERO;

async fn connect(address: SocketAddr) -> TicketBroker {
    let broker = TicketBroker::builder().addrs([address.to_string()]).token(SECRET).connect().unwrap();
    assert!(broker.wait_ready(TEST_TIMEOUT).await);
    broker
}

async fn start(kind: Kind) -> (Server, TicketBroker) {
    let server = Server::start(kind, Terms::default());
    let broker = connect(server.t2).await;
    (server, broker)
}

async fn acquires_and_releases(kind: Kind) {
    let (_server, broker) = start(kind).await;
    let first = broker.acquire("k", TEST_TIMEOUT, LEASE).await.unwrap();
    let other = broker.acquire("other", TEST_TIMEOUT, LEASE).await.unwrap();
    assert!(other.token() > first.token());
    assert!(first.release().await.unwrap());
    let brief = broker.acquire("k", TEST_TIMEOUT, BRIEF).await.unwrap();
    let next = broker.acquire("k", TEST_TIMEOUT, LEASE).await.unwrap();
    assert!(!brief.release().await.unwrap());
    assert!(next.release().await.unwrap());
}

async fn honours_the_wait(kind: Kind) {
    let (_server, broker) = start(kind).await;
    let held = broker.acquire("k", TEST_TIMEOUT, LEASE).await.unwrap();
    let mut patient = tokio::spawn({
        let broker = broker.clone();
        async move { broker.acquire("k", FOR_EVER, LEASE).await }
    });
    let hasty = broker.acquire("k", BRIEF, LEASE).await;
    assert_matches!(hasty, Err(TicketError::Timeout));
    assert!(timeout(Duration::ZERO, &mut patient).await.is_err());
    assert!(held.release().await.unwrap());
    assert!(patient.await.unwrap().unwrap().release().await.unwrap());
}

async fn retries_while_the_queue_is_full(kind: Kind) {
    let server = Server::start(kind, Terms { waiters_per_key: Some(1), ..Terms::default() });
    let broker = connect(server.t2).await;
    let held = broker.acquire("k", TEST_TIMEOUT, LEASE).await.unwrap();
    let mut patient = JoinSet::new();
    for _ in 0..2 {
        let broker = broker.clone();
        patient.spawn(async move { broker.acquire("k", FOR_EVER, LEASE).await?.release().await });
    }
    // This acquire may take the only queue slot first, and then times out instead.
    let refused = broker.acquire("k", BRIEF, LEASE).await;
    assert_matches!(refused, Err(TicketError::Busy | TicketError::Timeout));
    assert!(held.release().await.unwrap());
    for released in timeout(TEST_TIMEOUT, patient.join_all()).await.unwrap() {
        assert!(released.unwrap());
    }
}

/// This client reports the refusal only as a timeout.
async fn a_wrong_secret_is_refused(kind: Kind) {
    let server = Server::start(kind, Terms::default());
    let addresses = [server.t2.to_string()];
    let broker =
        TicketBroker::builder().addrs(addresses).token("a wrong secret for these tests").connect().unwrap();
    let refused = broker.acquire("k", BRIEF, LEASE).await;
    assert_matches!(refused, Err(TicketError::Timeout));
}

async fn survives_a_restart(kind: Kind) {
    let ports = [Port::reserve(), Port::reserve()];
    let terms = Terms { at: Some(ports.each_ref().map(Port::address)), ..Terms::default() };
    let server = Server::start(kind, terms);
    let broker = connect(server.t2).await;
    let old = broker.acquire("k", TEST_TIMEOUT, LEASE).await.unwrap();
    let waiting = tokio::spawn({
        let broker = broker.clone();
        async move { broker.acquire("k", FOR_EVER, LEASE).await }
    });
    // Stop the server without a graceful shutdown.
    tokio::task::spawn_blocking(|| drop(server)).await.unwrap();
    let _server = Server::start(kind, terms);
    let ticket = timeout(TEST_TIMEOUT, waiting).await.unwrap().unwrap().unwrap();
    assert!(!old.release().await.unwrap());
    assert!(ticket.release().await.unwrap());
}

/// A resent acquire is recognised as the same request, so it does not wait behind its own lost grant.
async fn keeps_its_place_after_a_disconnect(kind: Kind) {
    let server = Server::start(kind, Terms::default());
    let proxy = Relay::to(server.t2);
    let [holder, broker] = [connect(server.t2).await, connect(proxy.address).await];
    for _ in 0..4 {
        let held = holder.acquire("k", TEST_TIMEOUT, LEASE).await.unwrap();
        let waiting = tokio::spawn({
            let broker = broker.clone();
            async move { broker.acquire("k", FOR_EVER, LEASE).await }
        });
        let (released, ()) = tokio::join!(held.release(), async { proxy.cut() });
        assert!(released.unwrap());
        assert!(timeout(TEST_TIMEOUT, waiting).await.unwrap().unwrap().unwrap().release().await.unwrap());
    }
}

async fn connects_over_tls(kind: Kind) {
    let server = Server::start(kind, Terms { identity: Some(&IDENTITY), ..Terms::default() });
    let (_files, path) = trusted(&AUTHORITY);
    let broker = TicketBroker::builder().addrs([server.t2.to_string()]).token(SECRET);
    let broker = broker.tls(TlsMode::Ca(path)).connect().unwrap();
    assert!(broker.acquire("k", TEST_TIMEOUT, LEASE).await.unwrap().release().await.unwrap());
}
