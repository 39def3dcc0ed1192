//! The storage interface for the Raft log.

use std::io;
use std::ops::Range;

use crate::record::{Ballot, Place, Record};

/// A callback that receives the result of a sync.
pub type Durable = Box<dyn FnOnce(io::Result<()>) + Send>;

/// Stores one node's log and vote.
///
/// A write is visible to reads as soon as it returns. Writes become durable in order, after a
/// [`sync`](Self::sync). Nothing more is written after a failed write.
pub trait Journal: Send + 'static {
    /// Returns the last saved vote.
    fn ballot(&self) -> Option<Ballot>;

    /// Returns the last purged entry and the last entry. The two are equal if no entry follows the purged
    /// ones.
    fn ends(&self) -> (Option<Place>, Option<Place>);

    /// Returns the stored entries in `range`, in order. Stops after about `at_most` bytes, but returns at
    /// least one entry if there is any.
    fn read(&self, range: Range<u64>, at_most: usize) -> io::Result<Vec<Record>>;

    /// Returns the approximate size of the entries in bytes.
    fn size(&self) -> u64;

    /// Returns how much has been written since the log was created. Every write increases it, including a
    /// truncation. The default suits a log without a [`Watermark`](super::Watermark).
    fn position(&self) -> u64 {
        0
    }

    /// Replaces the vote.
    fn save_ballot(&mut self, ballot: Ballot) -> io::Result<()>;

    /// Appends entries to the log.
    fn append(&mut self, records: Vec<Record>) -> io::Result<()>;

    /// Removes all entries after `last`, which must exist. `None` removes every entry.
    fn cut_behind(&mut self, last: Option<Place>) -> io::Result<()>;

    /// Purges all entries up to and including `place`.
    fn drop_until(&mut self, place: Place) -> io::Result<()>;

    /// Starts to make all earlier writes durable, without blocking. It is not called again until `durable`
    /// has run.
    fn sync(&mut self, durable: Durable) -> io::Result<()>;
}
