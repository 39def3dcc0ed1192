//! A hub whose connections are owned by separate tasks, so other calls can run between their updates.

use ticketing_proto::limits::Limits;
use ticketing_proto::server::{Connection, Hub, Refused};
use ticketing_proto::time::Instant;
use ticketing_proto::wire::Reason;

use crate::server::rig::*;

struct Tasks {
    hub: Hub,
    now: Instant,
    nonces: u8,
}

impl Tasks {
    fn new() -> Self {
        let hub = Hub::new(START, config("", Limits::default())).expect("limits above 0");
        Self { hub, now: START, nonces: 0 }
    }

    fn login(&mut self) -> Connection {
        self.nonces += 1;
        let mut peer = self.hub.accept(self.now, [self.nonces; 32]).expect("enough capacity");
        self.hub.receive(self.now, &mut peer, &[&[b'x'; 43][..], b"\n"].concat());
        assert!(peer.is_authenticated());
        assert!(transmit(&mut peer, self.now).starts_with(b"sha256 "));
        peer
    }

    fn receive(&mut self, peer: &mut Connection, bytes: &[u8]) {
        self.hub.receive(self.now, peer, bytes);
    }

    /// Asserts that the connection was woken, updates it and returns its output.
    #[track_caller]
    fn woken(&mut self, peer: &mut Connection) -> Vec<u8> {
        assert_eq!(self.hub.poll_wake(), Some(peer.id()));
        self.hub.update(self.now, peer);
        let bytes = transmit(peer, self.now);
        self.hub.update(self.now, peer);
        bytes
    }

    /// Handles the connection's due timeout and returns its output.
    fn time_out(&mut self, peer: &mut Connection) -> Vec<u8> {
        assert!(peer.poll_timeout().is_some_and(|at| at <= self.now));
        self.hub.handle_connection_timeout(self.now, peer);
        transmit(peer, self.now)
    }

    #[track_caller]
    fn expect_no_leaks(mut self, peers: impl IntoIterator<Item = Connection>) {
        for peer in peers {
            self.hub.disconnect(self.now, peer);
        }
        let usage = self.hub.usage();
        assert_eq!((usage.acquires.used, usage.waiters.used, self.hub.connections()), (0, 0, 0));
        assert_eq!(self.hub.unauthenticated(), 0);
        assert_eq!(self.hub.poll_wake(), None);
    }
}

/// Transmits and returns all pending output.
fn transmit(peer: &mut Connection, now: Instant) -> Vec<u8> {
    let mut all = Vec::new();
    let mut batch = Vec::new();
    while peer.poll_transmit(&mut batch) {
        peer.handle_transmitted(now, batch.len());
        all.append(&mut batch);
    }
    all
}

/// Returns the former holder of `k`, a waiter whose grant is still stored in the hub, and the next waiter.
fn stored_grant() -> (Tasks, Connection, Connection, Connection) {
    let mut tasks = Tasks::new();
    let [mut holder, mut waiter, mut next] = [(); 3].map(|()| tasks.login());
    tasks.receive(&mut holder, &acquire(0, 250, 1, "k"));
    tasks.receive(&mut waiter, &acquire(60, 250, 2, "k"));
    tasks.receive(&mut next, &acquire(60, 250, 3, "k"));
    assert_eq!(transmit(&mut holder, tasks.now), acquired(1, 1, "k"));
    tasks.receive(&mut holder, &release(1, "k"));
    assert_eq!(transmit(&mut holder, tasks.now), released(1, "k"));
    (tasks, holder, waiter, next)
}

#[test]
fn deferred_reply_wakes_its_connection_once() {
    let (mut tasks, holder, mut waiter, next) = stored_grant();
    assert_eq!(tasks.hub.poll_wake(), Some(waiter.id()));
    assert_eq!(tasks.hub.poll_wake(), None);
    assert!(transmit(&mut waiter, tasks.now).is_empty());
    tasks.hub.update(tasks.now, &mut waiter);
    assert_eq!(transmit(&mut waiter, tasks.now), acquired(2, 2, "k"));
    assert!(waiter.wants_update(), "a reply was delivered");
    tasks.hub.update(tasks.now, &mut waiter);
    assert!(!waiter.wants_update());
    assert_eq!(tasks.hub.usage().acquires.used, 1);
    tasks.expect_no_leaks([holder, waiter, next]);
}

