//! The measured paths. Each has a warm-up round, so that first-use allocations are not counted.

use std::assert_matches;
use std::hint::black_box;
use std::time::Duration;

use ticketing_proto::id::{ConnectionId, RequestId, Token};
use ticketing_proto::key::{Key, KeyRef};
use ticketing_proto::label::Label;
use ticketing_proto::limits::{Lease, LeaseSecs, Limits};
use ticketing_proto::lock::{
    Acquire, Backend as _, Caller, Command, Effect, Grant, Holds, Keys, Locks as _, Operation, Outcome,
    Release, Resumable, Status, Table, TableConfig, TokenRange,
};
use ticketing_proto::time::Instant;
use ticketing_proto::wire::extended::{self, Features};
use ticketing_proto::wire::{self, Decoder, FromClient, FromServer, Reply, Request};
use ticketing_test_support::in_memory::{self, InMemoryServer};

use crate::meter::Meter;

const NOW: Instant = Instant::ORIGIN;
/// The number of operations per path.
const ROUNDS: usize = 256;
/// The number of unrelated locks that are held during a measurement.
const HELD: usize = 1000;

pub(crate) fn walk(meter: &mut Meter) {
    connection("a request over a connection, alone", 1, meter);
    connection("a request over a connection, one of 64", 64, meter);
    codec(meter);
    table(meter);
    promotion(meter);
    sets(meter);
    commands(meter);
    extended_connection(meter);
    extended_table(meter);
    extended_promotion(meter);
    renewals(meter);
}

/// Acquires and releases keys in batches of `depth`.
fn connection(name: &'static str, depth: usize, meter: &mut Meter) {
    let mut server = InMemoryServer::new(Features::NONE);
    server.serve(&in_memory::acquires(1 << 20, HELD));
    for is_counted in [false, true] {
        for first in (0..ROUNDS).step_by(depth) {
            let acquires = in_memory::acquires(first, depth);
            meter.count_if(is_counted, || server.serve(&acquires));
            let releases = server.releases();
            meter.count_if(is_counted, || server.serve(&releases));
            server.assert_released(depth);
        }
    }
    meter.end(name, 2 * ROUNDS);
}

/// Decodes requests, and encodes an answer to each.
fn codec(meter: &mut Meter) {
    let input = in_memory::acquires(0, ROUNDS);
    let mut out = Vec::with_capacity(2 * input.len());
    let token = Token::new(7).expect("not 0");
    meter.count_if(true, || {
        let (mut decoder, mut input) = (Decoder::<FromClient>::new(), &input[..]);
        while let Ok(Some(frame)) = decoder.next(&mut input) {
            if let Ok(Request::Acquire(wire::Acquire { owner, key, .. })) = Request::parse(frame) {
                Reply::Acquired { token, owner, key }.encode(&mut out);
            }
        }
    });
    assert_eq!(out.len(), ROUNDS * in_memory::GRANT_LEN, "each is answered");
    meter.end("a request decoded and its answer encoded", ROUNDS);
}

fn table(meter: &mut Meter) {
    let mut table = new_table();
    let keys = keys("new", ROUNDS);
    for is_counted in [false, true] {
        meter.count_if(is_counted, || {
            for key in &keys {
                let grant = take(&mut table, key.as_key_ref());
                release_grant(&mut table, grant, key.as_key_ref());
                table.answered(1);
            }
        });
    }
    meter.end("a free key acquired and released, by the table", ROUNDS);
}

fn promotion(meter: &mut Meter) {
    let mut table = new_table();
    let key = keys("hot", 1).remove(0);
    let key = key.as_key_ref();
    let mut grant = take(&mut table, key);
    for id in 0..2 * ROUNDS as u64 {
        let acquire = Acquire { wait: Some(Duration::from_secs(200)), ..acquire(id) };
        assert_eq!(table.acquire(NOW, acquire, key), None);
    }
    for is_counted in [false, true] {
        meter.count_if(is_counted, || {
            for _ in 0..ROUNDS {
                release_grant(&mut table, grant, key);
                grant = granted(table.poll_answer().map(|answer| answer.outcome));
            }
        });
    }
    meter.end("a key released and granted to the next waiter", ROUNDS);
}

