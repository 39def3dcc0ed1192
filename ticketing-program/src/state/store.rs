//! The file `checkpoints`, in which a standalone server stores its checkpoints (`CP-3`, `CP-4`).
//!
//! The file is a header followed by a log of records in the encoding of [`Checkpoints::write`]:
//!
//! | Bytes | Header field (big-endian) |
//! | --- | --- |
//! | 24 | `ticketing checkpoints 1` and a line feed. The version is 2 if a record has job fields. |
//! | 8 | The length of the confirmed records |
//! | 8 + 16 | The file's inode number and birth time, or 0, which detect a copy |
//! | 16 | The start of the SHA-256 of the confirmed records and the preceding fields |
//!
//! A batch is appended and synced, and then the header is overwritten and synced. Bytes beyond the header's
//! length were therefore never confirmed and are ignored, whereas any change within it is damage.
//!
//! The file is replaced when it has doubled in size, which keeps the amortized cost of a write constant. It is
//! also replaced after any failure, because a repeated fsync can succeed without writing what the first one lost,
//! and after another process has changed it. The new file is written from memory.

mod watch;

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read, Seek as _, SeekFrom};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use sha2::{Digest as _, Sha256};
use ticketing_host::identity::{FileFacts, FileId};
use ticketing_host::owner::open_with;
use ticketing_proto::lock::{Change, Checkpoints};
use tracing::warn;

pub(super) use self::watch::WatchedStore;
use super::CHUNK_LEN;
use super::disk::{Disk, create_empty, with_path};

pub(super) const STORE: &str = "checkpoints";
const TEMPORARY: &str = "checkpoints.new";

const MAGIC: &[u8; 24] = b"ticketing checkpoints 1\n";
const MAGIC_WITH_JOBS: &[u8; 24] = b"ticketing checkpoints 2\n";
const HEADER_LEN: usize = 72;
const CHECK_LEN: usize = 16;
/// The growth, in bytes, below which the file is never compacted.
const MIN_GROWTH: u64 = 1 << 18;

/// The length and running digest of the confirmed records.
#[derive(Clone, Default)]
struct Confirmed {
    len: u64,
    digest: Sha256,
    has_job_fields: bool,
}

impl Confirmed {
    /// Describes a store that has one record for each checkpoint.
    fn of(checkpoints: &Checkpoints) -> Self {
        let empty = Self { has_job_fields: checkpoints.has_job_fields(), ..Self::default() };
        chunks(checkpoints).fold(empty, |confirmed, records| confirmed.and(&records))
    }

    fn and(mut self, records: &[u8]) -> Self {
        self.len += records.len() as u64;
        self.digest.update(records);
        self
    }

    fn header(&self, id: FileId) -> Vec<u8> {
        let len = self.len.to_be_bytes();
        let inode = id.inode.to_be_bytes();
        let born = id.born.unwrap_or(0);
        let magic = if self.has_job_fields { MAGIC_WITH_JOBS } else { MAGIC };
        let fields = [&magic[..], &len, &inode, &born.to_be_bytes()].concat();
        let check = self.digest.clone().chain_update(&fields).finalize();
        [&fields, &check[..CHECK_LEN]].concat()
    }
}

/// The unverified fields of a header.
struct Header {
    len: u64,
    id: FileId,
    has_job_fields: bool,
}

impl Header {
    fn parse(header: &[u8; HEADER_LEN]) -> Result<Self, &'static str> {
        let has_job_fields = header.starts_with(MAGIC_WITH_JOBS);
        if !has_job_fields && !header.starts_with(MAGIC) {
            return Err("it is corrupt, or its format requires a newer binary");
        }
        let number = |at: usize, len: usize| {
            header[MAGIC.len() + at..][..len].iter().fold(0, |number, &byte| number << 8 | u128::from(byte))
        };
        let len = u64::try_from(number(0, 8)).expect("8 bytes fit");
        let inode = u64::try_from(number(8, 8)).expect("8 bytes fit");
        let id = FileId { inode, born: Some(number(16, 16)).filter(|&born| born > 0) };
        Ok(Self { len, id, has_job_fields })
    }
}

/// The verified contents of a store.
#[derive(Default)]
pub(super) struct Contents {
    pub(super) checkpoints: Checkpoints,
    /// Whether the file is a copy of the one that a server wrote.
    pub(super) is_copy: bool,
    confirmed: Confirmed,
}

impl Contents {
    /// Reads a store. An error of kind `InvalidData` describes its damage.
    pub(super) fn read(mut file: &File) -> io::Result<Self> {
        file.rewind()?;
        Self::parse(file, FileFacts::of(file)?)
    }

