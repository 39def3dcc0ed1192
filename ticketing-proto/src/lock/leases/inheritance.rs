//! The holds that a new leader or a restarted server starts with.

use alloc::vec::Vec;
use core::time::Duration;

use super::{Askers, Attached, deadline_in};
use crate::id::Token;
use crate::lock::expiry::Deadlines;
use crate::lock::holds::{Extension, Holder, Holds};
use crate::time::Instant;

/// The committed holds that a new leader starts with, with deadlines on its own clock.
///
/// Building this value visits every hold and finished id, but [installing it](crate::lock::Leader::lead) does not. Build it off
/// the request path.
#[derive(Debug)]
pub struct Inheritance {
    pub(super) holds: Holds<Attached>,
    pub(super) deadlines: Deadlines,
    pub(super) tokens: Vec<Token>,
    /// Empty, because the holders' connections are unknown.
    pub(super) asked: Askers,
    pub(in crate::lock) epoch: u64,
}

impl Inheritance {
    /// Computes deadlines for `holds`.
    ///
    /// `age` returns a lower bound on the time from when the token counter reached a value to `now` (`CL-7`). It
    /// is called with each hold's token or, if the hold was renewed, with the number of its latest
    /// [renewal](crate::lock::Change::Renew). `hash_seed` must be random and secret.
    #[must_use]
    pub fn new(now: Instant, holds: &Holds, age: impl Fn(Token) -> Duration, hash_seed: [u64; 2]) -> Self {
        let mut new = Self {
            holds: Holds::counting_from(holds.last_given(), hash_seed),
            deadlines: Deadlines::new(hash_seed[0]),
            tokens: Vec::with_capacity(holds.len()),
            asked: Askers::new(),
            epoch: holds.last_given().saturating_add(1),
        };
        new.holds.tombstones.clone_from(&holds.tombstones);
        let (mut starts, mut slots) = (Vec::with_capacity(holds.len()), Vec::new());
        for (token, first) in holds.in_order() {
            let renewal = holds.extension(first).and_then(|extension| extension.renewal);
            let since = renewal.unwrap_or(token);
            slots.clear();
            for &held in holds.slots_of(token, &first) {
                let slot = new.holds.slot_for(new.holds.site(holds.slots()[held].key.as_key_ref()));
                debug_assert_eq!(slot as usize, new.tokens.len(), "slots are taken in their order");
                slots.push(slot);
                new.tokens.push(token);
            }
            starts.push((since, token, slots[0]));
            new.holds.hold_all(&slots, token, holds.slots()[first].lease, |_| ());
            if let Some((holder, &Extension { total, .. })) = holds.holder(first).zip(holds.extension(first))
            {
                // Attempts are not replicated, so assume that other copies of the request exist.
                new.holds.extend(token, slots[0], Holder { is_resumed: true, ..holder }, renewal, total);
            }
        }
        // The deadline lists must be filled in the order in which the leases started.
        starts.sort_unstable();
        let mut youngest = Duration::MAX;
        for (since, token, first) in starts {
            youngest = youngest.min(age(since));
            // Subtract the age last: a hold can be older than the origin of a restarted server's clock.
            let (full, list) = deadline_in(&mut new.deadlines, now, new.holds.slots()[first].lease);
            let deadline = Instant::from_origin(full.since_origin().saturating_sub(youngest));
            for slot in (first..).take(new.holds.slots_of(token, &first).len()) {
                let attached = &mut new.holds.slots_mut()[slot].attached;
                (attached.deadline, attached.list) = (deadline, list);
                new.deadlines.set(new.holds.slots_mut(), slot, list);
            }
        }
        new
    }

    /// Sets the epoch of the queue positions that the leader issues (`XA-7`). It must exceed the epochs of all
    /// earlier leaders.
    ///
    /// The default is the next token, which suits a standalone server because each run skips ahead.
    #[must_use]
    pub const fn with_epoch(mut self, epoch: u64) -> Self {
        self.epoch = epoch;
        self
    }
}
