//! The validated arguments of an acquire, and its grant.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use super::config::{AcquireOptions, check_grace};
use super::deadlines::Deadlines;
use super::error::AcquireError;
use crate::id::{Position, RequestId, Token};
use crate::key::{Key, KeyRef};
use crate::label::Label;
use crate::limits::{Lease, Wait, WorkBudget};
use crate::sharing::Limit;
use crate::time::Instant;

/// A granted lock.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Grant {
    /// The lock's key.
    pub key: Key,
    /// The fencing token.
    pub token: Token,
    /// The time until which the hold is guaranteed, on the broker's clock (`CD-3`).
    pub valid_until: Instant,
}

/// A grant, with the other facts about its ticket that an adapter keeps.
#[doc(hidden)]
#[derive(Debug)]
#[non_exhaustive]
pub struct Issued {
    pub grant: Grant,
    pub deadlines: Deadlines,
    pub slot: u16,
    /// `None` on the base protocol.
    pub request: Option<RequestId>,
    /// The lease, if the broker renews it automatically.
    pub renewed_lease: Option<Duration>,
}

/// The arguments of an acquire, within the protocol's limits.
#[derive(Clone, Debug)]
pub(super) struct Terms {
    pub(super) key: Key,
    pub(super) wait: Wait,
    pub(super) lease: Lease,
    pub(super) budget: Duration,
    pub(super) grace: Duration,
    pub(super) extras: Option<Arc<Extras>>,
}

/// The validated terms that only the extended protocol can express.
#[derive(Debug)]
pub(super) struct Extras {
    /// The keys after the first, in ascending order.
    pub(super) more_keys: Vec<Key>,
    pub(super) label: Label,
    /// The wait, which may exceed the base protocol's limit.
    pub(super) wait: Duration,
    pub(super) awaits_first_reply: bool,
    pub(super) is_auto_renewed: bool,
    pub(super) max_hold: Option<Duration>,
    /// The time that the work of a scoped call gets to stop. A plain acquire has none.
    pub(super) work_grace: Option<Duration>,
    /// The request ID that a gateway's caller chose.
    pub(super) request: Option<RequestId>,
    pub(super) position: Option<Position>,
    pub(super) leader_timeout: Option<Duration>,
    pub(super) requires_extension: bool,
    pub(super) max_holders: Limit,
    pub(super) explains_timeout: bool,
}

impl Terms {
    pub(super) fn new(key: &str, options: AcquireOptions, grace: Duration) -> Result<Self, AcquireError> {
        let key = KeyRef::for_client(key)?.to_key();
        let wait = Wait::new(options.wait)?;
        let lease = Lease::new(options.lease)?;
        let budget = WorkBudget::new(options.min_work_budget)?.duration();
        let grace = check_grace(options.response_grace.unwrap_or(grace))?;
        if budget > lease.duration() {
            let left = lease.duration();
            return Err(AcquireError::InsufficientLease { needed: budget, left, granted: None });
        }
        Ok(Self { key, wait, lease, budget, grace, extras: None })
    }

    pub(super) fn requires_extension(&self) -> bool {
        self.extras.as_ref().is_some_and(|extras| extras.requires_extension)
    }

    /// Returns the request ID that a gateway's caller chose.
    pub(super) fn request(&self) -> Option<RequestId> {
        self.extras.as_ref()?.request
    }

    /// Returns the acquire's limit if it is above 1, which requires the sharing feature.
    pub(super) fn sharing_limit(&self) -> Option<Limit> {
        Some(self.extras.as_ref()?.max_holders).filter(|limit| !limit.is_exclusive())
    }

    pub(super) fn awaits_first_reply(&self) -> bool {
        self.extras.as_ref().is_some_and(|extras| extras.awaits_first_reply)
    }

    pub(super) fn explains_timeout(&self) -> bool {
        self.extras.as_ref().is_some_and(|extras| extras.explains_timeout)
    }

    pub(super) fn position(&self) -> Option<Position> {
        self.extras.as_ref()?.position
    }

    pub(super) fn leader_timeout(&self) -> Option<Duration> {
        self.extras.as_ref()?.leader_timeout
    }

    pub(super) fn work_grace(&self) -> Option<Duration> {
        self.extras.as_ref()?.work_grace
    }

    /// Returns the end of the maximum hold time for a ticket issued at `now`.
    pub(super) fn limit(&self, now: Instant) -> Option<Instant> {
        Some(now + self.extras.as_ref()?.max_hold?)
    }
}

/// Subtracts the clock drift allowance of 1000 ppm (`CD-3`).
#[doc(hidden)]
#[inline]
#[must_use]
pub fn less_drift(span: Duration) -> Duration {
    span - span / 1000
}
