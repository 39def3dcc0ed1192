//! Refused secrets, and their replacement (`CC-3`).

use ticketing_proto::client::{CallError, Failure};
use ticketing_proto::wire::auth::Secret;
use ticketing_proto::wire::extended::{Malformed, Reason};

use super::*;
use crate::client::rig::millis;

const REFUSAL: Reply<'static> = Reply::Error { id: 0, reason: Reason::AuthFailed };

impl Rig {
    fn supply(&mut self, secret: Option<&str>) {
        self.broker.handle_secret(self.now, secret.map(|secret| Secret::new(secret.as_bytes())));
        self.pump();
    }

    fn renewal_errors(&self) -> Vec<CallError> {
        let error = |event: &Event| match *event {
            Event::RenewalRefused { error, .. } => Some(error),
            _ => None,
        };
        self.events.iter().filter_map(error).collect()
    }
}

/// Returns a client with an acquire, both of whose connections were refused.
fn refused() -> (Rig, AcquireId) {
    let (mut rig, a) = Rig::standalone();
    rig.broker.enable_secret_reload();
    let b = rig.offer(rig.peers[1].id);
    let id = rig.lock(&options(9));
    [a, b].into_iter().for_each(|connection| rig.answer(connection, REFUSAL));
    assert_eq!(rig.events.iter().filter(|&&event| event == Event::SecretRefused).count(), 1);
    assert_eq!(rig.claim(id), None);
    (rig, id)
}

#[test]
fn a_new_secret_is_tried_immediately_and_fails_no_request() {
    let (mut rig, id) = refused();
    rig.supply(Some("new"));
    let fresh = rig.offer(rig.newest(0));
    rig.pass(millis(100));
    let copy = rig.only(fresh, 'A');
    rig.answer(fresh, acquired(&copy, 1));
    rig.ticket(id);
}

#[test]
fn a_refused_handshake_is_named_and_keeps_the_failure_definite() {
    for refusal in [&b"Ebad_request\n"[..], b"Eline_too_long\n"] {
        for piece_len in [1, 2, refusal.len()] {
            let (mut rig, connection) = Rig::standalone();
            let (id, _) = rig.lock_on(connection, &options(9));
            refusal
                .chunks(piece_len)
                .take(3_usize.div_ceil(piece_len))
                .for_each(|piece| rig.data(connection, piece));
            assert_eq!(rig.broker.last_failure(), Some(Failure::HandshakeRefused));
            rig.pass(millis(9000));
            assert_eq!(rig.error(id), AcquireError::Protocol(Malformed::HandshakeRefused.into()));
        }
    }
}

#[test]
fn a_refused_handshake_proves_nothing_about_an_earlier_connection() {
    let (mut rig, first) = Rig::standalone();
    let second = rig.offer(rig.peers[1].id);
    let (id, _) = rig.lock_on(first, &options(9));
    rig.reset(first);
    rig.pass(millis(100));
    rig.only(second, 'A');
    rig.data(second, b"Ebad_request\n");
    rig.pass(millis(20_000));
    assert_eq!(rig.error(id), AcquireError::Indeterminate);
}

#[test]
fn the_same_bytes_after_a_reply_leave_the_outcome_unknown() {
    let (mut rig, connection) = Rig::standalone();
    let (id, copy) = rig.lock_on(connection, &options(9));
    rig.answer(connection, queued(&copy, 1));
    rig.data(connection, b"Ebad_request\n");
    assert_ne!(rig.broker.last_failure(), Some(Failure::HandshakeRefused));
    rig.pass(millis(20_000));
    assert_eq!(rig.error(id), AcquireError::Indeterminate);
}

#[test]
fn an_unchanged_or_unreadable_secret_fails_the_request() {
    for secret in [Some(""), None] {
        let (mut rig, id) = refused();
        rig.supply(secret);
        assert_eq!((rig.error(id), rig.peers.len()), (AcquireError::Auth, 2));
    }
}

#[test]
fn a_late_refusal_of_the_old_secret_causes_no_backoff() {
    let (mut rig, [a, b, _]) = Rig::cluster();
    rig.broker.enable_secret_reload();
    rig.answer(b, REFUSAL);
    rig.supply(Some("new"));
    rig.answer(a, REFUSAL);
    assert!(rig.newest(0) != a && rig.newest(1) != b);
    assert_eq!(rig.broker.last_failure(), None);
}

#[test]
fn a_waiter_that_only_the_leader_refuses_does_not_report_a_timeout() {
    let (mut rig, [a, b, c]) = Rig::cluster();
    rig.eof(c);
    let (id, _) = rig.lock_on(a, &options(2));
    rig.answer(a, REFUSAL);
    rig.serve(b, secs(6), |frame| Some(Reply::Moved { id: frame.id, leader: "a:1" }));
    assert_eq!(rig.error(id), AcquireError::Auth);
}

#[test]
fn a_holder_learns_once_why_it_cannot_renew() {
    let (mut rig, a) = Rig::standalone();
    rig.hold(a, &options(0).lease(secs(30)).auto_renew(), 1);
    rig.serve(a, secs(15), |frame| Some(Reply::Error { id: frame.id, reason: Reason::Forbidden }));
    rig.answer(a, REFUSAL);
    rig.pass(secs(15));
    assert_eq!(rig.renewal_errors(), [CallError::Forbidden, CallError::Auth]);
    assert_eq!(rig.losses(), [(1, Loss::Expired)]);
}

#[test]
fn a_ticket_that_reaches_its_maximum_hold_does_not_blame_the_secret() {
    let (mut rig, a) = Rig::standalone();
    rig.hold(a, &options(0).lease(secs(30)).auto_renew().max_hold(secs(20)), 1);
    rig.answer(a, REFUSAL);
    assert_eq!(rig.renewal_errors(), []);
}

#[test]
fn a_refused_waiter_that_may_hold_the_lock_ends_promptly_and_is_cancelled_later() {
    let (mut rig, a) = Rig::standalone();
    let (id, copy) = rig.lock_on(a, &options(200));
    let b = rig.peers[1].id;
    rig.eof(a);
    rig.pass(millis(200));
    for connection in [b, rig.newest(0)] {
        rig.offer(connection);
        rig.answer(connection, REFUSAL);
    }
    assert_eq!(
        (rig.error(id), rig.broker.last_failure()),
        (AcquireError::Indeterminate, Some(Failure::Auth))
    );
    rig.pass(secs(5));
    let accepted = rig.offer(rig.newest(0));
    assert_eq!(rig.only(accepted, 'C').request, copy.request);
}

#[test]
fn secrets_that_keep_changing_do_not_escape_the_backoff() {
    let (mut rig, id) = refused();
    for secret in ["1", "2", "3"] {
        let known = rig.peers.len();
        rig.supply(Some(secret));
        for connection in [rig.peers[known].id, rig.peers[known + 1].id] {
            rig.peer(connection).extended = Some(Vec::new());
            rig.broker.handle_connected(rig.now, connection);
            rig.data(connection, OFFER);
            rig.answer(connection, REFUSAL);
        }
    }
    rig.supply(Some("4"));
    assert_eq!((rig.error(id), rig.open()), (AcquireError::Auth, 0));
}
