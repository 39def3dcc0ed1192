//! Deferred replies and role changes, as in a cluster.

use std::collections::VecDeque;
use std::time::Duration;

use ticketing_proto::id::ConnectionId;
use ticketing_proto::key::{Key, KeyRef};
use ticketing_proto::limits::Limits;
use ticketing_proto::lock::history::Notable;
use ticketing_proto::lock::{
    Acquire, Answer, Backend, Caller, Completion, Detail, GateUsage, Grant, Horizon, Keys, LockStatistics,
    Locks, Notice, Operation, Outcome, Release, RequestKind, ShutdownState, Spill, Status, Usage,
};
use ticketing_proto::server::{CloseReason, Connection, Hub, NotReady, Role, TimeoutReason};
use ticketing_proto::time::Instant;
use ticketing_proto::wire::Reason;

use crate::server::rig::*;

/// A lock backend that defers every request. Tests supply the replies.
#[derive(Debug, Default)]
pub(crate) struct DeferredLocks {
    /// The connection and ID of each request received.
    asked: Vec<(ConnectionId, u64)>,
    answers: VecDeque<Answer>,
    revoked: Vec<u64>,
    /// Acquires in flight.
    in_flight: usize,
    /// The connection and request ID of each waiter, which `disconnect` removes.
    waiters: Vec<(ConnectionId, u64)>,
    statistics: LockStatistics,
}

impl Locks for DeferredLocks {
    fn acquire(&mut self, _: Instant, acquire: Acquire, _: KeyRef<'_>) -> Option<Outcome> {
        self.in_flight += 1;
        self.asked.push((acquire.connection, acquire.id));
        None
    }

    fn release(&mut self, _: Instant, release: Release, _: KeyRef<'_>) -> Option<Outcome> {
        self.asked.push((release.connection, release.id));
        None
    }

    fn acquire_set(&mut self, now: Instant, acquire: Acquire, keys: &Keys<'_>) -> Option<Outcome> {
        self.acquire(now, acquire, keys.as_slice()[0])
    }

    fn release_set(&mut self, now: Instant, release: Release, keys: &Keys<'_>) -> Option<Outcome> {
        self.release(now, release, keys.as_slice()[0])
    }

    fn poll_answer(&mut self) -> Option<Answer> {
        self.answers.pop_front()
    }

    fn answered(&mut self, count: usize) {
        self.in_flight -= count;
    }

    fn take_back(&mut self, _: Instant, grant: Grant) {
        self.revoked.push(grant.token.value());
    }

    fn poll_timeout(&self) -> Option<Instant> {
        None
    }

    fn handle_timeout(&mut self, _: Instant) {}

    fn disconnect(&mut self, _: Instant, connection: ConnectionId, each: impl FnMut(u64)) {
        let left: Vec<_> = self.waiters.extract_if(.., |waiter| waiter.0 == connection).collect();
        self.in_flight -= left.len();
        left.into_iter().map(|(_, id)| id).for_each(each);
    }

    fn execute(&mut self, _: Instant, _: Caller<'_>, _: &Operation<'_>) -> Option<Status> {
        unreachable!("this backend does not offer the extended protocol")
    }

    fn poll_completion(&mut self) -> Option<Completion> {
        None
    }

    fn take_detail(&mut self, _: ConnectionId, _: u64) -> Option<Detail> {
        None
    }

    fn watch(&mut self, _: bool) {}

    fn take_notices(&mut self) -> Vec<Notice> {
        Vec::new()
    }
}

impl Backend for DeferredLocks {
    fn acquire_once(&mut self, now: Instant, acquire: Acquire, key: KeyRef<'_>) -> Option<Outcome> {
        self.acquire(now, acquire, key)
    }

    fn refuse(&mut self) {
        self.in_flight += 1;
    }

    fn horizon(&self) -> Horizon {
        Horizon::default()
    }

    fn handle_deadlines(&mut self, _: Instant) {}

    fn remove_queries(&mut self, _: ConnectionId, _: &mut dyn FnMut(u64)) {}

    fn finish_input(&mut self, _: Instant, _: ConnectionId) {}

    fn has_entry(&self) -> bool {
        false
    }

    fn has_unsaved_checkpoints(&self) -> bool {
        false
    }

    fn is_unrecorded(&self) -> bool {
        false
    }

    fn left(&self, _: Instant, _: Option<Spill<'_>>) -> ShutdownState {
        ShutdownState { longest: Duration::ZERO, holds: None }
    }

    fn keep_history(&mut self) {}

    fn note_long_waits(&mut self, _: Instant) {}

    fn take_history(&mut self) -> Vec<Notable> {
        Vec::new()
    }

