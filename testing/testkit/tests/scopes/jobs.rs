//! The results and due times that `once` records (`JB-6` to `JB-9`).

use std::assert_matches;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use ticketing_host::client::{InvalidJob, LockError, OnceError, OnceOptions, OnceOutcome};
use ticketing_proto::checkpoint::Checkpoint;
use ticketing_proto::client::{CallError, LockOptions, Loss};
use ticketing_proto::key::KeyRef;
use ticketing_proto::lock::Checkpoints;
use ticketing_testkit::adapter::{Adapter, single_threaded};
use ticketing_testkit::client::Client;
use ticketing_testkit::cluster::wait_until;
use ticketing_testkit::job_server::{Answer, JobServer};
use ticketing_testkit::on_each_adapter;
use ticketing_testkit::relay::Relay;
use ticketing_testkit::server::{Running, config};

on_each_adapter! {
    failures_are_counted_by_type_until_a_success,
    a_panic_is_recorded_and_continues,
    at_most_once_is_started_until_its_result,
    a_failure_that_cannot_be_saved_is_still_the_result,
    expect_next_needs_a_valid_delay_and_a_server_with_jobs,
}

const DAY: Duration = Duration::from_hours(24);

/// A server whose disk fails while it is `None`.
pub(crate) struct Service {
    server: Running,
    disk: Arc<Mutex<Option<Checkpoints>>>,
}

impl Service {
    pub(crate) fn start() -> Self {
        let disk = Arc::new(Mutex::new(Some(Checkpoints::default())));
        let written = Arc::clone(&disk);
        let config = config().with_checkpoints(Checkpoints::default(), move |records| {
            let mut disk = written.lock().unwrap();
            disk.as_mut().ok_or(io::ErrorKind::StorageFull)?.apply(records).map_err(io::Error::other)
        });
        Self { server: Running::with(Adapter::Mio, config), disk }
    }

    pub(crate) fn address(&self) -> String {
        self.server.address().to_string()
    }

    pub(crate) fn stored(&self) -> Checkpoint {
        self.disk.lock().unwrap().as_ref().unwrap().get(KeyRef::new(b"k").unwrap()).unwrap()
    }

    /// Returns the count and the reason of the stored failure.
    pub(crate) fn failure(&self) -> Option<(u32, String)> {
        self.stored().failure.map(|failure| (failure.count.get(), failure.reason.as_str().to_owned()))
    }
}

fn waiting() -> LockOptions {
    LockOptions::new(Duration::ZERO).wait(Duration::from_secs(60))
}

fn once(
    adapter: Adapter,
    address: String,
    number: u64,
    options: &OnceOptions,
    work: impl FnOnce() -> Result<(), &'static str>,
) -> Result<OnceOutcome<()>, OnceError<&'static str>> {
    match Client::builder(adapter).address(address).build().unwrap() {
        Client::Mio(client) => client.once("k", number, options, |_, _| work()),
        Client::Tokio(client) | Client::AsyncStd(client) => {
            single_threaded().block_on(client.once("k", number, options, async move |_| work()))
        }
    }
}

fn failures_are_counted_by_type_until_a_success(adapter: Adapter) {
    let service = Service::start();
    let options = OnceOptions::from(waiting()).expect_next(DAY);
    for count in 1..=2 {
        let outcome = once(adapter, service.address(), 7, &options, || {
            assert!(service.stored().due > DAY.as_secs(), "the due time precedes the work");
            Err("a secret")
        });
        assert_eq!(outcome, Err(OnceError::Lock(LockError::Work("a secret"))));
        assert_eq!((service.stored().number, service.failure()), (0, Some((count, "&str".to_owned()))));
        assert!(service.stored().due > DAY.as_secs());
    }
    _ = once(adapter, service.address(), 7, &options, || Ok(())).unwrap();
    let stored = service.stored();
    assert_eq!((stored.number, stored.due, stored.failure), (7, stored.time + DAY.as_secs(), None));
    _ = once(adapter, service.address(), 8, &waiting().into(), || Ok(())).unwrap();
    assert_eq!(service.stored().due, 0);
}

fn a_panic_is_recorded_and_continues(adapter: Adapter) {
    let service = Service::start();
    let call = || once(adapter, service.address(), 7, &OnceOptions::default(), || panic!("a secret"));
    assert_eq!(catch_unwind(AssertUnwindSafe(call)).unwrap_err().downcast_ref(), Some(&"a secret"));
    assert_eq!(service.failure(), Some((1, "panic".to_owned())));
}

fn at_most_once_is_started_until_its_result(adapter: Adapter) {
    let service = Service::start();
    for (number, result) in [(7, Err("failed")), (8, Ok(()))] {
        let outcome =
            once(adapter, service.address(), number, &OnceOptions::from(waiting()).at_most_once(), || {
                assert_eq!((service.stored().number, service.stored().is_started), (number, true));
                result
            });
        let stored = service.stored();
        assert_eq!((outcome.is_ok(), stored.is_started), (result.is_ok(), false));
        assert_eq!((stored.last_success() > 0, stored.failure.is_none()), (result.is_ok(), result.is_ok()));
    }
}

/// The report takes its full 5 s.
fn a_failure_that_cannot_be_saved_is_still_the_result(adapter: Adapter) {
    let service = Service::start();
    let outcome = once(adapter, service.address(), 7, &OnceOptions::default(), || {
        *service.disk.lock().unwrap() = None;
        Err("failed")
    });
    assert_eq!(outcome, Err(OnceError::Lock(LockError::Work("failed"))));
}

