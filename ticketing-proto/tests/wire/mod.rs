//! Protocol encoding and decoding.

mod decoder;
mod extended;
mod handshake;
mod properties;
mod replies;
mod text;
mod variants;
mod vectors;
