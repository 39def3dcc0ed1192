//! Validation and crash recovery of the log's segment files (`CL-14`).
//!
//! The log is append-only, and a segment is fsynced before the next one receives data. A crash can therefore
//! damage only the end of the last segment with data. Recovery truncates a record that
//!
//! - is cut short by the end of the file, or
//! - runs into zeros that extend to the end of the file from the record's start or from a sector boundary.
//!   This happens when the file size reaches the disk before the data.
//!
//! A disk that loses synced data can leave the same picture, so the caller must first compare the end of the
//! intact records with the [watermark](super::watermark). Any other damage is an error. That includes a
//! zeroed page *followed by data*: out-of-order writeback can cause it, but the later data may also have been
//! acknowledged.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::fs::{self, File};
use std::io::{self, BufReader, ErrorKind, Read as _};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use raft_log::codeq::Decode as _;
use raft_log::{RaftLogAction, RaftLogRecord, WALRecord, chunked_wal};
use ticketing_host::owner::{check_link, open, open_with};

use super::format::{LogHeader, LogTypes};
use crate::files::at;
use crate::record::{Content, MAX_LEVEL, Members, Place, unsupported};

/// The smallest unit that a disk writes atomically.
const SECTOR: usize = 512;

/// Every record ends in a CRC of this size. Fewer zeros could be part of a valid CRC.
const CRC_LEN: usize = 4;

/// The result of reading every segment.
#[derive(Default)]
pub(crate) struct Scan {
    pub(crate) header: Option<LogHeader>,
    /// Whether the log has ever stored a vote or an entry.
    pub(crate) is_used: bool,
    /// The last purged entry, which the snapshot must cover.
    pub(crate) purged: Option<Place>,
    /// The offset of the end of the last intact record.
    pub(crate) end: Option<u64>,
    /// The last membership that was appended.
    pub(crate) members: Option<Members>,
    /// The last entry before the oldest segment.
    preceding: Option<Place>,
    torn: Vec<TornTail>,
    /// The entries by index, if they are collected.
    pub(crate) entries: Option<BTreeMap<u64, Content>>,
}

struct TornTail {
    path: PathBuf,
    valid: u64,
    len: u64,
}

/// Lists the segments in order, each with its offset in the log.
pub(crate) fn segments(directory: &Path) -> io::Result<Vec<(u64, PathBuf)>> {
    check_link(directory)?;
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(at(directory))?,
    };
    let mut segments = Vec::new();
    for entry in entries {
        let entry = entry.map_err(at(directory))?;
        if let Ok(offset) = chunked_wal::Config::parse_chunk_file_name(&entry.file_name().to_string_lossy()) {
            segments.push((offset, entry.path()));
        }
    }
    segments.sort_unstable();
    Ok(segments)
}

impl Scan {
    /// Validates the log without modifying or locking it. A running node may be writing to it.
    pub(crate) fn of(directory: &Path) -> io::Result<Self> {
        Self::default().read(directory)
    }

    /// Like [`of`](Self::of), and collects the entries.
    pub(crate) fn with_entries(directory: &Path) -> io::Result<Self> {
        Self { entries: Some(BTreeMap::new()), ..Self::default() }.read(directory)
    }

    fn read(self, directory: &Path) -> io::Result<Self> {
        // Measuring the newest file first gives a consistent view: once a segment has data, the older ones
        // are complete.
        let mut files = Vec::new();
        let mut is_purging = false;
        for (offset, path) in segments(directory)?.into_iter().rev() {
            let file = match open(&path) {
                // A running node has just purged this segment and the older ones.
                Err(error) if error.kind() == ErrorKind::NotFound && !path.is_symlink() => {
                    is_purging = true;
                    break;
                }
                file => file.map_err(at(&path))?,
            };
            files.push((offset, file.metadata().map_err(at(&path))?.len(), file, path));
        }
        let mut scan = self;
        for (offset, len, file, path) in files.into_iter().rev() {
            let valid = scan.read_segment(&path, &file, len)?;
            if valid > 0 {
                if let Some(torn) = scan.torn.first() {
                    return Err(corrupt(&torn.path, torn.valid, "incomplete record in a closed segment"));
                }
                if scan.end.is_some_and(|end| end != offset) {
                    return Err(corrupt(&path, 0, "the preceding segment is missing or truncated"));
                }
                scan.end = Some(offset + valid);
            }
            // The owner fits in the first sector and is synced before anything else is written.
            if scan.header.is_none() && offset + len > SECTOR as u64 {
                return Err(corrupt(&path, valid, "the header is missing"));
            }
            if valid < len {
                scan.torn.push(TornTail { path, valid, len });
            }
        }
        if scan.preceding > scan.purged && !is_purging {
            let why = "the first segment of the Raft log is missing";
            return Err(at(directory)(io::Error::new(ErrorKind::InvalidData, why)));
        }
        Ok(scan)
    }

