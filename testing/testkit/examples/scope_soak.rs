//! The Rust clients' side of the soak test.
//!
//! ```console
//! $ clients/soak.py -- target/debug/examples/scope_soak tokio|async-std|mio
//! ```

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};
use std::{env, fs, io, thread};

use async_io::Timer;
use ticketing_test_support::counting::{self, Counting};
use ticketing_testkit::adapter::Adapter;
use ticketing_tokio::{AcquireError, Client, LockError, LockOptions};

#[global_allocator]
static ALLOCATOR: Counting = Counting;

const TASKS: usize = 32;
const KEYS: u8 = 16;
const LEASE: Duration = Duration::from_secs(2);
const STEP: Duration = Duration::from_millis(100);
/// The bytes that the runtimes' global queues and caches may keep.
const CACHED_BYTES: usize = 256 << 10;

static STARTED: AtomicUsize = AtomicUsize::new(0);
static OUTCOMES: Mutex<BTreeMap<&str, usize>> = Mutex::new(BTreeMap::new());

/// The plan of one call.
struct Plan {
    keys: [String; 1],
    options: LockOptions,
    duration: Duration,
    result: Result<(), &'static str>,
    cancel_after: Option<Duration>,
}

fn plans(calls: usize) -> impl Iterator<Item = Plan> {
    let plan = || {
        let wait = if fastrand::u8(..3) == 0 { STEP / 2 } else { 10 * LEASE };
        let is_long = fastrand::u8(..200) == 0;
        let cancel_after = Duration::from_micros(fastrand::u64(..=10_u64.pow(fastrand::u32(..6))));
        Plan {
            keys: [format!("k{}", fastrand::u8(..KEYS))],
            options: LockOptions::renewing().wait(wait).lease(LEASE),
            duration: if is_long { LEASE * 5 / 4 } else { Duration::from_micros(fastrand::u64(..2000)) },
            result: if fastrand::u8(..10) == 0 { Err("failed") } else { Ok(()) },
            cancel_after: (fastrand::u8(..7) == 0).then_some(cancel_after),
        }
    };
    std::iter::from_fn(move || (STARTED.fetch_add(1, Relaxed) < calls).then(plan))
}

/// Checks and counts a result, which is `None` if the call was cancelled.
fn record(result: Option<&Result<(), LockError<&str>>>, saw_loss: bool, work_error: Option<&str>) {
    let outcome = match result {
        None => "cancellation",
        Some(Err(LockError::Lost { work_error: carried, .. })) if *carried == work_error => "loss",
        Some(Ok(())) if !saw_loss && work_error.is_none() => "success",
        Some(Err(LockError::Work(_))) if !saw_loss => "failure",
        Some(Err(LockError::Acquire(
            AcquireError::Timeout { .. }
            | AcquireError::Busy
            | AcquireError::Indeterminate
            | AcquireError::InsufficientLease { .. },
        ))) => "refusal",
        Some(other) => panic!("unexpected {other:?}; loss seen: {saw_loss}; work error: {work_error:?}"),
    };
    *OUTCOMES.lock().expect("no panic").entry(outcome).or_default() += 1;
}

async fn run_async(client: Client, calls: usize) {
    for plan in plans(calls) {
        let (mut saw_loss, mut work_error, mut straggler) = (false, None, None);
        let call = client.with_lock(&plan.keys, &plan.options, async |ticket| {
            straggler = Some(ticket.watch());
            let end = Instant::now() + plan.duration;
            while Instant::now() < end {
                assert!(!saw_loss, "work continued after its hold ended");
                saw_loss = ticket.loss().is_some();
                Timer::at(end.min(Instant::now() + STEP)).await;
            }
            work_error = plan.result.err();
            plan.result
        });
        let result = tokio::select! {
            result = call => Some(result),
            _ = plan.cancel_after.map_or_else(Timer::never, Timer::after) => None,
        };
        if let Some(straggler) = straggler {
            tokio::select! {
                biased;
                _ = straggler => {}
                () = async {} => panic!("the call ended without signalling its work"),
            }
        }
        record(result.as_ref(), saw_loss, work_error);
    }
}

