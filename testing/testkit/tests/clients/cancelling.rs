//! Cancelled acquires.

use std::time::Duration;

use ticketing_proto::client::{AcquireError, AcquireOptions, Released};
use ticketing_testkit::adapter::Adapter;
use ticketing_testkit::on_each_adapter;
use ticketing_testkit::peer::soon;
use tokio::runtime::Handle;

use super::automatic::Automatic;
use super::scripted::Scripted;

on_each_adapter! {
    async
    a_cancelled_acquire_does_not_affect_the_next,
    an_unclaimed_grant_is_released,
    cancelling_at_any_point_leaks_neither_sockets_nor_tasks,
    an_abandoned_connection_rejects_a_late_grant,
}

const OPTIONS: AcquireOptions = AcquireOptions::new(Duration::from_secs(1)).wait(Duration::from_secs(60));

/// C01
async fn a_cancelled_acquire_does_not_affect_the_next(adapter: Adapter) {
    let server = Automatic::start(adapter).await;
    let client = server.client().build().expect("a valid configuration");
    let mut rng = fastrand::Rng::with_seed(1);
    for round in 0..1000 {
        let before = server.ledger().acquires;
        let cancelled = tokio::spawn(client.acquire(&format!("cancelled-{round}"), OPTIONS));
        if round % 4 == 0 {
            soon(server.wait_for(|ledger| ledger.acquires > before)).await;
        }
        for _ in 0..rng.u8(..12) {
            tokio::task::yield_now().await;
        }
        cancelled.abort();
        let key = format!("wanted-{round}");
        let ticket = soon(client.acquire(&key, OPTIONS)).await.expect("a grant");
        assert_eq!(ticket.key(), key);
        let granted = server.ledger().live.get(&ticket.token().value()).cloned();
        assert_eq!(granted.as_ref(), Some(&key), "round {round}: the token belongs to another key");
        assert_eq!(soon(ticket.release()).await, Ok(Released::Released));
    }
    soon(client.close()).await;
    let ledger = server.ledger();
    assert!(ledger.acquires > 1100, "too few cancelled acquires were sent: {}", ledger.acquires);
    assert!(ledger.live.is_empty(), "cancelled acquires still hold locks: {:?}", ledger.live);
}

/// Dropping a future whose grant has arrived releases the lock.
async fn an_unclaimed_grant_is_released(adapter: Adapter) {
    let scripted = Scripted::bind(adapter).await;
    let (client, mut peer, _silent) = scripted.one(scripted.client()).await;
    let granted = client.acquire("k", OPTIONS);
    peer.grant_next("k", 7).await;
    // Once the sentinel's grant arrives, the first grant has been read.
    let sentinel = client.acquire("sentinel", OPTIONS);
    peer.grant_next("sentinel", 8).await;
    let _held = soon(sentinel).await.expect("a grant");
    drop(granted);
    peer.confirm_next("k", 7).await;
}

/// C18
async fn cancelling_at_any_point_leaks_neither_sockets_nor_tasks(adapter: Adapter) {
    const CLIENTS: usize = 20;
    // Delay challenges and some replies, so that cancels fall before, between and after them.
    let pace = |number: u64| match number {
        0..1000 => Duration::from_millis(number % 4),
        _ => Duration::from_millis(u64::from((number / 1000).is_multiple_of(10))),
    };
    let server = Automatic::start_at(adapter, pace).await;
    let mut rng = fastrand::Rng::with_seed(2);
    let tasks = Handle::current().metrics().num_alive_tasks();
    for _ in 0..CLIENTS {
        let client = server.client().max_in_flight(16).build().expect("a valid configuration");
        for number in 0..100 {
            let acquiring = client.acquire(&format!("k{number}"), OPTIONS);
            let cancelled = async {
                for _ in 0..rng.u8(..40) {
                    tokio::task::yield_now().await;
                }
                // Cancel some acquires after they may have been sent, and let others complete.
                match rng.u8(..10) {
                    0 => tokio::time::sleep(Duration::from_millis(1)).await,
                    1..4 => std::future::pending().await,
                    _ => {}
                }
            };
            tokio::select! {
                outcome = acquiring => drop(outcome.expect("a grant")),
                () = cancelled => {}
            }
            // A client has two connections. One from the previous client may be accepted late, and then
            // closes.
            soon(server.wait_for(|ledger| ledger.open <= 2)).await;
        }
        soon(client.close()).await;
        soon(server.wait_for(|ledger| ledger.open == 0)).await;
    }
    // Both the client's task and the server's connection tasks must exit.
    soon(async {
        while Handle::current().metrics().num_alive_tasks() > tasks {
            tokio::task::yield_now().await;
        }
    })
    .await;
    let ledger = server.ledger();
    assert!(ledger.acquires > CLIENTS * 20, "too few acquires were sent");
    assert!(ledger.live.is_empty(), "{:?}", ledger.live);
}

/// OP-7: a frozen server executes its buffered requests when it resumes. Its write of the grant must fail so
/// that it revokes the grant, which no client would release.
async fn an_abandoned_connection_rejects_a_late_grant(adapter: Adapter) {
    let scripted = Scripted::bind(adapter).await;
    let (client, mut frozen, mut other) = scripted.one(scripted.client()).await;
    // The wait is long enough for a busy machine to send the request.
    let options = OPTIONS.wait(Duration::from_secs(5)).response_grace(Duration::ZERO);
    let overdue = client.acquire("k", options);
    let asked = frozen.next().await.expect("an acquire");
    // Complete this handshake, or the client would replace this connection too.
    other.greet().await;
    assert_eq!(soon(overdue).await.expect_err("no answer"), AcquireError::Indeterminate);
    // The client reconnects once it has closed the overdue connection.
    let _next = scripted.accept().await;
    frozen.try_grant(&asked, 7).await.expect_err("the peer is gone");
}
