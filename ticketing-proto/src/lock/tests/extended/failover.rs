//! Commits and leader changes.

use alloc::collections::BTreeMap;
use core::assert_matches;

use super::*;

/// A replica, and when its token counter reached each value.
pub(super) struct Log {
    pub(super) holds: Holds,
    applied: BTreeMap<u64, Instant>,
}

impl Log {
    pub(super) fn commit(&mut self, node: &mut Node<Leader>) -> Vec<Status> {
        while let Some(entry) = node.locks.take_entry() {
            let mut rest = &entry[..];
            while !rest.is_empty() {
                self.holds.apply_change(&Change::read(&mut rest).unwrap());
                self.applied.entry(self.holds.last_given()).or_insert(node.now);
            }
            node.locks.handle_committed(node.now);
        }
        node.statuses()
    }

    pub(super) fn elect(&self, now: Instant) -> Node<Leader> {
        let mut locks = Leader::new(now, config());
        let age = |number: Token| now.saturating_since(self.applied[&number.value()]);
        locks.lead(now, &mut Inheritance::new(now, &self.holds, age, [3, 4]));
        Node { locks, now }
    }
}

/// Returns a cluster in which request 1 holds `k`.
pub(super) fn cluster() -> (Log, Node<Leader>) {
    let mut log = Log { holds: Holds::new(token(1), [5, 6]), applied: BTreeMap::new() };
    let mut node = log.elect(Instant::ORIGIN);
    assert_eq!(node.acquire(copy(1, &["k"])), None);
    granted(log.commit(&mut node).pop());
    (log, node)
}

#[test]
fn becoming_leader_makes_earlier_marks_stale() {
    let (log, mut node) = cluster();
    let before = node.locks.horizon();
    node.locks.lead(node.now, &mut Inheritance::new(node.now, &log.holds, |_| Duration::ZERO, [1, 2]));
    let after = node.locks.horizon();
    assert!(before.mark < after.floor && after.floor <= after.mark);
}

/// etcd-io/etcd#15247
#[test]
fn a_leader_that_cannot_commit_confirms_nothing() {
    let (_, mut node) = cluster();
    assert_eq!(
        [node.renew(1, 1, 10, "k"), node.renew(1, 9, 10, "k"), node.acquire(copy(1, &["k"]))],
        [None; 3]
    );
    assert_eq!([node.cancel(2), node.acquire(copy(2, &["k"]))], [None; 2]);
    assert!(node.locks.take_entry().is_some() && node.statuses().is_empty());
    node.locks.step_down();
    assert_eq!(node.statuses(), [Status::Unknown; 5]);
    assert_eq!(node.renew(1, 1, 10, "k"), Some(Status::Unavailable));
}

#[test]
fn waiting_resuming_and_withdrawing_write_nothing_to_the_log() {
    let (_, mut node) = cluster();
    queued(node.acquire(copy(2, &["k"])));
    queued(node.acquire(copy(2, &["k"])));
    let withdraw = Operation::Withdraw { request: id(2), acquire: 2, token: 0 };
    for cancelled in [Cancelled::Waiter, Cancelled::Nothing] {
        assert_eq!(node.locks.execute(node.now, caller(2), &withdraw), Some(Status::Cancelled(cancelled)));
    }
    assert_eq!(node.statuses(), [Status::Superseded, Status::TimedOut]);
    assert_eq!(node.locks.take_entry(), None);
}

#[test]
fn a_hold_that_ends_before_the_commit_is_not_confirmed() {
    for is_broken in [false, true] {
        let (mut log, mut node) = cluster();
        assert_eq!([node.renew(1, 1, 10, "k"), node.acquire(copy(1, &["k"]))], [None; 2]);
        match is_broken {
            true => assert!(node.locks.break_hold(node.now, key("k"), token(1))),
            false => node.now = node.now + secs(10),
        }
        assert_eq!(log.commit(&mut node), [Status::NotHeld, Status::Finished]);
        assert!(log.holds.is_empty());
    }
}

/// etcd-io/etcd#12528
#[test]
fn an_expiry_decided_before_a_renewal_has_no_effect() {
    let (mut log, mut old) = cluster();
    for _ in 0..2 {
        let mut new = log.elect(old.now + secs(5));
        new.renew(1, 1, 10, "k");
        assert_eq!(log.commit(&mut new), [Status::Renewed]);
        old.pass(secs(10));
        assert_eq!(old.locks.statistics().expired, 1);
        log.commit(&mut old);
        assert_eq!(log.holds.len(), 1);
        old = new;
    }
}

/// etcd-io/etcd#9395
#[test]
fn each_new_leader_times_a_lease_from_its_latest_renewal() {
    let (mut log, mut node) = cluster();
    node.acquire(copy(2, &["later"]));
    log.commit(&mut node);
    node.pass(secs(8));
    node.renew(1, 1, 10, "k");
    log.commit(&mut node);
    for elapsed in 9..18 {
        node = log.elect(Instant::ORIGIN + secs(elapsed));
        let hold = node.hold("k").unwrap();
        assert_eq!((hold.held_for, hold.lease_left), (secs(elapsed), secs(18 - elapsed)));
        assert_eq!(node.hold("later").is_some(), elapsed < 10);
    }
    node.pass(secs(5));
    log.commit(&mut node);
    assert!(log.holds.is_empty());
}

#[test]
fn twelve_waiters_keep_their_order_although_the_holder_releases_first() {
    let (mut log, mut node) = cluster();
    let waiters: Vec<_> =
        (2..14).map(|number| (number, queued(node.acquire(copy(number, &["k"]))))).collect();
    let mut node = log.elect(node.now);
    node.release(1, "k");
    queued(node.acquire(copy(14, &["k"])));
    for &(number, position) in waiters.iter().rev() {
        node.pass(millis(80));
        queued(node.acquire(Resumable { position: Some(position), attempt: 1, ..copy(number, &["k"]) }));
    }
    assert_eq!(log.commit(&mut node), [Status::Released]);
    node.pass(millis(40));
    for number in 2..=14 {
        node.cancel(number);
        assert!(log.commit(&mut node).contains(&Status::Cancelled(Cancelled::Hold)), "waiter {number}");
    }
}

#[test]
fn short_waits_for_a_reserved_key_are_decided_when_the_period_ends() {
    for wait in [Duration::ZERO, millis(300), RESUME_PERIOD] {
        let (mut log, node) = cluster();
        let mut node = log.elect(node.now);
        node.release(1, "k");
        for number in [2, 3] {
            queued(node.acquire(Resumable { wait, ..copy(number, &["k"]) }));
        }
        assert_eq!(log.commit(&mut node), [Status::Released]);
        // The result is the same with a late timer.
        node.locks.handle_timeout(node.now + secs(2));
        assert_matches!(
            log.commit(&mut node)[..],
            [Status::TimedOut, Status::Granted { queued, .. }] if queued == secs(2)
        );
    }
}