    fn tokens_left(&self) -> u64 {
        1
    }

    fn usage(&self) -> Usage {
        let none = GateUsage { used: 0, limit: 1, is_closed: false };
        Usage { acquires: GateUsage { used: self.in_flight as u64, ..none }, keys: none, waiters: none }
    }

    fn statistics(&self) -> &LockStatistics {
        &self.statistics
    }

    fn watchers(&self) -> usize {
        0
    }
}

pub(crate) struct Node {
    pub(crate) hub: Hub<DeferredLocks>,
    nonces: u8,
}

impl Node {
    pub(crate) fn new() -> Self {
        let config = config("", Limits::default());
        Self {
            hub: Hub::with_locks(START, config, DeferredLocks::default()).expect("limits above 0"),
            nonces: 0,
        }
    }

    /// Accepts a connection and transmits its challenge.
    fn accept(&mut self) -> Connection {
        self.nonces += 1;
        let mut peer = self.hub.accept(START, [self.nonces; 32]).expect("enough capacity");
        assert!(transmit(&mut peer).starts_with(b"sha256 "));
        peer
    }

    fn login(&mut self) -> Connection {
        let mut peer = self.accept();
        self.receive(&mut peer, &[&[b'x'; 43][..], b"\n"].concat());
        assert!(peer.is_authenticated());
        peer
    }

    pub(crate) fn receive(&mut self, peer: &mut Connection, bytes: &[u8]) {
        self.hub.receive(START, peer, bytes);
    }

    /// Returns the number of requests that reached the backend.
    fn asked(&self) -> usize {
        self.hub.locks().asked.len()
    }

    pub(crate) fn answer(&mut self, peer: &mut Connection, asked: RequestKind, id: u64, outcome: Outcome) {
        let key = Key::new(b"k").expect("a key");
        let answer = Answer { connection: peer.id(), asked, id, key, is_set: false, outcome };
        self.hub.with(START, |locks| locks.answers.push_back(answer));
        assert_eq!(self.hub.poll_wake(), Some(peer.id()));
        self.hub.update(START, peer);
    }

    /// Marks the connection's latest acquire as a waiter, or its next one if it has sent none.
    pub(crate) fn queue(&mut self, peer: &Connection) {
        self.hub.with(START, |locks| {
            let asked = locks.asked.iter().rfind(|asked| asked.0 == peer.id());
            locks.waiters.push((peer.id(), asked.map_or(0, |asked| asked.1)));
        });
    }

    pub(crate) fn set_role(&mut self, role: Role, peers: &mut [&mut Connection]) {
        self.hub.set_role(START, role);
        self.update_woken(peers);
    }

    fn update_woken(&mut self, peers: &mut [&mut Connection]) {
        while let Some(id) = self.hub.poll_wake() {
            let peer = peers.iter_mut().find(|peer| peer.id() == id).expect("a connection of this node");
            self.hub.update(START, peer);
        }
    }

    /// Disconnects all connections, asserts that nothing is in flight, and returns the revoked tokens.
    pub(crate) fn revoked(mut self, peers: impl IntoIterator<Item = Connection>) -> Vec<u64> {
        for peer in peers {
            self.hub.disconnect(START, peer);
        }
        assert_eq!((self.hub.locks().in_flight, self.hub.connections()), (0, 0));
        self.hub.locks().revoked.clone()
    }
}

pub(crate) fn transmit(peer: &mut Connection) -> Vec<u8> {
    let mut all = Vec::new();
    let mut batch = Vec::new();
    while peer.poll_transmit(&mut batch) {
        peer.handle_transmitted(START, batch.len());
        all.append(&mut batch);
    }
    all
}

fn granted(number: u64) -> Outcome {
    Outcome::Granted(Grant { token: token(number), place: 0 })
}

fn moved(leader: &str) -> Role {
    Role::Moved { leader: leader.into() }
}

#[test]
fn deferred_replies_may_arrive_in_any_order() {
    let mut node = Node::new();
    let mut peer = node.login();
    node.receive(&mut peer, &[acquire(0, 5, 1, "k"), release(7, "k"), acquire(9, 5, 2, "k")].concat());
    assert_eq!(node.hub.locks().asked, [1, 7, 2].map(|id| (peer.id(), id)));
    assert_eq!(transmit(&mut peer), b"");
    node.answer(&mut peer, RequestKind::Waiter, 2, granted(2));
    node.answer(&mut peer, RequestKind::Release, 7, Outcome::Released);
    node.answer(&mut peer, RequestKind::Acquire, 1, Outcome::TimedOut);
    assert_eq!(transmit(&mut peer), [acquired(2, 2, "k"), released(7, "k"), timed_out(1, "k")].concat());
    assert_eq!(node.revoked([peer]), [], "it was delivered");
}