fn sets(meter: &mut Meter) {
    let mut table = new_table();
    let keys = keys("set", 4 * ROUNDS);
    let sets: Vec<Keys<'_>> = keys.chunks(4).map(set_of).collect();
    for is_counted in [false, true] {
        meter.count_if(is_counted, || {
            for keys in &sets {
                let grant = granted(table.acquire_set(NOW, acquire(1), keys));
                let outcome = table.release_set(NOW, release(grant), keys);
                assert_eq!(outcome, Some(Outcome::Released));
                table.answered(1);
            }
        });
    }
    meter.end("four keys acquired and released together, by the table", ROUNDS);
}

/// Applies committed commands, as each node of a cluster does.
fn commands(meter: &mut Meter) {
    let mut holds = Holds::new(Token::new(1).expect("not 0"), [1, 2]);
    let (held, keys) = (keys("old", HELD), keys("new", ROUNDS));
    let grant = |holds: &mut Holds, key: &Key| {
        let (keys, lease) = (Keys::one(key.as_key_ref()), lease());
        match holds.apply(&Command::Grant { keys, lease }) {
            Effect::Granted(token) => token,
            other => panic!("the key is free: {other:?}"),
        }
    };
    for key in &held {
        grant(&mut holds, key);
    }
    for is_counted in [false, true] {
        meter.count_if(is_counted, || {
            for key in &keys {
                let token = grant(&mut holds, key);
                let keys = Keys::one(key.as_key_ref());
                black_box(holds.apply(&Command::Release { keys, token }));
            }
        });
    }
    assert_eq!(holds.len(), HELD);
    meter.end("a grant and a release applied to the holds", ROUNDS);
}

/// Acquires and releases keys in batches of 64.
fn extended_connection(meter: &mut Meter) {
    let mut server = InMemoryServer::new(Features::EXTENDED);
    let keys = keys("new", 2 * ROUNDS);
    for (first, batch) in (0..).step_by(64).zip(keys.chunks(64)) {
        let (mut acquires, mut releases) = (Vec::new(), Vec::new());
        for (number, key) in (first..).zip(batch.iter().map(Key::as_key_ref)) {
            // Tokens start at 1, so each equals the id of its acquire.
            let (id, request, keys) = (number as u64 + 1, request_id(number), Keys::one(key));
            let (lease, label, position) = (Lease::DEFAULT, Label::EMPTY, None);
            extended::Acquire { id, stamp: 0, request, attempt: 0, wait: 0, lease, label, keys, position }
                .encode(&mut acquires);
            extended::Request::Release { id, token: id, key }.encode(&mut releases);
        }
        meter.count_if(first >= ROUNDS, || server.serve(&acquires));
        meter.count_if(first >= ROUNDS, || server.serve(&releases));
        let (mut decoder, mut replies) = (extended::Decoder::<FromServer>::new(), &server.out[..]);
        for _ in batch {
            let frame = decoder.next(&mut replies).ok().flatten().expect("each is answered");
            assert_matches!(extended::Reply::parse(frame), Ok(extended::Reply::Released { .. }));
        }
    }
    meter.end("extended: a request over a connection, one of 64", 2 * ROUNDS);
}

fn extended_table(meter: &mut Meter) {
    let mut table = new_extended_table();
    let keys = keys("new", ROUNDS);
    for is_counted in [false, true] {
        meter.count_if(is_counted, || {
            for (number, key) in (HELD..).zip(keys.iter().map(Key::as_key_ref)) {
                let token = token_of(acquire_extended(&mut table, number, key));
                assert_matches!(
                    execute(&mut table, &Operation::Release { token, key }),
                    Some(Status::Released)
                );
                table.answered(1);
            }
        });
    }
    meter.end("extended: a free key acquired and released, by the table", ROUNDS);
}