    /// Returns whether a store matches its checksum. The records are never in memory.
    pub(super) fn is_intact(file: File) -> io::Result<bool> {
        let mut reader = BufReader::new(file);
        let mut header = [0; HEADER_LEN];
        reader.read_exact(&mut header)?;
        let Ok(Header { len, id, has_job_fields }) = Header::parse(&header) else { return Ok(false) };
        let mut records = reader.take(len);
        let mut confirmed = Confirmed { has_job_fields, ..Confirmed::default() };
        while let chunk @ [_, ..] = records.fill_buf()? {
            confirmed = confirmed.and(chunk);
            let read = chunk.len();
            records.consume(read);
        }
        Ok(confirmed.header(id) == header)
    }

    /// Decodes a store in chunks.
    fn parse(mut input: impl Read, actual: FileFacts) -> io::Result<Self> {
        let damage = |why: &str| io::Error::new(io::ErrorKind::InvalidData, why);
        let mut header = [0; HEADER_LEN];
        input.read_exact(&mut header).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => damage("it is truncated"),
            _ => error,
        })?;
        let Header { len, id, has_job_fields } = Header::parse(&header).map_err(damage)?;
        let mut input = input.take(len);
        let mut confirmed = Confirmed { has_job_fields, ..Confirmed::default() };
        let mut checkpoints = Checkpoints::default();
        let mut records = Vec::new();
        while let read @ 1.. = (&mut input).take(CHUNK_LEN as u64).read_to_end(&mut records)? {
            confirmed = confirmed.and(&records[records.len() - read..]);
            let whole = whole_records(&records);
            // No record is as long as a chunk.
            if checkpoints.apply(&records[..whole]).is_err() || records.len() - whole >= CHUNK_LEN {
                return Err(damage("it is corrupt"));
            }
            records.drain(..whole);
        }
        if confirmed.len < len {
            return Err(damage("it is truncated"));
        }
        if confirmed.header(id) != header || !records.is_empty() {
            return Err(damage("it is corrupt"));
        }
        Ok(Self { checkpoints, is_copy: actual.is_copy_of(id), confirmed })
    }
}

/// Returns the length of the valid records at the start of `bytes`.
fn whole_records(bytes: &[u8]) -> usize {
    let mut rest = bytes;
    let mut len = 0;
    while Change::read(&mut rest).is_ok() {
        len = bytes.len() - rest.len();
    }
    len
}

/// Encodes one record for each checkpoint, in chunks.
fn chunks(checkpoints: &Checkpoints) -> impl Iterator<Item = Vec<u8>> {
    let mut rest = checkpoints.iter();
    std::iter::from_fn(move || {
        let mut records = Vec::new();
        while records.len() < CHUNK_LEN
            && let Some((key, checkpoint)) = rest.next()
        {
            Change::Checkpoint { key, checkpoint }.write(&mut records);
        }
        (!records.is_empty()).then_some(records)
    })
}

/// The writer of a store. The caller holds the directory's lock.
pub(super) struct Store {
    dir: PathBuf,
    disk: Box<dyn Disk>,
    /// The result of all records so far, including those of a failed write.
    checkpoints: Checkpoints,
    /// The last file that is known to contain all confirmed records, or `None` before the first write.
    log: Option<Log>,
    /// The length of the records up to which `log` may be appended to.
    limit: u64,
    /// Whether another process has changed the file since it was last written.
    is_changed: bool,
}

impl Store {
    /// Creates a writer for a directory that has no store yet.
    pub(super) fn new(dir: &Path, disk: Box<dyn Disk>) -> Self {
        Self {
            dir: dir.to_owned(),
            disk,
            checkpoints: Checkpoints::default(),
            log: None,
            limit: 0,
            is_changed: false,
        }
    }

    /// Continues the store that `contents` was read from, and makes sure that they survive a power failure.
    pub(super) fn resume(&mut self, contents: &Contents) -> io::Result<()> {
        let path = self.dir.join(STORE);
        let mut resume = || {
            let file = open_with(File::options().read(true).write(true), &path)?;
            // The records were synced before the header was written, but the header's own sync may have failed.
            self.disk.write_header(&file, &contents.confirmed.header(FileId::of(&file)?))?;
            self.disk.sync(&file)?;
            Log::new(file, contents.confirmed.clone())
        };
        self.log = Some(resume().map_err(|error| with_path("write", &path, &error))?);
        self.checkpoints.clone_from(&contents.checkpoints);
        self.limit = limit_after(chunks(&self.checkpoints).map(|records| records.len() as u64).sum());
        Ok(())
    }

