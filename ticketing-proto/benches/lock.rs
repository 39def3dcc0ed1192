//! Lock table benchmarks: `cargo bench -p ticketing-proto --bench lock`.
//!
//! Reports the minimum and median nanoseconds per operation over slices of 1000 operations. The minimum is
//! the least affected by other load. The goals, on an idle two-core machine, are 56 ns for an uncontended
//! acquire and release with 1000 held keys, 210 ns with 100,000 and 500 ns with a million, and 60 ns for
//! granting the next waiter at any queue length. A std `HashMap` with inline keys is the baseline for
//! comparing machines.

use std::assert_matches;
use std::collections::HashMap;
use std::hash::{Hash, Hasher};
use std::hint::black_box;
use std::time::{Duration, Instant as Clock};

use ticketing_proto::id::{ConnectionId, Token};
use ticketing_proto::key::{Key, KeyRef};
use ticketing_proto::limits::{LeaseSecs, Limits};
use ticketing_proto::lock::{Acquire, Locks as _, Outcome, Release, Table, TableConfig, TokenRange};
use ticketing_proto::time::Instant;

const NOW: Instant = Instant::ORIGIN;
const SLICE: usize = 1000;
const SLICES: usize = 1000;

fn main() {
    for held in [1000, 100_000, 1_000_000] {
        uncontended(held);
        baseline(held);
    }
    for waiters in [1, 1000, 100_000] {
        promotion(waiters);
    }
    timers();
}

fn table() -> Table {
    let limits = Limits {
        keys: u32::MAX,
        acquires: u32::MAX,
        waiters: u32::MAX,
        waiters_per_key: u32::MAX,
        ..Limits::default()
    };
    let tokens = TokenRange { next: Token::new(1).unwrap(), last: Token::new(u64::MAX).unwrap() };
    Table::new(NOW, TableConfig { limits, tokens, hash_seed: [1, 2] })
}

/// Returns `count` keys of 16 bytes.
fn keys(prefix: &str, count: usize) -> Vec<Key> {
    (0..count).map(|number| Key::new(format!("{prefix}-{number:012}").as_bytes()).unwrap()).collect()
}

fn acquire(table: &mut Table, number: u64, wait: u8, lease: u8, key: KeyRef<'_>) -> Option<Outcome> {
    let connection = ConnectionId::new(number % 64);
    let (wait, lease) = (Some(Duration::from_secs(wait.into())), LeaseSecs::new(lease.into()).unwrap());
    table.acquire(NOW, Acquire { connection, id: number, wait, lease }, key)
}

fn release(table: &mut Table, now: Instant, token: u64, key: KeyRef<'_>) -> bool {
    let release = Release { connection: ConnectionId::new(0), id: token, token };
    table.release(now, release, key) == Some(Outcome::Released)
}

fn take(table: &mut Table, key: KeyRef<'_>) -> Token {
    match acquire(table, 0, 0, 250, key) {
        Some(Outcome::Granted(grant)) => grant.token,
        other => panic!("the key is free: {other:?}"),
    }
}

/// Samples in nanoseconds per operation.
#[derive(Default)]
struct Samples(Vec<f64>);

impl Samples {
    fn slice(&mut self, mut act: impl FnMut()) {
        let start = Clock::now();
        (0..SLICE).for_each(|_| act());
        self.add(start.elapsed(), SLICE);
    }

    fn add(&mut self, span: Duration, operations: usize) {
        self.0.push(span.as_nanos() as f64 / operations as f64);
    }

    fn print(mut self, name: &str) {
        self.0.sort_by(f64::total_cmp);
        println!("{name:70} least {:7.1} ns, median {:7.1} ns", self.0[0], self.0[self.0.len() / 2]);
    }
}

/// Returns a generator of pseudo-random indices below `count`, which defeats prefetching.
fn shuffled(count: usize) -> impl FnMut() -> usize {
    let mut random = fastrand::Rng::with_seed(1);
    move || random.usize(..count)
}

fn uncontended(held: usize) {
    let (held_keys, free_keys) = (keys("key", held), keys("new", held));
    let held_keys: Vec<KeyRef<'_>> = held_keys.iter().map(Key::as_key_ref).collect();
    let free_keys: Vec<KeyRef<'_>> = free_keys.iter().map(Key::as_key_ref).collect();
    let mut table = table();
    let mut tokens: Vec<Token> = held_keys.iter().map(|&key| take(&mut table, key)).collect();
    table.answered(held);

    let mut next = shuffled(held);
    let mut samples = Samples::default();
    for _ in 0..SLICES {
        samples.slice(|| {
            let key = free_keys[next()];
            let token = take(&mut table, key);
            assert!(release(&mut table, NOW, token.value(), key));
            table.answered(1);
        });
    }
    samples.print(&format!("acquire and release of some free key, {held} others held"));

    let mut samples = Samples::default();
    for _ in 0..SLICES {
        samples.slice(|| {
            let at = next();
            assert!(release(&mut table, NOW, tokens[at].value(), held_keys[at]));
            tokens[at] = take(&mut table, held_keys[at]);
            table.answered(1);
        });
    }
    samples.print(&format!("release and acquire of some key of {held} held ones"));
}

