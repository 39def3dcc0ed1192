//! The extended protocol on a standalone server.

use ticketing_proto::limits::{Limits, MAX_OWED, READ_BUFFER_LEN};
use ticketing_proto::lock::Backend;
use ticketing_proto::server::{Hub, Wire};
use ticketing_proto::wire::Reason;
use ticketing_proto::wire::auth::Secret;
use ticketing_test_support::messages::*;

use crate::server::forwarding::output;
use crate::server::rig::{self as base, Id, Rig, START, config, millis, secs};

impl<L: Backend> Rig<L> {
    pub(crate) fn change<R>(&mut self, change: impl FnOnce(&mut Hub<L>) -> R) -> R {
        let result = self.server.change(self.now, change);
        self.pump();
        result
    }

    pub(crate) fn extended(mut self) -> Self {
        self.change(|hub| hub.offer_extension(true));
        self
    }

    /// Returns the response that selects the extension.
    pub(crate) fn selection(&mut self, id: Id) -> Vec<u8> {
        [self.response(id).trim_ascii_end(), b" AB\n"].concat()
    }

    pub(crate) fn login_extended(&mut self) -> Id {
        let id = self.connect();
        let selection = self.selection(id);
        self.send(id, &selection);
        id
    }

    /// Returns the replies that have arrived, separated by semicolons.
    pub(crate) fn replies(&mut self, id: Id) -> String {
        replies(&self.take(id)).join("; ")
    }

    pub(crate) fn call(&mut self, id: Id, request: &[u8]) -> String {
        self.send(id, request);
        self.replies(id)
    }
}

fn start() -> (Rig, Id, Id) {
    let mut rig = Rig::new().extended();
    let (a, b) = (rig.login_extended(), rig.login_extended());
    (rig, a, b)
}

#[test]
fn the_offer_is_opt_in_and_only_made_on_the_text_port() {
    let offers = |rig: &mut Rig, wire| {
        let id = rig.try_connect_over(wire).unwrap();
        rig.take(id).starts_with(b"sha256 Tkt-Ext_DV")
    };
    let mut rig = Rig::new();
    assert!(!offers(&mut rig, Wire::Text));
    let uninvited = rig.login_extended();
    rig.expect_close(uninvited, &base::error(Reason::BadRequest));
    let mut rig = rig.extended();
    assert!(offers(&mut rig, Wire::Text) && !offers(&mut rig, Wire::T2));
}

#[test]
fn the_offer_describes_the_server() {
    let offer = |hub: &mut Hub| {
        let challenge = output(&mut hub.accept(START, [0; 32]).unwrap());
        String::from_utf8(challenge[15..17].to_vec()).unwrap()
    };
    let mut hub = Hub::new(START, config("", Limits::default())).unwrap();
    hub.offer_extension(true);
    assert_eq!(offer(&mut hub), "D1", "standalone, without a secret");
    hub.set_secret(Secret::new(*b"secret"));
    assert_eq!(offer(&mut hub), "C1", "standalone");
    hub.set_address("node:1".into());
    assert_eq!(offer(&mut hub), "CV", "a cluster node");
}

#[test]
fn frames_may_follow_the_response_and_a_wrong_secret_gets_an_extended_error() {
    let mut rig = Rig::with(config("secret", Limits::default())).extended();
    let (right, wrong) = (rig.connect(), rig.connect());
    let bytes = [rig.selection(right), ping(1)].concat();
    assert_eq!(rig.call(right, &bytes), "pong id=1");
    rig.take(wrong);
    assert_eq!(rig.call(wrong, &bytes), "error id=0 reason=auth_failed");
    assert_eq!(rig.server.hub().statistics().extended_connections, 1);
}

#[test]
fn withdrawing_the_offer_closes_only_extended_connections() {
    let (mut rig, open, _) = start();
    let (late, late_base) = (rig.connect(), rig.connect());
    rig.change(|hub| hub.offer_extension(false));
    assert_eq!(rig.replies(open), "error id=0 reason=not_active");
    let bytes = [rig.selection(late), acquire(1, 1, "k")].concat();
    assert_eq!(rig.call(late, &bytes), "error id=1 reason=not_active; error id=0 reason=not_active");
    let response = rig.response(late_base);
    rig.send(late_base, &response);
    rig.expect_quiet(late_base);
}

