//! Keeps one credential from using up the replicated finished request ids (`XO-4`).

use alloc::collections::BTreeMap;
use core::time::Duration;

use super::Table;
use crate::id::RequestId;
use crate::lock::{Caller, Journal, MAX_FINISHED, MAX_REPLICATED_FINISHED, Resumable, Status};
use crate::time::Instant;

/// Only [`MIN_ALLOWANCE`] can use this fraction of the limit.
const RESERVE_DIVISOR: usize = 8;
/// The time for which an allowance is granted.
const PERIOD: Duration = Duration::from_secs(1);
/// The allowance is this fraction of the room above the reserve, so that room shrinks ever more slowly.
const DIVISOR: usize = 30;
const MIN_ALLOWANCE: usize = 64;

/// The ids that each credential has added in the current period.
#[derive(Default, Debug)]
pub(super) struct Shares {
    used: BTreeMap<u64, usize>,
    period_ends_at: Option<Instant>,
}

impl<J: Journal> Table<J> {
    /// Sets the limit on durably finished request ids, which is clamped between [`MAX_FINISHED`] and the default
    /// of [`MAX_REPLICATED_FINISHED`].
    ///
    /// A lower limit throttles credentials sooner (`XO-4`). It never shortens the retention of an id (`XA-4`).
    #[doc(hidden)]
    pub fn limit_finished(&mut self, limit: u32) {
        self.leases.max_finished = (limit as usize).clamp(MAX_FINISHED, MAX_REPLICATED_FINISHED);
    }

    /// Returns whether there are enough finished ids that a credential may have to be throttled.
    #[inline]
    pub(super) fn is_metering(&self) -> bool {
        self.leases.holds.finished_len() >= self.leases.max_finished / 2
    }

    /// Returns whether `request` would add no id, or has a waiter or hold that must be able to end.
    fn is_known(&mut self, now: Instant, request: RequestId) -> bool {
        self.leases.holds.tombstones.contains(request) || self.live(now, request).is_some()
    }

    /// Returns whether the caller's credential may add an id.
    fn has_allowance(&mut self, now: Instant, caller: Caller<'_>) -> bool {
        let room = self.leases.room_to_finish();
        if self.shares.period_ends_at.is_none_or(|end| end <= now) {
            self.shares = Shares { used: BTreeMap::new(), period_ends_at: Some(now + PERIOD) };
        }
        let limit = self.leases.max_finished;
        let allowance = (room.saturating_sub(limit / RESERVE_DIVISOR) / DIVISOR).max(MIN_ALLOWANCE);
        let used = self.shares.used.get(&caller.account).copied().unwrap_or(0);
        room > limit / 2 || room > 0 && used < allowance
    }

    fn charge(&mut self, caller: Caller<'_>) {
        *self.shares.used.entry(caller.account).or_default() += 1;
    }

    /// Charges a cancel to its credential. Returns `false` if it must be refused.
    #[cold]
    pub(super) fn admit_cancel(&mut self, now: Instant, caller: Caller<'_>, request: RequestId) -> bool {
        if self.is_known(now, request) {
            return true;
        }
        let is_admitted = self.has_allowance(now, caller);
        if is_admitted {
            self.charge(caller);
        } else {
            // A client need not repeat the cancel, so a copy that is still on its way must not take the lock.
            self.finished.insert(request);
        }
        is_admitted
    }

    /// Executes a shared copy, and charges its credential if it fails or may time out. Without an allowance, the
    /// copy can still take free keys.
    #[cold]
    pub(super) fn acquire_metered(
        &mut self,
        now: Instant,
        caller: Caller<'_>,
        copy: &Resumable<'_>,
    ) -> Status {
        let is_known = self.is_known(now, copy.request);
        // While keys are reserved, even an immediate attempt can queue, and would then time out too early.
        if is_known || self.has_allowance(now, caller) || self.reserved_until.is_some() {
            let status = self.acquire_copy(now, caller, copy);
            if !is_known && !matches!(status, Status::Granted { .. }) {
                self.charge(caller);
            }
            return status;
        }
        let attempt = Resumable { wait: Duration::ZERO, explains_timeout: false, ..copy.clone() };
        match self.try_copy(now, caller, &attempt) {
            granted @ Status::Granted { .. } => granted,
            _ => Status::Throttled,
        }
    }
}
