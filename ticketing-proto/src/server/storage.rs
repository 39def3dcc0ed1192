//! The values that a standalone server exchanges with its storage (`FI-8`, `CP-3`).

mod schedule;
mod snapshot;

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::fmt;
use core::time::Duration;

use crate::id::Token;
use crate::lock::{Checkpoints, Holds};

pub(super) use schedule::Storage;

/// What a server's storage contains when the server starts. See [`Hub::restore`](super::Hub::restore).
#[non_exhaustive]
pub enum Stored<'a> {
    /// Nothing was ever stored, because this is the first start. Never use it for data that cannot be read.
    Nothing,
    /// The [bytes](Store::bytes) that were stored last.
    Snapshot(&'a [u8]),
    /// For `ticketing-host`, whose storage keeps each part in its own format. The configuration's tokens are
    /// already reserved, which has also invalidated the stored `holds` for later runs.
    #[doc(hidden)]
    Parts {
        /// Whether the storage can reserve more tokens.
        reserves_tokens: bool,
        /// The longest lease, if the storage keeps it.
        leases: Option<Duration>,
        /// The holds of a clean shutdown.
        holds: Option<Box<Holds>>,
        /// The checkpoints, if the storage keeps them.
        checkpoints: Option<Checkpoints>,
    },
}

/// A write that [`Hub::poll_store`](super::Hub::poll_store) requests. Return it to
/// [`Hub::handle_stored`](super::Hub::handle_stored) when it has finished.
#[must_use = "the server waits until this is passed to `Hub::handle_stored`"]
#[non_exhaustive]
pub enum Store {
    /// Replace the stored data with [`bytes`](Self::bytes).
    #[non_exhaustive]
    Snapshot {
        /// The server's whole persistent state.
        bytes: Vec<u8>,
    },
    /// For [`Stored::Parts`]: reserve the next block of tokens.
    #[doc(hidden)]
    #[non_exhaustive]
    Tokens {},
    /// For [`Stored::Parts`]: replace the longest lease.
    #[doc(hidden)]
    #[non_exhaustive]
    Leases { longest: Duration },
    /// For [`Stored::Parts`]: append records for [`Checkpoints::apply`]. This may overlap one of the other writes.
    #[doc(hidden)]
    #[non_exhaustive]
    Checkpoints { records: Vec<u8> },
}

/// How a [`Store`] ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum StoreResult {
    /// The bytes have replaced the previous ones, and survive a power failure.
    Durable,
    /// The write failed. The storage has either the previous bytes or the new ones.
    Failed,
    /// [`Store::Tokens`] has durably reserved the tokens up to this one.
    #[doc(hidden)]
    Reserved(Token),
    /// [`Store::Leases`] failed, and this lease is known to be durable.
    #[doc(hidden)]
    FailedWith(Duration),
}

impl Store {
    /// Returns the bytes to store. They have a checksum, and every later release can read them.
    ///
    /// They can contain request ids, which are secrets (`XA-1`), so keep them private.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        match self {
            Self::Snapshot { bytes } | Self::Checkpoints { records: bytes } => bytes,
            Self::Tokens {} | Self::Leases { .. } => &[],
        }
    }
}

impl fmt::Debug for Stored<'_> {
    /// Omits the contents, which include secrets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nothing => f.write_str("Nothing"),
            Self::Snapshot(bytes) => f.debug_struct("Snapshot").field("len", &bytes.len()).finish(),
            Self::Parts { leases, .. } => {
                f.debug_struct("Parts").field("leases", leases).finish_non_exhaustive()
            }
        }
    }
}

impl fmt::Debug for Store {
    /// Omits the bytes, which include secrets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store").field("len", &self.bytes().len()).finish_non_exhaustive()
    }
}
