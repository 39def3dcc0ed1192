//! Fuzzing checks of the state file and the checkpoint file. Each panics on failure.

use std::fs::File;

use sha2::{Digest as _, Sha256};
use ticketing_proto::lock::Checkpoints;

use super::format::State;
use super::store::Contents;

/// The length of a checkpoint file's header, and that of the checksum at its end.
const HEADER_LEN: usize = 72;
const CHECK_LEN: usize = 16;
/// The offset of the length of the confirmed records.
const LEN_AT: usize = 24;

/// Checks that a state file survives encoding, as it is and with a correct checksum.
pub fn state_file(text: &str) {
    let body = text.rsplit_once("check ").map_or(text, |(body, _)| body);
    let check = u64::from_be_bytes(*Sha256::digest(body).first_chunk().expect("a digest has 32 bytes"));
    for text in [text, &format!("{body}check {check:016x}\n")] {
        if let Ok(state) = State::parse(text) {
            assert_eq!(State::parse(&state.encode()), Ok(state));
        }
    }
}

/// Checks a checkpoint file as it is, and with all its records confirmed. `store` returns a file with the given
/// contents.
///
/// A file that loads also passes verification, and its checkpoints survive encoding.
pub fn checkpoint_file(data: &[u8], store: fn(&[u8]) -> File) {
    let mut sealed = data.to_vec();
    if let Some((header, records)) = sealed.split_at_mut_checked(HEADER_LEN) {
        let (fields, check) = header.split_at_mut(HEADER_LEN - CHECK_LEN);
        fields[LEN_AT..][..8].copy_from_slice(&(records.len() as u64).to_be_bytes());
        check.copy_from_slice(
            &Sha256::new().chain_update(records).chain_update(fields).finalize()[..CHECK_LEN],
        );
    }
    for bytes in [data, &sealed] {
        let is_intact = Contents::is_intact(store(bytes));
        let Ok(Contents { checkpoints, .. }) = Contents::read(&store(bytes)) else { continue };
        assert!(is_intact.expect("a file that loads is readable"));
        let mut records = Vec::new();
        checkpoints.write(&mut records);
        assert!(records.len() <= bytes.len(), "compaction enlarges the file");
        let mut read = Checkpoints::default();
        read.apply(&records).expect("written records apply");
        assert_eq!(read, checkpoints);
    }
}
