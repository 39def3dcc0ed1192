//! Notable events: the holds, waits and job results that an operator may ask about later.
//!
//! A standalone [`Table`](super::Table) reports all three. In a cluster, the leader's table reports only waits, and
//! each replica derives the rest from the changes that it applies.

use alloc::vec::Vec;
use core::time::Duration;

use super::holds::Holds;
use super::record::Record;
use super::{Change, Command};
use crate::checkpoint::Checkpoint;
use crate::id::Token;
use crate::key::{Key, KeyRef, Keys};
use crate::label::Label;
use crate::limits::EXPIRY_SWEEP;
use crate::sharing::Holder;

/// A wait, or a hold that is released, is notable if it lasts this long.
pub const MIN_DURATION: Duration = Duration::from_secs(1);

/// A leader reports a wait of this length before it ends, because a crash would leave no trace of it.
pub(crate) const LONG_WAIT: Duration = Duration::from_secs(10);

/// A hold, wait or job that has ended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Notable {
    /// The keys, in ascending order.
    pub keys: Vec<Key>,
    /// The client's label.
    pub label: Label,
    /// The token of the hold, or the one that ended the wait.
    pub token: Option<Token>,
    /// How it ended.
    pub outcome: Ending,
    /// How long it lasted. For a job, that is the time from the grant to the result.
    pub duration: Duration,
    /// If this is false, `duration` is only a lower bound.
    pub is_start_known: bool,
    /// How long before this report it ended. An expiry may be processed late.
    pub ago: Duration,
    /// A hold that a wait was queued behind, with its age at the end of that hold or of the wait.
    ///
    /// For a hold with a limit above 1, this is that hold, with its slot.
    pub blocker: Option<Holder>,
}

/// The outcome of a [`Notable`] event.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Ending {
    /// A hold was released.
    Released,
    /// A hold's lease expired.
    Expired,
    /// An operator broke a hold.
    Broken,
    /// A wait ended with a grant.
    Granted,
    /// A wait reached its limit.
    TimedOut,
    /// The client gave up a wait.
    Cancelled,
    /// The server rejected a waiter.
    Rejected,
    /// A waiter lost its connection. It may have resumed.
    Disconnected,
    /// A waiter lost its leader. It may have resumed with the next one.
    Interrupted,
    /// A wait has lasted for `LONG_WAIT`, and goes on.
    Waiting,
    /// A job recorded this number.
    Succeeded(u64),
    /// A job failed for this reason.
    Failed(Label),
}

impl Ending {
    /// Returns `hold`, `wait` or `job`.
    #[must_use]
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::Released | Self::Expired | Self::Broken => "hold",
            Self::Succeeded(_) | Self::Failed(_) => "job",
            _ => "wait",
        }
    }

    /// Returns the name in logs and in the admin API.
    #[must_use]
    pub const fn as_str(&self) -> &'static str {
        match self {
            Self::Released => "released",
            Self::Expired => "expired",
            Self::Broken => "broken",
            Self::Granted => "granted",
            Self::TimedOut => "timed_out",
            Self::Cancelled => "cancelled",
            Self::Rejected => "rejected",
            Self::Disconnected => "disconnected",
            Self::Interrupted => "interrupted",
            Self::Waiting => "waiting",
            Self::Succeeded(_) => "succeeded",
            Self::Failed(_) => "failed",
        }
    }
}

/// What a replica knows about the times at which the token counter reached each value.
pub trait TokenTimes {
    /// Returns a lower bound on the time since `token` was issued, for a grant or a renewal.
    fn age(&self, token: Token) -> Duration;

    /// Returns whether the replica applied that grant or renewal when it happened, so that the age is exact.
    fn is_exact(&self, token: Token) -> bool;
}

impl<'a> Change<'a> {
    /// Returns the change that precedes the release of a hold that an operator breaks.
    ///
    /// No renewal has the number of its own hold, so this expiry has no effect in any release.
    pub(super) const fn break_marker(keys: Keys<'a>, token: Token) -> Self {
        Self::Expire { keys, token, renewal: token }
    }