    /// Truncates torn tails. The caller must hold the directory lock.
    pub(crate) fn repair(self) -> io::Result<()> {
        for TornTail { path, valid, len } in self.torn {
            let file = open_with(File::options().write(true), &path).map_err(at(&path))?;
            file.set_len(valid).and_then(|()| file.sync_all()).map_err(at(&path))?;
            tracing::warn!(
                file = %path.display(),
                offset = valid,
                bytes = len - valid,
                "truncated an incomplete write at the end of the Raft log"
            );
        }
        Ok(())
    }

    /// Reads `len` bytes of a segment, one record at a time, and returns their length without a torn tail.
    pub(super) fn read_segment(&mut self, path: &Path, file: &File, len: u64) -> io::Result<u64> {
        let mut rest = BufReader::new(file).take(len);
        while rest.limit() > 0 {
            let start = len - rest.limit();
            let purged = match RaftLogRecord::<LogTypes>::decode(&mut rest) {
                Ok(WALRecord::Checkpoint(state)) => {
                    if let Some(header) = state.user_data.as_ref().filter(|header| header.version > MAX_LEVEL)
                    {
                        return Err(at(path)(unsupported("Raft log version", header.version)));
                    }
                    if self.end.is_none() && start == 0 {
                        self.preceding = state.last().map(|&(term, index)| Place { term, index });
                    }
                    self.is_used |= state.vote().is_some() || state.last().is_some();
                    self.header.clone_from(&state.user_data);
                    state.purged().copied()
                }
                Ok(WALRecord::Action(action)) => {
                    self.is_used = true;
                    let purged = if let RaftLogAction::PurgeUpto(id) = action { Some(id) } else { None };
                    if let RaftLogAction::Append(_, Content::Members(members)) = &action {
                        self.members = Some(members.clone());
                    }
                    match (action, &mut self.entries) {
                        (RaftLogAction::Append((_, index), content), Some(entries)) => {
                            entries.insert(index, content);
                        }
                        (RaftLogAction::TruncateAfter(last), Some(entries)) => {
                            entries.split_off(&last.map_or(0, |(_, index)| index.saturating_add(1)));
                        }
                        _ => {}
                    }
                    purged
                }
                Err(error) => return check_torn(path, file, start..len, error).map(|()| start),
            };
            self.purged = self.purged.max(purged.map(|(term, index)| Place { term, index }));
        }
        Ok(len)
    }
}

/// Checks that the `tail` of a segment, which failed to decode with `error`, is a write that never completed.
fn check_torn(path: &Path, file: &File, tail: Range<u64>, error: io::Error) -> io::Result<()> {
    let size = |offset| usize::try_from(offset).map_err(io::Error::other);
    let mut bytes = vec![0; size(tail.end)?];
    file.read_exact_at(&mut bytes, 0).map_err(at(path))?;
    let start = size(tail.start)?;
    match RaftLogRecord::<LogTypes>::decode(&bytes[start..]) {
        // The first read failed, which is no evidence of damage.
        Ok(_) => Err(at(path)(error)),
        Err(_) if is_torn(&bytes, start) => Ok(()),
        Err(_) => Err(corrupt(path, tail.start, "invalid record or checksum")),
    }
}

/// Returns whether the invalid record at `start` is a write that never completed.
fn is_torn(bytes: &[u8], start: usize) -> bool {
    let zeros_from = bytes.iter().rposition(|&byte| byte != 0).map_or(0, |last| last + 1);
    if zeros_from <= start {
        return true;
    }
    let boundary = zeros_from.next_multiple_of(SECTOR);
    let written = if boundary + CRC_LEN <= bytes.len() { boundary } else { bytes.len() };
    RaftLogRecord::<LogTypes>::decode(&bytes[start..written])
        .is_err_and(|error| error.kind() == ErrorKind::UnexpectedEof)
}

fn corrupt(path: &Path, offset: u64, reason: impl Display) -> io::Error {
    let message = format!(
        "Raft log {} is corrupt at byte {offset} ({reason}); truncating it could discard acknowledged entries",
        path.display()
    );
    io::Error::new(ErrorKind::InvalidData, message)
}
