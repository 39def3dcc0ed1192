//! Protocol encoding: framing (`FR`), fields (`FI`), errors (`ER`) and authentication (`AU`).
//!
//! [`Decoder`] splits a stream into frames. [`Request`] and [`Reply`] parse frames without copying, and
//! encode messages into a buffer. See the [crate docs](crate#fuzzing) for how to fuzz the parser.
//!
//! This module implements the text protocol, [`auth`] its handshake, and [`extended`] its extension.
#![warn(clippy::indexing_slicing, clippy::unwrap_used, clippy::arithmetic_side_effects)]

pub mod auth;
pub mod extended;
mod frame;
mod prefixed;
mod reason;
mod reply;
mod request;
#[doc(hidden)]
pub mod t2;
#[doc(hidden)]
pub mod v3;

pub use frame::{DecodeError, Decoder, Direction, Frame, FromClient, FromServer};
pub use reason::Reason;
pub use reply::{MalformedReply, Reply, is_address};
pub(crate) use reply::{acquired, busy, not_held, released, timed_out};
pub use request::{Acquire, Release, Request, RequestError};
