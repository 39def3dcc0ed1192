//! Dropping tickets and clients in any context.

use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::thread;
use std::time::Duration;

use ticketing_proto::client::AcquireOptions;
use ticketing_testkit::adapter::Adapter;
use ticketing_testkit::client::{Client, Ticket};
use ticketing_testkit::on_each_adapter;
use ticketing_testkit::peer::soon;

use super::scripted::{Peer, Scripted};

on_each_adapter! {
    async
    a_ticket_can_be_dropped_on_any_thread_at_thread_exit_or_in_a_panic,
    destructors_do_not_block,
}

const OPTIONS: AcquireOptions = AcquireOptions::new(Duration::from_secs(1)).wait(Duration::from_secs(20));

pub(crate) async fn granted(client: &Client, peer: &mut Peer, key: &str, token: u64) -> Ticket {
    let acquiring = client.acquire(key, OPTIONS);
    peer.grant_next(key, token).await;
    soon(acquiring).await.expect("a grant")
}

thread_local! {
    static KEPT: RefCell<Option<Ticket>> = const { RefCell::new(None) };
}

/// C03
async fn a_ticket_can_be_dropped_on_any_thread_at_thread_exit_or_in_a_panic(adapter: Adapter) {
    let scripted = Scripted::bind(adapter).await;
    let (client, mut peer, _silent) = scripted.one(scripted.client()).await;

    let ticket = granted(&client, &mut peer, "plain", 1).await;
    thread::spawn(move || drop(ticket)).join().expect("no panic");
    peer.confirm_next("plain", 1).await;

    let ticket = granted(&client, &mut peer, "thread-local", 2).await;
    thread::spawn(move || KEPT.set(Some(ticket))).join().expect("no panic");
    peer.confirm_next("thread-local", 2).await;

    let ticket = granted(&client, &mut peer, "unwinding", 3).await;
    let unwound = catch_unwind(AssertUnwindSafe(move || {
        let _held = ticket;
        std::panic::resume_unwind(Box::new("application panic"));
    }));
    unwound.expect_err("the closure panics");
    peer.confirm_next("unwinding", 3).await;

    let ticket = granted(&client, &mut peer, "aborted", 4).await;
    let task = tokio::spawn(async move {
        let _held = ticket;
        std::future::pending::<()>().await;
    });
    task.abort();
    peer.confirm_next("aborted", 4).await;
}

/// C20: the server does not reply, so a destructor that waited would outlast the timeout of its release.
async fn destructors_do_not_block(adapter: Adapter) {
    let scripted = Scripted::bind(adapter).await;
    let (client, mut peer, _silent) = scripted.one(scripted.client()).await;
    let ticket = granted(&client, &mut peer, "k", 1).await;
    let forgotten = granted(&client, &mut peer, "forgotten", 2).await;
    let cancelled = client.acquire("cancelled", OPTIONS);
    let asked = peer.next().await.expect("an acquire");
    drop(forgotten.release());
    drop(cancelled);
    drop(ticket);
    assert_eq!(client.stats().compensations_expired, 0);
    drop(client);
    // Every lock is still released.
    peer.confirm_next("forgotten", 2).await;
    peer.confirm_next("k", 1).await;
    peer.grant(&asked, 3).await;
    peer.confirm_next("cancelled", 3).await;
    assert_eq!(peer.next().await, None, "the client closes after the release");
}
