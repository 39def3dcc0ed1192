//! Definite failures of shared copies, and replicated finished ids (`XA-4`).

use super::failover::{Log, cluster};
use super::*;

fn shared<'a>(number: u64, names: &[&'a str]) -> Resumable<'a> {
    Resumable { attempt: Resumable::SHARED_ATTEMPT, ..copy(number, names) }
}

fn try_once(number: u64) -> Resumable<'static> {
    Resumable { wait: Duration::ZERO, ..shared(number, &["k"]) }
}

/// Returns whether a new leader refuses to grant a free key to request `number`.
fn is_finished(log: &mut Log, now: Instant, number: u64) -> bool {
    let mut node = log.elect(now);
    node.acquire(shared(number, &[&alloc::format!("free-{number}")]));
    log.commit(&mut node) == [Status::Finished]
}

#[test]
fn a_confirmed_cancel_survives_a_leader_change() {
    let (mut log, mut node) = cluster();
    queued(node.acquire(shared(2, &["k"])));
    for number in [2, 1, 3] {
        node.cancel(number);
    }
    let cancelled = [Cancelled::Waiter, Cancelled::Hold, Cancelled::Nothing].map(Status::Cancelled);
    assert_eq!(log.commit(&mut node)[1..], cancelled);
    assert_eq!([1, 2, 3, 4].map(|number| is_finished(&mut log, node.now, number)), [true, true, true, false]);
}

#[test]
fn failures_of_shared_copies_survive_a_leader_change() {
    let (mut log, mut node) = cluster();
    assert_eq!(node.acquire(try_once(2)), None);
    assert_eq!(node.acquire(Resumable { is_over_limit: true, ..shared(3, &["k"]) }), None);
    queued(node.acquire(Resumable { wait: secs(1), ..shared(4, &["k"]) }));
    node.pass(secs(1));
    assert_eq!(node.acquire(Resumable { attempt: 0, ..try_once(5) }), Some(Status::TimedOut));
    assert_eq!(node.acquire(try_once(5)), None);
    assert_eq!(node.statuses(), []);
    assert_eq!(log.commit(&mut node), [Status::TimedOut, Status::Busy, Status::TimedOut, Status::Finished]);
    assert!((2..=5).all(|number| is_finished(&mut log, node.now, number)));
}

#[test]
fn a_shared_grant_that_ends_before_its_commit_is_finished_for_later_leaders() {
    let (mut log, mut node) = cluster();
    node.acquire(shared(2, &["other"]));
    assert!(node.locks.break_hold(node.now, key("other"), token(2)));
    assert_eq!(log.commit(&mut node), [Status::Finished]);
    assert!(is_finished(&mut log, node.now, 2));
}

#[test]
fn a_deposed_leader_gives_a_shared_copy_no_definite_failure() {
    let (_, mut node) = cluster();
    let busy = Resumable { is_over_limit: true, ..shared(3, &["k"]) };
    assert_eq!([try_once(2), busy, shared(1, &["other"])].map(|copy| node.acquire(copy)), [None; 3]);
    queued(node.acquire(Resumable { wait: secs(1), ..shared(4, &["k"]) }));
    node.pass(secs(1));
    assert_eq!(node.statuses(), []);
    assert!(!node.locks.take_entry().unwrap().is_empty());
    node.locks.step_down();
    assert_eq!(node.statuses(), [Status::Unknown; 4]);
}

#[test]
fn try_locks_and_withdrawals_of_shared_copies_write_nothing() {
    let (_, mut node) = cluster();
    assert_eq!(node.acquire(Resumable { attempt: 1, ..try_once(2) }), Some(Status::TimedOut));
    queued(node.acquire(shared(3, &["k"])));
    let withdraw = Operation::Withdraw { request: id(3), acquire: 3, token: 0 };
    assert_eq!(
        node.locks.execute(node.now, caller(3), &withdraw),
        Some(Status::Cancelled(Cancelled::Waiter))
    );
    assert_eq!((node.statuses(), node.locks.take_entry()), ([Status::TimedOut].into(), None));
    queued(node.acquire(shared(3, &["k"])));
}

#[test]
fn an_id_is_replicated_once() {
    let (mut log, mut node) = cluster();
    node.cancel(2);
    log.commit(&mut node);
    assert_eq!([node.cancel(2), node.acquire(try_once(2))], [None; 2]);
    assert_eq!(node.locks.take_entry(), Some(Vec::new()));
}