/// A key of up to 22 bytes.
#[derive(PartialEq, Eq)]
struct Inline {
    len: u8,
    bytes: [u8; 22],
}

impl Inline {
    fn new(key: KeyRef<'_>) -> Self {
        let key = key.as_bytes();
        let mut bytes = [0; 22];
        bytes[..key.len()].copy_from_slice(key);
        Self { len: key.len() as u8, bytes }
    }
}

impl Hash for Inline {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write(&self.bytes[..usize::from(self.len)]);
    }
}

fn baseline(held: usize) {
    let (held_keys, free_keys) = (keys("key", held), keys("new", held));
    let mut map: HashMap<Inline, (u64, u64)> =
        held_keys.iter().map(|key| (Inline::new(key.as_key_ref()), (1, 2))).collect();
    let free_keys: Vec<KeyRef<'_>> = free_keys.iter().map(Key::as_key_ref).collect();
    let mut next = shuffled(held);
    let mut samples = Samples::default();
    for _ in 0..SLICES {
        samples.slice(|| {
            let key = free_keys[next()];
            map.insert(Inline::new(key), (3, 4));
            assert!(map.remove(&Inline::new(key)).is_some());
        });
    }
    samples.print(&format!("yardstick: a bare map of {held}, insert and remove"));
}

/// Measures queueing and granting for 100,000 waiters in total, with `waiters` on each key.
fn promotion(waiters: usize) {
    let keys = keys("key", 100_000 / waiters);
    let keys: Vec<KeyRef<'_>> = keys.iter().map(Key::as_key_ref).collect();
    let (mut joins, mut promotions) = (Samples::default(), Samples::default());
    for _ in 0..10 {
        let mut table = table();
        let mut tokens: Vec<Token> = keys.iter().map(|&key| take(&mut table, key)).collect();
        let mut numbers = 0..;
        for _ in 0..100_000 / SLICE {
            joins.slice(|| {
                let number: usize = numbers.next().expect("an endless range");
                let outcome = acquire(&mut table, number as u64, 255, 30, keys[number % keys.len()]);
                assert_eq!(outcome, None);
            });
        }
        let mut numbers = 0..;
        for _ in 0..100_000 / SLICE {
            promotions.slice(|| {
                let at: usize = numbers.next().expect("an endless range") % keys.len();
                assert!(release(&mut table, NOW, tokens[at].value(), keys[at]));
                match table.poll_answer().map(|answer| answer.outcome) {
                    Some(Outcome::Granted(grant)) => tokens[at] = grant.token,
                    other => panic!("a waiter is granted: {other:?}"),
                }
            });
        }
    }
    joins.print(&format!("an acquire joins the queue, up to {waiters} waiters on a key"));
    promotions.print(&format!("hand-over: a release and the answer, {waiters} waiters on a key"));
}

fn timers() {
    const COUNT: usize = 100_000;
    let keys = keys("key", COUNT);
    let spread = |number: usize| (number * 7919 % 250 + 1) as u8;
    for (name, lease) in [("of one length", None), ("of all lengths", Some(spread))] {
        let (mut holds, mut waits) = (Samples::default(), Samples::default());
        for _ in 0..10 {
            let mut table = table();
            for (number, key) in keys.iter().enumerate() {
                let lease = lease.map_or(30, |lease| lease(number));
                let outcome = acquire(&mut table, 0, 0, lease, key.as_key_ref());
                assert_matches!(outcome, Some(Outcome::Granted(_)));
            }
            holds.add(expire_all(&mut table), COUNT);

            let mut table = self::table();
            take(&mut table, keys[0].as_key_ref());
            for number in 0..COUNT {
                let wait = lease.map_or(30, |wait| wait(number)).min(249);
                let outcome = acquire(&mut table, number as u64, wait, 30, keys[0].as_key_ref());
                assert_eq!(outcome, None);
            }
            waits.add(expire_all(&mut table), COUNT);
        }
        holds.print(&format!("a hold ends and is reclaimed, leases {name}"));
        waits.print(&format!("a wait ends and is answered, waits {name}"));
    }
}

/// Expires all leases and waits, and returns the time taken.
fn expire_all(table: &mut Table) -> Duration {
    let end = NOW + Duration::from_mins(10);
    let start = Clock::now();
    while table.poll_timeout().is_some_and(|timeout| timeout <= end) {
        table.handle_timeout(end);
        while let Some(answer) = table.poll_answer() {
            black_box(answer);
        }
    }
    start.elapsed()
}
