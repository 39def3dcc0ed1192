//! Frozen leaders, stale leader hints, and leaders at addresses that are not configured.

use std::assert_matches;

use ticketing_proto::client::{AcquireError, AcquireId, Failure};
use ticketing_proto::id::ConnectionId;
use ticketing_proto::wire::{Reason, Reply};

use crate::client::rig::*;

fn announce(rig: &mut Rig, connection: ConnectionId, leader: &str) {
    rig.reply(connection, Reply::LeaderChanged { leader: Some(leader) });
}

fn answer_probe(rig: &mut Rig, connection: ConnectionId) {
    rig.reply(connection, Reply::NotHeld { token: 0, key: key("probe") });
}

/// Three nodes, with one waiter on the first, which all of them announce as `leader`.
fn waiting(leader: &str) -> (Rig, [ConnectionId; 3], AcquireId, Seen) {
    let mut rig = Rig::new(&["a:1", "b:1", "c:1"]);
    let nodes = [0, 1, 2].map(|address| rig.newest(address));
    for node in nodes {
        rig.greet(node);
        announce(&mut rig, node, leader);
    }
    let (id, seen) = rig.acquire_on(nodes[0], "k", wait(secs(60)).lease(secs(120)));
    (rig, nodes, id, seen)
}

#[test]
fn waiters_on_a_frozen_leader_get_a_result_within_3_s() {
    for hint in [
        Reply::LeaderChanged { leader: Some("b:1") },
        Reply::LeaderChanged { leader: Some("unconfigured:1") },
        Reply::Moved { leader: "c:1" },
    ] {
        let (mut rig, [a, b, c], id, _) = waiting("a:1");
        rig.pass(secs(5));
        rig.reply(b, hint);
        rig.pass(secs(1));
        // Further hints neither postpone nor cancel the result.
        announce(&mut rig, c, "c:1");
        rig.reply(c, Reply::LeaderChanged { leader: None });
        rig.pass(millis(1499));
        assert_eq!(rig.claim(id), None);
        rig.pass(millis(1));
        assert_eq!(rig.error(id), AcquireError::Indeterminate);
        let peer = rig.peer(a);
        assert_eq!(
            (peer.failure, peer.wants_reset, peer.was_useful),
            (Some(Failure::Unresponsive), true, false)
        );
        assert_eq!((rig.seen().len(), rig.releases_of(0)), (2, 1), "one probe, and no second acquire");
    }
}

#[test]
fn unsent_acquires_move_from_a_frozen_leader_to_the_new_one() {
    let (mut rig, [_, b, _], ..) = waiting("a:1");
    rig.takes = 0;
    let unsent = rig.acquire("other", wait(secs(20)));
    announce(&mut rig, b, "b:1");
    rig.pass(millis(2500));
    rig.takes = usize::MAX;
    rig.pump();
    let seen = rig.peer(b).seen[0].clone();
    rig.grant(b, &seen, 7);
    assert_eq!(rig.claim(unsent).unwrap().unwrap().token, token(7));
}

#[test]
fn a_stale_hint_does_not_fail_waiters_on_a_responsive_leader() {
    let (mut rig, [a, b, _], id, seen) = waiting("a:1");
    announce(&mut rig, b, "b:1");
    for probes in 1..=10 {
        rig.pass(millis(2400));
        assert_eq!(rig.releases_of(0), probes);
        answer_probe(&mut rig, a);
    }
    rig.grant(a, &seen, 7);
    assert_eq!(rig.claim(id).unwrap().unwrap().token, token(7));
    assert_eq!(rig.broker.poll_timeout(), None, "idle connections are not probed");
}

#[test]
fn a_corrected_hint_cancels_the_probe_timeout() {
    let (mut rig, [a, b, _], id, _) = waiting("a:1");
    announce(&mut rig, b, "b:1");
    rig.pass(secs(1));
    announce(&mut rig, b, "A:1");
    rig.pass(secs(20));
    answer_probe(&mut rig, a);
    assert_eq!((rig.claim(id), rig.peer(a).failure), (None, None));
    answer_probe(&mut rig, a);
    assert_matches!(rig.peer(a).failure, Some(Failure::Protocol(_)), "no probe was outstanding");
}

