//! Creates scoped calls and jobs.

use super::binding::Binding;
use super::job::Job;
use super::{JobOptions, Scope, ScopeOutcome, Step, Validity};
use crate::checkpoint::MAX_NUMBER;
use crate::client::{CallError, LockOptions, Loss};
use crate::limits::MAX_LONG_WAIT;
use crate::time::Instant;

impl Scope {
    /// Creates a scoped call on `keys`. Its wait starts at `now`, and its lock is always renewed.
    ///
    /// If neither `options` nor the broker has a [response grace](LockOptions::response_grace), the call uses 1 s, so
    /// that a wait for a held lock ends with a definite result.
    #[must_use]
    pub fn new(now: Instant, keys: &[impl AsRef<str>], options: &LockOptions) -> Self {
        Self {
            now,
            keys: keys.iter().map(|key| key.as_ref().into()).collect(),
            options: options.clone().scoped(),
            wait_ends_at: now + options.acquire_options().wait,
            job: None,
            is_term: false,
            step: Step::Acquire,
            is_waiting: false,
            token: None,
            validity: Validity { signal_at: Instant::ORIGIN, until: Instant::ORIGIN, loss: Loss::Expired },
            stop: None,
            warning: None,
            binding: Binding::default(),
        }
    }

    /// Creates one term of a campaign for leadership: a scoped call with the longest wait.
    #[doc(hidden)]
    #[must_use]
    pub fn term(now: Instant, key: &str, options: &LockOptions) -> Self {
        Self { is_term: true, ..Self::new(now, &[key], &options.clone().wait(MAX_LONG_WAIT)) }
    }

    /// Returns whether this is a [term](Self::term).
    #[doc(hidden)]
    #[must_use]
    pub const fn is_term(&self) -> bool {
        self.is_term
    }

    /// Creates one run of a job: a scoped call whose work runs unless its number is recorded as done (`ON-1`).
    ///
    /// [`Scope`] describes how to drive it. The server must store checkpoints: a cluster does, and a standalone server
    /// does once it is [restored](crate::server::Hub::restore).
    ///
    /// If the number is out of range or the lock is not exclusive, the outcome is [`ScopeOutcome::CheckFailed`], and
    /// nothing is sent.
    #[must_use]
    pub fn job(now: Instant, key: &str, options: &LockOptions, job: JobOptions) -> Self {
        let step = if !(1..=MAX_NUMBER).contains(&job.number) {
            Step::Finish(ScopeOutcome::CheckFailed(CallError::BadNumber))
        } else if !options.is_exclusive() {
            Step::Finish(ScopeOutcome::CheckFailed(CallError::NotExclusive))
        } else {
            Step::Acquire
        };
        Self { job: Some(Job::new(job)), step, ..Self::new(now, &[key], &options.clone().explain_timeout()) }
    }
}
