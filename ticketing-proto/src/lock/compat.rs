//! Items kept for programs written before [`Locks`] and [`Command`] existed.

#![expect(deprecated, reason = "this module implements the deprecated API")]

use super::encoding::Input;
use super::record::{Owner, Terms};
use super::{Answer, Command, Effect, Holds, Keys, Locks, Malformed, Outcome, Table, Usage};
use crate::id::Token;
use crate::key::KeyRef;
use crate::limits::Lease;
use crate::sharing::Limit;
use crate::time::Instant;

/// The former name of [`Malformed`].
#[doc(hidden)]
#[deprecated(note = "use `Malformed`")]
pub type MalformedHolds = Malformed;

/// The error returned by [`Holds::grant`].
#[doc(hidden)]
#[deprecated(note = "use `Effect`")]
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NotGranted {
    /// The key is already held.
    #[error("the key is held with token {token}")]
    Held {
        /// The holder's token.
        token: Token,
    },
    /// The fencing tokens are exhausted (`FI-6`).
    #[error("fencing tokens exhausted")]
    OutOfTokens,
}

/// The result of a waiter's acquire.
#[doc(hidden)]
#[deprecated(note = "use `Outcome`")]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// The lock was granted with this token.
    Granted(Token),
    /// The wait expired.
    TimedOut,
    /// The acquire was rejected.
    Busy,
}

#[doc(hidden)]
impl Answer {
    /// Returns the outcome as a [`Verdict`], or `None` for a release or an unknown outcome.
    #[deprecated(note = "use the `outcome` field")]
    #[must_use]
    pub const fn verdict(&self) -> Option<Verdict> {
        match self.outcome {
            Outcome::Granted(grant) => Some(Verdict::Granted(grant.token)),
            Outcome::TimedOut => Some(Verdict::TimedOut),
            Outcome::Busy | Outcome::TakenOver => Some(Verdict::Busy),
            Outcome::Released | Outcome::NotHeld | Outcome::OtherKeys | Outcome::Unknown => None,
        }
    }
}

#[doc(hidden)]
impl Holds {
    /// Grants a free key. The time is ignored, because `Holds` does not track deadlines.
    ///
    /// # Errors
    /// Returns [`NotGranted`] if the key is held or the tokens are exhausted.
    #[deprecated(note = "use `apply` with `Command::Grant`")]
    pub fn grant(&mut self, _now: Instant, key: KeyRef<'_>, lease: Lease) -> Result<Token, NotGranted> {
        match self.apply(&Command::Grant { keys: Keys::one(key), lease: lease.into() }) {
            Effect::Granted(token) => Ok(token),
            Effect::Held(token) => Err(NotGranted::Held { token }),
            _ => Err(NotGranted::OutOfTokens),
        }
    }

    /// Releases `key` if `token` holds it, and returns whether it did.
    #[deprecated(note = "use `apply` with `Command::Release`")]
    pub fn end(&mut self, token: u64, key: KeyRef<'_>) -> bool {
        Token::new(token).is_some_and(|token| {
            self.apply(&Command::Release { keys: Keys::one(key), token }) == Effect::Ended
        })
    }

    /// Returns the number of tokens left before the counter reaches `u64::MAX`.
    #[deprecated(note = "use `last_given`, or `Locks::tokens_left` for a bounded range")]
    #[must_use]
    pub const fn tokens_left(&self) -> u64 {
        u64::MAX - self.last_given()
    }

    /// Decodes holds in the first release's format, which has no checksum and one key per token.
    ///
    /// Both formats have version 1, so [`read`](Self::read) cannot distinguish this one from corrupt data.
    ///
    /// # Errors
    /// Returns [`Malformed`] for the first invalid field.
    pub fn read_legacy(bytes: &[u8], hash_seed: [u64; 2]) -> Result<Self, Malformed> {
        let mut input = Input(bytes);
        input.version()?;
        let last_token = input.number()?;
        let count = input.number()?;
        let mut holds = Self::counting_from(last_token, hash_seed);
        let mut previous = 0;
        for _ in 0..count {
            let token = input.token_after(previous, last_token)?;
            let [secs] = input.array()?;
            let lease = Lease::from_secs(secs).ok_or(Malformed::Lease)?;
            let key = holds.add_key_for(input.key()?, token, Limit::EXCLUSIVE)?;
            holds.insert(&[key], token, Terms::new(lease.into(), Owner::Anonymous));
            previous = token.value();
        }
        input.end()?;
        Ok(holds)
    }
}

// Methods that share a name with `Locks` are not deprecated: inherent methods take precedence, so callers of
// the trait would get the warning too.
#[doc(hidden)]
impl Table {
    /// Processes the deadlines that are due at `now`.
    #[deprecated(note = "use `Locks::handle_deadlines`")]
    pub fn settle(&mut self, now: Instant) {
        self.handle_deadlines(now);
    }

    /// Calls [`Locks::refuse`].
    #[inline]
    pub fn refuse(&mut self) {
        Locks::refuse(self);
    }

    /// Calls [`Locks::answered`].
    #[inline]
    pub fn answered(&mut self, count: usize) {
        Locks::answered(self, count);
    }

    /// Calls [`Locks::poll_answer`].
    #[inline]
    #[must_use]
    pub fn poll_answer(&mut self) -> Option<Answer> {
        Locks::poll_answer(self)
    }

    /// Calls [`Locks::poll_timeout`].
    #[inline]
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        Locks::poll_timeout(self)
    }

    /// Calls [`Locks::handle_timeout`].
    #[inline]
    pub fn handle_timeout(&mut self, now: Instant) {
        Locks::handle_timeout(self, now);
    }

    /// Calls [`Locks::tokens_left`].
    #[inline]
    #[must_use]
    pub fn tokens_left(&self) -> u64 {
        Locks::tokens_left(self)
    }

    /// Calls [`Locks::usage`].
    #[inline]
    #[must_use]
    pub fn usage(&self) -> Usage {
        Locks::usage(self)
    }
}