/// TR-8: the process was paused between the shutdown and the update.
#[test]
fn connection_updated_late_in_shutdown_gets_the_final_frame() {
    let mut tasks = Tasks::new();
    let mut peer = tasks.login();
    tasks.hub.shut_down(tasks.now);
    tasks.now = tasks.now + secs(6);
    tasks.hub.update(tasks.now, &mut peer);
    assert_eq!(tasks.time_out(&mut peer), error(Reason::NotActive));
    while tasks.hub.poll_wake().is_some() {}
    tasks.expect_no_leaks([peer]);
}

#[test]
fn input_delivers_deferred_replies_and_clears_the_wake() {
    let (mut tasks, holder, mut waiter, next) = stored_grant();
    tasks.receive(&mut waiter, &release(0, "x"));
    assert_eq!(transmit(&mut waiter, tasks.now), [acquired(2, 2, "k"), not_held(0, "x")].concat());
    assert_eq!(tasks.hub.poll_wake(), None);
    tasks.expect_no_leaks([holder, waiter, next]);
}

#[test]
fn op_7_disconnect_revokes_a_stored_grant() {
    let (mut tasks, holder, waiter, mut next) = stored_grant();
    tasks.hub.disconnect(tasks.now, waiter);
    assert_eq!(tasks.woken(&mut next), acquired(3, 3, "k"));
    tasks.expect_no_leaks([holder, next]);
}

#[test]
fn ad_1_disconnect_with_a_stored_timeout_leaves_nothing_in_flight() {
    let mut tasks = Tasks::new();
    let [mut holder, mut waiter] = [(); 2].map(|()| tasks.login());
    tasks.receive(&mut holder, &acquire(0, 250, 1, "k"));
    tasks.receive(&mut waiter, &acquire(1, 250, 2, "k"));
    tasks.now = tasks.now + secs(1);
    tasks.hub.handle_timeout(tasks.now);
    assert_eq!(tasks.hub.poll_wake(), Some(waiter.id()));
    assert_eq!(tasks.hub.usage().acquires.used, 2);
    tasks.hub.disconnect(tasks.now, waiter);
    assert_eq!(tasks.hub.usage().acquires.used, 1);
    tasks.expect_no_leaks([holder]);
}

#[test]
fn op_7_grant_for_an_unknown_connection_is_revoked() {
    let mut tasks = Tasks::new();
    let [mut holder, mut next] = [(); 2].map(|()| tasks.login());
    // The adapter passes a connection of another hub. That bug must not affect other clients.
    let mut elsewhere = Tasks::new();
    let [_, _, mut foreign] = [(); 3].map(|()| elsewhere.login());
    tasks.receive(&mut holder, &acquire(0, 250, 1, "k"));
    tasks.receive(&mut foreign, &acquire(60, 250, 2, "k"));
    tasks.receive(&mut next, &acquire(60, 250, 3, "k"));
    assert_eq!(tasks.hub.usage().waiters.used, 2);
    tasks.receive(&mut holder, &release(1, "k"));
    assert_eq!(tasks.woken(&mut next), acquired(3, 3, "k"));
    tasks.expect_no_leaks([holder, next]);
}

#[test]
fn tr_10_eof_withdraws_a_stored_grant() {
    let (mut tasks, holder, mut waiter, mut next) = stored_grant();
    tasks.hub.receive_eof(tasks.now, &mut waiter);
    assert_eq!(transmit(&mut waiter, tasks.now), b"");
    assert!(waiter.is_closed() && waiter.poll_shutdown_write());
    assert_eq!(tasks.woken(&mut next), acquired(3, 3, "k"));
    tasks.expect_no_leaks([holder, waiter, next]);
}

#[test]
fn fr_9_stored_grant_is_sent_before_a_framing_error() {
    let (mut tasks, holder, mut waiter, next) = stored_grant();
    tasks.receive(&mut waiter, b"?");
    assert_eq!(transmit(&mut waiter, tasks.now), [acquired(2, 2, "k"), error(Reason::BadOp)].concat());
    assert_eq!(tasks.hub.usage().keys.used, 1);
    tasks.expect_no_leaks([holder, waiter, next]);
}

