//! Work that outlives the close of its client, or its runtime, keeps its lock until it ends.

use std::time::{Duration, Instant};
use std::{assert_matches, env, fs};

use ticketing_host::client::{Client, LockError, OnceError, OnceOptions};
use ticketing_proto::client::Loss;
use ticketing_testkit::adapter::{Adapter, block_on, single_threaded};
use ticketing_testkit::cluster::wait_until;
use ticketing_testkit::on_each_adapter;
use ticketing_testkit::peer::soon;
use ticketing_testkit::scoped::connect;
use ticketing_testkit::server::{Running, config};
use ticketing_tokio::runtime::Tokio;

use super::blocked_workers::{client, options};
use super::environment::{IS_CHILD, run_with};
use super::standby::log_the_client;

on_each_adapter! {
    async
    a_guard_renews_after_the_close_but_its_ticket_expires,
}

fn blocking(server: &Running) -> ticketing_mio::Client {
    ticketing_mio::ClientBuilder::new().address(server.address().to_string()).build().unwrap()
}

/// Blocks until the renewals of `closed` have outlasted a whole lease.
fn outlast_a_lease(closed: &Client) {
    let renewals = closed.stats().renewals;
    wait_until("four renewals", || closed.stats().renewals >= renewals + 4);
}

fn is_free(server: &Running) -> bool {
    blocking(server).holders("k").unwrap().is_free()
}

#[cfg(target_os = "linux")]
fn has_no_client_thread() -> bool {
    // Linux cuts a thread's name to 15 bytes.
    let names = ["ticketing-clien", "ticketing-expir", "ticketing-stand", "ticketing-warni"];
    let mut threads = fs::read_dir("/proc/self/task").unwrap().flatten();
    !threads.any(|thread| {
        fs::read_to_string(thread.path().join("comm")).is_ok_and(|it| names.contains(&it.trim()))
    })
}

async fn a_guard_renews_after_the_close_but_its_ticket_expires(adapter: Adapter) {
    let server = Running::start(Adapter::Mio);
    let client = connect(adapter, &server);
    let ticket = soon(client.acquire_with(&["k"], &options())).await.unwrap();
    let guard = ticket.guard();
    let closing = client.close();
    let expiry = ticket.expires_at();
    soon(closing).await;
    outlast_a_lease(&client);
    assert_eq!((ticket.expires_at(), ticket.loss()), (expiry, Some(Loss::Expired)));
    drop(ticket);
    assert_eq!(guard.loss(), Some(Loss::Closed));
    assert!(!is_free(&server));
    drop(guard);
    soon(client.close()).await;
    assert!(is_free(&server));
}

/// Runs in its own process, because the logger and the list of threads are global.
#[test]
#[cfg(target_os = "linux")]
fn blocking_work_keeps_its_lock_and_the_threads_end_with_it() {
    if env::var_os(IS_CHILD).is_none() {
        let log = run_with(&[]);
        assert_eq!(log.matches("WARN").count(), 1, "{log}");
        assert!(log.contains("work is still running under its lock key=\"k\""), "{log}");
        return;
    }
    log_the_client();
    let server = Running::start(Adapter::Mio);
    let client = blocking(&server);
    let result = client.with_lock(&["k"], &options(), |ticket, stop| {
        client.close();
        outlast_a_lease(&client);
        assert!(stop.is_set() && !is_free(&server));
        Err::<(), _>((ticket.loss(), ticket.remaining()))
    });
    let shown = (Some(Loss::Closed), Duration::ZERO);
    assert_matches!(result, Err(LockError::Lost { loss: Loss::Closed, work_error: Some(seen), .. }) if seen == shown);
    assert!(is_free(&server));
    wait_until("the threads have ended", has_no_client_thread);
}

#[test]
fn a_job_that_blocks_its_runtime_keeps_its_lock_and_is_not_recorded() {
    let server = Running::with(Adapter::Mio, config().with_checkpoints(Default::default(), |_| Ok(())));
    single_threaded().block_on(async {
        let client = client::<Tokio>(server.address());
        let once = OnceOptions::from(options());
        let job = client.once("k", 1, &once, async |_| {
            drop(client.close());
            outlast_a_lease(&client);
            assert!(!is_free(&server));
            Ok::<_, !>(())
        });
        assert_matches!(soon(job).await, Err(OnceError::Unrecorded { .. }));
        assert!(is_free(&server));
    });
}

#[test]
fn a_guard_renews_after_its_runtime_has_shut_down() {
    let server = Running::start(Adapter::Mio);
    let runtime = single_threaded();
    let (client, guard) = runtime.block_on(async {
        let client = client::<Tokio>(server.address());
        let guard = client.with_lock(&["k"], &options(), async |ticket| Ok::<_, !>(ticket.guard())).await;
        (client, guard.unwrap())
    });
    drop(runtime);
    assert_eq!(guard.loss(), Some(Loss::Closed));
    outlast_a_lease(&client);
    assert!(!is_free(&server));
    drop(guard);
    block_on(client.close());
    assert!(is_free(&server));
}

/// Runs in its own process, because the logger and the list of threads are global.
#[test]
#[cfg(target_os = "linux")]
fn the_maximum_hold_ends_work_that_hangs_after_the_close() {
    if env::var_os(IS_CHILD).is_none() {
        let log = run_with(&[]);
        assert_eq!(log.matches("work is still running under its lock key=\"k\"").count(), 1, "{log}");
        assert_eq!(log.matches("has lost its lock key=\"k\" loss=the maximum hold").count(), 1, "{log}");
        return;
    }
    log_the_client();
    let server = Running::start(Adapter::Mio);
    let client = blocking(&server);
    let max_hold = Duration::from_secs(12);
    let began = Instant::now();
    let result = client.with_lock(&["k"], &options().max_hold(max_hold), |_, _| {
        client.begin_close();
        drop(blocking(&server).acquire_with(&["k"], &options()).unwrap());
        wait_until("the threads have ended", has_no_client_thread);
        Err::<(), _>(began.elapsed())
    });
    assert_matches!(result, Err(LockError::Lost { loss: Loss::Closed, work_error: Some(held), .. }) if held >= max_hold);
}
