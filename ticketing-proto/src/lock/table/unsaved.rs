//! The checkpoints that a standalone server has yet to sync, and the replies that wait for them (`CP-3`).

use alloc::collections::{BTreeMap, VecDeque};
use core::mem::take;

use crate::checkpoint::Checkpoint;
use crate::id::ConnectionId;
use crate::key::{Key, KeyRef};
use crate::lock::{Durability, Receipt};

/// The most replies that may wait for the disk. Each connection has a limit too, but clients can reconnect.
const MAX_WITHHELD: usize = 65_536;
/// The limit for one connection. It is below the number of unanswered requests at which a paused connection is read
/// again (`AD-5`), so that a stalled disk cannot hold up the connection's renewals.
const MAX_WITHHELD_EACH: u16 = 500;

/// A reply's connection and request.
type Origin = (ConnectionId, u64);

/// The keys of a batch, each with the checkpoint that it had before that batch.
type Batch = BTreeMap<Key, Option<Checkpoint>>;

/// Groups changes into batches, which are numbered from 1 and written one at a time.
///
/// A batch has the latest state of each changed key, so a failing disk costs at most one entry per key.
#[derive(Default, Debug)]
pub(super) struct Unsaved {
    /// The next batch.
    changed: Batch,
    /// The batch that is being written.
    writing: Batch,
    /// The last batch that was taken, and the last that became durable.
    taken: u64,
    durable: u64,
    /// Replies, in order, with the batches that must be durable first.
    withheld: VecDeque<(u64, Origin)>,
    /// The number of those replies, for each connection that has any.
    counts: BTreeMap<ConnectionId, u16>,
}

impl Unsaved {
    /// Adds a key whose checkpoint is about to change from `previous`.
    pub(super) fn mark(&mut self, key: KeyRef<'_>, previous: Option<Checkpoint>) {
        self.changed.entry(key.to_key()).or_insert(previous);
    }

    pub(super) fn contains(&self, key: &Key) -> bool {
        self.writing.contains_key(key) || self.changed.contains_key(key)
    }

    /// Iterates over the durable checkpoints that unsaved changes have replaced or removed.
    pub(super) fn replaced(&self) -> impl Iterator<Item = (&Key, &Checkpoint)> {
        let only_changed = self.changed.iter().filter(|(key, _)| !self.writing.contains_key(*key));
        self.writing.iter().chain(only_changed).filter_map(|(key, previous)| Some((key, previous.as_ref()?)))
    }

    /// Returns the batch that makes all changes so far durable.
    pub(super) fn receipt(&self) -> Receipt {
        Receipt(self.taken + u64::from(!self.changed.is_empty()))
    }

    pub(super) fn durability(&self, Receipt(batch): Receipt) -> Durability {
        if batch <= self.durable {
            Durability::Durable
        } else if batch <= self.last_ended() {
            Durability::Unknown
        } else {
            Durability::Pending
        }
    }

    /// Returns whether the last batch failed.
    pub(super) fn is_failing(&self) -> bool {
        self.durable < self.last_ended()
    }

    pub(super) fn is_full(&self, connection: ConnectionId) -> bool {
        self.withheld.len() >= MAX_WITHHELD || self.counts.get(&connection) == Some(&MAX_WITHHELD_EACH)
    }

    /// Keeps a reply unless all changes are durable, and returns whether it did.
    pub(super) fn withhold(&mut self, origin: Origin) -> bool {
        let Receipt(batch) = self.receipt();
        let is_withheld = batch > self.durable;
        if is_withheld {
            self.withheld.push_back((batch, origin));
            *self.counts.entry(origin.0).or_default() += 1;
        }
        is_withheld
    }

    pub(super) fn has_batch(&self) -> bool {
        self.writing.is_empty() && !self.changed.is_empty()
    }

    /// Starts the next batch and returns its keys.
    pub(super) fn begin_batch(&mut self) -> Option<impl Iterator<Item = &Key>> {
        if !self.has_batch() {
            return None;
        }
        self.writing = take(&mut self.changed);
        self.taken += 1;
        Some(self.writing.keys())
    }

    /// Ends the batch that is being written, and takes the replies that waited for it.
    pub(super) fn end_batch(&mut self, is_durable: bool) -> impl Iterator<Item = Origin> {
        let mut written = take(&mut self.writing);
        if !is_durable {
            // The earlier values of the failed batch are the durable ones, and replace those of the next.
            self.changed.append(&mut written);
        } else if !written.is_empty() {
            self.durable = self.taken;
        }
        let count = self.withheld.partition_point(|&(batch, _)| batch <= self.taken);
        for (_, (connection, _)) in self.withheld.range(..count) {
            self.counts.entry(*connection).and_modify(|left| *left -= 1);
        }
        self.counts.retain(|_, left| *left > 0);
        self.withheld.drain(..count).map(|(_, origin)| origin)
    }

    fn last_ended(&self) -> u64 {
        self.taken - u64::from(!self.writing.is_empty())
    }
}
