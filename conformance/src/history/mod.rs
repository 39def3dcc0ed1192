//! A linearizability checker for acquires and releases. The suite's workloads and the project's own tests use it.
//!
//! [`check`] finds a linearization point within each operation such that the sequence is valid for locks that
//! end by release or expiry. General checkers search all orders, which takes exponential time, and typically
//! do not model expiry. Here the tokens order the grants of all keys, so one pass can assign each its
//! earliest possible point.

mod checker;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};

pub use self::checker::{Fault, Summary, Violation, check};

/// One client call, from invocation to completion.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Operation {
    /// The caller, used only in violation reports.
    pub client: u64,
    pub key: String,
    /// The call time in nanoseconds on the history's shared clock, read before any byte was sent.
    pub began: u64,
    /// The time at which the client learned the outcome or gave up.
    pub ended: u64,
    #[serde(flatten)]
    pub outcome: Outcome,
}

/// The result of an operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "outcome", rename_all = "snake_case")]
pub enum Outcome {
    /// An acquire was granted with a lease in seconds.
    Granted { lease: u64, token: u64 },
    /// The service reported that the key was held by others for the whole wait.
    TimedOut,
    /// An acquire definitely failed for another reason: it was rejected, or its deadline passed before it was
    /// sent.
    Refused,
    /// An acquire may have been granted at any time after its call.
    Indeterminate,
    /// A release ended the hold.
    Released { token: u64 },
    /// The hold had ended before the release. Do not use this for a retried release, whose first attempt may
    /// have ended the hold.
    NotHeld { token: u64 },
    /// A release may have ended the hold at any time after its call.
    Unconfirmed { token: u64 },
}
