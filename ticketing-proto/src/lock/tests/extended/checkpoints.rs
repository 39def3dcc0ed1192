//! The encoding and replication of checkpoints. `tests/server/checkpoints.rs` covers the requests.

use sha2::{Digest as _, Sha256};

use super::failover::cluster;
use super::*;

impl<L: Backend + LockAdmin> Node<L> {
    fn advance(&mut self, number: u64) -> Option<Status> {
        let advance = Operation::Advance { request: id(1), token: 1, number, time: 9, key: key("k") };
        self.locks.execute(self.now, caller(1), &advance)
    }
}

fn entry(name: u8, number: u64) -> Vec<u8> {
    [&[1, name][..], &number.to_be_bytes(), &1_u64.to_be_bytes(), &9_u64.to_be_bytes(), &[0]].concat()
}

#[test]
fn the_records_have_a_fixed_encoding() {
    let mut node = standalone(config());
    node.locks.keep_checkpoints(Checkpoints::default());
    node.acquire(copy(1, &["k"]));
    node.advance(7);
    let records = node.locks.take_checkpoint_changes().unwrap();
    assert_eq!(records, [&[5, b'V'][..], &entry(b'k', 7)].concat());
    let mut written = Vec::new();
    node.locks.checkpoints().unwrap().write(&mut written);
    assert_eq!(written, records);

    node.locks.handle_checkpoints_saved(true);
    node.release(1, "k");
    node.locks.forget_checkpoint(node.now, key("k")).unwrap();
    assert_eq!(node.locks.take_checkpoint_changes().unwrap(), [5, b'D', 1, b'k']);

    let apply = |records: &[u8]| Checkpoints::default().apply(records);
    assert_eq!(apply(&records[..records.len() - 1]), Err(Malformed::Truncated));
    assert_eq!(apply(&[&[5, b'V'][..], &entry(b'k', 1 << 53)].concat()), Err(Malformed::Checkpoint));
    assert_eq!(apply(&[1, b'G', 0, 1, 1, 1, b'k']), Err(Malformed::Checkpoint));
}

#[test]
fn a_snapshot_has_format_5_only_while_a_checkpoint_exists() {
    let sealed = |entries: &[Vec<u8>]| {
        let content = [&[5][..], &[0; 24], &(entries.len() as u64).to_be_bytes(), &entries.concat()].concat();
        [&content[..], &Sha256::digest(&content)].concat()
    };
    let encoded = |holds: &Holds| {
        let mut bytes = Vec::new();
        holds.write(&mut bytes);
        bytes
    };
    let bytes = sealed(&[entry(b'a', 1), entry(b'b', 2)]);
    let mut holds = Holds::read(&bytes, [1, 2]).unwrap();
    assert_eq!((holds.checkpoints().len(), encoded(&holds)), (2, bytes));
    for name in ["a", "b"] {
        holds.apply_change(&Change::Forget { key: key(name) });
    }
    assert_eq!(encoded(&holds), encoded(&Holds::new(token(1), [1, 2])));
    assert_eq!(Holds::read(&sealed(&[]), [1, 2]).err(), Some(Malformed::HoldKind));
    assert_eq!(
        Holds::read(&sealed(&[entry(b'a', 1), entry(b'a', 2)]), [1, 2]).err(),
        Some(Malformed::Checkpoint)
    );
}

#[test]
fn the_next_leader_has_the_committed_checkpoint() {
    let (mut log, mut node) = cluster();
    assert_eq!((node.advance(7), log.commit(&mut node)), (None, alloc::vec![Status::Checkpoint]));
    assert_eq!(node.advance(8), None);
    let next = log.elect(node.now);
    assert_eq!(next.locks.checkpoints().unwrap().get(key("k")).unwrap().number, 7);
}

#[test]
fn a_hung_disk_withholds_a_bounded_number_of_replies() {
    let mut node = standalone(config());
    node.locks.keep_checkpoints(Checkpoints::default());
    node.acquire(copy(1, &["k"]));
    let advance = Operation::Advance { request: id(1), token: 1, number: 1, time: 9, key: key("k") };
    let is_refused = |connection| node.locks.execute(node.now, caller(connection), &advance).is_some();
    assert_eq!((2..100_000).position(is_refused), Some(65_536));
    assert_eq!(node.advance(2), Some(Status::Unknown));
}
