//! Implements openraft's log storage on top of a [`Journal`].

mod disk;
mod format;
#[cfg(fuzzing)]
pub(crate) mod fuzzing;
mod journal;
mod memory;
mod recovery;
mod sync;
#[cfg(test)]
pub(crate) mod tests;
mod watermark;

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{LogState, RaftLogReader};
use ticketing_proto::histogram::Histogram;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::mpsc;
use tokio::task::block_in_place;
use tokio::time::Instant;

pub(crate) use self::disk::Disk;
pub(crate) use self::format::LogHeader;
pub use self::journal::{Durable, Journal};
pub(crate) use self::memory::Memory;
pub(crate) use self::recovery::{Scan, segments};
use self::sync::Syncs;
pub use self::watermark::Watermark;
pub(crate) use self::watermark::{LOST, Mark, WatermarkFile, is_copy};
use crate::raft_types::{RaftEntry, RaftLogId, RaftVote, TypeConfig, to_raft_entry};
use crate::record::{Place, Record};

/// The approximate number of bytes read at a time for replication.
const MAX_READ: usize = 1 << 20;

/// A shared handle to a journal. Its calls are short unless the disk hangs.
#[derive(Clone)]
pub(crate) struct Log {
    journal: Arc<Mutex<dyn Journal>>,
    syncs: Arc<Mutex<Syncs>>,
    watermark: Option<Arc<dyn Watermark>>,
    /// The journal's size in bytes when it was last read.
    len: Arc<AtomicU64>,
    /// The latency from appending entries until they are durable.
    writes: Arc<Mutex<Histogram>>,
    /// Set only for openraft's test suite, which reads purged ranges.
    pub(crate) allows_gaps: bool,
    /// Declared last, so that [`Closed`] resolves only after the journal is dropped.
    _open: mpsc::Sender<!>,
}

/// Signals that every handle to a log has been dropped.
pub(crate) struct Closed(mpsc::Receiver<!>);

impl Closed {
    pub(crate) async fn wait(mut self) {
        self.0.recv().await;
    }
}

impl Log {
    pub(crate) fn new(journal: impl Journal, watermark: Option<Arc<dyn Watermark>>) -> (Self, Closed) {
        let (open, closed) = mpsc::channel(1);
        let journal = Arc::new(Mutex::new(journal));
        let (syncs, len, writes) = Default::default();
        (Self { journal, syncs, watermark, len, writes, allows_gaps: false, _open: open }, Closed(closed))
    }

    /// Returns the log's size in bytes and its write latencies.
    pub(crate) fn usage(&self) -> (u64, Histogram) {
        // Do not wait for the lock: status queries must work while the disk hangs.
        if let Ok(journal) = self.journal.try_lock() {
            self.len.store(journal.size(), Ordering::Relaxed);
        }
        let writes = self.writes.lock().expect("not poisoned").clone();
        (self.len.load(Ordering::Relaxed), writes)
    }

    fn journal(&self) -> MutexGuard<'_, dyn Journal + 'static> {
        match self.journal.try_lock() {
            Ok(journal) => journal,
            Err(_) => run_blocking(|| self.journal.lock().expect("no journal panics")),
        }
    }

    /// Returns the first entries of `range`. Fails if they were purged and later ones remain.
    fn read(&self, range: Range<u64>, at_most: usize) -> io::Result<Vec<RaftEntry>> {
        let journal = self.journal();
        let start = range.start;
        let records = self.run_io(|| journal.read(range, at_most))?;
        drop(journal);
        if !self.allows_gaps && records.first().is_some_and(|first| first.place.index != start) {
            return Err(io::Error::other(format!("entry {start} was purged")));
        }
        records.into_iter().map(|record| to_raft_entry(record).map_err(io::Error::other)).collect()
    }
}

/// Runs work that may block on a hung disk. The thread's other tasks move to another thread, so they can
/// still notice a loss of leadership. On a single-threaded runtime they block too.
fn run_blocking<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => block_in_place(work),
        _ => work(),
    }
}

impl RaftLogReader<TypeConfig> for Log {
    async fn try_get_log_entries<R>(&mut self, range: R) -> io::Result<Vec<RaftEntry>>
    where
        R: RangeBounds<u64> + Clone + Debug + Send,
    {
        let start = match range.start_bound() {
            Bound::Included(&start) => start,
            Bound::Excluded(&before) => before + 1,
            Bound::Unbounded => self.journal().ends().0.map_or(0, |purged| purged.index + 1),
        };
        let end = match range.end_bound() {
            Bound::Included(&last) => last + 1,
            Bound::Excluded(&end) => end,
            Bound::Unbounded => u64::MAX,
        };
        self.read(start..end, usize::MAX)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<RaftEntry>> {
        self.read(start..end, MAX_READ)
    }

    async fn read_vote(&mut self) -> io::Result<Option<RaftVote>> {
        Ok(self.journal().ballot().map(Into::into))
    }
}

impl RaftLogStorage<TypeConfig> for Log {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let (dropped, last) = self.journal().ends();
        Ok(LogState { last_purged_log_id: dropped.map(Into::into), last_log_id: last.map(Into::into) })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &RaftVote) -> io::Result<()> {
        self.write_through(|journal| journal.save_ballot((*vote).into())).await
    }

    async fn append<I>(&mut self, entries: I, flushed: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = RaftEntry> + Send,
        I::IntoIter: Send,
    {
        let records: Vec<Record> = entries.into_iter().map(Into::into).collect();
        let started = Instant::now();
        let writes = Arc::clone(&self.writes);
        let durable = move |outcome| {
            let nanos = u64::try_from(started.elapsed().as_nanos()).unwrap_or(u64::MAX);
            writes.lock().expect("not poisoned").record(nanos);
            flushed.io_completed(outcome);
        };
        self.write(|journal| journal.append(records), Box::new(durable))
    }

    async fn truncate_after(&mut self, last: Option<RaftLogId>) -> io::Result<()> {
        // openraft assumes that the truncation is durable. If a crash undid it, the old entries after a new
        // snapshot would look like corruption.
        self.write_through(|journal| journal.cut_behind(last.map(Place::from))).await
    }

    async fn purge(&mut self, until: RaftLogId) -> io::Result<()> {
        self.write(|journal| journal.drop_until(until.into()), Box::new(drop))
    }
}
