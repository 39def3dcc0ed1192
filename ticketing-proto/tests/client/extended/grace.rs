//! The time that the work of a scoped call gets to stop.

use std::assert_matches;

use ticketing_proto::client::Deadlines;

use super::*;
use crate::client::rig::millis;

fn scoped(lease: u64, budget: u64) -> LockOptions {
    LockOptions::new(secs(budget)).wait(secs(60)).lease(secs(lease)).scoped()
}

/// Returns a ticket that was granted immediately, and its deadlines.
fn hold(options: &LockOptions) -> (Rig, Grant, Deadlines) {
    let (mut rig, a) = Rig::standalone();
    let grant = rig.hold(a, options, 7);
    let deadlines = rig.broker.deadlines(&grant.key, grant.token).unwrap();
    (rig, grant, deadlines)
}

fn length(options: &LockOptions) -> Duration {
    let (_, grant, deadlines) = hold(options);
    grant.valid_until.saturating_since(deadlines.signal_at().unwrap())
}

#[test]
fn the_default_is_a_tenth_of_the_lease_and_at_most_5_s() {
    let lengths = [1, 10, 50, 250].map(|lease| length(&scoped(lease, 0)));
    assert_eq!(lengths, [millis(100), secs(1), secs(5), secs(5)]);
}

#[test]
fn the_option_ranges_from_0_to_half_the_lease() {
    for grace in [secs(0), millis(1), secs(15)] {
        assert_eq!(length(&scoped(30, 0).grace(grace)), grace);
    }
    let (mut rig, _) = Rig::standalone();
    let refused = rig.broker.acquire_with(rig.now, &["k"], &scoped(30, 0).grace(millis(15_001)));
    assert_matches!(refused, Err(AcquireError::InvalidGrace { .. }));
}

#[test]
fn a_plain_ticket_has_none_and_refuses_the_option() {
    let (mut rig, a) = Rig::standalone();
    let plain = options(1).auto_renew();
    let grant = rig.hold(a, &plain, 7);
    assert!(rig.broker.deadlines(&grant.key, grant.token).unwrap().signal_at().is_none());
    let refused = rig.broker.acquire_with(rig.now, &["other"], &plain.grace(secs(1)));
    assert_eq!(refused, Err(AcquireError::UnusedGrace));
}

#[test]
fn the_grace_shrinks_for_the_budget_until_a_renewal() {
    let (rig, grant, mut deadlines) = hold(&scoped(10, 8).grace(secs(5)));
    assert_eq!(deadlines.signal_at().unwrap(), rig.now + secs(8));
    deadlines.handle_renewal(rig.now + secs(4), grant.valid_until + secs(4));
    assert_eq!(deadlines.signal_at().unwrap() + secs(5), grant.valid_until + secs(4));
}

#[test]
fn a_grace_that_has_started_is_final() {
    let (_, grant, mut deadlines) = hold(&scoped(10, 0));
    let start = deadlines.signal_at().unwrap();
    deadlines.handle_renewal(start, grant.valid_until + secs(9));
    assert_eq!(deadlines.signal_at().unwrap(), start);
}

#[test]
fn the_maximum_hold_has_no_grace() {
    assert_eq!(length(&scoped(30, 0).max_hold(secs(29))), secs(0));
    let (rig, _, mut deadlines) = hold(&scoped(30, 0).max_hold(secs(31)));
    deadlines.handle_renewal(rig.now + secs(10), rig.now + secs(31));
    assert_eq!(deadlines.signal_at().unwrap(), rig.now + secs(31));
}

#[test]
fn a_late_grant_is_renewed_first_so_that_the_budget_and_the_grace_fit() {
    let (mut rig, a) = Rig::standalone();
    let (id, first) = rig.lock_on(a, &scoped(10, 6).grace(secs(3)));
    rig.serve(a, secs(2), |_| None);
    rig.answer(a, acquired(&first, 7));
    let second = rig.only(a, 'A');
    rig.answer(a, acquired(&second, 7));
    let grant = rig.ticket(id);
    let deadlines = rig.broker.deadlines(&grant.key, grant.token).unwrap();
    assert_eq!(deadlines.signal_at().unwrap() + secs(3), grant.valid_until);
    assert!(deadlines.signal_at().unwrap() >= rig.now + secs(6));
}

#[test]
fn a_late_grant_gets_a_shorter_grace_if_a_renewal_could_miss_the_wait() {
    let (mut rig, a) = Rig::standalone();
    let (id, copy) = rig.lock_on(a, &scoped(10, 6).grace(secs(3)).wait(secs(5)));
    rig.serve(a, secs(2), |_| None);
    rig.answer(a, acquired(&copy, 7));
    let grant = rig.ticket(id);
    let deadlines = rig.broker.deadlines(&grant.key, grant.token).unwrap();
    assert_eq!(deadlines.signal_at(), Some(rig.now + secs(6)));
}
