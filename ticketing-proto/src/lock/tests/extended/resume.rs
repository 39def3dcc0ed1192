//! Resuming, revoking and finishing acquires.

use super::*;
use crate::key::KeyRef;

#[test]
fn a_grant_is_revoked_only_until_another_copy_finds_it() {
    let mut node = standalone(config());
    let attempt = |attempt| Resumable { attempt, ..copy(1, &["k"]) };
    let undelivered = granted(node.acquire(attempt(1)));
    node.locks.take_back(node.now, undelivered);
    let grant = granted(node.acquire(attempt(2)));
    assert_eq!(node.acquire(attempt(4)), Some(Status::Found(grant.token)));
    node.locks.take_back(node.now, grant);
    assert_eq!(node.release(grant.token.value(), "k"), Some(Status::Released));
    assert_eq!(node.acquire(attempt(3)), Some(Status::Finished));
}

#[test]
fn limits_reject_new_requests_but_not_resumed_ones() {
    let mut node = standalone(TableConfig {
        limits: Limits { acquires: 2, waiters: 1, ..Limits::default() },
        ..config()
    });
    granted(node.acquire(copy(1, &["k"])));
    let position = queued(node.acquire(copy(2, &["k"])));
    let statuses = [1, 2, 3, 3].map(|number| node.acquire(copy(number, &["k"])).unwrap());
    assert_eq!(statuses, [Status::Found(token(1)), Status::Queued(position), Status::Busy, Status::Finished]);
    assert_eq!(node.statuses(), [Status::Superseded]);
    let statistics = node.locks.statistics();
    assert_eq!((statistics.resumed_holds, statistics.resumed_waiters), (1, 1));
    node.locks.answered(5);
    assert_eq!(node.acquire(Resumable { is_over_limit: true, ..copy(4, &["free"]) }), Some(Status::Busy));
}

#[test]
fn a_scope_must_cover_every_key_of_the_hold_or_waiter() {
    let mut node = standalone(config());
    granted(node.acquire(copy(1, &["a", "b"])));
    queued(node.acquire(copy(2, &["a", "b"])));
    let operations = [
        Operation::Withdraw { request: id(2), acquire: 2, token: 0 },
        Operation::Cancel { request: id(2) },
        Operation::Renew { request: id(1), token: 1, lease: lease(99), key: key("a") },
        Operation::Withdraw { request: id(1), acquire: 1, token: 1 },
        Operation::Release { token: 1, key: key("a") },
        Operation::Cancel { request: id(1) },
    ];
    let before = (node.hold("a"), node.locks.horizon());
    let narrow = |key: KeyRef<'_>| key.as_str() == "a";
    for operation in &operations {
        assert_eq!(
            node.locks.execute(node.now, caller(2).with_scope(&narrow), operation),
            Some(Status::Forbidden)
        );
    }
    assert_eq!((node.hold("a"), node.locks.horizon()), before);
    for operation in &operations {
        assert_ne!(
            node.locks.execute(node.now, caller(2).with_scope(&|_| true), operation),
            Some(Status::Forbidden)
        );
    }
}

#[test]
fn a_mark_becomes_stale_exactly_when_an_id_finished_since_is_forgotten() {
    let mut node = standalone(config());
    node.cancel(1);
    let mark = node.locks.horizon().mark;
    for number in 1..=MAX_FINISHED as u64 {
        node.cancel(number);
    }
    assert!(node.locks.horizon().floor <= mark);
    assert_eq!(node.acquire(copy(1, &["k"])), Some(Status::Finished), "the second cancel counts");
    // A cancel is also kept durably, until it is old.
    node.pass(secs(3600));
    node.cancel(u64::MAX);
    assert!(node.locks.horizon().floor > mark);
    granted(node.acquire(copy(1, &["k"])));
    assert_eq!(node.acquire(copy(2, &["k"])), Some(Status::Finished));
}

#[test]
fn ten_thousand_waiters_rejoin_in_any_order() {
    const COUNT: u64 = 10_000;
    for stride in [1, COUNT - 1, 7919] {
        let mut node = standalone(config());
        granted(node.acquire(copy(u64::MAX, &["k"])));
        // The first and last 1000 waiters stay in the queue.
        let all = 1..=COUNT + 2000;
        let positions: Vec<_> =
            all.clone().map(|number| queued(node.acquire(copy(number, &["k"])))).collect();
        let leaving = (0..COUNT).map(|step| 1001 + step * stride % COUNT);
        leaving.clone().for_each(|number| node.locks.disconnect(node.now, ConnectionId::new(number), |_| ()));
        for number in leaving {
            queued(node.acquire(Resumable {
                position: Some(positions[number as usize - 1]),
                ..copy(number, &["k"])
            }));
        }
        let (_, waiters) = node.locks.inspect(node.now, key("k"), usize::MAX).unwrap();
        assert!(waiters.iter().map(|waiter| waiter.connection.value()).eq(all));
    }
}

#[test]
fn a_position_from_the_future_is_replaced() {
    let mut node = standalone(config());
    granted(node.acquire(copy(1, &["k"])));
    let first =
        queued(node.acquire(Resumable { position: Some(Position::new(u64::MAX, 0)), ..copy(2, &["k"]) }));
    assert!(first < queued(node.acquire(copy(3, &["k"]))));
}
