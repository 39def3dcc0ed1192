//! Protocol encoding and decoding.

mod decoder;
mod extended;
#[path = "../support/frames.rs"]
mod frames;
mod handshake;
#[expect(dead_code, reason = "shared with other test binaries")]
#[path = "../support/extended.rs"]
mod messages;
mod properties;
mod replies;
#[path = "../support/vectors.rs"]
mod text;
mod variants;
mod vectors;
