//! The clients' workload, and the checks on its outcomes.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use fastrand::Rng;
use ticketing_proto::wire::extended::Reason;
use ticketing_testkit::client::{Client, Ticket};
use ticketing_tokio::{AcquireError, AcquireOptions, ProtocolError, ReleaseError, Released};
use tokio::time::{sleep, timeout};

use crate::register::{Access, Registers};
use crate::tally::Tally;

/// The time by which a call may exceed its deadline, to allow for a busy machine.
pub(crate) const SLACK: Duration = Duration::from_secs(60);
/// The longest lease that a worker requests, in seconds.
pub(crate) const LONGEST_LEASE: u64 = 6;
/// One key in this many is hot. Half of all acquires choose among the hot keys only.
const COLD_KEYS_PER_HOT_KEY: usize = 16;
const MIN_WORK_BUDGET: Duration = Duration::from_millis(100);
/// The deadline of a zero-wait acquire (`CA-6`) and of a release (`CR-1`).
const TRANSPORT: Duration = Duration::from_secs(5);
const THINK_MILLIS: std::ops::Range<u64> = 0..400;
const WORK_MILLIS: std::ops::Range<u64> = 0..20;
const CANCEL_MILLIS: std::ops::Range<u64> = 0..1000;

/// The outcomes that every run must produce.
pub(crate) const OUTCOMES: [&str; 7] =
    ["granted", "timed out", "busy", "indeterminate", "cancelled", "released", "dropped"];
/// The additional outcomes that a long run must produce.
pub(crate) const RARE_OUTCOMES: [&str; 4] = ["insufficient lease", "not held", "unconfirmed", "outlived"];

pub(crate) struct World {
    pub(crate) registers: Registers,
    pub(crate) outcomes: Tally,
    keys: usize,
    violations: AtomicUsize,
    is_over: AtomicBool,
}

impl World {
    /// Creates the shared state. The registers treat tickets as valid for `overstay` beyond their expiry.
    pub(crate) fn new(keys: usize, overstay: Duration) -> Self {
        Self {
            registers: Registers::new(keys, overstay),
            outcomes: Tally::default(),
            keys,
            violations: AtomicUsize::new(0),
            is_over: AtomicBool::new(false),
        }
    }

    pub(crate) fn violation(&self, what: impl fmt::Display) {
        println!("VIOLATION: {what}");
        self.violations.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn violations(&self) -> usize {
        self.violations.load(Ordering::Relaxed)
    }

    /// Tells the workers to stop after their current operation.
    pub(crate) fn end(&self) {
        self.is_over.store(true, Ordering::Relaxed);
    }

    fn pick(&self, rng: &mut Rng) -> usize {
        let keys = if rng.bool() { self.keys.div_ceil(COLD_KEYS_PER_HOT_KEY) } else { self.keys };
        rng.usize(..keys)
    }

    fn access(&self, access: Result<Access, impl fmt::Display>) -> bool {
        match access {
            Ok(access) => access == Access::Granted,
            Err(violation) => {
                self.violation(violation);
                false
            }
        }
    }
}

pub(crate) fn key_name(key: usize) -> String {
    format!("soak-{key}")
}

/// Acquires and releases random keys until [`World::end`] is called.
pub(crate) async fn work(world: Arc<World>, client: Client, mut rng: Rng) {
    while !world.is_over.load(Ordering::Relaxed) {
        let key = world.pick(&mut rng);
        if let Some(ticket) = acquire(&world, &client, key, &mut rng).await {
            hold(&world, key, ticket, &mut rng).await;
        }
        sleep(Duration::from_millis(rng.u64(THINK_MILLIS))).await;
    }
}

async fn acquire(world: &World, client: &Client, key: usize, rng: &mut Rng) -> Option<Ticket> {
    let seconds = |of: &[u64], rng: &mut Rng| Duration::from_secs(of[rng.usize(..of.len())]);
    let wait = seconds(&[0, 1, 2, 5], rng);
    let grace = seconds(&[0, 2], rng);
    let options = AcquireOptions::new(MIN_WORK_BUDGET)
        .wait(wait)
        .lease(seconds(&[1, 2, 3, LONGEST_LEASE], rng))
        .response_grace(grace);
    let is_cancelled = rng.u8(..10) == 0;
    let bound = match is_cancelled {
        true => Duration::from_millis(rng.u64(CANCEL_MILLIS)),
        false => wait.max(TRANSPORT) + grace + SLACK,
    };
    let outcome = match timeout(bound, client.acquire(&key_name(key), options)).await {
        Ok(Ok(ticket)) => {
            world.outcomes.count("granted");
            return Some(ticket);
        }
        Ok(Err(error)) => outcome(world, &error),
        Err(_) if is_cancelled => "cancelled",
        Err(_) => {
            world
                .violation(format_args!("acquire with a wait of {wait:?} did not complete within {bound:?}"));
            return None;
        }
    };
    world.outcomes.count(outcome);
    None
}

fn outcome(world: &World, error: &AcquireError) -> &'static str {
    match error {
        AcquireError::Timeout { .. } => "timed out",
        AcquireError::Busy => "busy",
        AcquireError::Indeterminate => "indeterminate",
        AcquireError::InsufficientLease { .. } => "insufficient lease",
        // The server closes a connection whose frame the proxy stalls for 5 s (`FR-6`). An acquire that finds no other
        // connection before its deadline reports that cause.
        AcquireError::Protocol(ProtocolError::ConnectionError(Reason::BadRequest)) => "unsent after a stall",
        error => {
            world.violation(format_args!("unexpected acquire error: {error}"));
            "unexpected"
        }
    }
}