fn extended_promotion(meter: &mut Meter) {
    let mut table = new_extended_table();
    let key = keys("hot", 1).remove(0);
    let key = key.as_key_ref();
    let mut token = token_of(acquire_extended(&mut table, HELD, key));
    for number in 1..=2 * ROUNDS {
        acquire_extended(&mut table, HELD + number, key);
    }
    for is_counted in [false, true] {
        meter.count_if(is_counted, || {
            for _ in 0..ROUNDS {
                execute(&mut table, &Operation::Release { token, key });
                token = token_of(table.poll_completion().map(|completion| completion.status));
            }
        });
    }
    meter.end("extended: a key released and granted to the next waiter", ROUNDS);
}

fn renewals(meter: &mut Meter) {
    let mut table = new_extended_table();
    let keys = keys("old", ROUNDS);
    for (is_counted, secs) in [(false, 40), (true, 50)] {
        let lease = LeaseSecs::new(secs).expect("a lease");
        meter.count_if(is_counted, || {
            for (number, key) in keys.iter().map(Key::as_key_ref).enumerate() {
                let renew =
                    Operation::Renew { request: request_id(number), token: number as u64 + 1, lease, key };
                assert_matches!(execute(&mut table, &renew), Some(Status::Renewed));
            }
        });
    }
    meter.end("extended: a hold renewed, by the table", ROUNDS);
}

fn new_extended_table() -> Table {
    let mut table = empty_table();
    for (number, key) in keys("old", HELD).iter().enumerate() {
        acquire_extended(&mut table, number, key.as_key_ref());
    }
    table.answered(HELD);
    table
}

fn request_id(number: usize) -> RequestId {
    RequestId::from_bytes((number as u128 + 1).to_le_bytes()).expect("not 0")
}

fn execute(table: &mut Table, operation: &Operation<'_>) -> Option<Status> {
    table.execute(NOW, Caller::new(ConnectionId::new(1), 1), operation)
}

fn acquire_extended(table: &mut Table, number: usize, key: KeyRef<'_>) -> Option<Status> {
    let copy = Resumable::new(request_id(number), Keys::one(key), Duration::from_secs(200), lease());
    execute(table, &Operation::Acquire(copy))
}

fn token_of(status: Option<Status>) -> u64 {
    let Some(Status::Granted { grant, .. }) = status else { panic!("not granted: {status:?}") };
    grant.token.value()
}

fn empty_table() -> Table {
    let tokens =
        TokenRange { next: Token::new(1).expect("not 0"), last: Token::new(u64::MAX).expect("not 0") };
    let limits = Limits::default();
    let mut table = Table::new(NOW, TableConfig { limits, tokens, hash_seed: [1, 2] });
    table.keep_history();
    table
}

/// Returns a table with `HELD` held keys.
fn new_table() -> Table {
    let mut table = empty_table();
    for key in keys("old", HELD) {
        take(&mut table, key.as_key_ref());
    }
    table.answered(HELD);
    table
}

/// Returns 16-byte keys in ascending order.
fn keys(prefix: &str, count: usize) -> Vec<Key> {
    (0..count).map(|number| Key::new(format!("{prefix}-{number:012}").as_bytes()).expect("a key")).collect()
}

fn set_of(keys: &[Key]) -> Keys<'_> {
    Keys::set(keys.iter().map(Key::as_key_ref).collect()).expect("they ascend")
}

fn lease() -> LeaseSecs {
    LeaseSecs::new(30).expect("a lease")
}

fn acquire(id: u64) -> Acquire {
    Acquire { connection: ConnectionId::new(1), id, wait: Some(Duration::ZERO), lease: lease() }
}

const fn release(grant: Grant) -> Release {
    Release { connection: ConnectionId::new(1), id: 1, token: grant.token.value() }
}

fn granted(outcome: Option<Outcome>) -> Grant {
    match outcome {
        Some(Outcome::Granted(grant)) => grant,
        other => panic!("expected a grant: {other:?}"),
    }
}

fn take(table: &mut Table, key: KeyRef<'_>) -> Grant {
    granted(table.acquire(NOW, acquire(1), key))
}

fn release_grant(table: &mut Table, grant: Grant, key: KeyRef<'_>) {
    assert_eq!(table.release(NOW, release(grant), key), Some(Outcome::Released));
}
