//! Renewal on a standalone server.

use alloc::string::ToString as _;
use core::assert_matches;

use super::*;

/// etcd-io/etcd#20590
#[test]
fn only_a_live_hold_is_renewed_in_every_order_of_renew_expire_release_and_break() {
    for (order, has_timer) in (0..256).flat_map(|order| [(order, false), (order, true)]) {
        let mut node = standalone(config());
        granted(node.acquire(copy(1, &["a", "b"])));
        let mut is_held = true;
        for step in [0, 2, 4, 6].map(|shift| order >> shift & 3) {
            let expected = |status| Some(if is_held { status } else { Status::NotHeld });
            match step {
                0 => assert_eq!(node.renew(1, 1, 10, "b"), expected(Status::Renewed)),
                1 => assert_eq!(node.release(1, "b"), expected(Status::Released)),
                2 => assert_eq!(node.locks.break_hold(node.now, key("a"), token(1)), is_held),
                _ if has_timer => node.pass(secs(10)),
                _ => node.now = node.now + secs(10),
            }
            is_held &= step == 0;
            assert_eq!([node.hold("a").is_some(), node.hold("b").is_some()], [is_held; 2]);
        }
    }
}

/// leandromoreira/redlock-rb#36
#[test]
fn a_renewal_does_not_revive_a_hold_after_another_holder() {
    let mut node = standalone(config());
    granted(node.acquire(copy(1, &["k"])));
    node.pass(secs(10));
    granted(node.acquire(copy(2, &["k"])));
    assert_eq!([node.renew(1, 2, 10, "k"), node.renew(2, 1, 10, "k")], [Some(Status::NotHeld); 2]);
    assert_eq!(node.release(2, "k"), Some(Status::Released));
    assert_eq!((node.renew(1, 1, 10, "k"), node.hold("k")), (Some(Status::NotHeld), None));
}

/// etcd-io/etcd#5172
#[test]
fn breaking_one_of_100_holds_leaves_the_others_renewable() {
    let mut node = standalone(config());
    for number in 1..=100 {
        granted(node.acquire(copy(number, &[&number.to_string()])));
    }
    assert!(node.locks.break_hold(node.now, key("50"), token(50)));
    for _ in 0..3 {
        node.pass(secs(9));
        let is_lost =
            |&number: &u64| node.renew(number, number, 10, &number.to_string()) != Some(Status::Renewed);
        assert!((1..=100).filter(is_lost).eq([50]));
    }
    let statistics = node.locks.statistics();
    assert_eq!((statistics.renewals, statistics.renewals_refused), (297, 3));
}

#[test]
fn events_report_renewals_and_the_total_hold_time() {
    let mut node = standalone(config());
    granted(node.acquire(copy(1, &["k"])));
    node.locks.watch(true);
    for secs in [10, 1] {
        node.pass(millis(4500));
        node.renew(1, 1, secs, "k");
    }
    assert_eq!(node.hold("k").map(|hold| (hold.held_for, hold.lease_left)), Some((secs(9), millis(5500))));
    node.pass(secs(60));
    let events: Vec<_> = node.locks.take_notices().into_iter().map(|notice| notice.event).collect();
    let renewed = |secs| Event::Renewed { token: token(1), lease: lease(secs) };
    assert_eq!(events, [renewed(10), renewed(1), Event::Expired { token: token(1), held: millis(14_500) }]);
}

#[test]
fn a_renewal_is_busy_while_no_token_is_reserved() {
    let mut node =
        standalone(TableConfig { tokens: TokenRange { next: token(1), last: token(1) }, ..config() });
    granted(node.acquire(copy(1, &["k"])));
    assert_eq!(node.renew(1, 1, 10, "k"), Some(Status::Busy));
    node.locks.extend_tokens(token(2));
    assert_eq!(node.renew(1, 1, 10, "k"), Some(Status::Renewed));
}

#[test]
fn running_out_of_tokens_after_a_failed_reservation_is_a_storage_failure() {
    let mut node =
        standalone(TableConfig { tokens: TokenRange { next: token(1), last: token(2) }, ..config() });
    node.locks.handle_not_reserved();
    granted(node.acquire(copy(1, &["k"])));
    queued(node.acquire(copy(2, &["k"])));
    assert_eq!(node.renew(1, 1, 10, "k"), Some(Status::Renewed));
    node.pass(secs(1));
    assert_eq!(node.statuses(), [Status::StorageFailed]);
    let refused =
        [node.renew(1, 1, 10, "k"), node.acquire(copy(1, &["k"])), node.acquire(copy(3, &["free"]))];
    assert_eq!(refused, [Status::StorageFailed, Status::Unknown, Status::StorageFailed].map(Some));
    node.locks.extend_tokens(token(3));
    assert_eq!([(); 2].map(|()| node.renew(1, 1, 10, "k")), [Status::Renewed, Status::Busy].map(Some));
}

