//! The order of the steps of `once`, and its result for each reply (`ON-1` to `ON-4`).
//!
//! The tests of `ticketing-cli` run the same calls against a real state directory.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ticketing_host::client::{InvalidJob, LockError, OnceError, OnceOptions, OnceOutcome};
use ticketing_proto::checkpoint::MAX_NUMBER;
use ticketing_proto::client::{CallError, LockOptions, Loss};
use ticketing_proto::wire::extended::Reason;
use ticketing_testkit::adapter::{Adapter, single_threaded};
use ticketing_testkit::client::Client;
use ticketing_testkit::job_server::{Answer, JobServer, Script};
use ticketing_testkit::on_each_adapter;
use ticketing_testkit::server::Running;

on_each_adapter! {
    success_is_recorded_after_the_work_and_a_failed_release_does_not_matter,
    failed_work_is_recorded_only_at_most_once,
    a_refused_read_runs_nothing,
    a_record_that_is_not_confirmed_is_an_error,
    at_most_once_starts_only_after_its_own_record,
}

type Outcome = Result<OnceOutcome<&'static str>, OnceError<&'static str>>;

fn lock() -> LockOptions {
    LockOptions::new(Duration::ZERO)
}

fn at_most_once() -> OnceOptions {
    OnceOptions::default().at_most_once()
}

/// Calls `once` with number 42. Returns its result, whether the work ran, and the requests.
fn once(
    adapter: Adapter,
    script: Script,
    options: OnceOptions,
    result: Result<&'static str, &'static str>,
) -> (Outcome, bool, String) {
    let (server, has_run) = (JobServer::start(script), Arc::new(AtomicBool::new(false)));
    let flag = Arc::clone(&has_run);
    let work = move || {
        flag.store(true, Relaxed);
        result
    };
    let outcome =
        match Client::builder(adapter).address(server.address()).build().unwrap() {
            Client::Mio(client) => client.once("k", 42, &options, |_, _| work()),
            Client::Tokio(client) | Client::AsyncStd(client) => {
                let (runtime, call) = (single_threaded(), async move {
                    client.once("k", 42, &options, async move |_| work()).await
                });
                runtime.block_on(runtime.spawn(call)).unwrap()
            }
        };
    (outcome, has_run.load(Relaxed), server.requests())
}

fn success_is_recorded_after_the_work_and_a_failed_release_does_not_matter(adapter: Adapter) {
    let script = |_, count| if count == 1 { Answer::Unknown } else { Answer::Confirm };
    for options in [OnceOptions::default(), at_most_once()] {
        let (outcome, _, requests) = once(adapter, script, options, Ok("value"));
        let Ok(OnceOutcome::Ran { number: 42, value: "value", checkpoint, .. }) = outcome else {
            panic!("{outcome:?}")
        };
        assert_eq!((checkpoint.number, &*requests), (42, "acquire, advance 0, advance 42"));
        assert!(checkpoint.time > 0);
    }
}

fn failed_work_is_recorded_only_at_most_once(adapter: Adapter) {
    for (options, expected) in
        [(OnceOptions::default(), "acquire, advance 0"), (at_most_once(), "acquire, advance 0, advance 42")]
    {
        let (outcome, _, requests) = once(adapter, |_, _| Answer::Confirm, options, Err("failed"));
        assert_matches!(outcome, Err(OnceError::Lock(LockError::Lost { work_error: Some("failed"), .. })));
        assert_eq!(requests, expected);
    }
}

fn a_refused_read_runs_nothing(adapter: Adapter) {
    let cases: [(Script, _, _); 2] = [
        (|_, _| Answer::Refuse(Reason::NoStateDir), CallError::NoStateDir, "--state-dir"),
        (
            |_, _| Answer::Refuse(Reason::TooManyCheckpoints),
            CallError::TooManyCheckpoints,
            "--max-checkpoints",
        ),
    ];
    for (script, error, advice) in cases {
        let (outcome, has_run, _) = once(adapter, script, OnceOptions::default(), Ok(""));
        assert_eq!((&outcome, has_run), (&Err(OnceError::Checkpoint(error)), false));
        assert!(outcome.unwrap_err().to_string().contains(advice));
    }
}

/// Confirms the read, leaves the first record in doubt, and then has lost the lock.
fn doubt_then_loss(_: u64, count: usize) -> Answer {
    [Answer::Confirm, Answer::Unknown, Answer::NotHeld][count.min(2)]
}

fn loss_after_the_read(number: u64, _: usize) -> Answer {
    if number == 0 { Answer::Confirm } else { Answer::NotHeld }
}