/// A blocking call cannot be cancelled, so a cancelled call drops a pending acquire instead.
fn run_blocking(client: &ticketing_mio::Client, calls: usize) {
    for plan in plans(calls) {
        if let Some(delay) = plan.cancel_after {
            let _acquiring = client.begin_with(&plan.keys, &plan.options.auto_renew());
            thread::sleep(delay);
            record(None, false, None);
            continue;
        }
        let (mut saw_loss, mut work_error, mut straggler) = (false, None, None);
        let result = client.with_lock(&plan.keys, &plan.options, |ticket, stop| {
            let is_stopped = stop.wait_timeout(plan.duration);
            let is_lost = ticket.loss().is_some();
            let may_be_in_grace = ticketing_mio::now() + LEASE / 10 >= ticket.valid_until();
            assert!(!is_lost || stop.is_set(), "the hold ended without a signal");
            assert!(!is_stopped || is_lost || may_be_in_grace, "the signal came before the grace");
            saw_loss = is_stopped || is_lost;
            work_error = plan.result.err();
            straggler = Some(stop.clone());
            plan.result
        });
        assert!(straggler.is_none_or(|stop| stop.is_set()), "the call ended without signalling its work");
        record(Some(&result), saw_loss, work_error);
    }
}

fn idle() {
    println!("idle");
    io::stdin().read_line(&mut String::new()).expect("a line");
}

/// Returns the numbers of threads, descriptors and allocated bytes.
fn usage() -> (usize, usize, usize) {
    let count = |path| fs::read_dir(path).expect("a Linux system").count();
    (count("/proc/self/task"), count("/proc/self/fd"), counting::process_bytes())
}

async fn run(adapter: Adapter, address: &str, calls: usize) {
    let builder = ticketing_testkit::client::Client::builder(adapter).address(address);
    let client = builder.build().expect("a valid address");
    if let ticketing_testkit::client::Client::Mio(client) = &client {
        thread::scope(|scope| (0..TASKS).for_each(|_| drop(scope.spawn(|| run_blocking(client, calls)))));
    } else {
        let tasks: Vec<_> =
            (0..TASKS).map(|_| tokio::spawn(run_async(Client::clone(&client), calls))).collect();
        for task in tasks {
            task.await.expect("no check fails");
        }
    }
    if calls > 0 {
        idle();
    }
    client.close().await;
}

#[tokio::main(worker_threads = 2)]
async fn main() {
    let [adapter, calls] = [1, 2].map(|at| env::args().nth(at).expect("the arguments ADAPTER and CALLS"));
    let adapter = adapter.parse().expect("an adapter");
    let address = env::var("TICKETING_SERVERS").expect("the server's address");
    // The first client and timer start the global threads of async-std and async-io.
    run(adapter, &address, 0).await;
    Timer::after(LEASE).await;
    STARTED.store(0, Relaxed);
    let before = usage();
    run(adapter, &address, calls.parse().expect("a number")).await;
    let deadline = Instant::now() + Duration::from_secs(10);
    let after = loop {
        let after = usage();
        if after.0 <= before.0 && after.1 <= before.1 && after.2 <= before.2 + CACHED_BYTES {
            break after;
        }
        assert!(
            Instant::now() < deadline,
            "threads, descriptors and bytes went from {before:?} to {after:?}"
        );
        Timer::after(STEP).await;
    };
    let outcomes = OUTCOMES.lock().expect("no panic");
    for outcome in ["success", "cancellation", "failure", "loss"] {
        assert!(outcomes.contains_key(outcome), "no {outcome}: {outcomes:?}");
    }
    println!("{}: {outcomes:?}; {} bytes before, {} after", adapter.name(), before.2, after.2);
}