#[test]
fn tr_10_deferred_replies_are_sent_after_eof() {
    let mut node = Node::new();
    let mut peer = node.login();
    node.receive(&mut peer, &[acquire(0, 5, 1, "k"), release(7, "k")].concat());
    node.hub.receive_eof(START, &mut peer);
    node.answer(&mut peer, RequestKind::Acquire, 1, granted(1));
    assert_eq!(transmit(&mut peer), acquired(1, 1, "k"));
    assert!(!peer.is_closed(), "the release is not answered");
    assert_eq!(peer.poll_timeout(), Some(START + secs(5)));
    node.answer(&mut peer, RequestKind::Release, 7, Outcome::NotHeld);
    assert_eq!(transmit(&mut peer), not_held(7, "k"));
    assert!(peer.is_closed());
    assert_eq!(node.revoked([peer]), []);
}

#[test]
fn tr_10_flush_after_eof_waits_5_s_for_deferred_replies() {
    let mut node = Node::new();
    let mut peer = node.login();
    node.receive(&mut peer, &acquire(0, 5, 1, "k"));
    node.hub.receive_eof(START, &mut peer);
    node.hub.handle_connection_timeout(START + secs(5), &mut peer);
    assert!(peer.is_closed());
    node.answer(&mut peer, RequestKind::Acquire, 1, granted(1));
    assert_eq!(peer.close_reason(), Some(CloseReason::Ended));
    assert_eq!(node.revoked([peer]), [1]);
}

#[test]
fn tr_10_eof_removes_waiters_and_revokes_their_late_grants() {
    let mut node = Node::new();
    let mut peer = node.login();
    node.receive(&mut peer, &[acquire(9, 5, 1, "k"), acquire(9, 5, 2, "k")].concat());
    node.queue(&peer);
    node.hub.receive_eof(START, &mut peer);
    assert!(!peer.is_closed(), "one grant is still deferred");
    node.answer(&mut peer, RequestKind::Waiter, 1, granted(1));
    assert!(peer.is_closed());
    assert_eq!(transmit(&mut peer), b"");
    assert_eq!(node.revoked([peer]), [1]);
}

#[test]
fn fr_9_deferred_replies_precede_a_fatal_error() {
    for outcome in [granted(1), Outcome::Unknown] {
        let mut node = Node::new();
        let mut peer = node.login();
        let requests = [acquire(0, 5, 1, "k"), release(7, "k"), acquire(9, 5, 2, "k")].concat();
        node.queue(&peer);
        node.receive(&mut peer, &[&requests[..], b"?"].concat());
        assert_eq!(transmit(&mut peer), b"", "the E is the last frame");
        node.answer(&mut peer, RequestKind::Release, 7, Outcome::NotHeld);
        node.answer(&mut peer, RequestKind::Acquire, 1, outcome);
        let granted = if outcome == Outcome::Unknown { Vec::new() } else { acquired(1, 1, "k") };
        assert_eq!(transmit(&mut peer), [not_held(7, "k"), granted, error(Reason::BadOp)].concat());
        assert_eq!(node.revoked([peer]), []);
    }
}

#[test]
fn late_grant_for_a_failed_connection_is_revoked() {
    let mut node = Node::new();
    let mut peer = node.login();
    node.receive(&mut peer, &[&acquire(9, 5, 1, "k")[..], b"?"].concat());
    node.hub.handle_connection_timeout(START + secs(5), &mut peer);
    node.answer(&mut peer, RequestKind::Acquire, 1, granted(1));
    assert_eq!(node.revoked([peer]), [1]);
}

#[test]
fn cl_10_indeterminate_result_closes_the_connection_silently() {
    let mut node = Node::new();
    let [mut peer, mut waiter] = [(); 2].map(|()| node.login());
    node.receive(&mut peer, &[acquire(0, 5, 1, "k"), release(3, "k"), acquire(0, 5, 2, "k")].concat());
    node.receive(&mut waiter, &acquire(9, 5, 3, "k"));
    node.answer(&mut peer, RequestKind::Release, 3, Outcome::Released);
    node.answer(&mut peer, RequestKind::Acquire, 1, Outcome::Unknown);
    assert_eq!(peer.close_reason(), Some(CloseReason::Unanswered));
    node.answer(&mut peer, RequestKind::Acquire, 2, granted(9));
    node.queue(&waiter);
    node.set_role(moved("db-1:5225"), &mut [&mut peer, &mut waiter]);
    assert_eq!(transmit(&mut peer), released(3, "k"), "earlier definite replies are sent");
    assert_eq!(transmit(&mut waiter), b"Mdb-1:5225\n");
    assert_eq!(node.hub.statistics().unknown, 1);
    assert_eq!(node.revoked([peer, waiter]), [9]);
}

