//! Benchmarks of checkpoints: `cargo bench -p ticketing-proto --bench checkpoints`.
//!
//! The goal is that an advance among 100,000 checkpoints costs at most twice as much as among 10,000.
//! `tests/memory` checks their size.

use std::hint::black_box;
use std::time::{Duration, Instant as Clock};

use ticketing_proto::checkpoint::Checkpoint;
use ticketing_proto::id::{ConnectionId, RequestId, Token};
use ticketing_proto::key::Key;
use ticketing_proto::label::Label;
use ticketing_proto::limits::{LeaseSecs, Limits};
use ticketing_proto::lock::{
    Caller, Checkpoints, Keys, Locks as _, Operation, Resumable, Status, Table, TableConfig, TokenRange,
};
use ticketing_proto::time::Instant;

const NOW: Instant = Instant::ORIGIN;
const CALLER: Caller<'_> = Caller::new(ConnectionId::new(1), 1);
const ROUNDS: usize = 101;
const OPERATIONS: usize = 1000;

/// A standalone table with one checkpoint for each job.
struct Jobs {
    table: Table,
    keys: Vec<Key>,
    random: fastrand::Rng,
    number: u64,
}

impl Jobs {
    fn new(count: usize) -> Self {
        let tokens = TokenRange { next: Token::new(1).unwrap(), last: Token::new(u64::MAX).unwrap() };
        let mut table = Table::new(NOW, TableConfig { limits: Limits::default(), tokens, hash_seed: [1, 2] });
        let keys: Vec<_> =
            (0..count).map(|job| Key::new(format!("jobs/report-{job}").as_bytes()).unwrap()).collect();
        let mut stored = Checkpoints::default();
        keys.iter().for_each(|key| _ = stored.raise(key.as_key_ref(), &Checkpoint::default()));
        table.keep_checkpoints(stored);
        Self { table, keys, random: fastrand::Rng::with_seed(1), number: 0 }
    }

    /// Acquires a random job's key, and returns the time to raise its checkpoint, take the record for the disk
    /// and complete the reply.
    fn run_one(&mut self) -> Duration {
        self.number += 1;
        let Self { table, keys, random, number } = self;
        let key = keys[random.usize(..keys.len())].as_key_ref();
        let request = RequestId::from_bytes(u128::from(*number).to_le_bytes()).unwrap();
        let mut copy = Resumable::new(request, Keys::one(key), Duration::ZERO, LeaseSecs::new(30).unwrap());
        copy.label = Label::new("worker-17.example.com:4242").ok();
        let Some(Status::Granted { grant, .. }) = table.execute(NOW, CALLER, &Operation::Acquire(copy))
        else {
            panic!("not granted")
        };
        table.answered(1);
        let (token, start) = (grant.token.value(), Clock::now());
        table.execute(NOW, CALLER, &Operation::Advance { request, token, number: *number, time: 0, key });
        black_box(table.take_checkpoint_changes());
        table.handle_checkpoints_saved(true);
        assert_eq!(table.poll_completion().map(|completion| completion.status), Some(Status::Checkpoint));
        black_box(table.take_detail(CALLER.connection, CALLER.id));
        let elapsed = start.elapsed();
        table.execute(NOW, CALLER, &Operation::Release { token, key });
        elapsed
    }

    /// Returns the mean nanoseconds of an advance.
    fn time(&mut self) -> f64 {
        (0..OPERATIONS).map(|_| self.run_one()).sum::<Duration>().as_nanos() as f64 / OPERATIONS as f64
    }
}

fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<_> = values.collect();
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

fn main() {
    let (mut few, mut many) = (Jobs::new(10_000), Jobs::new(100_000));
    let rounds: Vec<_> = (0..ROUNDS).map(|_| (few.time(), many.time())).collect();
    println!(
        "advance {:5.0} ns among 10,000 checkpoints, {:5.0} ns among 100,000: ratio {:.2}",
        median(rounds.iter().map(|round| round.0)),
        median(rounds.iter().map(|round| round.1)),
        median(rounds.iter().map(|round| round.1 / round.0)),
    );
}
