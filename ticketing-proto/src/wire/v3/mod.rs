//! The server side of the binary V3 protocol: HMAC authentication, then length-prefixed frames with request
//! IDs. See `conformance/WIRES.md`.

mod auth;
mod frame;
mod reply;
mod request;

pub(crate) use auth::REJECTION;
pub use auth::{Greeting, PROOF_LEN, Place, WELCOME};
pub use frame::{Decoder, Frame, Malformed};
pub use reply::{ErrorCode, Reply};
pub use request::{Acquire, Refused, Release, Request};

/// The maximum frame length in bytes: a release of 16 keys of 128 bytes each.
pub const MAX_FRAME_LEN: usize = 2084;
/// The node index for an unknown leader or a standalone server.
pub(crate) const NO_SLOT: u8 = 255;
