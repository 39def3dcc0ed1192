//! Memory use of holds and waiters, and its reclamation.

use std::assert_matches;
use std::time::Duration;

use ticketing_proto::checkpoint::Checkpoint;
use ticketing_proto::id::{ConnectionId, RequestId, Token};
use ticketing_proto::key::{Key, KeyRef};
use ticketing_proto::label::Label;
use ticketing_proto::limits::{LeaseSecs, Limits};
use ticketing_proto::lock::{
    Acquire, Caller, Checkpoints, Keys, Locks as _, MAX_FINISHED, Operation, Outcome, Release, Resumable,
    Status, Table, TableConfig, TokenRange,
};
use ticketing_proto::sharing::Version;
use ticketing_proto::time::Instant;
use ticketing_test_support::counting::{allocations, assert_as_recorded, live_bytes};

const MILLION: u64 = 1_000_000;
const CONNECTIONS: u64 = 64;
/// The memory that an emptied table may retain: one spare chunk of each kind, and minimum-size shards.
const KEPT: isize = 256 * 1024;

fn table() -> Table {
    let limits = Limits {
        keys: u32::MAX,
        acquires: u32::MAX,
        waiters: u32::MAX,
        waiters_per_key: u32::MAX,
        ..Limits::default()
    };
    let tokens = TokenRange { next: Token::new(1).unwrap(), last: Token::new(u64::MAX).unwrap() };
    Table::new(Instant::ORIGIN, TableConfig { limits, tokens, hash_seed: [1, 2] })
}

fn ask(
    table: &mut Table,
    now: Instant,
    number: u64,
    wait: u8,
    lease: u8,
    key: KeyRef<'_>,
) -> Option<Outcome> {
    let connection = ConnectionId::new(number % CONNECTIONS);
    let (wait, lease) = (Some(Duration::from_secs(wait.into())), LeaseSecs::new(lease.into()).unwrap());
    let outcome = table.acquire(now, Acquire { connection, id: number, wait, lease }, key);
    if outcome.is_some() {
        table.answered(1);
    }
    outcome
}

fn take(table: &mut Table, now: Instant, lease: u8, key: KeyRef<'_>) -> Token {
    match ask(table, now, 0, 0, lease, key) {
        Some(Outcome::Granted(grant)) => grant.token,
        other => panic!("the key is free: {other:?}"),
    }
}

/// Releases a hold, and returns whether it existed.
fn release(table: &mut Table, now: Instant, token: u64, key: KeyRef<'_>) -> bool {
    let release = Release { connection: ConnectionId::new(0), id: token, token };
    table.release(now, release, key) == Some(Outcome::Released)
}

/// Handles each timeout up to `until` at its due time. Returns the number of replies.
fn pass(table: &mut Table, until: Instant) -> usize {
    let mut answers = 0;
    for calls in 0.. {
        assert!(calls < 10_000, "the timeout makes no progress");
        let Some(timeout) = table.poll_timeout().filter(|&timeout| timeout <= until) else { break };
        table.handle_timeout(timeout);
        while table.poll_answer().is_some() {
            table.answered(1);
            answers += 1;
        }
    }
    answers
}

/// Returns `number` as a key, zero-padded to `len` bytes.
fn key(len: usize, number: u64) -> Key {
    Key::new(format!("{number:0len$}").as_bytes()).unwrap()
}

#[test]
fn a_held_16_byte_key_uses_at_most_112_bytes() {
    let before = live_bytes();
    let mut table = table();
    let mut most = 0.0_f64;
    for number in 0..MILLION {
        take(&mut table, Instant::ORIGIN, 250, key(16, number).as_key_ref());
        if number >= 100_000 && number % 1000 == 0 {
            most = most.max((live_bytes() - before) as f64 / number as f64);
        }
    }
    let bytes = (live_bytes() - before) as f64 / MILLION as f64;
    assert!(most <= 112.0 && bytes <= 112.0, "{bytes} bytes, {most} at most from 100 000 on");
    assert_as_recorded("a held key of a million", bytes, 83.0);
    assert_as_recorded("a held key, peak above 100,000 keys", most, 84.3);
}

