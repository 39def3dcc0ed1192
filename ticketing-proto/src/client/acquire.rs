//! One acquire: what was asked for, where it is, and how long it has.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use super::config::{AcquireOptions, check_grace};
use super::error::AcquireError;
use crate::id::{ConnectionId, Owner, RequestId, Token};
use crate::key::{Key, KeyRef};
use crate::label::Label;
use crate::limits::{Lease, Wait, WorkBudget, whole_secs_up};
use crate::time::Instant;
use crate::wire::{self, Request};

/// What an immediate attempt has for its transport (`CA-6`).
const IMMEDIATE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a leader is waited for at most that is only being connected to (`CC-2`).
const LONGEST_WAIT_FOR_LEADER: Duration = Duration::from_millis(250);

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

/// What a caller asks for, within the bounds of the protocol.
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
    /// The wait in whole seconds, which may exceed the base protocol's limit.
    pub(super) wait: Duration,
    pub(super) is_auto_renewed: bool,
    pub(super) max_hold: Option<Duration>,
    /// The request ID that a gateway's caller chose.
    pub(super) request: Option<RequestId>,
    pub(super) requires_extension: bool,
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

    /// Returns the end of the maximum hold time for a ticket issued at `now`.
    pub(super) fn limit(&self, now: Instant) -> Option<Instant> {
        Some(now + self.extras.as_ref()?.max_hold?)
    }
}

#[derive(Debug)]
pub(super) struct Acquire {
    pub(super) terms: Terms,
    /// The one deadline of the operation (`CA-1`).
    pub(super) deadline: Instant,
    /// Whether the extension sends it, and must be told what becomes of its grant.
    pub(super) is_resumable: bool,
    pub(super) state: State,
    /// How many sessions there had been at the call, if none was usable then.
    pub(super) sessions_before: Option<u64>,
    /// A leader that was only being connected to has been waited for (`CC-2`).
    has_waited_for_leader: bool,
    /// Retries after redirects.
    pub(super) pauses: u32,
    /// Its deadline among the timers.
    pub(super) timer: Option<Instant>,
}

/// Where an acquire is, and what its caller knows of it. One that is over and was claimed, or that nobody waits for any
/// more, has no state: it is gone.
#[derive(Debug)]
pub(super) enum State {
    /// Unsent, and not in flight: as many others are as may be (`CC-5`).
    HeldBack,
    /// Unsent, for lack of a connection.
    Pending,
    /// Unsent, while the leader is being connected to (`CC-2`).
    AwaitingLeader { until: Instant },
    /// Unsent, pausing before a retry.
    Pausing { until: Instant },
    /// On the connection with this index; its sender knows whether it may have been sent.
    On { link: usize, caller: Caller },
    /// The extension sends it, counts it as in flight and enforces its deadline.
    Resumable,
    /// A grant has come, and the caller has not come for it yet. Until then the lock is this client's to release.
    Granted { grant: Grant, from: ConnectionId },
    /// It has ended without a grant, and the caller has not come for the outcome yet.
    Failed(AcquireError),
}

/// Who waits for an acquire that may have been sent. Without a caller it is a *ghost* (`CA-11`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Caller {
    Waiting,
    /// Its outcome is `Indeterminate`, and it has not claimed that yet.
    GivenUp,
    /// It cancelled, or claimed its outcome.
    Gone,
}

impl State {
    pub(super) const fn is_in_flight(&self) -> bool {
        match self {
            Self::Pending | Self::AwaitingLeader { .. } | Self::Pausing { .. } | Self::On { .. } => true,
            Self::HeldBack | Self::Resumable | Self::Granted { .. } | Self::Failed(_) => false,
        }
    }

    /// Whether no byte of it can have been sent, wherever it is but on a connection.
    pub(super) const fn is_unsent(&self) -> bool {
        match self {
            Self::HeldBack | Self::Pending | Self::AwaitingLeader { .. } | Self::Pausing { .. } => true,
            Self::On { .. } | Self::Resumable | Self::Granted { .. } | Self::Failed(_) => false,
        }
    }
}

