//! `with_lock` stops its work when the hold ends, releases only after the work, and reports every loss.

use std::assert_matches;
use std::future::pending;
use std::mem::DropGuard;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use ticketing_host::client::{Client, LockError};
use ticketing_proto::client::{AcquireError, Loss};
use ticketing_testkit::adapter::{Adapter, block_on};
use ticketing_testkit::on_each_adapter;
use ticketing_testkit::peer::{TEST_TIMEOUT, soon};
use ticketing_testkit::scoped::{connect, options};
use ticketing_testkit::server::Running;
use tokio::sync::oneshot;

on_each_adapter! {
    async
    the_result_is_passed_on_and_stragglers_are_stopped,
    a_loss_cancels_the_work,
    a_loss_that_only_the_release_finds_carries_the_works_error,
    a_cancelled_call_drops_its_work_before_the_release,
    closing_stops_the_work_and_waits_for_its_release,
    a_short_wait_takes_a_free_key_and_names_the_holder_of_a_taken_one,
    a_short_wait_names_the_latest_holder,
}

fn loss_of<T, E>(result: Result<T, LockError<E>>) -> Option<(Loss, Option<E>)> {
    let Err(LockError::Lost { loss, work_error, .. }) = result else { return None };
    Some((loss, work_error))
}

async fn is_free(client: &Client) -> bool {
    soon(client.holders("k")).await.unwrap().is_free()
}

async fn the_result_is_passed_on_and_stragglers_are_stopped(adapter: Adapter) {
    let server = Running::start(Adapter::Mio);
    let (client, options) = (connect(adapter, &server), options());
    for result in [Ok(7), Err("failed")] {
        let mut straggler = None;
        let call = client.with_lock(&["k"], &options, async |ticket| {
            assert!(!is_free(&client).await);
            straggler = Some(tokio::spawn(ticket.watch()));
            result
        });
        assert_eq!(soon(call).await, result.map_err(LockError::Work));
        assert_eq!(soon(straggler.unwrap()).await.unwrap(), None);
        assert!(is_free(&client).await);
    }
}

async fn a_loss_cancels_the_work(adapter: Adapter) {
    let server = Running::start(Adapter::Mio);
    let (client, options) = (connect(adapter, &server), options().max_hold(Duration::from_millis(100)));
    let call = client.with_lock(&["k"], &options, async |_| pending::<Result<(), !>>().await);
    assert_eq!(loss_of(soon(call).await), Some((Loss::MaxHold, None)));
}

async fn a_loss_that_only_the_release_finds_carries_the_works_error(adapter: Adapter) {
    let server = Running::start(Adapter::Mio);
    let (client, other, options) = (connect(adapter, &server), connect(adapter, &server), options());
    let call = client.with_lock(&["k"], &options, async |ticket| {
        other.release("k", ticket.token()).unwrap().await.unwrap();
        Err::<(), _>("disk full")
    });
    let result = soon(call).await;
    let error: Box<dyn std::error::Error + Send + Sync> = result.clone().unwrap_err().into();
    assert!(error.to_string().ends_with("no longer has the hold; the work failed: disk full"), "{error}");
    assert_eq!(loss_of(result), Some((Loss::NotHeld, Some("disk full"))));
}

async fn a_cancelled_call_drops_its_work_before_the_release(adapter: Adapter) {
    let server = Running::start(Adapter::Mio);
    // The observer has its own thread, because the destructor blocks this one.
    let (client, observer) = (connect(adapter, &server), connect(Adapter::Mio, &server));
    let (options, (started, has_started)) = (options(), oneshot::channel());
    let call = client.with_lock(&["k"], &options, async |_| {
        let _guard = DropGuard::new(observer.clone(), |observer| {
            assert!(!block_on(observer.holders("k")).unwrap().is_free());
        });
        started.send(()).unwrap();
        pending::<Result<(), !>>().await
    });
    tokio::select! {
        result = call => panic!("{result:?}"),
        result = soon(has_started) => result.unwrap(),
    }
    drop(soon(observer.acquire_with(&["k"], &options)).await.unwrap());
}

