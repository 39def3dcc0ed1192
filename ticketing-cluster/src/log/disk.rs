//! A log on disk (`CL-14`).

use std::io::{self, ErrorKind};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use raft_log::api::raft_log_writer::RaftLogWriter as _;
use raft_log::chunked_wal::{ChunkedWal, WalLock};
use raft_log::codeq::Span as _;
use raft_log::{Config, RaftLog, RaftWalTypes, Segment};
use ticketing_host::server::memory;

use super::format::{LogHeader, LogTypes, OnDurable};
use super::journal::{Durable, Journal};
use crate::files::{at, check_links, inherit_owners};
use crate::record::{Ballot, Change, Content, Place, Record, check_level};

/// The size of a log segment in bytes. The open segment is also cached in memory.
const SEGMENT_LEN: usize = 16 << 20;
/// With little memory, a segment has one record for this many bytes of it. A cached record takes about 270 bytes.
const MEMORY_PER_RECORD: usize = 4 << 10;
/// Every record has a checksum of this size.
const MIN_RECORD_LEN: u64 = 8;

/// A log in segment files with checksummed records. See [`recovery`](super::recovery) for crash handling.
pub(crate) struct Disk {
    log: RaftLog<LogTypes>,
    directory: Arc<Path>,
    /// The offset of the end of the last record.
    end: u64,
    /// The offset of the last segment that was given its owner.
    segment_start: Option<u64>,
    /// The lowest offset at which the open segment can be full, and the log creates the next.
    segment_end: u64,
}

impl Disk {
    /// Opens a log, or creates one for `header`, and returns it with its instance ID. Blocks.
    ///
    /// The caller must sync the log before relying on either.
    pub(crate) fn open(directory: &Path, header: LogHeader) -> io::Result<(Self, u128)> {
        let log: RaftLog<LogTypes> =
            RaftLog::open(Arc::new(Self::config(directory)?)).map_err(at(directory))?;
        let end = log.stat().open_chunk.global_end;
        let mut disk = Self { log, directory: directory.into(), end, segment_start: None, segment_end: 0 };
        disk.check_for_new_segment()?;
        let instance = disk.log.log_state().user_data.as_ref().unwrap_or(&header).instance;
        match &disk.log.log_state().user_data {
            Some(stored) => stored.check(directory, &header.cluster, header.id)?,
            None => disk.write(|log| log.save_user_data(Some(header)))?,
        }
        Ok((disk, instance))
    }

    /// Runs a write, which returns the extent of the log's last record.
    fn write(&mut self, write: impl FnOnce(&mut RaftLog<LogTypes>) -> io::Result<Segment>) -> io::Result<()> {
        self.end = write(&mut self.log).map_err(at(&self.directory))?.end().0;
        if self.end >= self.segment_end {
            self.check_for_new_segment()?;
        }
        Ok(())
    }

    fn check_for_new_segment(&mut self) -> io::Result<()> {
        let open = self.log.stat().open_chunk;
        let records_left =
            (self.log.config().wal.chunk_max_records() as u64).saturating_sub(open.records_count);
        self.segment_end =
            (open.global_start + SEGMENT_LEN as u64).min(self.end + records_left * MIN_RECORD_LEN);
        if self.segment_start != Some(open.global_start) {
            inherit_owners(&self.directory)?;
            self.segment_start = Some(open.global_start);
        }
        Ok(())
    }

    /// Takes the lock that an open log holds on its directory.
    pub(crate) fn lock(directory: &Path) -> io::Result<WalLock> {
        ChunkedWal::<RaftWalTypes<LogTypes>>::acquire_lock(&Self::config(directory)?.wal)
            .map_err(at(directory))
    }

    /// Checks the directory, and returns the configuration of its log.
    pub(crate) fn config(directory: &Path) -> io::Result<Config> {
        // The library opens its files by name and truncates its lock file. It cannot be made to refuse a link that
        // appears after this check.
        check_links(directory)?;
        let name = directory.to_str().ok_or_else(|| {
            let message =
                format!("{} is not valid UTF-8; choose another state directory", directory.display());
            io::Error::new(ErrorKind::InvalidInput, message)
        })?;
        let mut config = Config::new(name);
        config.wal.read_buffer_size = Some(1 << 20);
        config.wal.chunk_max_size = Some(SEGMENT_LEN);
        config.wal.chunk_max_records = memory::budget().map(|bytes| bytes / MEMORY_PER_RECORD);
        // Each fsync already covers a batch of writes. Waiting for more would only add latency.
        config.wal.flush_batch_wait = Some(Duration::ZERO);
        config.log_cache_capacity = Some(SEGMENT_LEN);
        Ok(config)
    }

    /// Records the new version ahead of the first entry that needs it, so that an older build reports a
    /// version mismatch instead of corruption.
    fn raise_version(&mut self, version: u16) -> io::Result<()> {
        check_level(version)?;
        if let Some(header) = self.log.log_state().user_data.clone().filter(|header| header.version < version)
        {
            self.write(|log| log.save_user_data(Some(LogHeader { version, ..header })))?;
        }
        Ok(())
    }
}

impl Journal for Disk {
    fn ballot(&self) -> Option<Ballot> {
        self.log.log_state().vote().map(|&(term, (is_won, node))| Ballot { term, node, is_won })
    }

    fn ends(&self) -> (Option<Place>, Option<Place>) {
        let place = |id: &(u64, u64)| Place { term: id.0, index: id.1 };
        let state = self.log.log_state();
        (state.purged().map(place), state.last().map(place))
    }

    fn read(&self, range: Range<u64>, at_most: usize) -> io::Result<Vec<Record>> {
        let mut records = Vec::new();
        let mut len = 0;
        for entry in self.log.read(range.start, range.end.max(range.start)) {
            let ((term, index), content) = entry.map_err(at(&self.directory))?;
            len += content.len();
            records.push(Record { place: Place { term, index }, content });
            if len >= at_most {
                break;
            }
        }
        Ok(records)
    }

    fn size(&self) -> u64 {
        self.log.on_disk_size()
    }

    fn position(&self) -> u64 {
        self.end
    }

    fn save_ballot(&mut self, ballot: Ballot) -> io::Result<()> {
        self.write(|log| log.save_vote((ballot.term, (ballot.is_won, ballot.node))))
    }

    fn append(&mut self, records: Vec<Record>) -> io::Result<()> {
        for record in &records {
            if let Content::Change(Change::Level { level }) = record.content {
                self.raise_version(level)?;
            }
        }
        let entries =
            records.into_iter().map(|Record { place, content }| ((place.term, place.index), content));
        self.write(|log| log.append(entries))
    }

    fn cut_behind(&mut self, last: Option<Place>) -> io::Result<()> {
        let (dropped, end) = self.ends();
        if last >= end {
            return Ok(());
        }
        self.write(|log| log.truncate(last.max(dropped).map_or(0, |last| last.index + 1)))
    }

    fn drop_until(&mut self, place: Place) -> io::Result<()> {
        self.write(|log| log.purge((place.term, place.index)))
    }

    fn sync(&mut self, durable: Durable) -> io::Result<()> {
        let directory = Arc::clone(&self.directory);
        let durable = move |outcome: io::Result<()>| durable(outcome.map_err(at(&directory)));
        self.log.flush(true, Some(OnDurable(Box::new(durable)))).map_err(at(&self.directory))
    }
}
