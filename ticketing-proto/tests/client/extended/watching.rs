//! Queries and watches (`WA`).

use std::assert_matches;

use ticketing_proto::client::{CallError, CallId, Failure};
use ticketing_proto::sharing::{Holder, KeyState};
use ticketing_proto::wire::extended::{Reason, encode_holders};

use super::*;
use crate::client::rig::millis;

fn held_by(value: u64) -> KeyState {
    let mut state = KeyState::default();
    (state.holders, state.holder_count) = (vec![Holder::new(token(value))], 1);
    state.version = Version::of(token(value), 1);
    state
}

impl Rig {
    fn show(&mut self, connection: ConnectionId, query: &Frame, state: &KeyState) {
        let mut bytes = Vec::new();
        encode_holders(query.id, state, &mut bytes);
        self.data(connection, &bytes);
    }

    /// Starts an endless query by a client that has seen the holder with token 7.
    fn watch_on(&mut self, connection: ConnectionId) -> (CallId, Frame) {
        (self.broker.query_change(self.now, "k", Some(held_by(7).version)), self.only(connection, 'O'))
    }
}

#[test]
fn a_query_returns_the_leaders_state() {
    let (mut rig, [a, ..]) = Rig::sharing_cluster();
    let id = rig.broker.query(rig.now, "k", None, secs(9));
    let query = rig.only(a, 'O');
    assert_eq!((query.wait, query.version, &*query.keys[0]), (0, None, "k"));
    rig.show(a, &query, &held_by(7));
    assert!(rig.events.contains(&Event::QueryEnded(id)));
    assert_eq!(rig.broker.claim_query(id), Some(Ok(held_by(7))));
    assert_eq!((rig.ops(a), rig.broker.outstanding()), (String::new(), 0));
}

#[test]
fn invalid_and_unsupported_queries_send_nothing() {
    let (mut rig, [a, ..]) = Rig::cluster();
    let [bad_key, too_long, unsupported] = [("a b", 0), ("k", 65_536), ("k", 0)].map(|(key, wait)| {
        let id = rig.broker.query(rig.now, key, None, secs(wait));
        rig.broker.claim_query(id).unwrap().unwrap_err()
    });
    assert_matches!((bad_key, too_long), (CallError::InvalidKey(_), CallError::UnsupportedDuration(_)));
    assert_eq!((unsupported, rig.ops(a)), (CallError::Unsupported, String::new()));
}

#[test]
fn an_established_watch_tolerates_a_node_without_sharing_for_10_s() {
    let (mut rig, mut connection) = Rig::standalone();
    let (id, start) = (rig.broker.query_change(rig.now, "k", Some(held_by(7).version)), rig.now);
    let outcome = (0..100).find_map(|_| {
        rig.pass(millis(250));
        if rig.newest(0) != connection {
            connection = rig.offer(rig.newest(0));
        }
        rig.broker.claim_query(id)
    });
    assert_eq!(outcome, Some(Err(CallError::Unsupported)));
    assert!((secs(10)..secs(12)).contains(&rig.now.saturating_since(start)));
}

#[test]
fn a_query_notices_an_upgrade_and_does_not_delay_a_renewal() {
    let (mut rig, [a, b, _]) = Rig::cluster();
    let grant = rig.hold(a, &options(0), 7);
    let (_, waiter) = rig.lock_on(a, &options(60));
    rig.answer(a, queued(&waiter, 1));
    rig.pass(millis(1500));
    let id = rig.broker.query(rig.now, "k", None, Duration::ZERO);
    rig.broker.renew(rig.now, &grant.key, grant.token, None);
    assert_eq!((rig.ops(a), rig.peer(b).failure), ("K".into(), Some(Failure::Replaced)));
    rig.offer_sharing(rig.newest(1));
    rig.pass(millis(50));
    let a = rig.offer_sharing(rig.newest(0));
    rig.pass(millis(50));
    let query = rig.frames(a).into_iter().find(|frame| frame.op == 'O').unwrap();
    rig.show(a, &query, &held_by(7));
    assert_eq!(rig.broker.claim_query(id), Some(Ok(held_by(7))));
}

#[test]
fn a_query_ends_unchanged_only_after_its_wait() {
    let (mut rig, [a, ..]) = Rig::sharing_cluster();
    let id = rig.broker.query(rig.now, "k", Some(held_by(7).version), secs(20));
    let first = rig.only(a, 'O');
    assert_eq!((first.wait, first.version), (20, Some(held_by(7).version)));
    assert_eq!(rig.serve(a, secs(8), |_| None), []);
    rig.show(a, &first, &held_by(7));
    assert_eq!(rig.broker.claim_query(id), None);
    let [second] = &rig.serve(a, secs(12), |_| None)[..] else { panic!("expected one query") };
    assert_eq!((second.op, second.wait), ('O', 12));
    rig.show(a, second, &held_by(7));
    assert_eq!(rig.broker.claim_query(id), Some(Ok(held_by(7))));
}

#[test]
fn an_unanswered_query_fails_5_s_after_its_wait() {
    let (mut rig, [a, ..]) = Rig::sharing_cluster();
    let id = rig.broker.query(rig.now, "k", Some(held_by(7).version), secs(20));
    rig.serve(a, millis(24_999), |_| None);
    assert_eq!(rig.broker.claim_query(id), None);
    rig.pass(millis(1));
    assert_eq!(rig.broker.claim_query(id), Some(Err(CallError::Unconfirmed)));
}

