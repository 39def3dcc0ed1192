//! Decides whether a campaign for leadership continues after a term.

use core::time::Duration;

use crate::client::{Loss, ScopeOutcome};

/// The pause after an acquire has failed.
const PAUSE: Duration = Duration::from_secs(1);

/// How a candidate queues again.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Retry {
    /// The time before the next acquire.
    pub pause: Duration,
    /// `None` if the outcome is routine.
    pub warning: Option<RetryWarning>,
}

/// The kind of a campaign's warning. Each has its own rate limit, so that frequent retries hide no lost term.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RetryWarning {
    /// An acquire failed, or a term reached its maximum hold.
    Retry,
    /// The leader was deposed.
    LostTerm,
}

impl Retry {
    /// Returns `None` if a term with this `outcome` ends the campaign.
    #[must_use]
    pub fn after(outcome: &ScopeOutcome) -> Option<Self> {
        let (pause, warning) = match outcome {
            // Another leader has outlasted the longest wait.
            ScopeOutcome::NotAcquired(error) if error.is_timeout() && error.unreached().is_none() => {
                (PAUSE, None)
            }
            ScopeOutcome::NotAcquired(error) if error.is_transient() => (PAUSE, Some(RetryWarning::Retry)),
            ScopeOutcome::Lost(Loss::MaxHold) => (Duration::ZERO, Some(RetryWarning::Retry)),
            ScopeOutcome::Lost(Loss::Expired | Loss::NotHeld) => {
                (Duration::ZERO, Some(RetryWarning::LostTerm))
            }
            _ => return None,
        };
        Some(Self { pause, warning })
    }
}
