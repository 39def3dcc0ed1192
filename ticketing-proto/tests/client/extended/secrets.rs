//! Refused secrets, and their replacement (`CC-3`).

use ticketing_proto::client::CallError;
use ticketing_proto::wire::auth::Secret;
use ticketing_proto::wire::extended::Reason;

use super::*;
use crate::rig::millis;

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
    rig.serve(b, secs(3), |frame| Some(Reply::Moved { id: frame.id, leader: "a:1" }));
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
