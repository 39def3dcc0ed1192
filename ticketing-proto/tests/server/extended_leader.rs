//! The extended protocol on a cluster node.

use ticketing_proto::limits::Limits;
use ticketing_proto::lock::{Holds, Inheritance, Leader};
use ticketing_proto::server::{Hub, Role};
use ticketing_test_support::messages::*;

use crate::server::rig::{Id, Rig, START, config, secs, token};

pub(crate) fn lead(hub: &mut Hub<Leader>) {
    let mut inheritance = Inheritance::new(START, &Holds::new(token(1), [1, 2]), |_| secs(0), [1, 2]);
    hub.with(START, |leader| leader.lead(START, &mut inheritance));
    hub.set_role(START, Role::Active);
}

pub(crate) fn commit(hub: &mut Hub<Leader>) {
    hub.with(START, |leader| {
        while leader.take_entry().is_some() {
            leader.handle_committed(START);
        }
    });
}

pub(crate) fn step_down(hub: &mut Hub<Leader>) {
    hub.with(START, Leader::step_down);
    hub.set_role(START, Role::NoLeader);
}

/// Starts a leader with one connection, whose request 1 holds `k` with token 1.
fn start() -> (Rig<Leader>, Id) {
    let config = config("", Limits::default());
    let leader = Leader::new(START, config.table());
    let mut rig = Rig::with_locks(config, leader).extended();
    rig.change(|hub| hub.set_address("here:1".into()));
    rig.change(lead);
    let a = rig.login_extended();
    assert_eq!(rig.call(a, &acquire(1, 1, "k")), "");
    rig.change(commit);
    assert_eq!(rig.replies(a), "acquired id=1 token=1 queued_ms=0");
    (rig, a)
}

#[test]
fn a_transfer_redirects_waiters_and_completes_what_is_in_flight() {
    let (mut rig, a) = start();
    assert_eq!(rig.call(a, &[acquire(2, 2, "k"), renew(3, 1, 1, "k")].concat()), "queued id=2");
    rig.change(|hub| hub.set_role(START, Role::Moved { leader: "there:2".into() }));
    assert_eq!(rig.replies(a), "moved id=2 leader=there:2; leader_changed leader=there:2");
    assert_eq!(rig.call(a, &[cancel(4, 1), ping(5)].concat()), "moved id=4 leader=there:2; pong id=5");
    rig.change(commit);
    assert_eq!(rig.replies(a), "renewed id=3");
    assert!(rig.is_open(a));
    assert_eq!(rig.server.hub().usage().acquires.used, 0);
}

#[test]
fn a_deposed_leader_confirms_nothing_and_keeps_the_connection() {
    for request in
        [acquire(2, 2, "free"), resume(2, 1, "k"), renew(2, 1, 1, "k"), release(2, 1, "k"), cancel(2, 9)]
    {
        let (mut rig, a) = start();
        assert_eq!(rig.call(a, &request), "");
        rig.change(step_down);
        assert_eq!(rig.replies(a), "unknown id=2; leader_changed leader=");
        assert_eq!(rig.call(a, &request), "error id=2 reason=no_leader");
        assert_eq!(rig.server.hub().usage().acquires.used, 0);
    }
}

/// `XA-4`: another leader may have confirmed a cancel in between.
#[test]
fn stamps_from_before_an_election_are_stale() {
    let (mut rig, earlier) = start();
    rig.change(step_down);
    let later = rig.login_extended();
    rig.change(lead);
    for id in [earlier, later] {
        assert_eq!(rig.replies(id), "leader_changed leader=; leader_changed leader=here:1");
        assert_eq!(rig.call(id, &acquire(2, 2, "free")), "stale id=2 stamp=1");
    }
    assert_eq!(rig.server.hub().statistics().stale_stamps, 2);
}

#[test]
fn uncommitted_renewals_and_cancels_pause_reading() {
    for request in [renew(2, 1, 1, "k"), cancel(2, 9)] {
        let (mut rig, a) = start();
        rig.write(a, &request.repeat(2000));
        assert!(rig.unread(a) > 0);
        rig.change(commit);
        rig.change(commit);
        assert_eq!(replies(&rig.take(a)).len(), 2000);
    }
}
