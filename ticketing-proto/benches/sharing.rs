//! Benchmarks of a shared key: `cargo bench -p ticketing-proto --bench sharing`.
//!
//! The goal is that an operation on a key with 10,000 holders costs at most twice as much as with 10.

use std::time::{Duration, Instant as Clock};

use ticketing_proto::id::{ConnectionId, RequestId, Token};
use ticketing_proto::key::KeyRef;
use ticketing_proto::limits::{LeaseSecs, Limits};
use ticketing_proto::lock::{
    Caller, Keys, Locks as _, Operation, Resumable, Status, Table, TableConfig, TokenRange,
};
use ticketing_proto::sharing::Limit;
use ticketing_proto::time::Instant;

const NOW: Instant = Instant::ORIGIN;
const ROUNDS: usize = 201;
const OPERATIONS: usize = 2000;

/// A table with one shared key, and the request id and token of each of its holds.
struct Semaphore {
    table: Table,
    holds: Vec<(RequestId, u64)>,
    random: fastrand::Rng,
}

impl Semaphore {
    fn new(holders: usize) -> Self {
        let tokens = TokenRange { next: Token::new(1).unwrap(), last: Token::new(u64::MAX).unwrap() };
        let table = Table::new(NOW, TableConfig { limits: Limits::default(), tokens, hash_seed: [1, 2] });
        let mut semaphore = Self { table, holds: Vec::new(), random: fastrand::Rng::with_seed(1) };
        semaphore.holds = (0..holders).map(|_| semaphore.acquire()).collect();
        semaphore
    }

    fn execute(&mut self, operation: &Operation<'_>) -> Status {
        let status = self.table.execute(NOW, Caller::new(ConnectionId::new(1), 1), operation);
        drop(self.table.take_detail(ConnectionId::new(1), 1));
        status.expect("nothing is deferred")
    }

    fn acquire(&mut self) -> (RequestId, u64) {
        let request = RequestId::from_bytes(self.random.u128(1..).to_le_bytes()).unwrap();
        let mut copy = Resumable::new(request, Keys::one(key()), Duration::ZERO, lease());
        copy.limit = Limit::SHARED;
        let Status::Granted { grant, .. } = self.execute(&Operation::Acquire(copy)) else {
            panic!("not granted")
        };
        self.table.answered(1);
        (request, grant.token.value())
    }

    fn replace(&mut self, hold: usize) {
        assert_eq!(
            self.execute(&Operation::Release { token: self.holds[hold].1, key: key() }),
            Status::Released
        );
        self.holds[hold] = self.acquire();
    }

    fn renew(&mut self, hold: usize) {
        let (request, token) = self.holds[hold];
        assert_eq!(
            self.execute(&Operation::Renew { request, token, lease: lease(), key: key() }),
            Status::Renewed
        );
    }

    /// Returns the nanoseconds that `operation` takes on a random hold.
    fn time(&mut self, operation: fn(&mut Self, usize)) -> f64 {
        let start = Clock::now();
        for _ in 0..OPERATIONS {
            let hold = self.random.usize(..self.holds.len());
            operation(self, hold);
        }
        start.elapsed().as_nanos() as f64 / OPERATIONS as f64
    }
}

fn key() -> KeyRef<'static> {
    KeyRef::new(b"semaphore").unwrap()
}

fn lease() -> LeaseSecs {
    LeaseSecs::new(30).unwrap()
}

fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<_> = values.collect();
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

fn compare(name: &str, operation: fn(&mut Semaphore, usize)) {
    let (mut few, mut many) = (Semaphore::new(10), Semaphore::new(10_000));
    let rounds: Vec<_> = (0..ROUNDS).map(|_| (few.time(operation), many.time(operation))).collect();
    println!(
        "{name:20} {:5.0} ns with 10 holders, {:5.0} ns with 10,000: ratio {:.2}",
        median(rounds.iter().map(|round| round.0)),
        median(rounds.iter().map(|round| round.1)),
        median(rounds.iter().map(|round| round.1 / round.0)),
    );
}

fn main() {
    compare("release and acquire", Semaphore::replace);
    compare("renew", Semaphore::renew);
}
