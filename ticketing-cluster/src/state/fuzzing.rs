//! Fuzzing checks of snapshots and of the entries that they summarize. Each panics on failure.

use sha2::{Digest as _, Sha256};

use super::replica::Replica;
use super::snapshot::{self, Header};
use crate::raft_types::{to_members, to_raft_membership};
use crate::record::Change;

const HASH_SEED: [u64; 2] = [1, 2];

/// Checks a snapshot as it is, and with correct checksums. One that loads also passes verification, and survives
/// encoding.
pub fn snapshot(data: &[u8]) {
    let mut sealed = data.to_vec();
    seal(&mut sealed);
    for bytes in [data, &sealed] {
        let verified = snapshot::verify(bytes, bytes.len() as u64);
        let Ok((header, replica)) = snapshot::read(bytes, HASH_SEED) else { continue };
        assert_eq!(verified.expect("a snapshot that loads is intact"), header);
        if let Ok(membership) = to_raft_membership(header.members.1.clone()) {
            assert_eq!(to_members(&membership), header.members.1);
        }
        assert_eq!(round_trip(&header, &replica), header);
    }
}

/// Corrects the checksums of the header and of the holds, as far as the snapshot has them.
fn seal(bytes: &mut [u8]) -> Option<()> {
    let (len, rest) = bytes.get_mut(1..)?.split_first_chunk_mut()?;
    let (checksum, rest) = rest.split_first_chunk_mut()?;
    let (header, holds) = rest.split_at_mut_checked(u32::from_be_bytes(*len) as usize)?;
    *checksum = crc32fast::hash(header).to_be_bytes();
    let (holds, checksum) = holds.split_last_chunk_mut::<32>()?;
    *checksum = Sha256::digest(holds).into();
    Some(())
}

/// Applies a series of changes, and checks that the snapshot of the resulting state loads.
pub fn changes(mut data: &[u8]) {
    let mut replica = Replica::new(HASH_SEED);
    for index in 1.. {
        let Ok((change, rest)) = postcard::take_from_bytes::<Change>(data) else { break };
        data = rest;
        if replica.apply(index, &change).is_err() {
            break;
        }
    }
    round_trip(&Header::default(), &replica);
}

/// Checks that a snapshot loads and is then written identically. Returns its header.
fn round_trip(header: &Header, replica: &Replica) -> Header {
    let written = snapshot::write(header.applied, header.members.clone(), replica);
    let (header, replica) = snapshot::read(&written, [3, 4]).expect("a written snapshot loads");
    assert_eq!(snapshot::write(header.applied, header.members.clone(), &replica), written);
    header
}
