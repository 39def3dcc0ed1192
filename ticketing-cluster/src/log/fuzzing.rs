//! Fuzzing checks of the log's segments and watermark. Each panics on failure.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::Path;

use raft_log::RaftLogRecord;
use raft_log::codeq::{Decode as _, Encode as _};

use super::format::LogTypes;
use super::recovery::Scan;
use super::watermark::Mark;
use crate::state::replay_checkpoints;

type Record = RaftLogRecord<LogTypes>;

/// The type of a record that appends an entry, and the offset of that entry after the type and the log ID.
const APPEND: [u8; 4] = 1_u32.to_be_bytes();
const ENTRY_AT: usize = 20;

/// Checks a segment as it is, and with correct checksums. `store` returns a file with the given contents.
///
/// Records survive encoding, recovery keeps exactly the intact ones, and a write that is cut short is no corruption.
pub fn segment(data: &[u8], store: fn(&[u8]) -> File) {
    let mut sealed = data.to_vec();
    let mut start = 0;
    while let Some(len) = seal_record(&mut sealed[start..]) {
        start += len;
    }
    let scan = |bytes: &[u8]| -> io::Result<_> {
        let mut scan = Scan::default();
        scan.entries = Some(BTreeMap::new());
        let valid = scan.read_segment(Path::new("segment"), &store(bytes), bytes.len() as u64)?;
        Ok((scan, valid as usize))
    };
    for bytes in [data, &sealed] {
        let ends = record_ends(bytes);
        let intact = ends.last().copied().unwrap_or(0);
        match scan(bytes) {
            Ok((found, valid)) => {
                assert_eq!(valid, intact);
                drop(replay_checkpoints(None, found.purged, &found.entries.unwrap_or_default()));
            }
            Err(error) if error.kind() == ErrorKind::Unsupported => continue,
            Err(error) => assert!(intact < bytes.len(), "{error}"),
        }
        let cut = crc32fast::hash(bytes) as usize % (intact + 1);
        let (_, valid) = scan(&bytes[..cut]).expect("a torn write is recovered");
        assert_eq!(valid, ends.into_iter().rfind(|&end| end <= cut).unwrap_or(0));
    }
}

/// Corrects the checksums of the first record, and returns its length if that makes it valid.
fn seal_record(bytes: &mut [u8]) -> Option<usize> {
    if bytes.starts_with(&APPEND) {
        let (len, checksum) = bytes.get_mut(ENTRY_AT..ENTRY_AT + 8)?.split_at_mut(4);
        checksum.copy_from_slice(&crc32fast::hash(len).to_be_bytes());
    }
    // The checksum is the last thing that the decoder reads.
    let mut rest = &bytes[..];
    drop(Record::decode(&mut rest));
    let len = bytes.len() - rest.len();
    let mut record = bytes[..len].to_vec();
    let (fields, checksum) = record.split_last_chunk_mut()?;
    *checksum = u64::from(crc32fast::hash(fields)).to_be_bytes();
    Record::decode(&record[..]).ok()?;
    bytes[..len].copy_from_slice(&record);
    Some(len)
}

/// Returns the end of each intact record, and checks that the record survives encoding.
fn record_ends(bytes: &[u8]) -> Vec<usize> {
    let mut ends = Vec::new();
    let mut rest = bytes;
    while let Ok(record) = Record::decode(&mut rest) {
        ends.push(bytes.len() - rest.len());
        let mut encoded = Vec::new();
        record.encode(&mut encoded).expect("a decoded record can be encoded");
        assert_eq!(Record::decode(&encoded[..]).expect("an encoded record decodes"), record);
    }
    ends
}

/// Checks that a watermark encodes to the same bytes, as it is and with a correct checksum.
pub fn watermark(data: &[u8]) {
    let Some(&given) = data.first_chunk::<{ Mark::LEN }>() else { return };
    let mut sealed = given;
    let (fields, checksum) = sealed.split_last_chunk_mut().expect("a mark is longer than its checksum");
    *checksum = crc32fast::hash(fields).to_be_bytes();
    for bytes in [given, sealed] {
        match Mark::decode(&bytes) {
            Some(Ok(mark)) => assert_eq!(mark.encode(), bytes),
            Some(Err(error)) => assert_eq!(error.kind(), ErrorKind::Unsupported),
            None => assert_ne!(bytes, sealed),
        }
    }
}
