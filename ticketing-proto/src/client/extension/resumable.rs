//! The state of one resumable acquire.

use alloc::vec::Vec;
use core::iter;
use core::time::Duration;

use super::less_drift;
use crate::client::acquire::Terms;
use crate::client::error::AcquireError;
use crate::client::event::CallId;
use crate::client::frame_id::FrameId;
use crate::id::{Position, RequestId, Token};
use crate::key::{Key, Keys};
use crate::limits::{Wait, whole_secs_up};
use crate::time::Instant;
use crate::wire::extended::{self, Request};

#[derive(Debug)]
pub(super) struct Resumable {
    pub(super) terms: Terms,
    pub(super) deadline: Instant,
    pub(super) request: RequestId,
    pub(super) stage: Stage,
    /// Why the acquire is withdrawing or cancelling.
    pub(super) ending: Ending,
    /// Whether the caller is still waiting for a result.
    pub(super) has_caller: bool,
    /// The copies without a final reply, oldest first.
    pub(super) copies: Vec<SentCopy>,
    pub(super) next_attempt: u16,
    pub(super) position: Option<Position>,
    /// Whether a copy that is not in `copies` may have been granted, or may still be (`XA-4`).
    pub(super) is_in_doubt: bool,
    /// The token of the latest grant, which is the ticket's from [`Stage::Granted`] on.
    pub(super) token: Option<Token>,
    /// Consecutive retries without reaching a serving node.
    pub(super) pauses: u32,
    pub(super) timer: Option<Instant>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct SentCopy {
    pub(super) number: u64,
    pub(super) link: usize,
    pub(super) attempt: u16,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Stage {
    /// The next copy needs a connection.
    Pending,
    Pausing {
        until: Instant,
    },
    /// Waiting for the reply to the copy with this number.
    Sent(u64),
    /// Waiting for the final replies to the withdrawn copies.
    Withdrawing {
        until: Instant,
    },
    Cancelling(CallId),
    /// Granted, but not claimed yet.
    Granted,
    /// Claimed. The acquire is kept to recognize replies to its other copies (`XA-5`).
    Claimed {
        until: Instant,
    },
}

/// What happens once the request ID is known to hold nothing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Ending {
    Timeout,
    Fail(AcquireError),
    /// The caller still wants the lock, so continue with a new request ID.
    Restart,
}

impl Stage {
    /// Returns whether the acquire is still trying to get the lock.
    pub(super) const fn is_active(self) -> bool {
        matches!(self, Self::Pending | Self::Pausing { .. } | Self::Sent(_))
    }

    pub(super) const fn is_granted(self) -> bool {
        matches!(self, Self::Granted | Self::Claimed { .. })
    }
}

impl Resumable {
    pub(super) const fn new(terms: Terms, deadline: Instant, request: RequestId) -> Self {
        Self {
            terms,
            deadline,
            request,
            stage: Stage::Pending,
            ending: Ending::Timeout,
            has_caller: true,
            copies: Vec::new(),
            next_attempt: 0,
            position: None,
            is_in_doubt: false,
            token: None,
            pauses: 0,
            timer: None,
        }
    }

    /// Returns whether a gateway's caller chose the request ID, so that other acquires may share it.
    pub(super) fn is_shared(&self) -> bool {
        self.terms.request().is_some()
    }

    /// Returns whether no copy holds the lock or can be granted later (`XA-4`).
    pub(super) fn holds_nothing(&self) -> bool {
        self.copies.is_empty() && !self.is_in_doubt
    }

    /// Reuses the attempt number of the latest copy, which never left the client.
    pub(super) fn unsend(&mut self, copy: SentCopy) {
        if copy.attempt.checked_add(1) == Some(self.next_attempt) {
            self.next_attempt = copy.attempt;
        }
    }

    fn answer_by(&self) -> Instant {
        self.deadline + self.terms.grace
    }

    pub(super) fn wakes_at(&self) -> Option<Instant> {
        let answer_by = self.has_caller.then(|| self.answer_by());
        match self.stage {
            // Other gateways may have copies too. Only the server's own timeout finishes the ID for them (XA-4).
            Stage::Sent(_) if self.is_shared() => answer_by,
            Stage::Pending | Stage::Sent(_) => Some(self.deadline),
            Stage::Pausing { until } => Some(until.min(self.deadline)),
            Stage::Withdrawing { until } => Some(answer_by.map_or(until, |at| at.min(until))),
            Stage::Cancelling(_) => answer_by,
            Stage::Granted => None,
            Stage::Claimed { until } => Some(until),
        }
    }

    /// Returns the frame of a copy with the remaining wait, unless the copy is no longer wanted.
    pub(super) fn frame(&self, now: Instant, number: u64, stamp: u32) -> Option<Request<'_>> {
        let copy = self.copies.last().filter(|_| self.stage == Stage::Sent(number) && now < self.deadline)?;
        let Terms { key, wait, lease, extras, .. } = &self.terms;
        let left = if *wait == Wait::NONE { 0 } else { whole_secs_up(self.deadline.saturating_since(now)) };
        let keys = match extras.as_ref().filter(|extras| !extras.more_keys.is_empty()) {
            Some(extras) => {
                Keys::set(iter::once(key).chain(&extras.more_keys).map(Key::as_key_ref).collect()).ok()?
            }
            None => Keys::one(key.as_key_ref()),
        };
        Some(Request::Acquire(extended::Acquire {
            id: FrameId::Copy(number).encode(),
            stamp,
            request: self.request,
            attempt: copy.attempt,
            wait: u16::try_from(left).unwrap_or(u16::MAX),
            lease: *lease,
            label: extras.as_ref().map(|extras| extras.label.clone()).unwrap_or_default(),
            keys,
            position: self.position,
        }))
    }

    /// Returns the end of a grant's validity, or `None` if the hold should be renewed first (`XA-6`).
    pub(super) fn validity(&self, now: Instant, sent_at: Instant, queued: Duration) -> Option<Instant> {
        let lease = self.terms.lease.duration();
        // The lease cannot have started after the reply arrived, whatever the server reports.
        let valid_until = (sent_at + less_drift(queued + lease)).min(now + less_drift(lease));
        let drift = (queued + lease) / 1000;
        let budget = self.terms.budget;
        let is_used_up = valid_until.saturating_since(now) <= budget && budget < less_drift(lease);
        let needs_renewal = drift > lease / 10 || is_used_up && self.token.is_none();
        (!needs_renewal).then_some(valid_until)
    }
}
