//! The rules that Ticketing's own adapters add to a [`Broker`](super::Broker). They are not a stable API.
//!
//! An adapter supplies the threads, wakers and mutexes. [`Holds`] decides what a ticket and its guards show, and for how
//! long the hold is renewed. A [`Standby`] renews through a second broker while the first one is late or closed.

mod campaign;
mod hold;
mod holds;
mod probes;
mod standby;

pub use campaign::{Retry, RetryWarning};
pub use hold::{Ending, Hold, KeySet, Notice};
pub use holds::{HoldEvent, HoldWarning, Holds};
pub use standby::Standby;

pub use super::event::TicketId;
pub use super::state::CLOSE_TIMEOUT;