#[test]
fn a_held_16_byte_key_uses_at_most_112_bytes_under_churn() {
    let before = live_bytes();
    let mut table = table();
    let held = 200_000;
    let mut tokens = std::collections::VecDeque::new();
    let mut most = 0;
    for number in 0..3 * held {
        tokens.push_back(take(&mut table, Instant::ORIGIN, 250, key(16, number).as_key_ref()));
        if number >= held {
            let token: Token = tokens.pop_front().unwrap();
            assert!(release(&mut table, Instant::ORIGIN, token.value(), key(16, number - held).as_key_ref()));
            let own = (tokens.capacity() * size_of::<Token>()) as isize;
            most = most.max(live_bytes() - before - own);
        }
    }
    let bytes = most as f64 / held as f64;
    assert!(bytes <= 112.0, "{bytes} bytes");
    assert_as_recorded("a held key under churn, peak", bytes, 87.9);
}

#[test]
fn a_waiter_uses_at_most_56_bytes() {
    let mut table = table();
    let key = key(16, 0);
    take(&mut table, Instant::ORIGIN, 250, key.as_key_ref());
    for number in 0..CONNECTIONS {
        assert_eq!(ask(&mut table, Instant::ORIGIN, number, 255, 30, key.as_key_ref()), None);
        table.disconnect(Instant::ORIGIN, ConnectionId::new(number), |_| ());
    }
    let before = live_bytes();
    let waiters = 100_000;
    for number in 0..waiters {
        assert_eq!(ask(&mut table, Instant::ORIGIN, number, 255, 30, key.as_key_ref()), None);
    }
    let bytes = (live_bytes() - before) as f64 / waiters as f64;
    assert!(bytes <= 56.0, "{bytes} bytes");
    assert_as_recorded("a waiter", bytes, 51.7);
}

#[test]
fn a_16_key_waiter_uses_at_most_1200_bytes_and_frees_them() {
    let mut table = table();
    let names: Vec<Key> = (0..16).map(|number| key(16, number)).collect();
    let keys = Keys::set(names.iter().map(Key::as_key_ref).collect()).unwrap();
    let ask = |table: &mut Table, id| {
        let (connection, lease) = (ConnectionId::new(1), LeaseSecs::new(30).unwrap());
        table.acquire_set(Instant::ORIGIN, Acquire { connection, id, wait: None, lease }, &keys)
    };
    assert_matches!(ask(&mut table, 0), Some(Outcome::Granted(_)));
    let before = live_bytes();
    let waiters = 10_000;
    for id in 1..=waiters {
        assert_eq!(ask(&mut table, id), None);
    }
    let bytes = (live_bytes() - before) as f64 / waiters as f64;
    assert!(bytes <= 1200.0, "{bytes} bytes");
    assert_as_recorded("a waiter for 16 keys", bytes, 1012.1);
    table.disconnect(Instant::ORIGIN, ConnectionId::new(1), |_| ());
    let kept = live_bytes() - before;
    assert!(kept <= KEPT, "{kept} bytes are kept");
}

#[test]
fn a_million_long_keys_are_reclaimed() {
    let keys: Vec<Key> = (0..MILLION).map(|number| key(128, number)).collect();
    let mut tokens = Vec::with_capacity(keys.len());
    let before = live_bytes();
    let mut table = table();
    let mut now = Instant::ORIGIN;
    // The first and last rounds use a million keys. In the last, the leases expire instead of being released.
    for (round, count) in [MILLION, 100_000, 100_000, 100_000, MILLION].into_iter().enumerate() {
        let keys = &keys[..count as usize];
        tokens.extend(keys.iter().map(|key| take(&mut table, now, 250, key.as_key_ref())));
        assert!(live_bytes() - before > 128 * count as isize);
        for (key, token) in keys.iter().zip(tokens.drain(..)) {
            if round < 4 {
                assert!(release(&mut table, now, token.value(), key.as_key_ref()));
            }
        }
        now = now + Duration::from_mins(5);
        pass(&mut table, now);
        assert_eq!(table.poll_timeout(), None, "no timer remains");
        let kept = live_bytes() - before;
        assert!(kept <= KEPT, "{kept} bytes are kept after round {round}");
    }
}