impl Acquire {
    /// One that was called for at `now`.
    pub(super) fn new(now: Instant, terms: Terms, sessions_before: Option<u64>) -> Self {
        let wait = terms.extras.as_ref().map_or(terms.wait.duration(), |extras| extras.wait);
        let time = if terms.wait == Wait::NONE { IMMEDIATE_TIMEOUT } else { wait };
        Self {
            terms,
            deadline: now + time,
            is_resumable: false,
            state: State::HeldBack,
            sessions_before,
            has_waited_for_leader: false,
            pauses: 0,
            timer: None,
        }
    }

    pub(super) const fn key(&self) -> &Key {
        &self.terms.key
    }

    pub(super) const fn budget(&self) -> Duration {
        self.terms.budget
    }

    /// How much of its time is left; `None` at the deadline and behind it. Nothing else judges that: neither is an acquire
    /// sent or retried then, nor a grant given to the caller (`CA-4`, `CA-7`).
    pub(super) fn time_left(&self, now: Instant) -> Option<Duration> {
        Some(self.deadline.saturating_since(now)).filter(|left| !left.is_zero())
    }

    /// The latest moment for an answer to what was sent (`CA-12`).
    pub(super) fn answer_by(&self) -> Instant {
        self.deadline + self.terms.grace
    }

    /// Gives it no more time than this.
    pub(super) fn shorten(&mut self, deadline: Instant) {
        self.deadline = self.deadline.min(deadline);
    }

    /// What is to be sent, with the wait that remains (`CA-2`); `None` if nothing does, or nobody wants it.
    pub(super) fn request(&self, now: Instant, owner: Owner) -> Option<Request<'_>> {
        let left = self.time_left(now).filter(|_| self.is_waited_for())?;
        let Terms { key, wait, lease, .. } = &self.terms;
        let wait = if *wait == Wait::NONE {
            Wait::NONE
        } else {
            Wait::from_secs(u8::try_from(whole_secs_up(left)).unwrap_or(u8::MAX))
        };
        Some(Request::Acquire(wire::Acquire { wait, lease: *lease, owner, key: key.as_key_ref() }))
    }

    /// The grant that an answer makes, if the request's first byte was handed out just behind `sent_at` (`CD-3`).
    pub(super) fn grant(&self, token: Token, sent_at: Instant) -> Grant {
        let lease = self.terms.lease.duration();
        Grant { key: self.terms.key.clone(), token, valid_until: sent_at + (lease - lease / 1000) }
    }

    /// Whether nothing is left of it but an outcome without a lock.
    pub(super) const fn is_over(&self) -> bool {
        matches!(self.state, State::Failed(_))
    }

    pub(super) const fn is_waited_for(&self) -> bool {
        match &self.state {
            State::On { caller, .. } => matches!(caller, Caller::Waiting),
            state => state.is_unsent(),
        }
    }

    /// Until when a leader is waited for that is only being connected to: once, for a tenth of what remains of the wait
    /// (`CC-2`). `None` where that was done, and for an immediate attempt.
    pub(super) fn begin_to_wait_for_leader(&mut self, now: Instant) -> Option<Instant> {
        if self.terms.wait == Wait::NONE || core::mem::replace(&mut self.has_waited_for_leader, true) {
            return None;
        }
        Some(now + (self.deadline.saturating_since(now) / 10).min(LONGEST_WAIT_FOR_LEADER))
    }

    /// Whoever is the leader after a redirect may be waited for anew.
    pub(super) const fn may_wait_for_leader_again(&mut self) {
        self.has_waited_for_leader = false;
    }

    pub(super) fn wakes_at(&self) -> Option<Instant> {
        match self.state {
            State::Resumable | State::Failed(_) => None,
            State::AwaitingLeader { until } | State::Pausing { until } => Some(until.min(self.deadline)),
            State::HeldBack | State::Pending | State::On { .. } | State::Granted { .. } => {
                Some(self.deadline)
            }
        }
    }
}
