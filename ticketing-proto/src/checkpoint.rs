//! Checkpoints: one durable number per key, with which a job runs once. See `conformance/CHECKPOINTS.md`.

use crate::id::Token;
use crate::label::Label;

/// The highest number and the highest time of a checkpoint: 2^53 − 1, which is exact in JSON (`CP-1`).
pub const MAX_NUMBER: u64 = (1 << 53) - 1;

/// A key's number, and the hold that last raised it (`CP-1`). The default has never been raised.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Checkpoint {
    /// The highest number that was recorded.
    pub number: u64,
    /// The token of the hold that recorded it, or `None` if it was imported or never raised.
    pub token: Option<Token>,
    /// When it was recorded by that holder's clock, in seconds since the Unix epoch, or 0 if unknown.
    pub time: u64,
    /// The label of that hold.
    pub label: Label,
}
