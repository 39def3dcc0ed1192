//! The records of a history beyond plain acquires and releases. Each line has an `event` field.
//!
//! ```text
//! {"event":"call","id":7,"client":3,"keys":["k"],"began":1200,"ended":9000,"wait":5,"lease":4,"result":"ok","work":{"token":17,"from":1900,"until":8100,"has_succeeded":true}}
//! {"event":"pause","client":3,"began":2000,"ended":7000}
//! ```
//!
//! Times are nanoseconds on one clock, and waits and leases are seconds. Record only the kinds that your service has.

use serde::{Deserialize, Serialize};

/// A record of a history.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case", deny_unknown_fields)]
pub enum Event {
    Call(Call),
    Pause(Pause),
    View(View),
    Listing(Listing),
    RejectedWrite(RejectedWrite),
    Break(Break),
    Promise(Promise),
    SlowLink(SlowLink),
    /// An injected fault. It appears in pictures, and excuses nothing.
    Fault {
        name: String,
        began: u64,
        ended: u64,
    },
}

/// A call that acquires a lock, renews it during some work, and releases it.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Call {
    /// Unique in the history. The call uses it as its label.
    pub id: u64,
    pub client: u64,
    pub keys: Vec<String>,
    #[serde(default = "exclusive")]
    pub limit: u16,
    pub began: u64,
    pub ended: u64,
    pub wait: f64,
    pub lease: f64,
    pub result: CallResult,
    pub work: Option<Work>,
    pub job: Option<Job>,
    /// When the caller cancelled the call, or would have if it had lasted.
    pub cancelled: Option<u64>,
    /// The message of an [`Error`](CallResult::Error).
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub error: String,
}

const fn exclusive() -> u16 {
    1
}

/// What a call told its caller.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CallResult {
    /// The work succeeded under the lock. A job's number is recorded.
    Ok,
    /// The work failed by itself.
    Failed,
    /// The lock was lost, or the work was told to stop because it might be.
    Lost,
    /// A definite failure: nothing is held, and the request is never granted later.
    Refused,
    /// A grant came too late for the work, and is being released.
    Late,
    Indeterminate,
    Cancelled,
    /// The client was killed first.
    Killed,
    AlreadyDone,
    /// A job ran, and may be recorded.
    Unrecorded,
    /// An at-most-once job did not run, and may be recorded.
    NotRun,
    /// Anything that no guarantee allows.
    Error,
}

/// The time for which a call's work relied on a hold. Both times are read by the work itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Work {
    pub token: u64,
    #[serde(default)]
    pub slot: u16,
    pub from: u64,
    /// The end of the work, or its last sign of life if it was killed.
    pub until: u64,
    /// Whether the work ran to its end and reported success.
    pub has_succeeded: bool,
}

/// The number that a call runs once.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Job {
    pub number: u64,
    #[serde(default)]
    pub at_most_once: bool,
}

/// A time in which a client's process did not run, as it noticed itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Pause {
    pub client: u64,
    pub began: u64,
    pub ended: u64,
}

/// The holders of a key, at some time between the start of a watch and the arrival of this state.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct View {
    /// The views of one watch have the same id.
    pub watch: u64,
    pub client: u64,
    pub key: String,
    pub began: u64,
    pub ended: u64,
    pub holders: Vec<Holder>,
}

/// A hold in a [`View`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Holder {
    pub token: u64,
    pub slot: u16,
    pub limit: u16,
    /// The id of the call in the hold's label.
    pub call: u64,
}

/// An operator read the number of a job.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Listing {
    pub key: String,
    pub number: u64,
    pub began: u64,
    pub ended: u64,
}

/// A resource rejected a write of a call, because it had seen a higher token.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RejectedWrite {
    pub call: u64,
    pub at: u64,
}

/// An operator may have ended a hold.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Break {
    pub token: u64,
    pub began: u64,
    /// When the service confirmed it, if it did.
    pub ended: Option<u64>,
}

/// A period in which the faults leave a client entitled to more than safety.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub struct Promise {
    /// `None` stands for all clients together.
    pub client: Option<u64>,
    pub began: u64,
    pub ended: u64,
    #[serde(flatten)]
    pub terms: Terms,
}

/// What a [`Promise`] entitles to.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
#[serde(tag = "of", rename_all = "snake_case", deny_unknown_fields)]
pub enum Terms {
    /// Some work starts at least once in this many seconds.
    Grants { within: f64 },
    /// No hold with at least this lease is lost.
    Renewal { min_lease: f64 },
    /// Waiters are served in arrival order.
    // A unit variant would accept unknown fields.
    Order {},
    /// A call with at least this wait gets a key that no other call uses.
    FreeKeys { min_wait: f64 },
    /// A call gets a grant or ends at most this many seconds after its wait, and work ends as soon after a cancellation.
    Answers { within: f64 },
    /// A hold is gone this many seconds after its call has returned, and a broken hold is no success.
    Release { within: f64 },
}

/// A period in which a node's link is slow, so that a leader may have to resign before grants resume.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct SlowLink {
    pub began: u64,
    pub ended: u64,
    /// A gap between grants that overlaps the period may last this many seconds, even if [`Terms::Grants`] has fewer.
    pub grants_within: f64,
}

impl Event {
    /// Returns the start and the end.
    #[must_use]
    pub fn span(&self) -> (u64, u64) {
        match *self {
            Self::Call(Call { began, ended, .. })
            | Self::Pause(Pause { began, ended, .. })
            | Self::View(View { began, ended, .. })
            | Self::Listing(Listing { began, ended, .. })
            | Self::Promise(Promise { began, ended, .. })
            | Self::SlowLink(SlowLink { began, ended, .. })
            | Self::Fault { began, ended, .. } => (began, ended),
            Self::RejectedWrite(RejectedWrite { at, .. }) => (at, at),
            Self::Break(Break { began, ended, .. }) => (began, ended.unwrap_or(began)),
        }
    }
}
