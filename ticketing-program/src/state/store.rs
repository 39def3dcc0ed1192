//! The file `checkpoints`, in which a standalone server stores its checkpoints (`CP-3`, `CP-4`).
//!
//! The file is a header followed by a log of records in the encoding of [`Checkpoints::write`]:
//!
//! | Bytes | Header field (big-endian) |
//! | --- | --- |
//! | 24 | `ticketing checkpoints 1` and a line feed |
//! | 8 | The length of the confirmed records |
//! | 8 + 16 | The file's inode number and birth time, or 0, which detect a copy |
//! | 16 | The start of the SHA-256 of the confirmed records and the preceding fields |
//!
//! A batch is appended and synced, and then the header is overwritten and synced. Bytes beyond the header's
//! length were therefore never confirmed and are ignored, whereas any change within it is damage.
//!
//! The file is replaced when it has doubled in size, which keeps the amortized cost of a write constant. It is
//! also replaced after any failure, because a repeated fsync can succeed without writing what the first one lost.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use sha2::{Digest as _, Sha256};
use ticketing_proto::lock::Checkpoints;

use super::disk::{Disk, with_path};
use super::format::FileId;

pub(super) const STORE: &str = "checkpoints";
const TEMPORARY: &str = "checkpoints.new";

const MAGIC: &[u8; 24] = b"ticketing checkpoints 1\n";
const HEADER_LEN: usize = 72;
const CHECK_LEN: usize = 16;
/// The growth, in bytes, below which the file is never compacted.
const MIN_GROWTH: u64 = 1 << 18;

/// The length and running digest of the confirmed records.
#[derive(Clone, Default)]
struct Confirmed {
    len: u64,
    digest: Sha256,
}

impl Confirmed {
    fn and(mut self, records: &[u8]) -> Self {
        self.len += records.len() as u64;
        self.digest.update(records);
        self
    }

    fn header(&self, id: FileId) -> Vec<u8> {
        let (len, inode, born) = (self.len.to_be_bytes(), id.inode.to_be_bytes(), id.born.unwrap_or(0));
        let fields = [&MAGIC[..], &len, &inode, &born.to_be_bytes()].concat();
        let check = self.digest.clone().chain_update(&fields).finalize();
        [&fields, &check[..CHECK_LEN]].concat()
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
        let (mut bytes, actual) = (Vec::new(), FileId::of(file)?);
        file.rewind().and_then(|()| file.read_to_end(&mut bytes))?;
        Self::parse(&bytes, actual).map_err(|why| io::Error::new(io::ErrorKind::InvalidData, why))
    }

    fn parse(bytes: &[u8], actual: FileId) -> Result<Self, &'static str> {
        let (header, rest) = bytes.split_at_checked(HEADER_LEN).ok_or("it is truncated")?;
        if !header.starts_with(MAGIC) {
            return Err("it is corrupt, or its format requires a newer binary");
        }
        let number = |at: usize, len: usize| {
            header[MAGIC.len() + at..][..len].iter().fold(0, |number, &byte| number << 8 | u128::from(byte))
        };
        let records = usize::try_from(number(0, 8)).ok().and_then(|len| rest.get(..len));
        let records = records.ok_or("it is truncated")?;
        let inode = u64::try_from(number(8, 8)).expect("8 bytes fit");
        let id = FileId { inode, born: Some(number(16, 16)).filter(|&born| born > 0) };
        let (confirmed, mut checkpoints) = (Confirmed::default().and(records), Checkpoints::default());
        if confirmed.header(id) != header || checkpoints.apply(records).is_err() {
            return Err("it is corrupt");
        }
        Ok(Self { checkpoints, is_copy: !id.is_same_file(actual), confirmed })
    }
}

/// The writer of a store. The caller holds the directory's lock.
pub(super) struct Store {
    dir: PathBuf,
    disk: Box<dyn Disk>,
    /// The last file that is known to contain all confirmed records, or `None` before the first write.
    file: Option<File>,
    confirmed: Confirmed,
    /// The length of the records up to which `file` may be appended to.
    limit: u64,
}

impl Store {
    /// Creates a writer for a directory that has no store yet.
    pub(super) fn new(dir: &Path, disk: Box<dyn Disk>) -> Self {
        Self { dir: dir.to_owned(), disk, file: None, confirmed: Confirmed::default(), limit: 0 }
    }

    /// Continues the store that `contents` was read from, and makes sure that they survive a power failure.
    pub(super) fn resume(&mut self, contents: &Contents) -> io::Result<()> {
        let path = self.dir.join(STORE);
        let mut resume = || {
            let file = File::options().read(true).write(true).open(&path)?;
            // The records were synced before the header was written, but the header's own sync may have failed.
            self.disk.write_header(&file, &contents.confirmed.header(FileId::of(&file)?))?;
            self.disk.sync(&file).map(|()| file)
        };
        self.file = Some(resume().map_err(|error| with_path("write", &path, &error))?);
        let mut live = Vec::new();
        contents.checkpoints.write(&mut live);
        (self.confirmed, self.limit) = (contents.confirmed.clone(), limit_after(&live));
        Ok(())
    }

    /// Makes a batch of records durable. After a failure, the store may or may not contain them.
    pub(super) fn save(&mut self, records: &[u8]) -> io::Result<()> {
        let fits = self.confirmed.len + (records.len() as u64) < self.limit;
        let saved = match &mut self.file {
            Some(file) if fits => append(&mut *self.disk, file, &mut self.confirmed, records)
                .map_err(|error| with_path("write", &self.dir.join(STORE), &error)),
            _ => self.replace(records),
        };
        saved.inspect_err(|_| self.limit = 0)
    }

    /// Writes a new file with one record per key.
    fn replace(&mut self, records: &[u8]) -> io::Result<()> {
        let old = self.file.as_ref().map(Contents::read).transpose();
        let old = old.map_err(|error| with_path("read", &self.dir.join(STORE), &error))?;
        let (mut checkpoints, mut live) = (old.unwrap_or_default().checkpoints, Vec::new());
        checkpoints.apply(records).map_err(|_| io::Error::other("internal error: malformed checkpoints"))?;
        checkpoints.write(&mut live);
        let confirmed = Confirmed::default().and(&live);
        let dir = File::open(&self.dir).map_err(|error| with_path("open", &self.dir, &error))?;
        let contents = |id| [&confirmed.header(id)[..], &live].concat();
        let file = self.disk.create(&self.dir.join(TEMPORARY), 0o600, contents)?;
        self.disk.replace(&dir, &self.dir, TEMPORARY, STORE)?;
        (self.file, self.confirmed, self.limit) = (Some(file), confirmed, limit_after(&live));
        Ok(())
    }
}

fn append(
    disk: &mut (dyn Disk + 'static),
    file: &mut File,
    confirmed: &mut Confirmed,
    records: &[u8],
) -> io::Result<()> {
    let extended = confirmed.clone().and(records);
    file.seek(SeekFrom::Start(HEADER_LEN as u64 + confirmed.len))?;
    disk.write_synced(file, records)?;
    disk.write_header(file, &extended.header(FileId::of(file)?))?;
    disk.sync(file)?;
    if file.metadata()?.nlink() == 0 {
        return Err(io::Error::other("the file was deleted or replaced"));
    }
    *confirmed = extended;
    Ok(())
}

fn limit_after(live: &[u8]) -> u64 {
    2 * live.len() as u64 + MIN_GROWTH
}

#[cfg(test)]
mod tests;
