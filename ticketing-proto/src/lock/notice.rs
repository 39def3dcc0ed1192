//! Lock events, for logging.

use core::time::Duration;

use crate::id::{ConnectionId, Token};
use crate::key::Key;
use crate::label::Label;
use crate::limits::LeaseSecs;

/// A lock event, with its key and origin.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Notice {
    /// The lock's key.
    pub key: Key,
    /// The connection whose request caused the event, or `None` if a timer did.
    pub connection: Option<ConnectionId>,
    /// The event.
    pub event: Event,
    /// The client's label, which may be empty.
    pub label: Label,
}

/// The kind of event in a [`Notice`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Event {
    /// An acquire joined the queue.
    Queued {
        /// The maximum wait, or `None` if unlimited.
        wait: Option<Duration>,
    },
    /// The lock was granted.
    Granted {
        /// The hold's fencing token.
        token: Token,
        /// The granted lease.
        lease: LeaseSecs,
        /// The time spent waiting.
        waited: Duration,
    },
    /// An acquire timed out.
    TimedOut {
        /// The time spent waiting.
        waited: Duration,
    },
    /// A retry replaced a queued acquire.
    TakenOver {
        /// The time spent waiting.
        waited: Duration,
    },
    /// An acquire was rejected for lack of capacity or tokens.
    Busy,
    /// The lock was released.
    Released {
        /// The hold's fencing token.
        token: u64,
        /// How long the lock was held.
        held: Duration,
    },
    /// A release matched no hold.
    NotHeld {
        /// The token from the request.
        token: u64,
    },
    /// A lease expired.
    Expired {
        /// The hold's fencing token.
        token: Token,
        /// How long the lock was held.
        held: Duration,
    },
    /// A hold was renewed, or found by a resumed acquire.
    Renewed {
        /// The hold's fencing token.
        token: Token,
        /// The requested lease.
        lease: LeaseSecs,
    },
    /// A queued acquire was cancelled.
    Cancelled {
        /// The time spent waiting.
        waited: Duration,
    },
}
