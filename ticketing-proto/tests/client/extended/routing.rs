//! Finding the leader and detecting dead connections (`XA-7`, `XF-2`, `XF-4`).

use std::assert_matches;

use ticketing_proto::client::{Failure, ReleaseError, Released};
use ticketing_proto::wire::extended::Reason;

use super::*;
use crate::client::rig::millis;

#[test]
fn a_hint_moves_everything_away_from_a_frozen_leader_immediately() {
    let (mut rig, [a, b, c]) = Rig::cluster();
    let [renewed, released] = [7, 8].map(|value| rig.hold(a, &options(1), value));
    for sequence in 0..3 {
        let (_, copy) = rig.lock_on(a, &options(60));
        rig.answer(a, queued(&copy, sequence));
    }
    rig.broker.renew(rig.now, &renewed.key, renewed.token, None);
    rig.release(&released);
    rig.announce(c, "b:1");
    let moved: Vec<_> = rig.frames(b).iter().map(|it| (it.op, it.position.map(|at| at.sequence))).collect();
    assert_eq!(moved, [('K', None), ('R', None), ('A', Some(0)), ('A', Some(1)), ('A', Some(2))]);
    rig.announce(b, "b:1");
    assert_eq!(rig.ops(b), "");
}

#[test]
fn a_hint_renegotiates_a_base_connection_to_the_new_leader() {
    let (mut rig, [a, b, c]) = Rig::cluster();
    rig.lock_on(a, &options(60));
    rig.reset(b);
    rig.pass(millis(200));
    rig.greet(rig.newest(1));
    rig.pass(secs(1));
    rig.announce(c, "b:1");
    let b = rig.offer(rig.newest(1));
    rig.only(b, 'A');
}

#[test]
fn a_hint_overrides_the_reconnect_backoff() {
    let (mut rig, [a, _, c]) = Rig::cluster();
    rig.lock_on(a, &options(255));
    for _ in 0..7 {
        rig.serve(a, millis(if rig.peers.len() == 3 { 0 } else { 5000 }), |_| None);
        rig.reset(rig.newest(1));
        rig.pass(millis(150));
    }
    assert_eq!(rig.open(), 2);
    rig.announce(c, "b:1");
    let b = rig.offer(rig.newest(1));
    rig.only(b, 'A');
}

#[test]
fn a_renewal_reaches_a_restarted_server_promptly() {
    let (mut rig, a) = Rig::standalone();
    rig.hold(a, &options(1).auto_renew(), 7);
    for _ in 0..290 {
        rig.pass(millis(100));
        (0..rig.peers.len()).rev().take(3).for_each(|index| rig.reset(rig.peers[index].id));
    }
    rig.pass(millis(300));
    let a = rig.offer(rig.newest(0));
    rig.only(a, 'K');
}

#[test]
fn a_single_address_is_reconnected_until_it_reaches_the_leader() {
    for redirect in [
        |id| Reply::Moved { id, leader: "node-2:1" },
        |id| Reply::Moved { id, leader: "a:1" },
        |id| Reply::Error { id, reason: Reason::NoLeader },
    ] {
        let (mut rig, follower) = Rig::standalone();
        let copies = [0; 2].map(|_| rig.lock_on(follower, &options(9)));
        for (_, copy) in &copies {
            assert_eq!(rig.peer(follower).failure, None, "closing now would leave a copy in doubt");
            rig.answer(follower, redirect(copy.id));
        }
        assert_eq!(
            (rig.peer(follower).failure, rig.peer(follower).was_useful),
            (Some(Failure::Redirected), false)
        );
        rig.pass(millis(150));
        let leader = rig.offer(rig.newest(0));
        rig.serve(leader, secs(0), |frame| Some(Reply::Busy { id: frame.id }));
        copies.into_iter().for_each(|(id, _)| assert_eq!(rig.error(id), AcquireError::Busy));
    }
}

#[test]
fn behind_a_load_balancer_requests_follow_the_serving_connection() {
    let (mut rig, old) = Rig::standalone();
    rig.announce(old, "node-1:1");
    rig.hold(old, &options(1), 7);
    let new = rig.offer(rig.peers[1].id);
    rig.announce(new, "node-1:1");
    (0..2).for_each(|_| _ = rig.lock_on(old, &options(9)));
    rig.announce(new, "node-2:1");
    assert_eq!(rig.ops(new), "AA");
}

#[test]
fn a_release_follows_a_redirect_on_an_open_connection() {
    let (mut rig, [a, b, _]) = Rig::cluster();
    let grant = rig.hold(a, &options(1), 7);
    let release = rig.release(&grant);
    for reply in [|id| Reply::Unknown { id }, |id| Reply::Moved { id, leader: "b:1" }] {
        let Frame { id, .. } = rig.only(a, 'R');
        rig.answer(a, reply(id));
        rig.pass(millis(20));
    }
    let Frame { id, .. } = rig.only(b, 'R');
    rig.answer(b, Reply::NotHeld { id });
    assert_eq!((rig.claim_release(release), rig.open()), (Some(Ok(Released::Over)), 3));
}

#[test]
fn a_refused_release_is_unconfirmed_if_an_earlier_attempt_may_have_been_executed() {
    let (mut rig, [a, _, _]) = Rig::cluster();
    let grant = rig.hold(a, &options(1), 7);
    let release = rig.release(&grant);
    for reply in [|id| Reply::Unknown { id }, |id| Reply::Error { id, reason: Reason::Forbidden }] {
        let Frame { id, .. } = rig.only(a, 'R');
        rig.answer(a, reply(id));
        rig.pass(millis(20));
    }
    assert_eq!(rig.claim_release(release), Some(Err(ReleaseError::Unconfirmed)));
}

