//! What [`Hub::restore`](crate::server::Hub::restore) and the hub's snapshots need from a standalone table.

use core::time::Duration;

use super::Table;
use super::bound::LeaseBound;
use super::sweep::Sweep;
use crate::limits::EXPIRY_SWEEP;
use crate::lock::{Checkpoints, Holds, Inheritance, Journal};
use crate::time::Instant;

impl<J: Journal> Table<J> {
    /// Withholds each grant until its lease is persisted. `earlier` was persisted before this start (`FI-8`).
    pub(crate) fn bound_leases(&mut self, now: Instant, earlier: Duration) {
        let now = self.leases.advance_clock(now);
        self.bound = LeaseBound::new(now, earlier);
        self.sweep = Sweep::At(now + EXPIRY_SWEEP);
    }

    /// Restores the complete set of holds of the previous run, whatever the admission limits are.
    pub(crate) fn restore_holds(&mut self, now: Instant, mut holds: Holds) {
        holds.skip_past(self.leases.holds.last_given());
        self.inherit(now, &mut Inheritance::restored(now, holds));
    }

    pub(super) fn inherit(&mut self, now: Instant, with: &mut Inheritance) {
        self.keeping_checkpoints(|table| table.restart(now, with));
        self.bound.earlier_until = Instant::ORIGIN;
    }

    /// Makes sure that no token up to `last` is issued.
    pub(crate) fn skip_tokens(&mut self, last: u64) {
        self.leases.holds.skip_past(last);
        self.waiting.set_epoch(self.leases.holds.last_given().saturating_add(1));
    }

    /// Ends the token range at the last token issued, so that nothing is granted or renewed until it is extended.
    /// Returns its previous end.
    pub(crate) const fn withdraw_tokens(&mut self) -> u64 {
        core::mem::replace(&mut self.last_token, self.leases.holds.last_given())
    }

    pub(crate) fn hash_seed(&self) -> [u64; 2] {
        self.leases.holds.hash_seed()
    }

    pub(crate) const fn last_given(&self) -> u64 {
        self.leases.holds.last_given()
    }

    /// Returns the longest lease that is known to be persisted.
    pub(crate) fn persisted_lease(&self) -> Duration {
        self.bound.persisted()
    }

    /// Returns all checkpoints, including unsaved ones.
    pub(crate) const fn all_checkpoints(&self) -> &Checkpoints {
        self.leases.holds.checkpoints()
    }
}