#[test]
fn outstanding_write_is_not_withdrawn_on_eof() {
    let len = acquired(2, 2, "k").len();
    for reported in [None, Some(0), Some(1), Some(len)] {
        let (mut tasks, holder, mut waiter, mut next) = stored_grant();
        assert_eq!(tasks.hub.poll_wake(), Some(waiter.id()));
        tasks.hub.update(tasks.now, &mut waiter);
        let mut batch = Vec::new();
        assert!(waiter.poll_transmit(&mut batch));
        if let Some(taken) = reported {
            waiter.handle_transmitted(tasks.now, taken);
        }
        tasks.hub.receive_eof(tasks.now, &mut waiter);
        if reported == Some(0) {
            assert_eq!(tasks.woken(&mut next), acquired(3, 3, "k"));
        } else {
            assert_eq!(tasks.hub.poll_wake(), None);
            // The rest of the reply is sent, so the client keeps the lock.
            let rest = transmit(&mut waiter, tasks.now);
            assert_eq!(rest, acquired(2, 2, "k")[reported.unwrap_or(0)..]);
            assert_eq!(tasks.hub.usage().keys.used, 1);
        }
        tasks.expect_no_leaks([holder, waiter, next]);
    }
}

#[test]
fn unreported_write_may_be_delivered_on_disconnect() {
    let (mut tasks, holder, mut waiter, mut next) = stored_grant();
    assert_eq!(tasks.hub.poll_wake(), Some(waiter.id()));
    tasks.hub.update(tasks.now, &mut waiter);
    let mut batch = Vec::new();
    assert!(waiter.poll_transmit(&mut batch));
    // The write stall (AD-6) closes the connection, but the outstanding write can still be reported.
    tasks.now = tasks.now + secs(10);
    tasks.hub.handle_connection_timeout(tasks.now, &mut waiter);
    assert!(waiter.is_closed());
    tasks.hub.update(tasks.now, &mut waiter);
    assert_eq!(tasks.hub.poll_wake(), None);
    tasks.hub.disconnect(tasks.now, waiter);
    assert_eq!(tasks.hub.poll_wake(), None, "the client may hold the key");
    tasks.receive(&mut next, &release(2, "k"));
    assert_eq!(transmit(&mut next, tasks.now), [released(2, "k"), acquired(3, 3, "k")].concat());
    tasks.expect_no_leaks([holder, next]);
}

#[test]
fn write_reported_after_close_determines_delivery() {
    let (mut tasks, holder, mut waiter, mut next) = stored_grant();
    assert_eq!(tasks.hub.poll_wake(), Some(waiter.id()));
    tasks.hub.update(tasks.now, &mut waiter);
    let mut batch = Vec::new();
    assert!(waiter.poll_transmit(&mut batch));
    tasks.hub.handle_connection_timeout(tasks.now + secs(10), &mut waiter);
    waiter.handle_transmitted(tasks.now, batch.len() - 1);
    tasks.hub.update(tasks.now, &mut waiter);
    assert_eq!(tasks.woken(&mut next), acquired(3, 3, "k"), "a byte is missing");
    tasks.expect_no_leaks([holder, waiter, next]);
}

#[test]
fn timeout_error_follows_deferred_replies_and_needs_its_own_call() {
    let mut tasks = Tasks::new();
    let [mut holder, mut waiter] = [(); 2].map(|()| tasks.login());
    tasks.receive(&mut holder, &acquire(0, 250, 1, "k"));
    tasks.receive(&mut waiter, &[&acquire(60, 250, 2, "k")[..], b"A"].concat());
    tasks.receive(&mut holder, &release(1, "k"));
    tasks.now = tasks.now + secs(5);
    tasks.hub.update(tasks.now, &mut waiter);
    assert_eq!(tasks.time_out(&mut waiter), [acquired(2, 2, "k"), error(Reason::BadRequest)].concat());
    tasks.expect_no_leaks([holder, waiter]);
}

#[test]
fn op_6_due_deadlines_are_handled_before_new_input() {
    let mut tasks = Tasks::new();
    let [mut holder, mut waiter] = [(); 2].map(|()| tasks.login());
    tasks.receive(&mut holder, &acquire(0, 5, 1, "k"));
    tasks.receive(&mut waiter, &acquire(60, 250, 2, "k"));
    assert_eq!(tasks.hub.poll_timeout(), Some(tasks.now + secs(5)));
    tasks.now = tasks.now + secs(5);
    tasks.receive(&mut waiter, &acquire(0, 5, 3, "k"));
    assert_eq!(transmit(&mut waiter, tasks.now), [acquired(2, 2, "k"), timed_out(3, "k")].concat());
    tasks.expect_no_leaks([holder, waiter]);
}