fn a_record_that_is_not_confirmed_is_an_error(adapter: Adapter) {
    for (script, expected) in
        [(doubt_then_loss as Script, CallError::Unconfirmed), (loss_after_the_read, CallError::NotHeld)]
    {
        let (outcome, has_run, _) = once(adapter, script, OnceOptions::default(), Ok(""));
        let Err(OnceError::Unrecorded { number: 42, cause, .. }) = outcome else { panic!("{outcome:?}") };
        assert_eq!((cause, has_run), (expected, true));
    }
}

fn at_most_once_starts_only_after_its_own_record(adapter: Adapter) {
    for script in [doubt_then_loss as Script, |_, _| Answer::ConfirmOther] {
        let (outcome, has_run, _) = once(adapter, script, at_most_once(), Ok(""));
        assert_matches!(outcome, Err(OnceError::NotRun { number: 42, .. }));
        assert!(!has_run);
    }
    let (outcome, has_run, _) = once(adapter, loss_after_the_read, at_most_once(), Ok(""));
    assert_eq!((outcome, has_run), (Err(OnceError::Checkpoint(CallError::NotHeld)), false));
}

fn blocking(address: String) -> ticketing_mio::ClientBuilder {
    ticketing_mio::ClientBuilder::new().address(address)
}

#[test]
fn work_that_returns_because_it_was_stopped_is_not_recorded() {
    let server = JobServer::start(|_, _| Answer::Confirm);
    let client = blocking(server.address()).build().unwrap();
    let outcome = client.once("k", 42, &OnceOptions::default(), |_, stop| {
        client.begin_close();
        stop.wait();
        Ok::<_, ()>(())
    });
    assert_matches!(outcome, Err(OnceError::Unrecorded { .. }));
    assert_eq!(server.requests(), "acquire, advance 0");
}

#[tokio::test]
async fn a_loss_cancels_the_work_of_a_period_and_records_nothing() {
    let server = JobServer::start(|_, _| Answer::Confirm);
    let client = ticketing_tokio::ClientBuilder::new().address(server.address()).build().unwrap();
    let call = tokio::spawn(async move {
        let options = OnceOptions::default().at(UNIX_EPOCH + Duration::from_secs(130));
        let outcome = client.once_per("k", Duration::from_secs(60), &options, async |_, number| {
            assert_eq!(number, 120);
            drop(client.close());
            std::future::pending::<Result<(), ()>>().await
        });
        let outcome = outcome.await;
        client.close().await;
        outcome
    });
    let outcome = call.await.unwrap();
    assert_matches!(outcome, Err(OnceError::Lock(LockError::Lost { loss: Loss::Closed, .. })));
    assert_eq!(server.requests(), "acquire, advance 0");
}

#[test]
fn the_base_protocol_is_unsupported() {
    let server = Running::start(Adapter::Mio);
    let client = blocking(server.address().to_string()).base_protocol(true).build().unwrap();
    let outcome = client.once("k", 1, &OnceOptions::default(), |_, _| Err::<(), _>("it ran"));
    assert_eq!(outcome, Err(OnceError::Checkpoint(CallError::Unsupported)));
}

#[test]
fn invalid_jobs_send_nothing() {
    let server = JobServer::start(|_, _| Answer::Confirm);
    let client = blocking(server.address()).build().unwrap();
    let (plain, minute) = (OnceOptions::default, Duration::from_secs(60));
    let once = |number, options| client.once("k", number, &options, |_, _| Ok::<_, ()>(()));
    let once_per = |period, options| client.once_per("k", period, &options, |_, _, _| Ok(()));
    for (outcome, error) in [
        (once(0, plain()), InvalidJob::Number(0)),
        (once(MAX_NUMBER + 1, plain()), InvalidJob::Number(MAX_NUMBER + 1)),
        (once(1, lock().shared().into()), InvalidJob::NotExclusive),
        (once(1, lock().limit(2).into()), InvalidJob::NotExclusive),
        (once_per(Duration::ZERO, plain()), InvalidJob::Period(Duration::ZERO)),
        (once_per(minute / 40, plain()), InvalidJob::Period(minute / 40)),
        (once_per(Duration::from_secs(u64::MAX), plain()), InvalidJob::Period(Duration::from_secs(u64::MAX))),
        (once_per(Duration::from_secs(3601), plain()), InvalidJob::MissingZone),
        (once_per(minute, plain().zone("Mars/Olympus")), InvalidJob::Zone("Mars/Olympus".into())),
        (once_per(minute, plain().at(SystemTime::now() + 10 * minute)), InvalidJob::ScheduledTime),
        (once_per(minute, plain().at(UNIX_EPOCH - minute)), InvalidJob::ScheduledTime),
    ] {
        assert_eq!(outcome, Err(OnceError::Invalid(error)));
    }
    _ = once(MAX_NUMBER, lock().limit(1).into()).unwrap();
    assert_eq!(server.requests(), format!("acquire, advance 0, advance {MAX_NUMBER}"));
}
