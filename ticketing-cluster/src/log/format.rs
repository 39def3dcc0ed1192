//! The encoding of the log's header and entries.

use std::io::{self, ErrorKind, Read, Write};
use std::path::Path;

use raft_log::codeq;

use super::journal::Durable;
use crate::record::{BASE_LEVEL, Content};

/// The maximum length of an entry in bytes. A greater length indicates corruption.
const MAX_ENTRY_LEN: u32 = 64 << 20;
/// The most bytes that are allocated for an entry before they are read, because the file may end earlier.
const MAX_PREALLOCATED: u32 = 64 << 10;

/// The length of the log header, and the offset of the cluster name in it.
const HEADER_LEN: usize = 128;
const HEADER_NAME_AT: usize = 25;

/// The offset of the version (u16), stored relative to [`BASE_LEVEL`]: unversioned logs have zero padding
/// here.
const HEADER_VERSION_AT: usize = 126;

/// The type configuration for `raft_log`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct LogTypes;

impl raft_log::Types for LogTypes {
    /// Term and index.
    type LogId = (u64, u64);
    type LogPayload = Content;
    /// The term, whether a quorum granted the vote, and the candidate. In this order, later votes compare
    /// greater.
    type Vote = (u64, (bool, u64));
    type Callback = OnDurable;
    type UserData = LogHeader;

    fn log_index(log_id: &(u64, u64)) -> u64 {
        log_id.1
    }

    fn payload_size(content: &Content) -> u64 {
        content.len() as u64
    }
}

/// The log's header, repeated at the start of every segment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct LogHeader {
    pub(crate) cluster: String,
    pub(crate) id: u64,
    pub(crate) instance: u128,
    /// The highest feature level ever appended to the log.
    pub(crate) version: u16,
}

pub(crate) struct OnDurable(pub(super) Durable);

impl raft_log::Callback for OnDurable {
    fn send(self, outcome: io::Result<()>) {
        (self.0)(outcome);
    }
}

impl LogHeader {
    pub(crate) fn check(&self, directory: &Path, cluster: &str, id: u64) -> io::Result<()> {
        if (self.cluster.as_str(), self.id) == (cluster, id) {
            return Ok(());
        }
        let message = format!(
            "{} belongs to node {} of cluster {:?}, not to node {id} of {cluster:?}; check the node id and \
             cluster name, or use an empty directory for a new node",
            directory.display(),
            self.id,
            self.cluster
        );
        Err(io::Error::new(ErrorKind::InvalidInput, message))
    }
}

/// Encodes the length (u32), a checksum of the length (u32) and the entry. Without that checksum, a corrupt
/// length could look like a torn write, and recovery would truncate all later entries.
impl codeq::Encode for Content {
    fn encode<W: Write>(&self, mut to: W) -> io::Result<usize> {
        let encoded = postcard::to_vec(self).map_err(io::Error::other)?;
        let len = u32::try_from(encoded.len()).ok().filter(|&len| len <= MAX_ENTRY_LEN);
        let len = len
            .ok_or_else(|| io::Error::other(format!("Raft log entry exceeds {MAX_ENTRY_LEN} bytes")))?
            .to_be_bytes();
        to.write_all(&len)?;
        to.write_all(&crc32fast::hash(&len).to_be_bytes())?;
        to.write_all(&encoded)?;
        Ok(8 + encoded.len())
    }
}

impl codeq::Decode for Content {
    fn decode<R: Read>(mut from: R) -> io::Result<Self> {
        let invalid = |message: String| io::Error::new(ErrorKind::InvalidData, message);
        let [mut len, mut checksum] = [[0; 4]; 2];
        from.read_exact(&mut len)?;
        from.read_exact(&mut checksum)?;
        let is_valid = crc32fast::hash(&len).to_be_bytes() == checksum;
        let len = u32::from_be_bytes(len);
        if !is_valid || len > MAX_ENTRY_LEN {
            return Err(invalid(format!("corrupt Raft log entry length: {len}")));
        }
        let mut encoded = Vec::with_capacity(len.min(MAX_PREALLOCATED) as usize);
        if from.take(len.into()).read_to_end(&mut encoded)? < len as usize {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        postcard::from_bytes(&encoded).map_err(|error| invalid(format!("corrupt Raft log entry: {error:?}")))
    }
}

/// Encodes exactly [`HEADER_LEN`] bytes: the instance, the id, the length of the cluster name (u8), the
/// padded name, and the version.
///
/// The header is part of a segment's first record, and a segment whose first record is incomplete is deleted
/// as a torn write. A corrupt length field could look the same, so that record has a fixed size. One corrupt
/// byte can extend it only by less than the size of any following record.
impl codeq::Encode for LogHeader {
    fn encode<W: Write>(&self, mut to: W) -> io::Result<usize> {
        let name = self.cluster.as_bytes();
        let len = u8::try_from(name.len())
            .ok()
            .filter(|&len| usize::from(len) <= HEADER_VERSION_AT - HEADER_NAME_AT);
        let mut encoded = [0; HEADER_LEN];
        encoded[..16].copy_from_slice(&self.instance.to_be_bytes());
        encoded[16..24].copy_from_slice(&self.id.to_be_bytes());
        encoded[24] = len.ok_or_else(|| io::Error::other("cluster name is too long"))?;
        encoded[HEADER_NAME_AT..][..name.len()].copy_from_slice(name);
        encoded[HEADER_VERSION_AT..].copy_from_slice(&(self.version - BASE_LEVEL).to_be_bytes());
        to.write_all(&encoded)?;
        Ok(HEADER_LEN)
    }
}

impl codeq::Decode for LogHeader {
    fn decode<R: Read>(mut from: R) -> io::Result<Self> {
        let mut instance = [0; 16];
        let mut id = [0; 8];
        let mut len = [0];
        let mut name = [0; HEADER_VERSION_AT - HEADER_NAME_AT];
        from.read_exact(&mut instance)?;
        from.read_exact(&mut id)?;
        from.read_exact(&mut len)?;
        from.read_exact(&mut name)?;
        let mut version = [0; 2];
        from.read_exact(&mut version)?;
        let version = u16::from_be_bytes(version).saturating_add(BASE_LEVEL);
        let name = name.get(..usize::from(len[0])).and_then(|name| str::from_utf8(name).ok());
        let name = name.ok_or_else(|| io::Error::new(ErrorKind::InvalidData, "corrupt Raft log header"))?;
        let id = u64::from_be_bytes(id);
        let instance = u128::from_be_bytes(instance);
        Ok(Self { cluster: name.to_owned(), id, instance, version })
    }
}
