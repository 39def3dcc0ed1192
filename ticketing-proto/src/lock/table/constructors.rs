//! Creates an empty [`Table`].

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};

use super::bound::LeaseBound;
use super::checkpoint::Storage;
use super::history::Collector;
use super::sweep::Sweep;
use super::throttle::Shares;
use super::{LockStatistics, Table, TableConfig};
use crate::lock::admission::Gate;
use crate::lock::finished::Finished;
use crate::lock::index::HashHints;
use crate::lock::leases::Leases;
use crate::lock::results::Results;
use crate::lock::waiting::Waiting;
use crate::lock::watchers::Watchers;
use crate::lock::{DEFAULT_MAX_CHECKPOINTS, DEFAULT_MAX_WATCHERS, Journal, MemoryGate};
use crate::time::Instant;

impl Table {
    /// Creates an empty table.
    #[must_use]
    pub fn new(now: Instant, config: TableConfig) -> Self {
        Self::with_journal(now, config, ())
    }
}

impl<J: Journal> Table<J> {
    /// Creates an empty table that reports changes to `journal`.
    #[must_use]
    pub fn with_journal(now: Instant, config: TableConfig, journal: J) -> Self {
        let TableConfig { limits, tokens, hash_seed } = config;
        let mut leases = Leases::new(now, tokens.next, hash_seed, journal);
        leases.holds.hints = HashHints::new(limits.keys);
        Self {
            leases,
            last_token: tokens.last.value(),
            waiting: Waiting::new(tokens.next.value(), hash_seed),
            unblocked: VecDeque::new(),
            results: Results::default(),
            acquires: Gate::new(limits.acquires),
            keys: Gate::new(limits.keys),
            waiters: Gate::new(limits.waiters),
            waiters_per_key: limits.waiters_per_key,
            memory: MemoryGate::OPEN,
            is_draining: false,
            sweep: Sweep::Off,
            bound: LeaseBound::UNLIMITED,
            events: None,
            history: Collector::OFF,
            statistics: LockStatistics::default(),
            connections: None,
            retrying: BTreeSet::new(),
            finished: Finished::new(hash_seed),
            shares: Shares::default(),
            reserved_until: None,
            watchers: Watchers::default(),
            max_watchers: DEFAULT_MAX_WATCHERS,
            storage: Storage::None,
            max_checkpoints: DEFAULT_MAX_CHECKPOINTS,
            details: BTreeMap::new(),
        }
    }
}