#[test]
fn an_id_is_kept_until_it_is_both_old_and_followed_by_enough_others() {
    let (mut log, mut node) = cluster();
    let mut numbers = 2..;
    let mut cancel = |node: &mut Node<Leader>, log: &mut Log, count| {
        for number in numbers.by_ref().take(count) {
            node.cancel(number);
        }
        log.commit(node);
        log.holds.finished_len()
    };
    cancel(&mut node, &mut log, 10);
    node.pass(secs(3600));
    assert_eq!(cancel(&mut node, &mut log, MAX_FINISHED - 10), MAX_FINISHED);
    assert_eq!(cancel(&mut node, &mut log, 1000), MAX_FINISHED + 990, "only ten were old");

    let mut node = log.elect(node.now + secs(3600));
    node.pass(FINISHED_RETENTION);
    assert_eq!(cancel(&mut node, &mut log, 1), MAX_FINISHED + 991, "ages count from the election");
    node.pass(millis(1));
    assert_eq!(cancel(&mut node, &mut log, 1), MAX_FINISHED + 992 - 255, "a command does bounded work");
    assert_eq!(cancel(&mut node, &mut log, 9), MAX_FINISHED);
    assert_eq!([1012, 1013].map(|number| is_finished(&mut log, node.now, number)), [false, true]);
}

/// Cancels request `number` with another credential than the one that [`Node`] uses.
fn cancel_as(node: &mut Node<Table>, account: u64, number: u64) -> Option<Status> {
    let caller = Caller { account, ..caller(number) };
    node.locks.execute(node.now, caller, &Operation::Cancel { request: id(number) })
}

#[test]
fn a_credential_that_floods_the_set_is_slowed_and_leaves_room_for_others() {
    let mut node = standalone(config());
    let nothing = Some(Status::Cancelled(Cancelled::Nothing));
    let mut numbers = 10..;
    for second in 0..130 {
        let admitted = numbers.by_ref().take_while(|&number| node.cancel(number) == nothing).count();
        assert!(admitted > 1000, "{admitted} in second {second}");
        assert_eq!(cancel_as(&mut node, 1, numbers.next().unwrap()), nothing);
        node.pass(secs(1));
    }
}

#[test]
fn a_throttled_credential_can_still_take_free_keys_and_end_its_requests() {
    let mut node = standalone(config());
    granted(node.acquire(copy(1, &["k"])));
    queued(node.acquire(shared(2, &["k"])));
    let refused = (10..).find(|&number| node.cancel(number) == Some(Status::Throttled)).unwrap();
    assert_eq!([node.acquire(try_once(3)), node.acquire(shared(4, &["k"]))], [Some(Status::Throttled); 2]);
    assert_eq!(node.acquire(copy(refused, &["free"])), Some(Status::Finished));
    assert_eq!(node.acquire(Resumable { attempt: 0, ..try_once(5) }), Some(Status::TimedOut));
    granted(node.acquire(shared(6, &["free"])));
    assert_eq!(node.cancel(2), Some(Status::Cancelled(Cancelled::Waiter)));
    assert_eq!(node.cancel(1), Some(Status::Cancelled(Cancelled::Hold)));
    granted(node.acquire(try_once(3)));
}

#[test]
fn results_are_unknown_while_the_set_is_full_of_young_ids() {
    let mut node = standalone(config());
    granted(node.acquire(copy(1, &["k"])));
    queued(node.acquire(shared(2, &["k"])));
    for number in (10..).take(MAX_REPLICATED_FINISHED) {
        assert_eq!(cancel_as(&mut node, number / 64, number), Some(Status::Cancelled(Cancelled::Nothing)));
    }
    assert_eq!([node.cancel(2), node.acquire(try_once(3))], [Some(Status::Unknown), Some(Status::Throttled)]);
    assert_eq!(node.statuses(), [Status::Unknown]);
    assert_eq!(node.acquire(try_once(10)), Some(Status::Finished));
    node.pass(FINISHED_RETENTION + secs(2));
    assert_eq!(node.acquire(try_once(2)), Some(Status::Finished));
}

#[test]
fn a_lower_limit_throttles_sooner_and_forgets_nothing() {
    let mut node = standalone(config());
    node.locks.limit_finished(0);
    let is_cancelled = |status| status == Some(Status::Cancelled(Cancelled::Nothing));
    let admitted = (1..=100_000).filter(|&number| is_cancelled(node.cancel(number))).count();
    // Half of the lowest limit, and the allowance of one second.
    assert!((32_768..34_000).contains(&admitted), "{admitted}");
    let others =
        (200_000..300_000).filter(|&number| is_cancelled(cancel_as(&mut node, number, number))).count();
    assert_eq!(admitted + others, 65_536);
    node.pass(FINISHED_RETENTION);
    assert_eq!(node.cancel(400_000), Some(Status::Throttled));
    assert_eq!(node.acquire(try_once(1)), Some(Status::Finished));
    node.pass(secs(2));
    assert!(is_cancelled(node.cancel(400_001)));
}

#[test]
fn a_graceful_restart_keeps_finished_ids() {
    let mut node = standalone(config());
    node.cancel(1);
    let holds = Holds::read(&node.locks.left(node.now, None).holds.unwrap(), [3, 4]).unwrap();
    let mut node = standalone(config());
    node.locks.restore_holds(node.now, holds);
    assert_eq!(node.acquire(shared(1, &["k"])), Some(Status::Finished));
}