#[test]
fn a_million_waiters_on_one_key_use_constant_memory() {
    let mut table = table();
    let key = key(16, 0);
    let mut held = take(&mut table, Instant::ORIGIN, 250, key.as_key_ref());
    let mut steady = None;
    for number in 0..MILLION {
        assert_eq!(ask(&mut table, Instant::ORIGIN, number, 255, 250, key.as_key_ref()), None);
        match number % 100 {
            _ if number < 50 => {}
            // Some waiters disconnect instead of being granted.
            99 => {
                let mut left = 0;
                table.disconnect(Instant::ORIGIN, ConnectionId::new(number % CONNECTIONS), |_| left += 1);
                assert!(left > 0);
            }
            _ => {
                assert!(release(&mut table, Instant::ORIGIN, held.value(), key.as_key_ref()));
                held = match table.poll_answer().map(|answer| answer.outcome) {
                    Some(Outcome::Granted(grant)) => grant.token,
                    other => panic!("expected a grant to a waiter: {other:?}"),
                };
                table.answered(1);
            }
        }
        if number == 10_000 {
            steady = Some((live_bytes(), allocations()));
        }
    }
    assert_eq!(steady, Some((live_bytes(), allocations())), "no growth and no further allocation");
}

#[test]
fn a_burst_of_waiters_is_reclaimed() {
    let before = live_bytes();
    let mut table = table();
    for burst in 1..=3 {
        let now = Instant::ORIGIN + Duration::from_secs(1000 * burst);
        let key = key(128, 0);
        take(&mut table, now, 250, key.as_key_ref());
        for number in 0..300_000 {
            let connection = ConnectionId::new(number);
            let (wait, lease) = (Some(Duration::from_secs(200)), LeaseSecs::new(30).unwrap());
            let request = Acquire { connection, id: number, wait, lease };
            assert_eq!(table.acquire(now, request, key.as_key_ref()), None);
        }
        assert!(live_bytes() - before > 300_000 * 52);
        assert_eq!(pass(&mut table, now + Duration::from_secs(500)), 300_000);
        drop(key);
        let kept = live_bytes() - before;
        assert!(kept <= KEPT, "{kept} bytes are kept after burst {burst}");
    }
}

#[test]
fn requests_for_a_known_short_key_do_not_allocate() {
    let mut table = table();
    let key = Key::new(b"twenty-two-bytes-long.").unwrap();
    let mut held = take(&mut table, Instant::ORIGIN, 250, key.as_key_ref());
    let mut serve = |table: &mut Table| {
        // Covers an immediate grant, a timeout, a queued grant and a failed release.
        assert!(release(table, Instant::ORIGIN, held.value(), key.as_key_ref()));
        held = take(table, Instant::ORIGIN, 250, key.as_key_ref());
        assert_eq!(ask(table, Instant::ORIGIN, 1, 0, 250, key.as_key_ref()), Some(Outcome::TimedOut));
        assert_eq!(ask(table, Instant::ORIGIN, 2, 9, 250, key.as_key_ref()), None);
        assert!(release(table, Instant::ORIGIN, held.value(), key.as_key_ref()));
        match table.poll_answer().map(|answer| answer.outcome) {
            Some(Outcome::Granted(grant)) => held = grant.token,
            other => panic!("expected a grant to a waiter: {other:?}"),
        }
        table.answered(1);
        assert!(!release(table, Instant::ORIGIN, 7_000_000, key.as_key_ref()));
    };
    serve(&mut table);
    let before = allocations();
    (0..10_000).for_each(|_| serve(&mut table));
    assert_eq!(allocations() - before, 0);
}

fn request_id(number: u64) -> RequestId {
    RequestId::from_bytes(u128::from(number).to_be_bytes()).unwrap()
}

fn execute(table: &mut Table, operation: &Operation<'_>) -> Status {
    table.execute(Instant::ORIGIN, Caller::new(ConnectionId::new(0), 1), operation).unwrap()
}

fn acquire_extended(table: &mut Table, number: u64, key: KeyRef<'_>) -> Status {
    let lease = LeaseSecs::new(30).unwrap();
    execute(
        table,
        &Operation::Acquire(Resumable::new(request_id(number), Keys::one(key), lease.duration(), lease)),
    )
}

