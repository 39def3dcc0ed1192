//! TLS for clients and servers (`TR-2`). It runs inside the state machines, so adapters only move opaque
//! bytes.
//!
//! Build a [`ServerTls`] or [`ClientTls`] from certificates or from a rustls configuration. Without the `tls`
//! feature both types exist but cannot be constructed, so enabling the feature breaks no code. Plaintext
//! connections pay no allocation or copy for TLS support.
//!
//! The feature enables the `ring` provider of rustls. A program that also has rustls with its default features must
//! call `rustls::crypto::aws_lc_rs::default_provider().install_default()` first, or its own `ClientConfig::builder()`
//! panics.
//!
//! # Delivery
//!
//! - Frames are encrypted as late as possible: when the transport has accepted all earlier ciphertext, and on
//!   a client only after the challenge. From then on a request counts as possibly sent (`CA-3`), and a reply
//!   is not withdrawn at end of stream (`TR-10`).
//! - A reply is delivered when the last byte of its TLS record is written (`OP-7`). A partial record cannot
//!   be decrypted, so its grants are revoked on close.
//! - End of stream is treated the same with or without `close_notify` (`TR-12`). Each side sends one before
//!   shutting down writing, except a client closing an overdue connection (`CA-5`).
//! - On failure, the connection sends an alert, encrypts nothing further, and reports a [`TlsError`].
//!
//! A server decrypts in [`Connection::open`](crate::server::Connection::open) and encrypts in
//! `poll_transmit`, so cryptography does not need the hub's mutex. An idle connection uses 8.6 KiB, almost
//! all of it in rustls.
//!
//! # Time and randomness
//!
//! Certificates are validated against the configuration's `rustls::time_provider::TimeProvider`. Use
//! `DefaultTimeProvider` for the system clock. Key randomness is the only input that is not injected: ring
//! reads it from the OS.
//!
//! # Versions and resumption
//!
//! TLS 1.3 is preferred. TLS 1.2 is available for older peers, such as Windows before Server 2022. It cannot
//! update its keys, so such a connection closes after 2^24 records, and frames that rustls then discards
//! count as unsent.
//!
//! The server caches 4096 sessions and issues single-use tickets. It avoids stateless tickets because rustls
//! rotates their keys on the system clock. A new certificate starts with an empty cache, so no client can
//! resume past it.

mod cause;
mod channel;
mod error;
mod normalize;

#[cfg(feature = "tls")]
mod client;
#[cfg(feature = "tls")]
mod ec_key;
#[cfg(feature = "tls")]
#[doc(hidden)]
pub mod pem;
#[cfg(feature = "tls")]
mod provider;
#[cfg(feature = "tls")]
mod server;
#[cfg(feature = "tls")]
mod stage;

#[cfg(not(feature = "tls"))]
mod absent;

pub use cause::CertificateCause;
pub(crate) use channel::Channel;
pub use error::{PemFault, PemInput, SUPPORTED_AUTHORITY, TlsConfigError, TlsError};
pub use normalize::normalize_pem;

#[cfg(feature = "tls")]
pub use client::{ClientTls, Roots};
#[cfg(feature = "tls")]
pub use provider::crypto_provider;
#[cfg(feature = "tls")]
pub use rustls;
#[cfg(feature = "tls")]
pub use server::ServerTls;
#[cfg(feature = "tls")]
use stage::Stage;

#[cfg(not(feature = "tls"))]
use absent::Stage;
#[cfg(not(feature = "tls"))]
pub use absent::{ClientTls, ServerTls};

use alloc::borrow::Cow;

/// The result of decrypting input.
#[derive(Default)]
pub(crate) struct Opening<'a> {
    pub(crate) plain: Cow<'a, [u8]>,
    /// Set if the stream ends after `plain`.
    pub(crate) end: Option<End>,
}

/// The reason a TLS stream ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[cfg_attr(not(feature = "tls"), expect(dead_code, reason = "only constructed with the `tls` feature"))]
pub(crate) enum End {
    /// The peer sent `close_notify`.
    Closed,
    Failed(TlsError),
}