#[test]
fn a_planned_transfer_moves_waiters_to_the_new_leader() {
    for delay in [0, 400, 2400] {
        let (mut rig, [a, b, _], id, seen) = waiting("a:1");
        announce(&mut rig, b, "b:1");
        rig.pass(millis(delay));
        rig.reply(a, Reply::Moved { leader: "b:1" });
        rig.pass(secs(10));
        assert_eq!(rig.peer(b).seen.len(), 1);
        rig.grant(b, &seen, 7);
        assert_eq!(rig.claim(id).unwrap().unwrap().token, token(7));
    }
}

#[test]
fn a_leader_reached_through_an_alias_is_not_probed() {
    let (mut rig, [_, b, _], id, _) = waiting("internal:1");
    rig.reply(b, Reply::LeaderChanged { leader: None });
    rig.pass(secs(30));
    assert_eq!((rig.claim(id), rig.releases_of(0)), (None, 0));
}

#[test]
fn a_pause_of_the_client_does_not_count_against_the_leader() {
    let (mut rig, [a, b, _], id, _) = waiting("a:1");
    announce(&mut rig, b, "b:1");
    rig.pause(secs(10));
    rig.broker.handle_timeout(rig.now);
    rig.pause(secs(10));
    rig.pump();
    rig.pass(millis(1999));
    answer_probe(&mut rig, a);
    assert_eq!((rig.claim(id), rig.peer(a).failure), (None, None));
}

/// Redirects one acquire with each reply in turn, and returns its error.
fn redirected(replies: &[Reply<'_>]) -> AcquireError {
    let mut rig = Rig::new(&["a:1", "b:1"]);
    let id = rig.acquire("k", wait(secs(5)));
    for &reply in replies {
        let connection = rig.newest(0);
        rig.greet(connection);
        rig.reply(connection, reply);
        rig.pass(secs(1));
    }
    rig.pass(secs(5));
    rig.error(id)
}

#[test]
fn the_error_names_a_leader_that_is_not_configured() {
    let moved = Reply::Moved { leader: "elsewhere:5225" };
    let error = redirected(&[moved]);
    assert!(error.is_certain());
    assert!(error.to_string().contains("elsewhere:5225"), "{error}");
    assert_eq!(error.unreached().unwrap().unknown_leader.as_deref(), Some("elsewhere:5225"));
    for later in [Reply::Moved { leader: "B:1" }, Reply::Error(Reason::NoLeader)] {
        assert_eq!(redirected(&[moved, later]).unreached().unwrap().unknown_leader, None);
    }
}

/// The first of two nodes redirects an acquire, and then the `down` nodes refuse connections until its deadline.
fn redirected_before_a_stop(reply: Reply<'_>, down: &[usize]) -> (Rig, AcquireError) {
    let mut rig = Rig::new(&["a:1", "b:1"]);
    let first = rig.newest(0);
    rig.greet(first);
    let id = rig.acquire("k", wait(secs(5)));
    rig.reply(first, reply);
    for _ in 0..6 {
        rig.pass(secs(1));
        for &address in down {
            let connection = rig.newest(address);
            rig.reset(connection);
        }
    }
    let error = rig.error(id);
    (rig, error)
}

#[test]
fn a_redirect_is_the_cause_of_a_timeout_until_every_node_is_down() {
    for reply in [Reply::Moved { leader: "elsewhere:5225" }, Reply::Error(Reason::NotActive)] {
        let (_, error) = redirected_before_a_stop(reply, &[1]);
        assert!(error.unreached().unwrap().is_unserved(), "{error}");

        let (rig, error) = redirected_before_a_stop(reply, &[0, 1]);
        assert!(error.is_certain());
        assert!(error.to_string().contains("no server could be reached"), "{error}");
        assert_eq!(rig.broker.unknown_leader(), None);
    }
}

#[test]
fn a_redirect_is_counted_only_if_it_refuses_a_request() {
    for (reply, count) in [
        (Reply::Moved { leader: "b:1" }, 1),
        (Reply::Error(Reason::NoLeader), 1),
        (Reply::Error(Reason::NotActive), 1),
        (Reply::Error(Reason::AuthFailed), 0),
    ] {
        let (mut rig, [a, _, idle], ..) = waiting("a:1");
        rig.reply(idle, reply);
        assert_eq!(rig.broker.stats().redirects, 0, "{reply:?}");
        rig.reply(a, reply);
        assert_eq!(rig.broker.stats().redirects, count, "{reply:?}");
    }
}
