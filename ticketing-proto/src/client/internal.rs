//! The rules that Ticketing's own adapters add to a [`Broker`](super::Broker). They are not a stable API.
//!
//! An adapter supplies the threads, wakers and mutexes. [`HoldTracker`] decides what a ticket and its guards show, and
//! for how long the hold is renewed. A [`Standby`] renews through a second broker while the first one is late or closed.

mod campaign;
mod hold_tracker;
mod late_releases;
mod runtime_lag;
mod standby;
mod tracked_hold;

pub use campaign::{Retry, RetryWarning};
pub use hold_tracker::{HoldEvent, HoldTracker, HoldWarning, TicketEnd};
pub use late_releases::LateReleases;
pub use standby::Standby;
pub use tracked_hold::{Ending, KeySet, Notice, TrackedHold};

pub use super::event::TicketId;
pub use super::releases::RELEASE_TIMEOUT;
pub use super::state::CLOSE_TIMEOUT;