#[test]
fn base_and_extended_clients_share_one_queue() {
    let (mut rig, a, _) = start();
    let old = rig.login();
    rig.send(old, &base::acquire(0, 30, 1, "k"));
    assert_eq!(rig.call(a, &acquire(1, 1, "j,k")), "queued id=1");
    rig.send(old, &base::acquire(60, 30, 2, "k"));
    rig.advance(secs(8));
    assert_eq!(rig.call(a, &ping(9)), "pong id=9");
    rig.advance(millis(7250));
    rig.send(old, &base::release(1, "k"));
    assert_eq!(rig.replies(a), "acquired id=1 token=2 queued_ms=15250");
    rig.take(old);
    assert_eq!(rig.call(a, &release(2, 2, "j")), "released id=2");
    assert_eq!(rig.take(old), base::acquired(3, 2, "k"));
    rig.expect_no_leaks();
}

#[test]
fn renewal_keeps_a_hold_and_never_revives_one() {
    let (mut rig, a, b) = start();
    rig.call(a, &acquire(1, 1, "k"));
    for _ in 0..30 {
        rig.advance(secs(20));
        assert_eq!(rig.call(b, &renew(1, 1, 1, "k")), "renewed id=1");
    }
    assert_eq!(rig.call(b, &renew(1, 2, 1, "k")), "not_held id=1");
    rig.advance(secs(30));
    assert_eq!(rig.call(b, &renew(1, 1, 1, "k")), "not_held id=1");
    let counts = rig.server.hub().statistics();
    assert_eq!((counts.renewals, counts.renewals_refused, counts.not_held), (30, 2, 0));
}

#[test]
fn copies_find_their_hold_or_waiter_until_they_are_cancelled() {
    let (mut rig, a, b) = start();
    rig.call(a, &[acquire(1, 1, "k"), acquire(2, 2, "k")].concat());
    assert_eq!(rig.call(b, &resume(3, 1, "k")), "acquired id=3 token=1 queued_ms=0");
    assert_eq!(rig.call(b, &resume(4, 1, "other")), "error id=4 reason=request_mismatch");
    assert_eq!(rig.call(b, &resume(5, 2, "k")), "queued id=5");
    assert_eq!(rig.replies(a), "superseded id=2");
    assert_eq!(rig.call(a, &withdraw(6, 2, 2, 0)), "cancelled id=6 effect=0");
    assert_eq!(rig.call(b, &cancel(7, 2)), "cancelled id=7 effect=1; finished id=5");
    assert_eq!(rig.call(b, &cancel(8, 1)), "cancelled id=8 effect=2");
    assert_eq!(rig.call(a, &acquire(9, 1, "k")), "finished id=9");
    let counts = rig.server.hub().statistics();
    assert_eq!(
        [counts.granted_at_once, counts.resumed_holds, counts.resumed_waiters, counts.cancelled],
        [1, 1, 1, 2]
    );
    rig.expect_no_leaks();
}

/// `XA-5`
#[test]
fn an_undelivered_grant_is_revoked_unless_it_was_found_or_renewed() {
    for (request, held) in [(ping(1), 0), (resume(1, 1, "k"), 1), (renew(1, 1, 1, "k"), 1)] {
        let (mut rig, a, b) = start();
        rig.set_capacity(a, 22);
        rig.send(a, &acquire(1, 1, "k"));
        rig.call(b, &request);
        rig.reset(a);
        assert_eq!(rig.server.hub().usage().keys.used, held);
        rig.expect_no_leaks();
    }
}

/// `XA-5`
#[test]
fn an_undelivered_reply_that_found_a_hold_revokes_nothing() {
    let (mut rig, a, b) = start();
    rig.call(a, &acquire(1, 1, "k"));
    rig.set_capacity(b, 0);
    rig.send(b, &resume(1, 1, "k"));
    rig.reset(b);
    assert_eq!(rig.call(a, &release(2, 1, "k")), "released id=2");
    rig.expect_no_leaks();
}