#[test]
fn rd_1_role_change_redirects_clients_with_pending_requests() {
    for (role, frame, reason) in [
        (moved("db-1.example:5225"), b"Mdb-1.example:5225\n".as_slice(), CloseReason::Moved),
        (moved("not an address"), b"Eno_leader\n", CloseReason::Moved),
        (Role::NoLeader, b"Eno_leader\n", CloseReason::NoLeader),
        (Role::NotActive, b"Enot_active\n", CloseReason::NotActive),
    ] {
        let mut node = Node::new();
        let mut peer = node.login();
        node.receive(&mut peer, &[acquire(9, 5, 1, "k"), release(3, "k")].concat());
        node.answer(&mut peer, RequestKind::Release, 3, Outcome::NotHeld);
        node.queue(&peer);
        node.set_role(role, &mut [&mut peer]);
        node.receive(&mut peer, &release(4, "k"));
        assert_eq!(node.asked(), 2, "nothing more is executed");
        assert_eq!(transmit(&mut peer), [&not_held(3, "k")[..], frame].concat());
        assert!(peer.poll_shutdown_write());
        assert!(!peer.poll_shutdown_write(), "once");
        assert_eq!(peer.timeout_reason(), Some(TimeoutReason::Linger));
        assert!(peer.wants_read(), "input is discarded while lingering");
        node.hub.receive_eof(START, &mut peer);
        assert!(peer.is_closed() && !peer.wants_read());
        assert_eq!((peer.close_reason(), peer.poll_timeout()), (Some(reason), None));
        assert_eq!(node.revoked([peer]), []);
    }
}

#[test]
fn cl_11_in_flight_requests_are_answered_before_the_redirect() {
    let mut node = Node::new();
    let [mut peer, mut late] = [(); 2].map(|()| node.login());
    node.receive(&mut peer, &[acquire(0, 5, 1, "k"), acquire(9, 5, 2, "k"), release(3, "k")].concat());
    node.receive(&mut late, &acquire(9, 5, 4, "k"));
    node.queue(&peer);
    node.set_role(moved("db-1:5225"), &mut [&mut peer, &mut late]);
    assert_eq!(transmit(&mut peer), b"");
    node.answer(&mut peer, RequestKind::Acquire, 1, granted(1));
    assert_eq!(transmit(&mut peer), acquired(1, 1, "k"));
    node.answer(&mut peer, RequestKind::Release, 3, Outcome::Released);
    assert_eq!(transmit(&mut peer), [&released(3, "k")[..], b"Mdb-1:5225\n"].concat());
    node.answer(&mut late, RequestKind::Waiter, 4, Outcome::Unknown);
    assert_eq!(transmit(&mut late), b"", "a redirect would imply that nothing was executed");
    assert_eq!(
        (peer.close_reason(), late.close_reason()),
        (Some(CloseReason::Moved), Some(CloseReason::Unanswered))
    );
    assert_eq!(node.revoked([peer, late]), []);
}

#[test]
fn rd_1_removed_waiter_is_rejected_even_if_the_node_is_leader_again() {
    let mut node = Node::new();
    let mut peer = node.login();
    node.receive(&mut peer, &acquire(9, 5, 1, "k"));
    node.queue(&peer);
    node.hub.set_role(START, moved("db-1:5225"));
    node.set_role(Role::Active, &mut [&mut peer]);
    assert_eq!(transmit(&mut peer), error(Reason::NoLeader));
    assert_eq!(node.revoked([peer]), []);
}

#[test]
fn ad_5_unanswered_releases_pause_reading() {
    let mut node = Node::new();
    let mut peer = node.login();
    while peer.wants_read() {
        node.receive(&mut peer, &release(1, "k"));
    }
    assert_eq!(node.asked(), 1024);
    for _ in 0..600 {
        node.answer(&mut peer, RequestKind::Release, 1, Outcome::NotHeld);
    }
    assert!(peer.wants_read());
    assert_eq!(transmit(&mut peer), not_held(1, "k").repeat(600));
    assert_eq!(node.revoked([peer]), []);
}