/// Writes to the key's fenced register with the ticket's token, occasionally until the lease has expired.
/// Then releases or drops the ticket.
async fn hold(world: &World, key: usize, ticket: Ticket, rng: &mut Rng) {
    let (token, valid_until) = (ticket.token(), ticket.valid_until());
    if !world.access(world.registers.enter(key, token, valid_until)) {
        world.outcomes.count("expired before use");
    }
    let style = rng.u8(..40);
    let is_outlived = style == 0;
    loop {
        sleep(Duration::from_millis(rng.u64(WORK_MILLIS))).await;
        let is_valid = world.access(world.registers.write(key, token, valid_until));
        if !is_outlived {
            break;
        }
        if !is_valid {
            world.outcomes.count("outlived");
            break;
        }
    }
    world.registers.leave(key, token);
    if matches!(style, 1 | 2) {
        drop(ticket);
        world.outcomes.count("dropped");
        return;
    }
    let outcome = match timeout(TRANSPORT + SLACK, ticket.release()).await {
        Ok(Ok(Released::Released)) => "released",
        Ok(Ok(Released::NotHeld)) => "not held",
        Ok(Ok(Released::Over)) => "probably released earlier",
        Ok(Err(ReleaseError::Unconfirmed)) => "unconfirmed",
        Ok(Err(error)) => {
            world.violation(format_args!("unexpected release error: {error}"));
            "unexpected"
        }
        Err(_) => {
            world.violation(format_args!("release of token {token} timed out"));
            "unexpected"
        }
    };
    world.outcomes.count(outcome);
}

/// Checks that a client can acquire an uncontended lock while faults are disabled.
pub(crate) async fn check_liveness(world: Arc<World>, client: Client, number: usize) {
    let options = AcquireOptions::new(MIN_WORK_BUDGET).wait(SLACK).lease(2 * SLACK);
    match client.acquire(&format!("alone-{number}"), options).await {
        Ok(ticket) => _ = ticket.release().await,
        Err(error) => world.violation(format_args!("client {number} failed an uncontended acquire: {error}")),
    }
}

/// Checks that `key` has no leaked hold or waiter after the workload: two successive zero-wait acquires must
/// succeed.
pub(crate) async fn check_drained(world: Arc<World>, client: Client, key: usize) {
    for turn in ["before", "after"] {
        match client.acquire(&key_name(key), AcquireOptions::new(MIN_WORK_BUDGET)).await {
            Ok(ticket) => _ = ticket.release().await,
            Err(error) => world.violation(format_args!("key {key} is not free {turn} a release: {error}")),
        }
    }
}