/// `XA-4`
#[test]
fn a_delayed_copy_is_stale_once_its_cancel_is_forgotten() {
    let mut rig = Rig::with_limits(Limits { acquires: 100, waiters: 100, ..Limits::default() }).extended();
    let (slow, other) = (rig.login_extended(), rig.login_extended());
    let in_handshake = rig.connect();
    for request in 1.. {
        rig.send(other, &cancel(1, request));
        if request % 1000 == 0 && rig.call(slow, &acquire(1, 1, "k")) != "finished id=1" {
            break;
        }
        assert!(request < 2_000_000, "the finished ids are unbounded");
    }
    assert_eq!(rig.call(slow, &acquire(2, 1, "k")), "stale id=2 stamp=1");
    let bytes = [rig.selection(in_handshake), acquire(1, 1, "k")].concat();
    assert_eq!(rig.call(in_handshake, &bytes), "stale id=1 stamp=1");
    let stamped = |stamp| acquire_with(3, u64::MAX, "k", |acquire| acquire.stamp = stamp);
    assert_eq!(rig.call(slow, &stamped(2)), "stale id=3 stamp=1");
    assert_eq!(rig.call(slow, &stamped(1)), "acquired id=3 token=1 queued_ms=0");
}

#[test]
fn the_connection_limit_rejects_new_acquires_but_not_copies() {
    let mut rig = Rig::with_limits(Limits { acquires_per_connection: 1, ..Limits::default() }).extended();
    let a = rig.login_extended();
    rig.call(a, &acquire(1, 1, "k"));
    assert_eq!(rig.call(a, &acquire(2, 2, "k")), "queued id=2");
    assert_eq!(rig.call(a, &acquire(3, 3, "free")), "busy id=3");
    assert_eq!(rig.call(a, &resume(4, 1, "k")), "acquired id=4 token=1 queued_ms=0");
    rig.expect_no_leaks();
}

#[test]
fn an_invalid_field_keeps_the_connection_and_a_malformed_frame_closes_it() {
    let mut bad_key = release(1, 1, "k");
    *bad_key.last_mut().unwrap() = b' ';
    for (bytes, reason) in
        [(&b"?"[..], "bad_op"), (b"A\x09\x01", "frame_too_long"), (&ping(0), "bad_request")]
    {
        let (mut rig, a, _) = start();
        assert_eq!(
            rig.call(a, &[&bad_key, &ping(2), bytes, &ping(3)].concat()),
            format!("error id=1 reason=bad_key; pong id=2; error id=0 reason={reason}")
        );
        rig.expect_close(a, b"");
    }
}

#[test]
fn a_truncated_or_stalled_frame_is_a_bad_request() {
    let (mut rig, truncated, stalled) = start();
    rig.send(truncated, b"P\0");
    rig.send(stalled, b"P\0");
    rig.eof(truncated);
    assert_eq!(rig.replies(truncated), "error id=0 reason=bad_request");
    rig.advance(secs(5));
    assert_eq!(rig.replies(stalled), "error id=0 reason=bad_request");
}

#[test]
fn reading_pauses_while_the_client_does_not_read() {
    let (mut rig, a, _) = start();
    rig.set_capacity(a, 0);
    rig.write(a, &ping(1).repeat(10_000));
    assert!(rig.unread(a) > 0 && rig.server.owed(a) < MAX_OWED + 2 * READ_BUFFER_LEN);
    rig.set_capacity(a, usize::MAX);
    assert_eq!(replies(&rig.take(a)).len(), 10_000);
}

#[test]
fn shutdown_rejects_waiters_and_acquires_but_executes_renewals() {
    let (mut rig, a, b) = start();
    rig.call(a, &acquire(1, 1, "k"));
    rig.call(b, &acquire(1, 2, "k"));
    rig.arrive(a, &[renew(2, 1, 1, "k"), acquire(3, 3, "free")].concat());
    rig.server.shut_down(rig.now);
    rig.pump();
    assert_eq!(rig.replies(a), "renewed id=2; error id=3 reason=not_active; error id=0 reason=not_active");
    assert_eq!(rig.replies(b), "error id=1 reason=not_active; error id=0 reason=not_active");
    rig.expect_no_leaks();
}
