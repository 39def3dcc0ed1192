//! Granting, renewing and reserving extended holds.

use core::time::Duration;

use super::{Attached, Leases, deadline_in};
use crate::id::{RequestId, Token};
use crate::limits::LeaseSecs;
use crate::lock::encoding::rounded_up;
use crate::lock::holds::{Holder, Holds};
use crate::lock::{Change, Command, Effect, Journal, Keys};
use crate::time::Instant;

impl<J: Journal> Leases<J> {
    /// Extends the live extended hold on `slot` to at least `lease` from `now`. A token must be available.
    pub(in crate::lock) fn renew(&mut self, now: Instant, slot: u32, token: Token, lease: LeaseSecs) {
        let previous = self.slot(slot).attached.deadline;
        let deadline = previous.max(now + lease.duration());
        // Truncating both deadlines keeps rounding errors from accumulating.
        let millis = |at: Instant| at.nanos_since(Instant::ORIGIN) / 1_000_000;
        let total = self.holds.extension(slot).expect("the hold is extended").total.duration()
            + Duration::from_millis(millis(deadline) - millis(previous));
        // A renewal that leaves the deadline unchanged is logged too: an inherited deadline is only an upper
        // bound, and the next leader may compute an earlier one.
        let logged = rounded_up(deadline.saturating_since(now)).unwrap_or(lease);
        let key = self.holds.slots()[slot].key.as_key_ref();
        self.journal.append(|entry| Change::Renew { key, token, lease: logged, total }.write(entry));
        let effect = self.holds.renew(slot, token, logged, total);
        debug_assert_eq!(effect, Effect::Granted(token));
        if deadline > previous {
            for at in 0..self.holds.slots_of(token, &slot).len() {
                self.restart_lease(now, self.holds.slots_of(token, &slot)[at], lease);
            }
        }
    }

    /// Records `request` as finished in the replicated state. Returns `false` if there is no room for it.
    pub(in crate::lock) fn finish(&mut self, request: RequestId) -> bool {
        if self.holds.tombstones.contains(request) {
            return true;
        }
        let Some(evict) = self.retention.admit(self.now, self.holds.finished_len()) else { return false };
        self.journal.append(|entry| Change::Finish { request, evict }.write(entry));
        self.holds.tombstones.push(request, evict)
    }

    fn restart_lease(&mut self, now: Instant, slot: u32, lease: LeaseSecs) {
        let Attached { list, links, .. } = self.slot(slot).attached;
        self.deadlines.cancel(self.holds.slots_mut(), list, links);
        let (deadline, list) = deadline_in(&mut self.deadlines, now, lease);
        let attached = &mut self.holds.slots_mut()[slot].attached;
        (attached.deadline, attached.list) = (deadline, list);
        self.deadlines.set(self.holds.slots_mut(), slot, list);
    }

    /// Returns whether the hold on `slot` was granted by an earlier leader or before a restart.
    pub(in crate::lock) fn is_inherited(&self, slot: u32) -> bool {
        self.slot(slot).token <= self.inherited.last().copied()
    }

    /// Returns whether the original grant is the only reply that can have confirmed the hold on `slot` (`XA-5`).
    pub(in crate::lock) fn is_revocable(&self, slot: u32) -> bool {
        self.holds
            .extension(slot)
            .is_none_or(|extension| { extension.renewal }.is_none() && !self.is_inherited(slot))
    }

    pub(in crate::lock) fn set_resumed(&mut self, slot: u32, is_resumed: bool) {
        self.holds.set_resumed(slot, is_resumed);
    }

    /// Keeps `slots` in use, but not grantable, after their hold ends.
    pub(in crate::lock) fn reserve(&mut self, slots: &[u32]) {
        self.reserved.extend(slots);
    }

    #[inline(always)]
    pub(in crate::lock) fn is_reserved(&self, slot: u32) -> bool {
        !self.reserved.is_empty() && self.reserved.contains(&slot)
    }

    /// Ends the reservation of one slot and returns the slot.
    pub(in crate::lock) fn pop_reserved(&mut self) -> Option<u32> {
        self.reserved.pop_first()
    }
}

/// Returns the change to log for `command`. `holder` makes a grant extended, and `slot` is a slot of the hold
/// that an expiry ends.
#[inline(always)]
pub(super) fn change_for<'a>(
    holds: &Holds<Attached>,
    command: Command<Keys<'a>>,
    slot: u32,
    holder: Option<Holder<'_>>,
) -> Change<'a> {
    match (command, holder) {
        (Command::Grant { keys, lease }, Some(Holder { request, label, .. })) => {
            Change::Grant { keys, lease, request, label: label.cloned() }
        }
        (Command::Expire { keys, token }, _) => {
            match holds.extension(slot).and_then(|extension| extension.renewal) {
                Some(renewal) => Change::Expire { keys, token, renewal },
                None => Change::Base(Command::Expire { keys, token }),
            }
        }
        (command, _) => Change::Base(command),
    }
}