    /// Makes a batch of records durable. After a failure, the store may or may not contain them.
    pub(super) fn save(&mut self, records: &[u8]) -> io::Result<()> {
        self.checkpoints
            .apply(records)
            .map_err(|_| io::Error::other("internal error: malformed checkpoints"))?;
        self.detect_change();
        let path = self.dir.join(STORE);
        let saved = match &mut self.log {
            Some(log) if log.confirmed.len + (records.len() as u64) < self.limit => {
                log.confirmed.has_job_fields |= self.checkpoints.has_job_fields();
                log.append(&mut *self.disk, &path, records).map_err(|error| with_path("write", &path, &error))
            }
            _ => self.replace(),
        };
        if saved.is_err() {
            self.limit = 0;
        }
        saved
    }

    /// Writes the file again if another process has changed it.
    pub(super) fn repair(&mut self) -> io::Result<()> {
        self.detect_change();
        if self.is_changed { self.replace() } else { Ok(()) }
    }

    fn detect_change(&mut self) {
        let path = self.dir.join(STORE);
        if self.limit > 0 && self.log.as_ref().is_some_and(|log| !log.is_unchanged(&path)) {
            warn!(
                path = %path.display(),
                "another process changed or removed the checkpoint file; writing it again from memory; to restore \
                 a backup, stop the server first"
            );
            self.limit = 0;
            self.is_changed = true;
        }
    }

    /// Writes a new file with one record per key.
    fn replace(&mut self) -> io::Result<()> {
        let confirmed = Confirmed::of(&self.checkpoints);
        let limit = limit_after(confirmed.len);
        let dir = File::open(&self.dir).map_err(|error| with_path("open", &self.dir, &error))?;
        let temporary = self.dir.join(TEMPORARY);
        let mut file = create_empty(&temporary, 0o600)?;
        let id = FileId::of(&file).map_err(|error| with_path("write", &temporary, &error))?;
        self.disk.append(&mut file, &temporary, &confirmed.header(id))?;
        for records in chunks(&self.checkpoints) {
            self.disk.append(&mut file, &temporary, &records)?;
        }
        self.disk.complete(&file, &temporary)?;
        let log = Log::new(file, confirmed).map_err(|error| with_path("write", &self.dir, &error))?;
        self.disk.replace(&dir, &self.dir, TEMPORARY, STORE)?;
        self.log = Some(log);
        self.limit = limit;
        self.is_changed = false;
        Ok(())
    }
}

/// An open store, as this process last wrote it.
struct Log {
    file: File,
    confirmed: Confirmed,
    len: u64,
    modified: SystemTime,
}

impl Log {
    fn new(file: File, confirmed: Confirmed) -> io::Result<Self> {
        let metadata = file.metadata()?;
        Ok(Self { file, confirmed, len: metadata.len(), modified: metadata.modified()? })
    }

    fn append(&mut self, disk: &mut (dyn Disk + 'static), path: &Path, records: &[u8]) -> io::Result<()> {
        let offset = HEADER_LEN as u64 + self.confirmed.len;
        self.file.seek(SeekFrom::Start(offset))?;
        disk.write_synced(&mut self.file, records)?;
        self.confirmed = self.confirmed.clone().and(records);
        disk.write_header(&self.file, &self.confirmed.header(FileId::of(&self.file)?))?;
        let metadata = self.file.metadata()?;
        self.len = metadata.len();
        self.modified = metadata.modified()?;
        disk.sync(&self.file)?;
        if self.is_unchanged(path) && self.has_at(offset, records) {
            Ok(())
        } else {
            Err(io::Error::other("another process changed or removed the file"))
        }
    }

    /// Returns whether `path` is still this file, with the same size, modification time and header.
    fn is_unchanged(&self, path: &Path) -> bool {
        let (Ok(named), Ok(id)) = (path.metadata(), FileId::of(&self.file)) else { return false };
        named.ino() == id.inode
            && named.len() == self.len
            && named.modified().is_ok_and(|modified| modified == self.modified)
            && self.has_at(0, &self.confirmed.header(id))
    }

    fn has_at(&self, offset: u64, expected: &[u8]) -> bool {
        let mut found = vec![0; expected.len()];
        self.file.read_exact_at(&mut found, offset).is_ok() && found == expected
    }
}

fn limit_after(live_len: u64) -> u64 {
    2 * live_len + MIN_GROWTH
}

#[cfg(test)]
mod tests;
