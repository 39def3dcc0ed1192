//! The extended protocol: resumable acquires, renewal, labels and key sets. See `conformance/EXTENSION.md`.
//!
//! A server marks its nonce with [`offer`]. A client reads the mark with [`offered`] and appends its choice
//! to the response with [`encode_selection`]. After that, a [`Decoder`] splits each direction into frames,
//! which [`Request`] and [`Reply`] parse.
//!
//! [`Features::SHARING`] adds the frames of `conformance/SHARING.md`, [`Features::CHECKPOINTS`] those of
//! `conformance/CHECKPOINTS.md`, and [`Features::JOBS`] those of `conformance/JOBS.md`.

mod frame;
mod holders;
mod job;
mod negotiation;
mod reason;
mod reply;
mod request;

pub use frame::{Decoder, Frame, MAX_BODY_LEN, Malformed};
pub use holders::{EncodedBlocker, EncodedKeyState, MAX_LISTED_HOLDERS, encode_blocked, encode_holders};
pub use job::{EncodedJob, encode_job};
pub use negotiation::{Features, encode_selection, offer, offered, split_selection};
pub use reason::Reason;
pub use reply::{Cancelled, Reply};
pub use request::{Acquire, Refused, Request};
pub(crate) use request::{Invalid, parse_release};
