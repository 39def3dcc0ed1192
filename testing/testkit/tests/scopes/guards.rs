//! A guard keeps a lock after its ticket or call has ended, but not past a loss.

use std::assert_matches;
use std::future::pending;
use std::time::Duration;

use ticketing_host::client::{Client, LockError, LockGuard, OnceError, OnceOptions, OnceOutcome};
use ticketing_proto::client::{LockOptions, Loss, ReleaseError};
use ticketing_testkit::adapter::Adapter;
use ticketing_testkit::on_each_adapter;
use ticketing_testkit::peer::soon;
use ticketing_testkit::scoped::{connect, options};
use ticketing_testkit::server::Running;
use tokio::sync::oneshot;

use super::jobs::Service;

on_each_adapter! {
    async
    the_last_guard_of_a_dropped_call_releases,
    a_call_does_not_wait_for_a_guard,
    a_release_or_detach_is_left_to_the_last_guard,
    the_maximum_hold_and_a_close_signal_a_stored_guard,
    a_job_with_a_live_guard_fails,
    a_dropped_job_keeps_its_lock_but_records_no_success,
}

/// A release that was sent earlier precedes this query on the connection.
async fn is_held(client: &Client) -> bool {
    soon(client.ping()).await.unwrap();
    !soon(client.holders("k")).await.unwrap().is_free()
}

async fn wait_until_free(client: &Client) {
    let ticket = soon(client.acquire_with(&["k"], &options())).await.unwrap();
    soon(ticket.release()).await.unwrap();
}

/// Returns a guard whose call has returned.
async fn stored_guard(client: &Client, options: &LockOptions) -> LockGuard {
    soon(client.with_lock(&["k"], options, async |ticket| Ok::<_, !>(ticket.guard()))).await.unwrap()
}

async fn the_last_guard_of_a_dropped_call_releases(adapter: Adapter) {
    let server = Running::start(Adapter::Mio);
    let client = connect(adapter, &server);
    let options = options();
    let (sender, spawned) = oneshot::channel();
    let call = client.with_lock(&["k"], &options, async |ticket| {
        sender.send((ticket.guard(), tokio::spawn(ticket.watch()))).unwrap();
        pending::<Result<(), !>>().await
    });
    let (guard, watch) = tokio::select! {
        result = call => panic!("{result:?}"),
        spawned = soon(spawned) => spawned.unwrap(),
    };
    assert_eq!(soon(watch).await.unwrap(), None);
    let clone = guard.clone();
    drop(guard);
    assert!(is_held(&client).await);
    assert_eq!(clone.loss(), None);
    drop(clone);
    wait_until_free(&client).await;
}

async fn a_call_does_not_wait_for_a_guard(adapter: Adapter) {
    let server = Running::start(Adapter::Mio);
    let client = connect(adapter, &server);
    let guard = stored_guard(&client, &options()).await;
    assert!(is_held(&client).await);
    soon(client.release("k", guard.token()).unwrap()).await.unwrap();
    assert_eq!(soon(guard.lost()).await, Loss::NotHeld);
}

async fn a_release_or_detach_is_left_to_the_last_guard(adapter: Adapter) {
    let server = Running::start(Adapter::Mio);
    let client = connect(adapter, &server);
    let ticket = soon(client.acquire_with(&["k"], &options())).await.unwrap();
    let guard = ticket.guard();
    assert_eq!(soon(ticket.release()).await, Err(ReleaseError::Guarded));
    assert!(is_held(&client).await);
    drop(guard);

    let ticket = soon(client.acquire_with(&["k"], &options())).await.unwrap();
    let guard = ticket.guard();
    ticket.detach();
    drop(guard);
    soon(client.close()).await;
    assert!(is_held(&connect(adapter, &server)).await);
}

async fn the_maximum_hold_and_a_close_signal_a_stored_guard(adapter: Adapter) {
    let server = Running::start(Adapter::Mio);
    let client = connect(adapter, &server);
    let short = options().lease(Duration::from_secs(2)).max_hold(Duration::from_secs(2));
    let ticket = soon(client.acquire_with(&["k"], &short.auto_renew())).await.unwrap();
    let guard = ticket.guard();
    drop(ticket);
    wait_until_free(&client).await;
    assert_matches!(guard.loss(), Some(Loss::MaxHold | Loss::Expired));

    let guard = stored_guard(&client, &options()).await;
    let plain = soon(client.acquire_with(&["plain"], &options())).await.unwrap().guard();
    let closing = client.close();
    for guard in [guard, plain] {
        assert_eq!(soon(guard.lost()).await, Loss::Closed);
    }
    soon(closing).await;
    wait_until_free(&connect(adapter, &server)).await;
}

async fn a_job_with_a_live_guard_fails(adapter: Adapter) {
    let service = Service::start();
    let client =
        ticketing_testkit::client::Client::builder(adapter).address(service.address()).build().unwrap();
    let client = Client::clone(&client);
    let once = OnceOptions::from(options());
    let mut kept = None;
    let job = client.once("k", 1, &once, async |ticket| Ok::<_, !>(kept.replace(ticket.guard())));
    assert_matches!(soon(job).await, Err(OnceError::Guarded { number: 1, .. }));
    assert_eq!(service.stored().number, 0);
    assert_eq!(service.failure(), Some((1, "unfinished work".into())));
    assert!(is_held(&client).await);
    drop(kept);

    let job = client.once("k", 1, &once, async |ticket| {
        let guard = ticket.guard();
        tokio::task::spawn_blocking(move || guard.token()).await
    });
    assert_matches!(soon(job).await, Ok(OnceOutcome::Ran { .. }));
}

async fn a_dropped_job_keeps_its_lock_but_records_no_success(adapter: Adapter) {
    let service = Service::start();
    let client =
        ticketing_testkit::client::Client::builder(adapter).address(service.address()).build().unwrap();
    let client = Client::clone(&client);
    let once = OnceOptions::from(options());
    let (sender, spawned) = oneshot::channel();
    let job = client.once("k", 1, &once, async |ticket| {
        sender.send(ticket.guard()).unwrap();
        pending::<Result<(), !>>().await
    });
    let guard = tokio::select! {
        result = job => panic!("{result:?}"),
        guard = soon(spawned) => guard.unwrap(),
    };
    assert!(is_held(&client).await);
    drop(guard);
    let retry = client.once("k", 1, &once, async |_| Ok::<_, !>(()));
    assert_matches!(soon(retry).await, Ok(OnceOutcome::Ran { .. }));
}

#[test]
fn anyhow_finds_the_works_error_through_the_accessor() {
    let cause = anyhow::Error::new(std::io::Error::other("disk full"));
    let error = anyhow::Error::from(OnceError::Lock(LockError::Work(cause)));
    let job_error = error.downcast::<OnceError<anyhow::Error>>().unwrap();
    assert!(job_error.work_error().unwrap().is::<std::io::Error>());
    assert_eq!(job_error.into_work_error().unwrap().to_string(), "disk full");
}
