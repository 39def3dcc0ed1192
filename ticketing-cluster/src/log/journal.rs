//! What a log is kept in.

use std::io;
use std::ops::Range;

use crate::record::{Ballot, Place, Record};

/// Called once, with the outcome, when what was written is durable or has failed.
pub type Durable = Box<dyn FnOnce(io::Result<()>) + Send>;

/// Keeps the log and the vote of one node. What is written is read back as soon as the call has returned, and durable after
/// a [`sync`](Self::sync), in its order. After a failed write nothing is written any more.
pub trait Journal: Send + 'static {
    /// The last vote.
    fn ballot(&self) -> Option<Ballot>;

    /// The end of what was dropped at the front, and the last entry, or the former where nothing is behind it.
    fn ends(&self) -> (Option<Place>, Option<Place>);

    /// The entries of a range that are there, in their order, until they have some `at_most` bytes together, and one
    /// at least.
    fn read(&self, range: Range<u64>, at_most: usize) -> io::Result<Vec<Record>>;

    /// How many bytes the entries have, about.
    fn size(&self) -> u64;

    /// Returns how much has been written since the log was created. Every write increases it, including a truncation.
    /// The default suits a log without a [`Watermark`](super::Watermark).
    fn position(&self) -> u64 {
        0
    }

    /// Replaces the vote.
    fn save_ballot(&mut self, ballot: Ballot) -> io::Result<()>;

    /// Adds entries behind the last one.
    fn append(&mut self, records: Vec<Record>) -> io::Result<()>;

    /// Removes what is behind an entry, which is there. `None`: everything.
    fn cut_behind(&mut self, last: Option<Place>) -> io::Result<()>;

    /// Drops what comes before a place, and the entry there.
    fn drop_until(&mut self, place: Place) -> io::Result<()>;

    /// Makes all durable that was written. The call waits for no disk; the next one comes when this one has its outcome.
    fn sync(&mut self, durable: Durable) -> io::Result<()>;
}
