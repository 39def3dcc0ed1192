//! Connection selection for releases, and when an unanswered release counts against a connection (`CR-1`,
//! `CR-2`).

use ticketing_proto::client::{Grant, Released};
use ticketing_proto::id::ConnectionId;
use ticketing_proto::wire::Reply;

use crate::client::rig::{Rig, Seen, key, millis, secs, wait};

fn not_held(token: u64) -> Reply<'static> {
    Reply::NotHeld { token, key: key("k") }
}

fn released(token: u64) -> Reply<'static> {
    Reply::Released { token, key: key("k") }
}

fn release(token: u64) -> Seen {
    Seen::Release { token, key: "k".into() }
}

/// Acquires until a request is routed to `on`, and grants that request.
fn granted(rig: &mut Rig, on: ConnectionId, token: u64) -> Grant {
    loop {
        let id = rig.acquire("k", wait(secs(20)));
        let asked = rig.peer(on).seen.last().cloned();
        match asked.filter(|seen| matches!(seen, Seen::Acquire { owner, .. } if *owner == id.owner())) {
            Some(request) => {
                rig.grant(on, &request, token);
                return rig.claim(id).expect("completed").expect("granted");
            }
            None => rig.broker.cancel(rig.now, id),
        }
    }
}

fn releases_on(rig: &mut Rig, connection: ConnectionId) -> usize {
    rig.peer(connection).seen.iter().filter(|seen| matches!(seen, Seen::Release { .. })).count()
}

/// CR-2
#[test]
fn a_release_goes_over_the_connection_that_granted() {
    let (mut rig, first, second) = Rig::both_ready();
    for (token, on) in [(1, second), (2, second), (3, first), (4, second), (5, first), (6, first)] {
        let grant = granted(&mut rig, on, token);
        if token % 2 == 0 {
            rig.release(&grant);
        } else {
            rig.broker.discard(rig.now, grant.key, grant.token);
            rig.pump();
        }
        assert_eq!(rig.peer(on).seen.last(), Some(&release(token)));
        rig.reply(on, released(token));
    }
}

/// CR-2, CR-3: the release of an unwanted grant also prefers the granting connection.
#[test]
fn a_compensation_goes_over_the_connection_that_granted() {
    let (mut rig, first, second) = Rig::both_ready();
    rig.acquire_on(first, "another", wait(secs(20)));
    let (id, request) = rig.acquire_on(second, "k", wait(secs(20)));
    rig.broker.cancel(rig.now, id);
    rig.grant(second, &request, 7);
    assert_eq!(rig.peer(second).seen.last(), Some(&release(7)));
    rig.pass(secs(1));
    assert_eq!(rig.peer(first).seen.last(), Some(&release(7)));
    rig.reply(first, released(7));
    rig.reply(second, not_held(7));
    assert_eq!((rig.peer(first).failure, rig.peer(second).failure), (None, None));
}

/// CR-2: a release stuck on a blocked transport moves to another connection and is withdrawn from the first.
#[test]
fn a_release_does_not_wait_for_a_blocked_transport() {
    let (mut rig, first, second) = Rig::both_ready();
    let grant = granted(&mut rig, first, 7);
    rig.takes = 0;
    let id = rig.release(&grant);
    rig.pass(secs(1));
    let mut out = Vec::new();
    assert!(rig.broker.poll_transmit(rig.now, second, &mut out));
    rig.broker.handle_transmitted(rig.now, second, out.len());
    rig.reply(second, released(7));
    assert_eq!(rig.claim_release(id), Some(Ok(Released::Released)));
    assert!(!rig.broker.wants_transmit(first));
    assert_eq!(rig.broker.poll_timeout(), None, "no connection has an unanswered release");
}

/// CR-2: another connection may answer a release between `poll_transmit` and `handle_transmitted`.
#[test]
fn a_release_that_completes_during_a_write_is_not_resent() {
    let (mut rig, first, second) = Rig::both_ready();
    let grant = granted(&mut rig, second, 7);
    let id = rig.release(&grant);
    rig.pause(secs(1));
    rig.broker.handle_timeout(rig.now);
    let mut out = Vec::new();
    assert!(rig.broker.poll_transmit(rig.now, first, &mut out));
    let mut answer = Vec::new();
    released(7).encode(&mut answer);
    rig.broker.handle_data(rig.now, second, &answer);
    rig.broker.handle_transmitted(rig.now, first, 0);
    assert_eq!(rig.claim_release(id), Some(Ok(Released::Released)));
    assert!(!rig.broker.wants_transmit(first));
}

/// CR-2: an unanswered release is sent on one more connection each second, and never twice on the same one.
/// If one of them is lost, its replacement gets the release immediately.
#[test]
fn a_release_is_sent_at_most_once_per_connection() {
    let mut rig = Rig::new(&["a:1", "b:1", "c:1"]);
    let peers = [0, 1, 2].map(|index| rig.peers[index].id);
    peers.into_iter().for_each(|peer| rig.greet(peer));
    let grant = granted(&mut rig, peers[1], 7);
    let id = rig.release(&grant);
    assert_eq!(peers.map(|peer| releases_on(&mut rig, peer)), [0, 1, 0]);
    rig.pass(millis(1500));
    assert_eq!(peers.map(|peer| releases_on(&mut rig, peer)).iter().sum::<usize>(), 2);
    rig.pass(millis(1500));
    assert_eq!(peers.map(|peer| releases_on(&mut rig, peer)), [1; 3]);
    rig.reset(peers[0]);
    rig.pass(millis(150));
    let again = rig.newest(0);
    assert_ne!(again, peers[0]);
    assert_eq!(rig.releases_of(7), 3);
    rig.greet(again);
    assert_eq!(rig.peer(again).seen, [release(7)]);
    rig.reply(again, released(7));
    assert_eq!(rig.claim_release(id), Some(Ok(Released::Released)));
}

/// CR-2: a late reply to an earlier release of the same token completes the later release.
#[test]
fn a_late_answer_counts_for_the_next_release_of_the_token() {
    let (mut rig, first, second) = Rig::both_ready();
    let grant = granted(&mut rig, first, 7);
    rig.release(&grant);
    rig.pass(secs(1));
    rig.reply(second, released(7));
    let again = rig.release(&grant);
    assert_eq!((releases_on(&mut rig, first), releases_on(&mut rig, second)), (1, 2));
    rig.reply(first, released(7));
    assert_eq!(rig.claim_release(again), Some(Ok(Released::Released)));
    rig.reply(second, not_held(7));
    assert_eq!((rig.peer(first).failure, rig.peer(second).failure), (None, None));
}

/// OP-7: a frozen server may read an acquire after its client has closed. Only a reset tells it that the
/// grant cannot be delivered, but a reset could discard a release that is still in transit.
#[test]
fn a_connection_is_reset_if_only_acquires_are_unanswered() {
    for (name, wants_reset) in [("nothing", false), ("an acquire", true), ("a release, too", false)] {
        let (mut rig, first) = Rig::ready();
        let grant = granted(&mut rig, first, 7);
        if name != "nothing" {
            rig.acquire("other", wait(secs(20)));
        }
        if name == "a release, too" {
            rig.release(&grant);
        }
        rig.reset(first);
        assert_eq!(rig.peer(first).wants_reset, wants_reset, "{name}");
    }
}
