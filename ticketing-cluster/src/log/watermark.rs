//! Records how much of the log has been synced, outside the log (`CL-14`).
//!
//! The segments alone cannot distinguish a torn write from synced data that the disk later lost. The
//! watermark can: it is raised after each fsync and before the writes are acknowledged, so a log that ends
//! below it has lost data.
//!
//! Raising it only writes to the page cache, because a second fsync would double the commit latency. It is
//! therefore exact after a process crash, and up to [`SYNC_INTERVAL`] behind after a power loss.
//!
//! The file also records its own birth time and inode number, which reveal a copy of the directory. No other file suits that:
//!
//! - It changes with every write to the log, so a restore that skips unchanged files, as rsync does, replaces it.
//! - It is small enough to be replaced after each sync, so a backup that is written over it has an earlier time.
//! - Every start replaces it, so an overlay file system never has to copy it up for a write.

mod file;

use std::io::{self, ErrorKind, Read as _};
use std::path::Path;
use std::time::Duration;

use ticketing_host::identity::{FileFacts, FileId};

pub(crate) use self::file::WatermarkFile;
use crate::files::{at, open_existing, read_existing};
use crate::record::unsupported;

/// The pause between two syncs of the watermark.
pub(super) const SYNC_INTERVAL: Duration = Duration::from_secs(1);

/// The watermark of a log that is known to have lost data. No log reaches it.
pub(crate) const LOST: u64 = u64::MAX;

const VERSION: u8 = 1;

/// The file has two copies of the mark, in separate pages. Every raise overwrites the first, possibly while
/// the kernel is writing it back. The second changes only in a sync, so a power loss tears at most one of
/// them.
const LATEST_AT: usize = 0;
const STABLE_AT: usize = 4096;
/// The birth time (u128) and the inode number (u64) follow in a page that is never written again. Without a birth time,
/// the file ends after the marks. A file of 0.3.0 or 0.4.0 ends after the birth time.
const ID_AT: usize = 8192;

/// Stores the highest [position](super::Journal::position) that has been synced.
pub trait Watermark: Send + Sync + 'static {
    /// Records `position` so that it survives a process crash, without waiting for the disk. Lower values are
    /// ignored.
    fn raise(&self, position: u64) -> io::Result<()>;

    /// Makes the recorded position durable, and earlier backups recognizable. May block. After an error, `raise` fails too.
    fn sync(&self) -> io::Result<()>;
}

/// The contents of a watermark file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Mark {
    /// The instance ID of the log.
    pub(crate) instance: u128,
    pub(crate) position: u64,
}

impl Mark {
    /// The version (u8), the instance, the position and a CRC-32 of those three.
    pub(super) const LEN: usize = 29;

    /// Reads the file. Returns `None` if it is missing, as in a directory written by 0.1.2 or earlier.
    pub(crate) fn read(path: &Path) -> io::Result<Option<Self>> {
        let Some(bytes) = read_existing(path)? else { return Ok(None) };
        let copies = [LATEST_AT, STABLE_AT].map(|start| Self::decode(bytes.get(start..)?.first_chunk()?));
        let copies: Vec<_> = copies.into_iter().flatten().collect::<Result<_, _>>().map_err(at(path))?;
        let corrupt = || {
            let why = "the file is corrupt, so the Raft log cannot be checked for lost entries";
            at(path)(io::Error::new(ErrorKind::InvalidData, why))
        };
        copies.into_iter().max_by_key(|mark| mark.position).ok_or_else(corrupt).map(Some)
    }

    pub(super) fn encode(self) -> [u8; Self::LEN] {
        let mut bytes = [VERSION; Self::LEN];
        bytes[1..17].copy_from_slice(&self.instance.to_be_bytes());
        bytes[17..25].copy_from_slice(&self.position.to_be_bytes());
        let checksum = crc32fast::hash(&bytes[..25]);
        bytes[25..].copy_from_slice(&checksum.to_be_bytes());
        bytes
    }

    /// Returns `None` if the checksum is wrong.
    pub(super) fn decode(bytes: &[u8; Self::LEN]) -> Option<io::Result<Self>> {
        let (fields, checksum) = bytes.split_last_chunk()?;
        if crc32fast::hash(fields).to_be_bytes() != *checksum {
            return None;
        }
        let instance = u128::from_be_bytes(*fields[1..].first_chunk()?);
        let position = u64::from_be_bytes(*fields.last_chunk()?);
        Some(match fields[0] {
            VERSION => Ok(Self { instance, position }),
            version => Err(unsupported("watermark version", version.into())),
        })
    }
}

/// Returns whether the watermark file is a copy of the one that a node wrote. Without two birth times, it is not.
pub(crate) fn is_copy(path: &Path) -> io::Result<bool> {
    // The facts and the contents come from one open file, because a running node replaces it.
    let Some(mut file) = open_existing(path)? else { return Ok(false) };
    let actual = FileFacts::of(&file).map_err(at(path))?;
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes).map_err(at(path))?;
    let Some((born, rest)) = bytes.get(ID_AT..).and_then(<[u8]>::split_first_chunk) else { return Ok(false) };
    let inode = rest.first_chunk().copied().map(u64::from_be_bytes);
    Ok(actual.is_copy_by_birth(Some(u128::from_be_bytes(*born)), inode).unwrap_or(false))
}

fn contents(mark: Mark, id: FileId) -> Vec<u8> {
    let mut bytes = vec![0; STABLE_AT + Mark::LEN];
    for start in [LATEST_AT, STABLE_AT] {
        bytes[start..][..Mark::LEN].copy_from_slice(&mark.encode());
    }
    if let Some(born) = id.born {
        bytes.resize(ID_AT, 0);
        bytes.extend(born.to_be_bytes());
        bytes.extend(id.inode.to_be_bytes());
    }
    bytes
}