#[test]
fn an_extended_hold_takes_at_most_64_more_bytes_and_returns_them() {
    // The range includes a doubling of the index, where the cost per hold peaks.
    let [base, extended] = [false, true].map(|is_extended| {
        let mut samples = Vec::with_capacity(100);
        let before = live_bytes();
        let mut table = table();
        for number in 1..=130_000 {
            let key = key(16, number);
            if is_extended {
                assert_matches!(
                    acquire_extended(&mut table, number, key.as_key_ref()),
                    Status::Granted { .. }
                );
            } else {
                take(&mut table, Instant::ORIGIN, 30, key.as_key_ref());
            }
            if number >= 60_000 && number % 1000 == 0 {
                samples.push((live_bytes() - before) as f64 / number as f64);
            }
        }
        pass(&mut table, Instant::ORIGIN + Duration::from_secs(60));
        assert!(live_bytes() - before < KEPT);
        samples
    });
    let most = extended.iter().zip(base).map(|(extended, base)| extended - base).fold(0.0, f64::max);
    println!("an extended hold takes up to {most:.1} more bytes");
    assert!(most <= 64.0);
}

#[test]
fn extended_requests_for_one_key_do_not_allocate() {
    let (mut table, key, lease) = (table(), key(16, 0), LeaseSecs::new(40).unwrap());
    let key = key.as_key_ref();
    let mut status = acquire_extended(&mut table, 1, key);
    let [_warm_up, steady] = [1..2000, 2000..3000].map(|numbers| {
        let before = allocations();
        for number in numbers {
            let Status::Granted { grant, .. } = status else { panic!("{status:?}") };
            let (request, token) = (request_id(number), grant.token.value());
            assert_matches!(acquire_extended(&mut table, number + 1, key), Status::Queued(_));
            assert_eq!(
                execute(&mut table, &Operation::Renew { request, token, lease, key }),
                Status::Renewed
            );
            execute(&mut table, &Operation::Release { token, key });
            status = table.poll_completion().unwrap().status;
        }
        allocations() - before
    });
    assert_eq!(steady, 0);
}

#[test]
fn finished_request_ids_take_at_most_8_mib_at_1000_per_second() {
    let mut table = table();
    let before = live_bytes();
    for number in 1..4 * MAX_FINISHED as u64 {
        let (now, request) = (Instant::ORIGIN + Duration::from_millis(number), request_id(number));
        table.execute(now, Caller::new(ConnectionId::new(0), 1), &Operation::Cancel { request });
    }
    let bytes = live_bytes() - before;
    println!("finished ids take {bytes} bytes");
    assert!(bytes <= 8 << 20);
}

#[test]
fn a_watcher_takes_less_than_1_kb_and_leaves_nothing() {
    const WATCHERS: u64 = 10_000;
    let (mut table, key) = (table(), key(128, 1));
    let key = key.as_key_ref();
    let before = live_bytes();
    for id in 0..WATCHERS {
        let (version, wait) = (Some(Version::default()), Duration::from_secs(60));
        let query = Operation::Query { key, version, wait, connection_limit: 1 };
        assert_eq!(table.execute(Instant::ORIGIN, Caller::new(ConnectionId::new(id), id), &query), None);
    }
    let each = (live_bytes() - before) as u64 / WATCHERS;
    println!("a watcher takes {each} bytes");
    assert!(each < 1000, "{each} bytes");

    take(&mut table, Instant::ORIGIN, 1, key);
    pass(&mut table, Instant::ORIGIN);
    for _ in 0..WATCHERS {
        let completion = table.poll_completion().expect("every watcher is answered");
        assert!(table.take_detail(completion.connection, completion.id).is_some());
    }
    assert!(live_bytes() - before < KEPT);
}

/// Keys in ascending order leave the nodes of the tree half empty, which is the worst case.
#[test]
fn a_checkpoint_takes_under_400_bytes() {
    const COUNT: u32 = 10_000;
    for (len, recorded) in [(24, 108.0), (128, 316.0)] {
        let (mut checkpoints, mut checkpoint) = (Checkpoints::default(), Checkpoint::default());
        checkpoint.label = Label::truncated(&"h".repeat(len));
        let before = live_bytes();
        for job in 0..COUNT {
            checkpoints.raise(KeyRef::new(format!("{job:0len$}").as_bytes()).unwrap(), &checkpoint);
        }
        let each = (live_bytes() - before) as f64 / f64::from(COUNT);
        assert_as_recorded(
            &format!("a checkpoint whose key and label have {len} bytes each"),
            each,
            recorded,
        );
    }
}
