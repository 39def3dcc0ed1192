//! The encoding of a standalone server's whole persistent state. Integers are big-endian.
//!
//! | Bytes | Field |
//! | --- | --- |
//! | 1 | The [`Format`] that introduced this layout |
//! | 8 | The last reserved token |
//! | 2 | The longest lease in seconds |
//! | 8 + n | The length and the [records](Checkpoints::write) of all checkpoints |
//! | Any | The [holds](Holds::write) of a clean shutdown, or nothing |
//! | 32 | The SHA-256 of [`DOMAIN`] and the preceding fields |

use alloc::vec::Vec;
use core::time::Duration;

use sha2::{Digest as _, Sha256};

use crate::lock::{Checkpoints, Format, Holds, Malformed};

const VERSION: u8 = Format::Jobs as u8;
/// Keeps other encodings with a trailing SHA-256 from passing as a snapshot.
const DOMAIN: &[u8] = b"ticketing server snapshot";

pub(super) type Checksum = [u8; 32];

/// A decoded snapshot. The default is the state before the first start.
#[derive(Default)]
pub(super) struct Snapshot {
    pub(super) last_token: u64,
    pub(super) leases: Duration,
    pub(super) checkpoints: Checkpoints,
    pub(super) holds: Option<Holds>,
}

impl Snapshot {
    /// Encodes a snapshot, with `leases` rounded up. `holds` is empty if the next run must not restore any.
    pub(super) fn encode(
        last_token: u64,
        leases: Duration,
        checkpoints: &Checkpoints,
        holds: &[u8],
    ) -> Vec<u8> {
        let secs = u16::try_from(leases.as_nanos().div_ceil(1_000_000_000)).unwrap_or(u16::MAX);
        let mut records = Vec::new();
        checkpoints.write(&mut records);
        let records_len = (records.len() as u64).to_be_bytes();
        let fields =
            [&[VERSION][..], &last_token.to_be_bytes(), &secs.to_be_bytes(), &records_len, &records, holds];
        let mut bytes = fields.concat();
        bytes.extend(checksum(&bytes));
        bytes
    }

    pub(super) fn decode(bytes: &[u8], hash_seed: [u64; 2]) -> Result<Self, Malformed> {
        let (mut rest, expected) = bytes.split_last_chunk().ok_or(Malformed::Truncated)?;
        if checksum(rest) != *expected {
            return Err(Malformed::Checksum);
        }
        let [found] = take(&mut rest)?;
        if found != VERSION {
            return Err(Malformed::Version { found });
        }
        let last_token = u64::from_be_bytes(take(&mut rest)?);
        let leases = Duration::from_secs(u16::from_be_bytes(take(&mut rest)?).into());
        let records_len = usize::try_from(u64::from_be_bytes(take(&mut rest)?)).unwrap_or(usize::MAX);
        let (records, holds) = rest.split_at_checked(records_len).ok_or(Malformed::Truncated)?;
        let mut checkpoints = Checkpoints::default();
        checkpoints.apply(records)?;
        let holds = if holds.is_empty() { None } else { Some(Holds::read(holds, hash_seed)?) };
        Ok(Self { last_token, leases, checkpoints, holds })
    }

    /// Returns the checksum at the end of an encoded snapshot, which identifies it.
    pub(super) fn id(bytes: &[u8]) -> Option<Checksum> {
        bytes.last_chunk().copied()
    }
}

fn checksum(content: &[u8]) -> Checksum {
    Sha256::new_with_prefix(DOMAIN).chain_update(content).finalize().into()
}

fn take<const LEN: usize>(bytes: &mut &[u8]) -> Result<[u8; LEN], Malformed> {
    let (&front, rest) = bytes.split_first_chunk().ok_or(Malformed::Truncated)?;
    *bytes = rest;
    Ok(front)
}
