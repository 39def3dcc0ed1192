//! The snapshot format, used on disk and for followers that need purged entries.
//!
//! A snapshot consists of the version (u8), the header's length (u32) and checksum (u32), the header, and the
//! encoded holds, which end with their own checksum.
//!
//! Version 2 appends the feature level to the header. Version 1 is written until the level rises.

use std::io::{self, BufRead, Read as _};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::replica::Replica;
use crate::record::{BASE_LEVEL, Members, Place, check_level, unsupported};

/// The combined size of the version, length and checksum.
const PREFIX_LEN: usize = 9;
/// The size of the SHA-256 that ends the holds.
const HOLDS_CHECKSUM_LEN: u64 = 32;

/// The contents of a snapshot other than the holds.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Header {
    /// The last entry that the snapshot includes.
    pub(crate) applied: Option<Place>,
    /// The last membership entry, and the membership.
    pub(crate) members: (Option<Place>, Members),
    leadership: u64,
    batches: u64,
}

/// Encodes a snapshot. Takes time linear in the number of holds.
pub(crate) fn write(applied: Option<Place>, members: (Option<Place>, Members), replica: &Replica) -> Bytes {
    let header = Header { applied, members, leadership: replica.leadership(), batches: replica.batches() };
    let (version, header) = match replica.level() {
        BASE_LEVEL => (1, postcard::to_vec(&header)),
        level => (2, postcard::to_vec(&(header, level))),
    };
    let header = header.expect("the header is serializable");
    let len = u32::try_from(header.len()).expect("the members fit into 4 GiB");
    let mut out = vec![version];
    out.extend_from_slice(&len.to_be_bytes());
    out.extend_from_slice(&crc32fast::hash(&header).to_be_bytes());
    out.extend_from_slice(&header);
    replica.holds().write(&mut out);
    out.into()
}

/// Decodes only the header of a snapshot.
pub(crate) fn header(bytes: &[u8]) -> io::Result<Header> {
    split(bytes).map(|(header, ..)| header)
}

/// Decodes a snapshot.
pub(crate) fn read(bytes: &[u8], hash_seed: [u64; 2]) -> io::Result<(Header, Replica)> {
    let (header, level, holds) = split(bytes)?;
    let replica = Replica::read(header.leadership, header.batches, level, holds, hash_seed)
        .map_err(|error| invalid(format!("corrupt snapshot: {error}")))?;
    Ok((header, replica))
}

/// Verifies the checksums of a snapshot of `len` bytes, and returns its header. The holds are never in memory.
pub(super) fn verify(reader: impl BufRead, len: u64) -> io::Result<Header> {
    let mut rest = reader.take(len);
    let mut bytes = Vec::new();
    rest.by_ref().take(PREFIX_LEN as u64).read_to_end(&mut bytes)?;
    if let [_, l0, l1, l2, l3, ..] = bytes[..] {
        rest.by_ref().take(u32::from_be_bytes([l0, l1, l2, l3]).into()).read_to_end(&mut bytes)?;
    }
    let header = header(&bytes)?;

    let holds_len = rest.limit().saturating_sub(HOLDS_CHECKSUM_LEN);
    let mut holds = rest.by_ref().take(holds_len);
    let mut digest = Sha256::new();
    while let chunk @ [_, ..] = holds.fill_buf()? {
        digest.update(chunk);
        let read = chunk.len();
        holds.consume(read);
    }
    let mut checksum = Vec::new();
    rest.read_to_end(&mut checksum)?;
    if digest.finalize()[..] != checksum[..] {
        return Err(invalid("corrupt snapshot: checksum mismatch"));
    }
    Ok(header)
}

fn split(bytes: &[u8]) -> io::Result<(Header, u16, &[u8])> {
    let (prefix, rest) = bytes
        .split_first_chunk::<PREFIX_LEN>()
        .ok_or_else(|| invalid("corrupt snapshot: truncated header"))?;
    let [version, l0, l1, l2, l3, checksum @ ..] = *prefix;
    if version > 2 {
        return Err(unsupported("snapshot version", version.into()));
    }
    let len = u32::from_be_bytes([l0, l1, l2, l3]);
    let (header, holds) =
        rest.split_at_checked(len as usize).ok_or_else(|| invalid("corrupt snapshot: truncated header"))?;
    if crc32fast::hash(header).to_be_bytes() != checksum {
        return Err(invalid("corrupt snapshot: header checksum mismatch"));
    }
    let decoded = match version {
        1 => postcard::from_bytes(header).map(|header| (header, BASE_LEVEL)),
        2 => postcard::from_bytes(header),
        _ => return Err(invalid(format!("corrupt snapshot: invalid version {version}"))),
    };
    let (header, level) = decoded.map_err(|error| invalid(format!("corrupt snapshot header: {error:?}")))?;
    check_level(level)?;
    Ok((header, level, holds))
}

fn invalid(message: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::{Change, Member};

    #[test]
    fn snapshots_round_trip_and_corruption_is_detected() {
        round_trip(1);
        round_trip(2);
    }

    fn round_trip(level: u16) {
        let read = |bytes: &[u8]| read(bytes, [1, 2]);
        let mut replica = Replica::new([1, 2]);
        replica.apply(2, &Change::Level { level }).unwrap();
        replica.apply(3, &Change::Lead { first_token: 500, least_token: 0 }).unwrap();
        let member = Member {
            instance: 7,
            peer_address: "a:1".to_owned(),
            client_address: "a:2".to_owned(),
            ..Member::default()
        };
        let members = Members { voters: vec![[1].into()], nodes: [(1, member)].into() };
        let place = |index| Some(Place { term: 2, index });
        let written = write(place(9), (place(1), members.clone()), &replica);
        let (header, read_back) = read(&written).unwrap();
        assert_eq!((u16::from(written[0]), read_back.level()), (level, level));
        let verify = |bytes: &[u8]| verify(bytes, bytes.len() as u64);
        assert_eq!(verify(&written).unwrap(), header);
        assert_eq!((header.applied, header.members), (place(9), (place(1), members)));
        assert_eq!(
            (read_back.leadership(), read_back.batches(), read_back.holds().last_given()),
            (3, 0, 499)
        );

        for len in 0..written.len() {
            assert!(read(&written[..len]).is_err(), "{len} of {} bytes", written.len());
            assert!(verify(&written[..len]).is_err(), "{len} of {} bytes", written.len());
        }
        for bit in 0..8 * written.len() {
            let mut damaged = written.to_vec();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(read(&damaged).is_err() && verify(&damaged).is_err(), "bit {bit}");
        }
    }
}
