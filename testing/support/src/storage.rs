//! A standalone server's storage in memory, whose writes can fail.

use std::time::Duration;

use ticketing_proto::id::Token;
use ticketing_proto::lock::{Backend as _, Checkpoints, Holds, TokenRange};
use ticketing_proto::server::{Hub, ServerConfig, Store, StoreResult, Stored};
use ticketing_proto::time::Instant;

/// How a write ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    Durable,
    Failed,
    /// The write is reported as failed, although a restart reads it.
    FailedButStored,
}

/// What a restart reads.
#[derive(Clone)]
pub enum Storage {
    /// An embedder's storage.
    Snapshot(Option<Vec<u8>>),
    /// The storage of the shipped servers, with the rules of their state directory.
    Parts(Parts),
}

#[derive(Clone, Default)]
pub struct Parts {
    /// The number of tokens in one reservation.
    block: u64,
    /// The last reserved token.
    tokens: u64,
    leases: Duration,
    /// The longest lease that the writer knows to be durable.
    known_leases: Duration,
    holds: Option<Vec<u8>>,
    checkpoints: Vec<u8>,
}

impl Storage {
    /// Returns empty storage in parts. The server reserves again until it has 2¹⁸ spare tokens.
    pub fn parts(block: u64) -> Self {
        Self::Parts(Parts { block, ..Parts::default() })
    }

    /// Returns empty storage of each kind. The one in parts needs its second reservation after a few grants.
    pub fn each() -> [Self; 2] {
        [Self::Snapshot(None), Self::parts((1 << 18) + 3)]
    }

    /// Returns the contents for a new server. Storage in parts first reserves the tokens of `config`, which
    /// invalidates its holds.
    pub fn open(&mut self, config: &mut ServerConfig) -> Stored<'_> {
        let parts = match self {
            Self::Snapshot(bytes) => return bytes.as_deref().map_or(Stored::Nothing, Stored::Snapshot),
            Self::Parts(parts) => parts,
        };
        let next = Token::new(parts.tokens + 1).expect("not 0");
        config.tokens = TokenRange { next, last: parts.reserve() };
        parts.known_leases = parts.leases;
        let holds =
            parts.holds.take().map(|bytes| Holds::read(&bytes, config.hash_seed).expect("valid holds"));
        let mut checkpoints = Checkpoints::default();
        checkpoints.apply(&parts.checkpoints).expect("valid records");
        Stored::Parts {
            reserves_tokens: true,
            leases: Some(parts.leases),
            holds: holds.map(Box::new),
            checkpoints: Some(checkpoints),
        }
    }

    /// Starts a server from the contents.
    pub fn start(&mut self, now: Instant, mut config: ServerConfig) -> Hub {
        let stored = self.open(&mut config);
        let mut hub = Hub::new(now, config).expect("valid limits");
        hub.restore(now, stored).expect("valid contents");
        hub
    }

    /// Performs a write, and returns the result to report.
    pub fn write(&mut self, store: &Store, outcome: Outcome) -> StoreResult {
        let mut result = StoreResult::Durable;
        if outcome != Outcome::Failed {
            match (&mut *self, store) {
                (Self::Snapshot(bytes), Store::Snapshot { .. }) => *bytes = Some(store.bytes().to_vec()),
                (Self::Parts(parts), Store::Tokens { .. }) => result = StoreResult::Reserved(parts.reserve()),
                (Self::Parts(parts), Store::Leases { longest, .. }) => parts.write_leases(*longest, outcome),
                (Self::Parts(parts), Store::Checkpoints { records, .. }) => parts.checkpoints.extend(records),
                _ => panic!("{store:?} is for the other kind of storage"),
            }
        }
        match (self, store) {
            _ if outcome == Outcome::Durable => result,
            (Self::Parts(parts), Store::Leases { .. }) => StoreResult::FailedWith(parts.known_leases),
            _ => StoreResult::Failed,
        }
    }

    /// Reserves the tokens up to `last`, as a host that stores parts must before it calls `Hub::extend_tokens`.
    pub fn reserve_up_to(&mut self, last: Token) {
        if let Self::Parts(parts) = self {
            parts.tokens = parts.tokens.max(last.value());
        }
    }

    /// Saves the holds of a drained server, and then their leases, as a host that stores parts does. With
    /// `Failed` the holds are lost, and with `FailedButStored` the leases. A snapshot gets both through
    /// `Hub::poll_store`.
    pub fn close(&mut self, now: Instant, hub: &Hub, outcome: Outcome) {
        let Self::Parts(parts) = self else { return };
        let left = hub.locks().left(now, None);
        if outcome != Outcome::Failed {
            parts.holds = left.holds;
        }
        if outcome != Outcome::FailedButStored {
            parts.write_leases(left.longest, Outcome::Durable);
        }
    }
}

impl Parts {
    fn reserve(&mut self) -> Token {
        self.tokens += self.block;
        Token::new(self.tokens).expect("not 0")
    }

    fn write_leases(&mut self, longest: Duration, outcome: Outcome) {
        self.leases = longest;
        self.known_leases =
            if outcome == Outcome::Durable { longest } else { longest.min(self.known_leases) };
    }
}

/// The writes in flight, oldest first.
#[derive(Default)]
pub struct Writes(Vec<Store>);

impl Writes {
    /// Starts every write that `hub` needs.
    ///
    /// # Panics
    /// If two writes overlap, unless exactly one of them is a batch of checkpoints.
    pub fn poll(&mut self, hub: &mut Hub) {
        let is_batch = |store: &Store| matches!(store, Store::Checkpoints { .. });
        while let Some(store) = hub.poll_store() {
            assert!(self.0.iter().all(|other| is_batch(other) != is_batch(&store)), "two writes overlap");
            self.0.push(store);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Takes the oldest write, or the newest.
    pub fn take(&mut self, is_newest: bool) -> Option<Store> {
        if is_newest || self.0.is_empty() { self.0.pop() } else { Some(self.0.remove(0)) }
    }
}