    /// Returns whether this change can be notable, if all tokens above `newest_old` are younger than
    /// [`MIN_DURATION`].
    #[doc(hidden)]
    #[inline]
    #[must_use]
    pub const fn may_be_notable(&self, newest_old: u64) -> bool {
        match self {
            Self::Base(Command::Release { token, .. }) => token.value() <= newest_old,
            Self::Base(Command::Expire { .. }) | Self::Expire { .. } | Self::Checkpoint { .. } => true,
            _ => false,
        }
    }
}

impl Holds {
    /// Returns the event that applying `change` next would cause.
    ///
    /// A break is reported before its release, which the caller must not report again.
    #[doc(hidden)]
    #[must_use]
    pub fn notable(&self, change: &Change<'_>, times: &impl TokenTimes) -> Option<Notable> {
        let (hold, outcome) = match change {
            Change::Base(Command::Release { keys, token }) => (self.hold_of(keys, *token)?, Ending::Released),
            Change::Base(Command::Expire { keys, token }) => {
                (self.expiring(keys, *token, None)?, Ending::Expired)
            }
            Change::Expire { keys, token, renewal } if renewal == token => {
                (self.hold_of(keys, *token)?, Ending::Broken)
            }
            Change::Expire { keys, token, renewal } => {
                (self.expiring(keys, *token, Some(*renewal))?, Ending::Expired)
            }
            Change::Checkpoint { key, checkpoint } => self.job_result(*key, checkpoint)?,
            _ => return None,
        };
        // The total survives restarts and outlasts the ages, so only the latest lease needs timing.
        let total =
            self.extension(hold).map_or(hold.lease.duration(), |extension| extension.total.duration());
        let latest = self.renewal(hold).unwrap_or(hold.token);
        let by_total = total.saturating_sub(hold.lease.duration()) + times.age(latest);
        let mut event = self.event(hold, outcome, by_total.max(times.age(hold.token)));
        event.is_start_known = times.is_exact(hold.token) && times.is_exact(latest);
        // Without waiters, the leader notices an expiry at its next sweep. A longer delay means that there
        // was no leader, and the key really was blocked.
        if event.outcome == Ending::Expired && event.duration <= total + EXPIRY_SWEEP + MIN_DURATION {
            event.ago = event.duration.saturating_sub(total);
            event.duration = total;
        }
        let is_short = event.outcome == Ending::Released && event.duration < MIN_DURATION;
        (!is_short).then_some(event)
    }

    fn hold_of(&self, keys: &Keys<'_>, token: Token) -> Option<Record> {
        self.holder_with(self.look_up(keys.as_slice()[0]).id()?, token.value())
    }

    fn expiring(&self, keys: &Keys<'_>, token: Token, renewal: Option<Token>) -> Option<Record> {
        self.hold_of(keys, token).filter(|&hold| self.renewal(hold) == renewal)
    }
}

impl<X: Default> Holds<X> {
    /// Returns the event of a hold that has lasted for `duration` until now.
    pub(super) fn event(&self, hold: Record, outcome: Ending, duration: Duration) -> Notable {
        let (slot, limit) = self.share(hold);
        Notable {
            keys: self.keys(&hold).iter().map(|&key| self.key(key).clone()).collect(),
            label: self.label(hold).cloned().unwrap_or_default(),
            token: Some(hold.token),
            outcome,
            duration,
            is_start_known: true,
            ago: Duration::ZERO,
            blocker: (!limit.is_exclusive()).then(|| Holder { slot, limit, ..Holder::new(hold.token) }),
        }
    }

    /// Returns the holder of `key` and its result, if the checkpoint that is about to be stored has a new one.
    pub(super) fn job_result(&self, key: KeyRef<'_>, new: &Checkpoint) -> Option<(Record, Ending)> {
        let hold = self.holder(self.look_up(key).id()?)?;
        let old = self.checkpoints.get(key).unwrap_or_default();
        let own = Some(hold.token);
        if let Some(failure) = new.failure.as_ref().filter(|failure| failure.token == own) {
            let is_new = old.failure.is_none_or(|failure| failure.token != own);
            return is_new.then(|| (hold, Ending::Failed(failure.reason.clone())));
        }
        let is_new = old.is_started || old.number < new.number;
        (is_new && new.token == own && !new.is_started).then_some((hold, Ending::Succeeded(new.number)))
    }
}