#[test]
fn rd_1_follower_redirects_any_request() {
    let mut node = Node::new();
    let mut before = node.login();
    node.set_role(moved("db-1:5225"), &mut [&mut before]);
    assert_eq!(transmit(&mut before), b"Ldb-1:5225\n", "an idle connection stays open");
    let mut after = node.login();
    for peer in [&mut before, &mut after] {
        node.receive(peer, &[release(4, "k"), acquire(0, 5, 1, "k")].concat());
    }
    assert_eq!(node.asked(), 0);
    assert_eq!(transmit(&mut before), b"Mdb-1:5225\n");
    assert_eq!(transmit(&mut after), b"Ldb-1:5225\nMdb-1:5225\n");
    assert_eq!(node.revoked([before, after]), []);
}

#[test]
fn rd_3_leader_is_announced_once_and_only_in_a_cluster() {
    let mut node = Node::new();
    let mut peer = node.login();
    assert_eq!(transmit(&mut peer), b"");
    node.hub.set_address("here:5225".into());
    let mut early = node.accept();
    node.set_role(Role::NoLeader, &mut [&mut peer, &mut early]);
    assert_eq!(transmit(&mut peer), b"L\n");
    assert_eq!(transmit(&mut early), b"", "it is not authenticated");
    node.set_role(Role::Active, &mut [&mut peer, &mut early]);
    node.set_role(Role::Active, &mut []);
    assert_eq!(transmit(&mut peer), b"Lhere:5225\n");
    node.receive(&mut early, &[&[b'x'; 43][..], b"\n"].concat());
    node.receive(&mut early, &release(1, "k"));
    assert_eq!(transmit(&mut early), b"Lhere:5225\n");
    assert_eq!(node.asked(), 1);
    assert_eq!(node.revoked([peer, early]), []);
}

#[test]
fn rd_3_only_the_latest_leader_notification_is_buffered() {
    let mut node = Node::new();
    let mut peer = node.login();
    node.set_role(moved("a:1"), &mut [&mut peer]);
    let mut batch = Vec::new();
    assert!(peer.poll_transmit(&mut batch));
    peer.handle_transmitted(START, 1);
    for leader in ["b:1", "c:1", "d:1"] {
        node.set_role(moved(leader), &mut [&mut peer]);
    }
    // The first notification is partly transmitted, so it cannot be replaced.
    assert_eq!(transmit(&mut peer), b"a:1\nLd:1\n");
    assert_eq!(node.revoked([peer]), []);
}

#[test]
fn node_rejects_requests_until_quarantine_ends() {
    let mut node = Node::new();
    node.hub.quarantine(START, START + secs(30));
    let [mut early, mut idle] = [(); 2].map(|()| node.login());
    node.receive(&mut early, &acquire(0, 5, 1, "k"));
    assert_eq!(transmit(&mut early), error(Reason::NotActive));
    assert_eq!(node.hub.readiness(START), Err(NotReady::Quarantined { secs: 30 }));
    assert_eq!(node.hub.readiness(START + secs(11)), Err(NotReady::Quarantined { secs: 19 }));
    assert_eq!(node.hub.poll_timeout(), Some(START + secs(30)));
    node.hub.handle_timeout(START + secs(30));
    assert_eq!((node.hub.readiness(START), node.hub.poll_timeout()), (Ok(()), None));
    node.update_woken(&mut [&mut early, &mut idle]);
    node.receive(&mut idle, &acquire(0, 5, 2, "k"));
    assert_eq!(node.hub.locks().asked, [(idle.id(), 2)]);
    node.answer(&mut idle, RequestKind::Acquire, 2, Outcome::Busy);
    assert_eq!(transmit(&mut idle), busy(2, "k"));
    assert_eq!(node.revoked([early, idle]), []);
}

#[test]
fn debug_output_shows_neither_peer_bytes_nor_the_nonce() {
    let mut node = Node::new();
    let mut peer = node.accept();
    node.receive(&mut peer, b"secret-line");
    let opened = peer.open(b"secret-line");
    let shown = format!("{peer:?} {opened:?}");
    assert!(shown.contains("Handshake"), "{shown}");
    assert!(!shown.contains("115, 101") && !shown.contains("AAAA") && !shown.contains("[0"), "{shown}");
}

#[test]
fn rd_1_a_connection_that_is_not_authenticated_gets_no_final_frame() {
    let mut node = Node::new();
    let mut peer = node.accept();
    for role in [Role::NoLeader, moved("db-1.example:5225"), Role::NotActive] {
        node.set_role(role, &mut [&mut peer]);
        node.hub.update(START, &mut peer);
        assert_eq!(transmit(&mut peer), b"");
    }
    node.hub.shut_down(START);
    node.update_woken(&mut [&mut peer]);
    assert!(peer.is_closed());
    assert_eq!(transmit(&mut peer), b"");
}