async fn closing_stops_the_work_and_waits_for_its_release(adapter: Adapter) {
    let server = Running::start(Adapter::Mio);
    let (client, options, mut closing) = (connect(adapter, &server), options(), None);
    let call = client.with_lock(&["k"], &options, async |_| {
        closing = Some(client.close());
        pending::<Result<(), !>>().await
    });
    assert_eq!(loss_of(soon(call).await), Some((Loss::Closed, None)));
    soon(closing.unwrap()).await;
    assert!(is_free(&connect(adapter, &server)).await);
}

async fn a_short_wait_takes_a_free_key_and_names_the_holder_of_a_taken_one(adapter: Adapter) {
    let server = Running::start(Adapter::Mio);
    let (client, short) = (connect(adapter, &server), options().explain_timeout());
    let (shortest, short) = (options().wait(Duration::from_nanos(1)), short.wait(Duration::from_millis(12)));
    let call = client.with_lock(&["k"], &shortest, async |_| {
        client.with_lock(&["k"], &short, async |_| Ok::<_, !>(())).await
    });
    let error = soon(call).await.unwrap_err();
    assert_matches!(error, LockError::Work(LockError::Acquire(AcquireError::Blocked { .. })));
}

async fn a_short_wait_names_the_latest_holder(adapter: Adapter) {
    let server = Running::start(Adapter::Mio);
    let client = connect(adapter, &server);
    let other = connect(adapter, &server);
    let await_waiters = async |count| while other.holders("k").await.unwrap().waiting < count {};
    let former = soon(other.acquire_with(&["k"], &options().label("former"))).await.unwrap();
    let latest = other.acquire_with(&["k"], &options().label("latest"));
    soon(await_waiters(1)).await;
    let short = options().explain_timeout().wait(Duration::from_millis(4900));
    let hand_over = async {
        await_waiters(2).await;
        drop(former);
        latest.await.unwrap()
    };
    let (result, _held) =
        tokio::join!(client.with_lock(&["k"], &short, async |_| Ok::<_, !>(())), soon(hand_over));
    let error = result.unwrap_err().to_string();
    assert!(error.contains("latest"), "{error}");
}

fn blocking(server: &Running) -> ticketing_mio::Client {
    ticketing_mio::ClientBuilder::new().address(server.address().to_string()).build().unwrap()
}

#[test]
fn blocking_work_is_told_of_a_loss_which_carries_its_error() {
    let server = Running::start(Adapter::Mio);
    let options = options().max_hold(Duration::from_secs(2));
    let work = |_: &_, stop: &ticketing_mio::Stop| Err::<(), _>(stop.wait_timeout(TEST_TIMEOUT));
    let loss = loss_of(blocking(&server).with_lock(&["k"], &options, work));
    assert_matches!(loss, Some((Loss::MaxHold | Loss::Expired, Some(true))));
}

#[test]
fn blocking_work_that_panics_stops_its_stragglers_and_releases() {
    let server = Running::start(Adapter::Mio);
    let (client, (stops, stop)) = (blocking(&server), mpsc::channel());
    let work = |_: &_, stop: &ticketing_mio::Stop| -> Result<(), !> {
        stops.send((stop.is_set(), stop.clone())).unwrap();
        std::panic::resume_unwind(Box::new("a fault"))
    };
    thread::scope(|scope| scope.spawn(|| client.with_lock(&["k"], &options(), work)).join()).unwrap_err();
    let (was_set, stop) = stop.recv().unwrap();
    assert!(!was_set && stop.is_set());
    drop(client.acquire_with(&["k"], &options()).unwrap());
}

#[test]
fn closing_does_not_release_while_blocking_work_runs() {
    let server = Running::start(Adapter::Mio);
    let (client, other) = (blocking(&server), blocking(&server));
    let result = client.with_lock(&["k"], &options(), |_, stop| {
        client.begin_close();
        stop.wait();
        Err::<(), _>(other.holders("k").unwrap().holder_count)
    });
    assert_eq!(loss_of(result), Some((Loss::Closed, Some(1))));
}

#[test]
fn the_future_of_a_call_is_send_and_sync() {
    fn shareable<F: Send + Sync>(future: F) -> F {
        future
    }
    let server = Running::start(Adapter::Mio);
    let client = connect(Adapter::Mio, &server);
    let options = options();
    let call = shareable(client.with_lock(&["k"], &options, async |_| Ok::<_, !>(7)));
    assert_eq!(block_on(call), Ok(7));
}
