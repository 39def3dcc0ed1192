//! The separate steps of a scoped call and a job, as the adapters and the CLI of 0.1.5 call them.
#![expect(deprecated, reason = "these tests cover the deprecated API")]

use std::ops::ControlFlow::{Break, Continue};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use ticketing_host::client::internal::{
    Job, Verdict, end_work, enter_job, enter_scope, leave_job, leave_scope, report_stop, unless_panicked,
};
use ticketing_host::client::{Client, LockError, OnceError, OnceOptions, OnceOutcome, Ticket};
use ticketing_proto::checkpoint::Checkpoint;
use ticketing_proto::client::CallError;
use ticketing_testkit::scoped::options;

use super::jobs::Service;

fn start() -> (Service, Client) {
    let service = Service::start();
    let client = ticketing_tokio::ClientBuilder::new().address(service.address()).build().unwrap();
    (service, client)
}

async fn enter(client: &Client, job: &Job, options: &OnceOptions) -> (Ticket, Option<Checkpoint>) {
    let Ok(Continue(entered)) = enter_job::<(), ()>(client, "k", job, options).await else {
        panic!("the job is not due")
    };
    entered
}

#[tokio::test]
async fn an_adapters_steps_record_each_result() {
    let (service, client) = start();
    let plain = OnceOptions::from(options());
    for (number, options) in [(7, plain.clone()), (9, plain.at_most_once())] {
        let job = Job::numbered(number, &options).unwrap();
        let (ticket, claim) = enter(&client, &job, &options).await;
        assert_eq!(claim.is_some(), number == 9);
        let failed = leave_job(ticket, &job, claim, Some(Err::<(), _>(1_u8))).await;
        assert_eq!(failed, Err(OnceError::Lock(LockError::Work(1))));
        assert_eq!(service.failure(), Some((1, "u8".to_owned())));

        let job = Job::numbered(number + 1, &options).unwrap();
        let (ticket, claim) = enter(&client, &job, &options).await;
        let ran = leave_job(ticket, &job, claim, Some(Ok::<_, ()>(5))).await;
        assert!(matches!(ran, Ok(OnceOutcome::Ran { value: 5, .. })), "{ran:?}");
        assert_eq!((service.stored().number, service.failure()), (number + 1, None));
        let repeat = enter_job::<(), ()>(&client, "k", &job, &options).await;
        assert!(matches!(repeat, Ok(Break(OnceOutcome::AlreadyDone { .. }))), "{repeat:?}");
    }
}

#[tokio::test]
async fn an_adapters_steps_record_a_panic_and_a_stop() {
    let (service, client) = start();
    let options = OnceOptions::from(options());
    let job = Job::numbered(7, &options).unwrap();
    let (ticket, _) = enter(&client, &job, &options).await;
    let panicked = job.clone();
    let task =
        tokio::spawn(async move { unless_panicked::<()>(&ticket, &panicked, Err(Box::new(()))).await });
    assert!(task.await.unwrap_err().is_panic());
    assert_eq!(service.failure(), Some((1, "panic".to_owned())));

    let (ticket, claim) = enter(&client, &job, &options).await;
    let report = report_stop(&ticket, &job, Arc::new(AtomicBool::new(true)));
    drop(client.close());
    report.await;
    assert_eq!(service.failure(), Some((2, "stopped".to_owned())));
    end_work(&ticket);
    let stopped = leave_job(ticket, &job, claim, Some(Ok::<(), ()>(()))).await;
    assert_eq!(stopped, Err(job.unrecorded(CallError::NotHeld)));
}

#[tokio::test]
async fn the_clis_steps_check_and_record() {
    let (service, client) = start();
    let ticket = enter_scope::<()>(&client, &["k"], &options()).await.unwrap();
    let job = Job::numbered(7, &OnceOptions::default()).unwrap();
    assert_eq!(job.check::<()>(&ticket).await, Ok(Verdict::Due));
    assert_eq!(job.record(&ticket).await, Ok(service.stored()));
    assert_eq!(job.check::<()>(&ticket).await, Ok(Verdict::Done(service.stored())));

    let job = Job::numbered(8, &OnceOptions::default().at_most_once()).unwrap();
    assert_eq!(job.read::<()>(&ticket).await.unwrap().number, 7);
    assert_eq!(job.check::<()>(&ticket).await, Ok(Verdict::Claimed(service.stored())));
    job.record_result(&ticket, Err("exit code 1")).await.unwrap();
    assert_eq!((service.stored().number, service.failure()), (8, Some((1, "exit code 1".to_owned()))));
    assert_eq!(leave_scope(ticket, Some(Ok::<_, ()>(5))).await, Ok(5));
}