#[test]
fn a_watch_outlasts_unchanged_replies_and_a_busy_server() {
    let (mut rig, [a, ..]) = Rig::sharing_cluster();
    let (id, first) = rig.watch_on(a);
    assert_eq!(rig.serve(a, secs(first.wait.into()), |_| None), []);
    rig.show(a, &first, &held_by(7));
    let refused = rig.serve(a, millis(2500), |frame| Some(Reply::Busy { id: frame.id }));
    assert_eq!((refused.len(), rig.broker.claim_query(id)), (3, None));
    rig.pass(secs(1));
    let last = rig.only(a, 'O');
    rig.show(a, &last, &KeyState::default());
    assert_eq!(rig.broker.claim_query(id), Some(Ok(KeyState::default())));
}

#[test]
fn a_watch_outlasts_an_outage() {
    let (mut rig, nodes) = Rig::sharing_cluster();
    let (id, first) = rig.watch_on(nodes[0]);
    nodes.into_iter().for_each(|node| rig.reset(node));
    rig.pass(secs(1000));
    while rig.peer(rig.newest(1)).failure.is_some() {
        rig.pass(millis(100));
    }
    let b = rig.offer_sharing(rig.newest(1));
    let query = rig.only(b, 'O');
    assert_eq!((query.version, rig.broker.claim_query(id)), (first.version, None));
    rig.show(b, &query, &held_by(8));
    assert_eq!(rig.broker.claim_query(id), Some(Ok(held_by(8))));
}

#[test]
fn a_watch_follows_the_leader_and_ignores_the_old_one() {
    let (mut rig, [a, b, _]) = Rig::sharing_cluster();
    let (id, old) = rig.watch_on(a);
    rig.announce(b, "b:1");
    let new = rig.only(b, 'O');
    rig.show(b, &new, &held_by(9));
    assert_eq!(rig.broker.claim_query(id), Some(Ok(held_by(9))));
    assert_eq!(rig.only(a, 'X').acquire, old.id);

    let next = rig.broker.query_change(rig.now, "k", Some(held_by(9).version));
    rig.show(a, &old, &held_by(8));
    assert_eq!((rig.broker.claim_query(next), rig.peer(a).failure), (None, None));
}

#[test]
fn a_watch_leaves_a_frozen_leader() {
    let (mut rig, [a, b, c]) = Rig::sharing_cluster();
    rig.watch_on(a);
    rig.pass(secs(5));
    assert_eq!(rig.peer(a).failure, Some(Failure::PingTimeout));
    assert_eq!(rig.ops(b) + &rig.ops(c), "POP");
}

#[test]
fn a_forgotten_query_is_stopped_at_the_server() {
    let (mut rig, [a, ..]) = Rig::sharing_cluster();
    let (id, query) = rig.watch_on(a);
    rig.broker.forget_call(rig.now, id);
    let stop = rig.only(a, 'X');
    assert_eq!(stop.acquire, query.id);
    rig.answer(a, Reply::TimedOut { id: query.id });
    rig.answer(a, Reply::Cancelled { id: stop.id, effect: Cancelled::Waiter });
    assert_eq!((rig.broker.outstanding(), rig.peer(a).failure), (0, None));

    let unsent = rig.broker.query_change(rig.now, "k", None);
    rig.broker.forget_call(rig.now, unsent);
    assert_eq!(rig.ops(a), "");
}

#[test]
fn a_watch_ends_when_it_is_forbidden_or_the_client_closes() {
    let (mut rig, [a, ..]) = Rig::sharing_cluster();
    let (id, query) = rig.watch_on(a);
    rig.answer(a, Reply::Error { id: query.id, reason: Reason::Forbidden });
    assert_eq!(rig.broker.claim_query(id), Some(Err(CallError::Forbidden)));
    let (id, _) = rig.watch_on(a);
    rig.broker.close(rig.now);
    rig.pump();
    assert_eq!((rig.broker.claim_query(id), rig.is_closed), (Some(Err(CallError::Closed)), true));
}

#[test]
fn a_bounded_query_fails_after_5_s_without_a_connection() {
    let (mut rig, connections) = Rig::sharing_cluster();
    let id = rig.broker.query(rig.now, "k", Some(held_by(7).version), secs(600));
    assert_eq!(rig.serve(connections[0], secs(60), |_| None).len(), 1);
    connections.into_iter().rev().for_each(|connection| rig.reset(connection));
    rig.pass(millis(4999));
    assert_eq!(rig.broker.claim_query(id), None);
    rig.pass(millis(1));
    assert_eq!(rig.broker.claim_query(id), Some(Err(CallError::Unconfirmed)));
}

#[test]
fn a_query_with_a_timeout_retries_without_a_wait_and_then_is_stale() {
    let (mut rig, [a, b, _]) = Rig::sharing_cluster();
    let id = rig.broker.query_within(rig.now, "k", Some(held_by(7).version), secs(4), secs(9));
    assert_eq!(rig.only(a, 'O').wait, 4);
    rig.reset(a);
    rig.announce(b, "b:1");
    assert!(rig.frames(b).iter().all(|retry| retry.wait == 0));
    rig.pass(millis(8999));
    assert_eq!(rig.broker.claim_query(id), None);
    rig.pass(millis(1));
    assert_eq!(rig.broker.claim_query(id), Some(Err(CallError::Stale)));
}
