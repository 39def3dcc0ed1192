//! The client's side: every request under way, and all connections, in one machine ([`Broker`]).
//!
//! # The loop
//!
//! 1. Give one input: bytes ([`handle_data`](Broker::handle_data)), an end of stream, a connection made or lost,
//!    a call of the application, or the time ([`handle_timeout`](Broker::handle_timeout)). Where bytes and a
//!    deadline are due together, give the bytes first.
//! 2. Take all events ([`poll_event`](Broker::poll_event)) and act on them. A new broker has some already. What is made
//!    of a [`Connect`](Event::Connect) after its [`Disconnect`](Event::Disconnect) is to be closed: the broker does not
//!    ask for that again.
//! 3. For each connection: take bytes ([`poll_transmit`](Broker::poll_transmit)), write them, and say how many the
//!    transport took ([`handle_transmitted`](Broker::handle_transmitted)), 0 included. Again while it took all. A
//!    transport that completes writes later reports when it knows; meanwhile the other steps go on.
//! 4. Sleep until there is input or [`poll_timeout`](Broker::poll_timeout) has come.
//!
//! Time is an [`Instant`](crate::time::Instant) of a clock that goes on while the host sleeps (`CD-5`). A time that
//! goes back is taken for the latest one seen. No method panics on what a server sends.
//!
//! # Why there is no smaller piece
//!
//! One connection alone can't keep the client's promises: a late grant on a connection that is being closed is
//! released over another one, an unsent request moves, owners are distinct over all of them. So what handles one
//! connection is private to the broker.
mod acquire;
mod acquires;
mod broker;
mod codec;
mod config;
mod error;
mod event;
mod link;
mod links;
mod machines;
mod probe;
mod releases;
mod sender;
mod timers;

pub use acquire::Grant;
pub use broker::Broker;
pub use config::{AcquireOptions, BrokerConfig, ConfigError, DEFAULT_MAX_IN_FLIGHT, MAX_RESPONSE_GRACE};
pub use error::{AcquireError, Failure, ProtocolError, ReleaseError, Released, Unreached};
pub use event::{AcquireId, Event, ReleaseId, Stats};
pub use releases::MAX_COMPENSATIONS;
