//! The requests of a workload, and the records of its history.

use std::fmt;
use std::sync::Arc;
use std::time::Instant;

use crate::transcript::readable;
use crate::wire::extended::KeyState;

/// The attempt of a shared copy (`XA-2`).
pub(crate) const SHARED_COPY: u16 = u16::MAX;

/// What all copies of an acquire have in common. Every later request about its hold refers to it.
#[derive(Clone, Debug)]
pub(crate) struct Claim {
    /// Unique in the workload.
    pub(super) id: u64,
    pub(super) request_id: [u8; 16],
    pub(super) keys: Vec<Vec<u8>>,
    pub(super) limit: u16,
    pub(super) lease: u8,
    /// Unique in the workload, but empty in the base protocol.
    pub(super) label: Vec<u8>,
}

impl Claim {
    pub(crate) fn acquire(self: &Arc<Self>, wait: u8) -> Request {
        self.request(Action::Acquire { wait, attempt: 0 })
    }

    /// Returns a later copy of the acquire, which does not wait.
    pub(crate) fn copy(self: &Arc<Self>, attempt: u16) -> Request {
        self.request(Action::Acquire { wait: 0, attempt })
    }

    pub(crate) fn cancel(self: &Arc<Self>) -> Request {
        self.request(Action::Cancel)
    }

    /// Returns a query for the first key.
    pub(crate) fn query(self: &Arc<Self>) -> Request {
        self.request(Action::Query)
    }

    pub(super) fn request(self: &Arc<Self>, action: Action) -> Request {
        Request { claim: Arc::clone(self), action }
    }

    pub(super) fn is_extended(&self) -> bool {
        !self.label.is_empty()
    }
}

/// A granted acquire.
#[derive(Clone, Debug)]
pub(crate) struct Ticket {
    pub(crate) claim: Arc<Claim>,
    pub(crate) token: u64,
}

impl Ticket {
    pub(crate) fn release(&self) -> Request {
        self.claim.request(Action::Release { token: self.token })
    }

    pub(crate) fn renew(&self, lease: u8) -> Request {
        self.claim.request(Action::Renew { token: self.token, lease })
    }

    pub(crate) fn advance(&self, number: u64) -> Request {
        self.claim.request(Action::Advance { token: self.token, number })
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Request {
    pub(super) claim: Arc<Claim>,
    pub(super) action: Action,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Action {
    Acquire { wait: u8, attempt: u16 },
    Release { token: u64 },
    Renew { token: u64, lease: u8 },
    Advance { token: u64, number: u64 },
    Cancel,
    Query,
}

impl Action {
    /// Returns the token that the request names.
    pub(super) const fn token(self) -> Option<u64> {
        match self {
            Self::Release { token } | Self::Renew { token, .. } | Self::Advance { token, .. } => Some(token),
            Self::Acquire { .. } | Self::Cancel | Self::Query => None,
        }
    }
}

/// The outcome of a request, in either protocol.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Answer {
    Granted {
        token: u64,
        slot: u16,
        queued_ms: u32,
    },
    TimedOut,
    Busy,
    Finished,
    /// A release, renewal or cancel took effect.
    Confirmed,
    NotHeld,
    Checkpoint {
        number: u64,
        token: u64,
        time: u64,
        label: Vec<u8>,
    },
    Holders(KeyState),
    /// The request was not executed, for this reason.
    Rejected(String),
    /// The request was not executed, because the node does not serve (`RD-1`, `XF-2`).
    NotServed(String),
    /// The request may take effect at any later time.
    Unknown(&'static str),
}

impl Answer {
    /// Returns whether a serving node decided the request.
    pub(crate) const fn is_decided(&self) -> bool {
        !matches!(self, Self::NotServed(_) | Self::Unknown(_))
    }
}

/// A request and its outcome.
#[derive(Clone, Debug)]
pub(crate) struct Record {
    pub(super) client: u64,
    pub(super) claim: Arc<Claim>,
    pub(super) action: Action,
    /// Read before the first byte was sent.
    pub(super) began: Instant,
    /// When the server confirmed that it had processed a waiting acquire.
    pub(super) queued: Option<Instant>,
    pub(super) ended: Instant,
    pub(crate) answer: Answer,
}

impl Record {
    pub(crate) fn ticket(&self) -> Option<Ticket> {
        let Answer::Granted { token, .. } = self.answer else { return None };
        Some(Ticket { claim: Arc::clone(&self.claim), token })
    }
}

impl fmt::Display for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Claim { id, keys, limit, lease, .. } = &*self.claim;
        let keys = keys.iter().map(|key| readable(key)).collect::<Vec<_>>().join(" and ");
        match self.action {
            Action::Acquire { wait, attempt } => {
                write!(f, "acquire #{id} of {keys}, wait {wait} s, lease {lease} s")?;
                if self.claim.is_extended() {
                    write!(f, ", limit {limit}, attempt {attempt}")?;
                }
            }
            Action::Release { token } => write!(f, "release of {keys}, token {token}")?,
            Action::Renew { token, lease } => write!(f, "renewal of {keys}, token {token}, lease {lease} s")?,
            Action::Advance { token, number } => write!(f, "advance of {keys} to {number}, token {token}")?,
            Action::Cancel => write!(f, "cancel of acquire #{id}")?,
            Action::Query => write!(f, "query of {keys}")?,
        }
        write!(f, ": {}", self.answer)
    }
}

impl fmt::Display for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Granted { token, slot: 0, .. } => write!(f, "granted, token {token}"),
            Self::Granted { token, slot, .. } => write!(f, "granted, token {token}, slot {slot}"),
            Self::TimedOut => f.write_str("timed out"),
            Self::Busy => f.write_str("busy"),
            Self::Finished => f.write_str("finished"),
            Self::Confirmed => f.write_str("confirmed"),
            Self::NotHeld => f.write_str("not held"),
            Self::Checkpoint { number, token, time, label } => {
                write!(f, "number {number}, token {token}, time {time}, label {}", readable(label))
            }
            Self::Holders(state) => {
                write!(f, "{} holds", state.holds)?;
                state.holders.iter().try_for_each(|holder| {
                    let label = readable(&holder.label);
                    write!(
                        f,
                        "; token {}, slot {}, limit {}, {label}",
                        holder.token, holder.slot, holder.limit
                    )
                })
            }
            Self::Rejected(reason) | Self::NotServed(reason) => f.write_str(reason),
            Self::Unknown(cause) => f.write_str(cause),
        }
    }
}