fn expect_next_needs_a_valid_delay_and_a_server_with_jobs(adapter: Adapter) {
    let call = |delay| {
        let server = JobServer::start(|_, _| Answer::Confirm);
        once(adapter, server.address(), 7, &OnceOptions::default().expect_next(delay), || panic!("it ran"))
    };
    assert_eq!(call(DAY), Err(OnceError::Checkpoint(CallError::Unsupported)));
    for delay in [Duration::ZERO, Duration::from_millis(1500), 20_000 * DAY] {
        assert_eq!(call(delay), Err(OnceError::Invalid(InvalidJob::ExpectNext(delay))));
    }
}

/// The server keeps the hold for long after the ticket has ended.
fn briefly_held() -> OnceOptions {
    waiting().lease(Duration::from_secs(60)).max_hold(Duration::from_secs(8)).into()
}

/// Blocks until the driver's timer has ended the ticket, so that the call learns of the loss only afterwards.
fn outlast(ticket: &ticketing_tokio::Ticket) {
    wait_until("the driver ends the ticket", || ticket.request_id().is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn work_that_reaches_its_maximum_hold_is_a_failure() {
    let service = Service::start();
    let client = ticketing_tokio::ClientBuilder::new().address(service.address()).build().unwrap();
    let work = async |ticket: &_| {
        outlast(ticket);
        std::future::pending::<Result<(), ()>>().await
    };
    let outcome = client.once("k", 7, &briefly_held(), work).await;
    assert_matches!(outcome, Err(OnceError::Lock(LockError::Lost { loss: Loss::MaxHold, .. })));
    assert_eq!(service.failure(), Some((1, "stopped".to_owned())));
}

#[tokio::test(flavor = "multi_thread")]
async fn work_that_returns_after_its_maximum_hold_is_a_failure() {
    let service = Service::start();
    let client = ticketing_tokio::ClientBuilder::new().address(service.address()).build().unwrap();
    let work = async |ticket: &_| {
        outlast(ticket);
        Ok::<(), ()>(())
    };
    let outcome = client.once("k", 7, &briefly_held(), work).await;
    assert_matches!(outcome, Err(OnceError::Unrecorded { .. }));
    assert_eq!(service.failure(), Some((1, "stopped".to_owned())));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_that_is_dropped_after_its_maximum_hold_is_a_failure() {
    let service = Service::start();
    let client = ticketing_tokio::ClientBuilder::new().address(service.address()).build().unwrap();
    let options = briefly_held();
    let (outlasted, has_outlasted) = tokio::sync::oneshot::channel();
    let work = async move |ticket: &_| {
        outlast(ticket);
        outlasted.send(()).unwrap();
        std::future::pending::<Result<(), ()>>().await
    };
    tokio::select! {
        biased;
        _ = has_outlasted => {}
        outcome = client.once("k", 7, &options, work) => panic!("{outcome:?}"),
    }
    wait_until("the failure is recorded", || service.failure() == Some((1, "stopped".to_owned())));
}

#[test]
fn work_that_succeeds_in_time_is_no_failure_if_its_record_outlasts_the_ticket() {
    let service = Service::start();
    let relay = &Relay::to(service.server.address());
    let client = ticketing_mio::ClientBuilder::new().address(relay.address.to_string()).build().unwrap();
    let outcome = thread::scope(|scope| {
        client.once("k", 7, &briefly_held(), |_, stop| {
            relay.link().round_trip = DAY;
            let stop = stop.clone();
            scope.spawn(move || {
                stop.wait();
                relay.link().round_trip = Duration::ZERO;
                relay.cut();
            });
            Ok::<(), ()>(())
        })
    });
    assert_matches!(outcome, Err(OnceError::Unrecorded { .. }));
    // Closing waits for any report that is still in flight.
    client.close();
    assert_eq!(service.failure(), None);
}

#[test]
fn blocking_work_is_reported_at_any_stop_while_it_hangs() {
    let service = Service::start();
    let client = ticketing_mio::ClientBuilder::new().address(service.address()).build().unwrap();
    let outcome = client.once("k", 7, &waiting().into(), |_, _| {
        client.begin_close();
        wait_until("the failure is recorded", || service.failure().is_some());
        Ok::<(), ()>(())
    });
    assert_matches!(outcome, Err(OnceError::Unrecorded { .. }));
    assert_eq!(service.failure(), Some((1, "stopped".to_owned())));
}

#[test]
fn blocking_work_is_reported_at_its_maximum_hold_while_it_hangs() {
    let service = Service::start();
    let outcome = once(Adapter::Mio, service.address(), 7, &briefly_held(), || {
        wait_until("the failure is recorded", || service.failure().is_some());
        Ok(())
    });
    assert_matches!(outcome, Err(OnceError::Unrecorded { .. }));
    assert_eq!(service.failure(), Some((1, "stopped".to_owned())));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dropped_call_is_a_failure() {
    let service = Service::start();
    let client = ticketing_tokio::ClientBuilder::new().address(service.address()).build().unwrap();
    let options = waiting().into();
    for count in 1..=20 {
        let (started, has_started) = tokio::sync::oneshot::channel();
        let work = async move |_: &_| {
            started.send(()).unwrap();
            std::future::pending::<Result<(), ()>>().await
        };
        tokio::select! {
            outcome = client.once("k", 7, &options, work) => panic!("{outcome:?}"),
            _ = has_started => {}
        }
        wait_until("the failure is recorded", || service.failure() == Some((count, "stopped".to_owned())));
    }
}
