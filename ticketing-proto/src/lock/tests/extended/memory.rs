//! A table whose host is short of memory.

use alloc::format;

use super::*;
use crate::checkpoint::Checkpoint;
use crate::sharing::Version;

const ADMITTED: u64 = MemoryGate::ALWAYS_ADMITTED as u64;
const CLOSED: MemoryGate = MemoryGate { has_room: Some(|_| false), ..MemoryGate::OPEN };

fn limited(memory: MemoryGate) -> Node<Table> {
    let mut node = standalone(config());
    node.locks.keep_checkpoints(Checkpoints::default());
    node.locks.limit_memory(memory);
    node
}

/// Advances the hold whose request, token and key are `hold`. Returns `None` if that waits for the disk.
fn advance(node: &mut Node<Table>, hold: u64, number: u64) -> Option<Status> {
    let name = format!("{hold}");
    let advance = Operation::Advance { request: id(hold), token: hold, number, time: 9, key: key(&name) };
    node.locks.execute(node.now, caller(hold), &advance)
}

#[test]
fn holders_and_admitted_waiters_are_served_while_locks_are_refused() {
    let mut node = limited(CLOSED);
    for number in 1..=ADMITTED {
        granted(node.acquire(copy(number, &[&format!("{number}")])));
    }
    assert_eq!(node.acquire(copy(1000, &["new"])), Some(Status::Busy));
    assert_eq!(node.acquire(copy(1, &["1"])), Some(Status::Found(token(1))));
    assert_eq!(node.renew(1, 1, 20, "1"), Some(Status::Renewed));
    queued(node.acquire(copy(1001, &["1"])));
    node.release(1, "1");
    granted(node.statuses().pop());
}

#[test]
fn waiters_and_watchers_are_refused() {
    let mut node = limited(CLOSED);
    granted(node.acquire(copy(1000, &["held"])));
    let version = Some(Version::default());
    let watch = Operation::Query { key: key("free"), version, wait: secs(60), connection_limit: 10 };
    for number in 1..=ADMITTED {
        queued(node.acquire(copy(number, &["held"])));
        assert_eq!(node.locks.execute(node.now, caller(number), &watch), None);
    }
    assert_eq!(node.acquire(copy(1001, &["held"])), Some(Status::Busy));
    assert_eq!(node.locks.execute(node.now, caller(1001), &watch), Some(Status::Busy));
}

#[test]
fn only_new_checkpoints_are_refused() {
    let mut node = limited(MemoryGate { has_room: Some(|work| work != Work::Checkpoint), ..CLOSED });
    for number in 1..=ADMITTED + 1 {
        granted(node.acquire(copy(number, &[&format!("{number}")])));
        assert_eq!(advance(&mut node, number, 0), (number > ADMITTED).then_some(Status::TooManyCheckpoints));
    }
    assert_eq!(advance(&mut node, 1, 7), None);
    assert_eq!(node.locks.checkpoints().unwrap().get(key("1")).unwrap().number, 7);
}

#[test]
fn checkpoints_stop_at_their_size_until_one_is_forgotten() {
    let mut node = limited(MemoryGate { max_checkpoints_size: 1, ..MemoryGate::OPEN });
    granted(node.acquire(copy(1, &["1"])));
    granted(node.acquire(copy(2, &["2"])));
    assert_eq!(advance(&mut node, 1, 0), None);
    assert_eq!(advance(&mut node, 1, 7), None);
    assert_eq!(advance(&mut node, 2, 0), Some(Status::TooManyCheckpoints));
    let mut imported = Checkpoints::default();
    imported.raise(key("3"), &Checkpoint::default());
    assert_eq!(node.locks.import_checkpoints(node.now, &imported), Err(CheckpointError::NoMemory));

    node.release(1, "1");
    node.locks.forget_checkpoint(node.now, key("1")).unwrap();
    assert_eq!(advance(&mut node, 2, 0), None);
}

#[test]
fn many_waits_that_end_together_leave_few_events() {
    let mut node = limited(MemoryGate { has_room: Some(|work| work != Work::Event), ..CLOSED });
    node.locks.keep_history();
    granted(node.acquire(copy(1000, &["held"])));
    for number in 1..=2 * ADMITTED {
        queued(node.acquire(copy(number, &["held"])));
    }
    node.pass(secs(2));
    for number in 1..=2 * ADMITTED {
        node.locks.disconnect(node.now, ConnectionId::new(number), drop);
    }
    assert_eq!(node.locks.take_history().len(), MemoryGate::ALWAYS_ADMITTED);
}
