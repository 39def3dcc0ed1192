//! Expires a million leases in the same second: `cargo bench -p ticketing-proto --bench mass_expiry`.
//!
//! The goals are to expire all of them within 250 ms, and that no call takes more than 10 ms. Runs are
//! deterministic, so each call's time is its minimum over several runs, which filters out other load.

use std::assert_matches;
use std::time::{Duration, Instant as Clock};

use ticketing_proto::id::{ConnectionId, Token};
use ticketing_proto::key::Key;
use ticketing_proto::limits::{LeaseSecs, Limits};
use ticketing_proto::lock::{Acquire, Backend as _, Locks as _, Outcome, Table, TableConfig, TokenRange};
use ticketing_proto::time::Instant;

const LEASES: u64 = 1_000_000;
const LEASE: Duration = Duration::from_secs(30);
const RUNS: usize = 5;

/// The parameters of one run.
#[derive(Clone, Copy)]
struct Scenario {
    name: &'static str,
    key_limit: u32,
    /// The interval between grants.
    step: Duration,
    /// Every nth key has a waiter.
    waiter_each: Option<u64>,
}

fn main() {
    let scenario =
        Scenario { name: "all at once", key_limit: 4_000_000, step: Duration::ZERO, waiter_each: None };
    let scenarios = [
        scenario,
        Scenario { name: "spread over the second", step: Duration::from_nanos(999), ..scenario },
        Scenario { name: "all at once, each tenth with a waiter", waiter_each: Some(10), ..scenario },
        // The millionth key reaches the 90% watermark, which stops admission.
        Scenario { name: "all at once, the gate for keys closed", key_limit: 1_111_111, ..scenario },
    ];
    for scenario in scenarios {
        let runs: Vec<Calls> = (0..RUNS).map(|_| run(scenario)).collect();
        let best = |at: usize| runs.iter().map(|run| run.durations[at]).min().expect("there are runs");
        let durations: Vec<Duration> = (0..runs[0].durations.len()).map(best).collect();
        let [first, rest @ ..] = &durations[..] else { panic!("there is an acquire") };
        let (ending, reclaiming) = rest.split_at(runs[0].ending);
        println!(
            "{}: ended by {} calls in {:?}, the longest {:?}; memory reclaimed by {} calls in {:?}, the longest \
             {:?}; the first acquire of another key {first:?}",
            scenario.name,
            ending.len(),
            ending.iter().sum::<Duration>(),
            ending.iter().max().expect("at least one call"),
            reclaiming.len(),
            reclaiming.iter().sum::<Duration>(),
            reclaiming.iter().max().unwrap_or(&Duration::ZERO),
        );
    }
}

/// The durations of the first acquire after the deadline and of each `handle_timeout` call.
struct Calls {
    durations: Vec<Duration>,
    /// The number of `handle_timeout` calls until all leases had expired.
    ending: usize,
}

fn run(scenario: Scenario) -> Calls {
    let limits =
        Limits { keys: scenario.key_limit, acquires: u32::MAX, waiters: 200_000, ..Limits::default() };
    let tokens = TokenRange { next: Token::new(1).unwrap(), last: Token::new(u64::MAX).unwrap() };
    let mut table = Table::new(Instant::ORIGIN, TableConfig { limits, tokens, hash_seed: [1, 2] });
    let acquire = |table: &mut Table, now, number: u64, wait| {
        let key = Key::new(format!("key-{number:012}").as_bytes()).unwrap();
        let connection = ConnectionId::new(number % 64);
        let lease = LeaseSecs::new(LEASE.as_secs() as u16).unwrap();
        let request = Acquire { connection, id: number, wait: Some(Duration::from_secs(wait)), lease };
        let start = Clock::now();
        let outcome = table.acquire(now, request, key.as_key_ref());
        (outcome, start.elapsed())
    };
    let mut now = Instant::ORIGIN;
    for number in 0..LEASES {
        assert_matches!(acquire(&mut table, now, number, 0).0, Some(Outcome::Granted(_)));
        if scenario.waiter_each.is_some_and(|each| number % each == 0) {
            assert_eq!(acquire(&mut table, now, number, 255).0, None);
        }
        now = now + scenario.step;
    }

    now = now + LEASE;
    let (outcome, first) = acquire(&mut table, now, LEASES, 0);
    assert_matches!(outcome, Some(Outcome::Granted(_)), "expired holds do not count towards the limit");
    let left = 1 + scenario.waiter_each.map_or(0, |each| LEASES / each);
    let (mut durations, mut ending) = (vec![first], 0);
    // Only the sweep expires holds without waiters, so advance to its deadline.
    now = now + Duration::from_secs(5);
    while table.poll_timeout().is_some_and(|timeout| timeout <= now) {
        let start = Clock::now();
        table.handle_timeout(now);
        durations.push(start.elapsed());
        while table.poll_answer().is_some() {}
        ending += usize::from(table.usage().keys.used > left);
    }
    Calls { durations, ending: ending + 1 }
}