#[test]
fn hub_timeout_wakes_granted_waiters() {
    let mut tasks = Tasks::new();
    let [mut holder, mut waiter] = [(); 2].map(|()| tasks.login());
    tasks.receive(&mut holder, &acquire(0, 5, 1, "k"));
    tasks.receive(&mut waiter, &[acquire(60, 250, 2, "k"), acquire(5, 5, 3, "k")].concat());
    tasks.now = tasks.now + secs(5);
    tasks.hub.handle_timeout(tasks.now);
    assert_eq!(tasks.woken(&mut waiter), [acquired(2, 2, "k"), timed_out(3, "k")].concat());
    tasks.expect_no_leaks([holder, waiter]);
}

#[test]
fn tr_8_shutdown_wakes_and_closes_every_connection() {
    let (mut tasks, mut holder, mut waiter, mut next) = stored_grant();
    let mut silent = tasks.hub.accept(tasks.now, [0; 32]).expect("enough capacity");
    tasks.hub.shut_down(tasks.now);
    assert!(tasks.hub.is_shutting_down());
    assert_eq!(tasks.hub.accept(tasks.now, [1; 32]).err(), Some(Refused::ShuttingDown));
    assert_eq!(tasks.hub.usage().waiters.used, 0);
    assert_eq!(tasks.woken(&mut waiter), acquired(2, 2, "k"));
    for peer in [&mut holder, &mut next] {
        assert_eq!(tasks.woken(peer), b"");
    }
    for peer in [&mut waiter, &mut holder, &mut next] {
        assert_eq!(tasks.time_out(peer), error(Reason::NotActive));
    }
    assert_eq!(tasks.woken(&mut silent), b"");
    assert!(silent.is_closed() && !silent.poll_shutdown_write());
    tasks.expect_no_leaks([holder, waiter, next, silent]);
}

#[test]
fn tr_8_shutdown_executes_releases_but_not_acquires() {
    let mut tasks = Tasks::new();
    let mut peer = tasks.login();
    tasks.receive(&mut peer, &acquire(0, 250, 1, "k"));
    assert_eq!(transmit(&mut peer, tasks.now), acquired(1, 1, "k"));
    tasks.hub.shut_down(tasks.now);
    tasks.receive(&mut peer, &[acquire(0, 5, 2, "l"), release(1, "k"), acquire(9, 5, 3, "k")].concat());
    tasks.receive(&mut peer, &release(1, "k"));
    assert_eq!(
        tasks.time_out(&mut peer),
        [released(1, "k"), not_held(1, "k"), error(Reason::NotActive)].concat()
    );
    assert_eq!(tasks.hub.usage().keys.used, 0);
    assert_eq!(tasks.hub.usage().acquires.used, 0);
    tasks.receive(&mut peer, &release(1, "k"));
    assert_eq!(transmit(&mut peer, tasks.now), b"");
    tasks.expect_no_leaks([peer]);
}

#[test]
fn backward_time_is_clamped() {
    let mut tasks = Tasks::new();
    let [mut holder, mut waiter] = [(); 2].map(|()| tasks.login());
    tasks.receive(&mut holder, &acquire(0, 5, 1, "k"));
    let later = tasks.now + secs(5);
    tasks.hub.handle_timeout(later);
    // A thread read the clock before it blocked on the hub's mutex, so its time is stale.
    tasks.receive(&mut waiter, &acquire(0, 5, 2, "k"));
    assert_eq!(transmit(&mut waiter, tasks.now), acquired(2, 2, "k"));
    assert!(
        tasks
            .hub
            .accept(tasks.now, [9; 32])
            .is_ok_and(|fresh| fresh.poll_timeout() == Some(later + secs(10)))
    );
}

#[test]
fn connections_are_small_while_idle() {
    // This covers only the struct. `tests/memory` measures heap usage.
    assert!(size_of::<Connection>() <= 528, "{}", size_of::<Connection>());
}

/// TR-8, TR-10: the unanswered waiter does not delay the close.
#[test]
fn eof_during_shutdown_closes_immediately() {
    let mut tasks = Tasks::new();
    let (mut holder, mut waiter) = (tasks.login(), tasks.login());
    tasks.receive(&mut holder, &acquire(0, 30, 1, "k"));
    transmit(&mut holder, tasks.now);
    tasks.receive(&mut waiter, &acquire(60, 30, 2, "k"));
    tasks.hub.shut_down(tasks.now);
    tasks.hub.receive_eof(tasks.now, &mut waiter);
    assert!(waiter.is_closed(), "{waiter:?}");
}
