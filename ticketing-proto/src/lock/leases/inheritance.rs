//! The holds that a new leader or a restarted server starts with.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::time::Duration;

use super::{Local, set_deadline};
use crate::id::Token;
use crate::lock::expiry::Deadlines;
use crate::lock::holds::Holds;
use crate::lock::record::{Extension, HoldId, KeyId, Owner, Terms};
use crate::time::Instant;

/// The committed holds that a new leader starts with, with deadlines on its own clock.
///
/// Building this value visits every hold, finished id and checkpoint, but
/// [installing it](crate::lock::Leader::lead) does not. Build it off the request path.
#[derive(Debug)]
pub struct Inheritance {
    pub(super) holds: Holds<Local>,
    pub(super) deadlines: Deadlines,
    pub(super) tokens: Vec<Token>,
    /// The keys that may admit further holds, so that they are reserved from the start (`XA-7`).
    pub(super) shared: BTreeSet<KeyId>,
    pub(in crate::lock) epoch: u64,
}

impl Inheritance {
    /// Computes deadlines for `holds`.
    ///
    /// `age` returns a lower bound on the time from when the token counter reached a value to `now` (`CL-7`).
    /// It is called with each hold's token or, if the hold was renewed, with the number of its latest
    /// [renewal](crate::lock::Change::Renew). `hash_seed` must be random and secret.
    #[must_use]
    pub fn new(now: Instant, holds: &Holds, age: impl Fn(Token) -> Duration, hash_seed: [u64; 2]) -> Self {
        let mut new = Self {
            holds: Holds::counting_from(holds.last_given(), hash_seed),
            deadlines: Deadlines::new(hash_seed[0]),
            tokens: Vec::with_capacity(holds.len()),
            shared: BTreeSet::new(),
            epoch: holds.last_given().saturating_add(1),
        };
        new.holds.tombstones.clone_from(&holds.tombstones);
        new.holds.checkpoints.clone_from(&holds.checkpoints);
        let mut starts = Vec::with_capacity(holds.len());
        let mut keys = Vec::new();
        for hold in holds.in_order() {
            keys.clear();
            for &key in holds.keys(&hold) {
                keys.push(new.holds.add_key(new.holds.look_up(holds.key(key).as_key_ref())));
            }
            // Attempts are not replicated, so assume that other copies of the request exist.
            let resumed =
                |&extension: &Extension| Owner::Extended(Extension { is_resumed: true, ..extension });
            let owner = holds.extension(hold).map_or(Owner::Anonymous, resumed);
            let (slot, limit) = holds.share(hold);
            let terms = Terms {
                lease: hold.lease,
                owner,
                label: holds.label(hold).cloned(),
                limit,
                slot: Some(slot),
            };
            let id = new.holds.insert(&keys, hold.token, terms).id;
            // Entries are allocated in order, so this hold has all those up to its last.
            new.tokens.resize(keys.iter().fold(id.0, |last, key| last.max(key.0)) as usize + 1, hold.token);
            starts.push((holds.renewal(hold).unwrap_or(hold.token), id.0, hold.lease));
        }
        new.shared.extend(new.holds.groups.keys());
        // The deadline lists must be filled in the order in which the leases started.
        starts.sort_unstable();
        let mut youngest = Duration::MAX;
        for (since, id, lease) in starts {
            youngest = youngest.min(age(since));
            // Subtract the age last: a hold can be older than the origin of a restarted server's clock.
            let deadline =
                Instant::from_origin((now + lease.duration()).since_origin().saturating_sub(youngest));
            set_deadline(&mut new.deadlines, &mut new.holds.entries, HoldId(id), lease, deadline);
        }
        new
    }

    /// Takes over the holds of a standalone server's previous run, and counts their leases from `now`.
    ///
    /// Unlike [`new`](Self::new), it moves the holds, so a restart needs no more memory than the previous run.
    pub(in crate::lock) fn restored(now: Instant, holds: Holds) -> Self {
        let mut deadlines = Deadlines::new(holds.hash_seed()[0]);
        let mut holds: Holds<Local> = holds.with_local();
        let mut newest = None;
        let mut chunk = Some(0);
        while let Some(first) = chunk {
            let indices = holds.entries.iter_chunk(first).map(|(index, _)| index);
            let in_chunk: Vec<_> = indices.filter_map(|index| holds.hold_at(index)).collect();
            for hold in in_chunk {
                if holds.extension(hold).is_some() {
                    // Attempts are not stored, so assume that other copies of the request exist.
                    holds.extension_mut(hold).is_resumed = true;
                }
                set_deadline(
                    &mut deadlines,
                    &mut holds.entries,
                    hold.id,
                    hold.lease,
                    now + hold.lease.duration(),
                );
                newest = newest.max(Some(hold.token));
            }
            chunk = holds.entries.next_chunk(first);
        }
        let shared = holds.groups.keys().collect();
        let epoch = holds.last_given().saturating_add(1);
        Self { holds, deadlines, tokens: newest.into_iter().collect(), shared, epoch }
    }

    /// Sets the epoch of the queue positions that the leader issues (`XA-7`). It must exceed the epochs of
    /// all earlier leaders.
    ///
    /// The default is the next token, which suits a standalone server because each run skips ahead.
    #[must_use]
    pub const fn with_epoch(mut self, epoch: u64) -> Self {
        self.epoch = epoch;
        self
    }
}