#[test]
fn a_timeout_without_a_leader_is_definite_and_names_the_cause() {
    let mut rig = Rig::extended(&NODES);
    let a = rig.offer(rig.newest(0));
    let id = rig.lock(&options(2));
    let frames = rig.serve(a, secs(5), |frame| Some(Reply::Error { id: frame.id, reason: Reason::NoLeader }));
    assert!(frames.len() < 60 && frames.iter().all(|frame| frame.op == 'A'));
    assert!(rig.error(id).unreached().expect("no node served").is_unserved());
}

#[test]
fn each_redirect_is_counted() {
    let (mut rig, [a, ..]) = Rig::cluster();
    let copies = [0; 4].map(|_| rig.lock_on(a, &options(9)).1);
    rig.answer(a, queued(&copies[0], 0));
    assert_eq!(rig.broker.stats().redirects, 0);
    rig.answer(a, Reply::Error { id: copies[1].id, reason: Reason::NotActive });
    rig.answer(a, Reply::Error { id: copies[2].id, reason: Reason::NoLeader });
    rig.answer(a, Reply::Moved { id: copies[3].id, leader: "b:1" });
    assert_eq!(rig.broker.stats().redirects, 3);
}

#[test]
fn a_silent_connection_is_pinged_and_then_abandoned() {
    let (mut rig, [a, b, _]) = Rig::cluster();
    rig.pass(secs(60));
    rig.lock_on(a, &options(60));
    rig.pass(secs(2));
    rig.only(a, 'P');
    rig.pass(millis(2999));
    assert_eq!(rig.peer(a).failure, None);
    rig.pass(millis(1));
    assert_eq!(rig.peer(a).failure, Some(Failure::PingTimeout));
    assert_eq!(rig.ops(b), "PA");
}

#[test]
fn connections_that_died_together_are_not_tried_in_turn() {
    for count in [1, 3] {
        let mut rig = Rig::extended(&NODES[..count]);
        let dead: Vec<_> = rig.peers.iter().map(|peer| peer.id).collect();
        for &connection in &dead {
            rig.offer(connection);
        }
        rig.pass(secs(60));
        let id = rig.lock(&options(8));
        rig.pass(secs(5));
        assert_eq!(rig.peers.len(), dead.len() + 1);
        let new = rig.offer(rig.peers[dead.len()].id);
        let copy = rig.only(new, 'A');
        rig.answer(new, acquired(&copy, 7));
        assert_matches!(rig.broker.claim(rig.now, id), Some(Ok(_)));

        rig.lock(&options(8));
        rig.only(new, 'A');
        rig.pass(secs(3));
        assert!(dead.iter().all(|&connection| rig.peer(connection).failure == Some(Failure::PingTimeout)));
    }
}

#[test]
fn a_dead_connection_to_a_new_leader_is_replaced() {
    let (mut rig, [a, _, c]) = Rig::cluster();
    rig.lock_on(a, &options(8));
    rig.pass(secs(5));
    let follower = rig.offer(rig.newest(0));
    rig.announce(follower, "c:1");
    assert_eq!(rig.peer(c).failure, Some(Failure::Replaced));
    let leader = rig.offer(rig.newest(2));
    rig.only(leader, 'A');
}

#[test]
fn a_ping_timeout_moves_a_request_to_a_connection_that_replies() {
    let (mut rig, [a, b, c]) = Rig::cluster();
    rig.lock_on(a, &options(60));
    rig.pass(secs(5));
    assert_eq!(rig.ops(b), "PA");
    let ping = rig.only(c, 'P');
    rig.answer(c, Reply::Pong { id: ping.id });
    rig.only(c, 'A');
}

#[test]
fn a_local_pause_is_not_blamed_on_the_server() {
    let (mut rig, a) = Rig::standalone();
    rig.lock_on(a, &options(60));
    rig.pause(secs(20));
    rig.pass(secs(1));
    assert_eq!((rig.ops(a), rig.peer(a).failure), ("P".into(), None));
}

/// `XC-2`
#[test]
fn a_full_leader_is_named_and_retried_on_the_same_connection() {
    let mut rig = Rig::extended(&NODES[..1]);
    let leader = rig.peers[0].id;
    rig.peer(leader).extended = Some(Vec::new());
    rig.broker.handle_connected(rig.now, leader);
    rig.data(leader, b"sha256 Tkt-Ext_AN0123456789abcdefghijklmnopqrstuvw\n");
    assert!(rig.unread(leader).drain(..3).eq(*b"AN\n"));

    let id = rig.lock(&options(2));
    let full = |copy: &Frame| Some(Reply::Error { id: copy.id, reason: Reason::TooManyConnections });
    assert!(rig.serve(leader, secs(6), full).len() > 1);
    let error = rig.claim(id).unwrap().unwrap_err();
    assert_eq!(
        error.to_string(),
        "timed out: the leader has reached --max-connections or is short of memory; nothing is held"
    );
    assert_eq!(rig.broker.last_failure(), Some(Failure::TooManyConnections));
    rig.hold(leader, &options(1), 7);
    assert_eq!(rig.broker.last_failure(), None);
}