/// Returns a server whose persisted bound is 10 s, and on which request 1 holds `k`.
fn persistent() -> Node<Table> {
    let mut node = standalone(config());
    node.locks.bound_leases(node.now, Duration::ZERO);
    assert_eq!(node.acquire(Resumable { label: Some(Label::truncated("deploy")), ..copy(1, &["k"]) }), None);
    node.locks.handle_recorded(node.now, secs(10));
    granted(node.statuses().pop());
    node
}

#[test]
fn a_longer_lease_is_persisted_before_it_is_confirmed() {
    let mut node = persistent();
    assert_eq!(node.renew(1, 1, 10, "k"), Some(Status::Renewed));
    assert_eq!(node.renew(1, 1, 20, "k"), None);
    assert_eq!(node.acquire(Resumable { lease: lease(30), ..copy(1, &["k"]) }), None);
    assert_eq!((node.statuses().len(), node.locks.to_record()), (0, Some(secs(30))));
    node.locks.handle_recorded(node.now, secs(30));
    assert_eq!(node.statuses(), [Status::Renewed, Status::Found(token(1))]);
    assert_eq!(node.hold("k").unwrap().lease_left, secs(30));

    queued(node.acquire(Resumable { lease: lease(40), ..copy(2, &["k"]) }));
    assert_eq!(node.renew(1, 1, 40, "k"), None);
    node.locks.break_hold(node.now, key("k"), token(1));
    assert_eq!(node.statuses(), []);
    node.locks.handle_recorded(node.now, secs(40));
    assert_matches!(node.statuses()[..], [Status::NotHeld, Status::Granted { .. }]);
}

#[test]
fn renewals_keep_the_persisted_bound_from_dropping() {
    let mut node = persistent();
    for _ in 0..200 {
        node.pass(secs(7));
        assert_eq!((node.renew(1, 1, 10, "k"), node.locks.to_record()), (Some(Status::Renewed), None));
    }
}

#[test]
fn a_failed_write_confirms_nothing_and_keeps_confirmed_holds() {
    let mut node = persistent();
    let longer = |number, name| Resumable { lease: lease(20), ..copy(number, &[name]) };
    let send = |node: &mut Node<Table>| {
        [node.renew(1, 1, 20, "k"), node.acquire(longer(1, "k")), node.acquire(longer(2, "other"))]
    };
    assert_eq!(send(&mut node), [None; 3]);
    node.locks.handle_not_recorded(node.now, secs(10));
    assert_eq!(node.statuses(), [Status::StorageFailed, Status::Unknown, Status::StorageFailed]);
    assert_eq!(send(&mut node), [Status::StorageFailed, Status::Unknown, Status::Finished].map(Some));
    assert_eq!(node.acquire(longer(3, "k")), Some(Status::StorageFailed));
    assert_eq!(node.hold("k").unwrap().lease_left, secs(10), "a failed renewal extends nothing");
    assert_eq!((node.locks.statistics().storage_failures, node.locks.statistics().renewals), (6, 0));
    assert_eq!((node.renew(1, 1, 10, "k"), node.hold("other")), (Some(Status::Renewed), None));
}

#[test]
fn a_graceful_restart_keeps_the_request_id_label_hold_time_and_queue_order() {
    let mut node = persistent();
    for _ in 0..10 {
        node.renew(1, 1, 10, "k");
        node.pass(millis(3250));
    }
    let position = queued(node.acquire(copy(2, &["k"])));
    let left = node.locks.left(node.now, None);
    let mut holds = Holds::read(&left.holds.unwrap(), [3, 4]).unwrap();
    holds.skip_to(token(1000));

    let mut node = standalone(config());
    node.locks.bound_leases(node.now, left.longest);
    node.locks.restore_holds(node.now, holds);
    let hold = node.hold("k").unwrap();
    assert_eq!((hold.held_for, hold.lease_left), (millis(32_500), secs(7)));
    assert_eq!(node.locks.hold_label(&hold), Some(Label::truncated("deploy")));
    assert!(queued(node.acquire(copy(3, &["k"]))) > position);
    assert_eq!(node.renew(1, 1, 10, "k"), None);
    node.locks.handle_recorded(node.now, secs(10));
    assert_eq!(node.statuses(), [Status::Renewed]);
}
