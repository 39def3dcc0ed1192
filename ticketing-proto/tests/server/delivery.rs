//! Reply delivery, and revocation of grants whose client is gone.

use ticketing_proto::limits::Limits;
use ticketing_proto::server::{CloseReason, Wire};
use ticketing_proto::wire::Reason;

use crate::server::rig::*;

#[test]
fn f20_request_before_half_close_gets_its_reply() {
    let mut rig = Rig::new();
    let [first, second, third, next] = [(); 4].map(|()| rig.login());
    rig.send(first, &acquire(0, 1, 1, "free"));
    rig.eof(first);
    assert_eq!(rig.take(first), acquired(1, 1, "free"));
    assert!(rig.socket(first).is_write_shut && rig.socket(first).closed.is_some());

    rig.send(second, &acquire(0, 60, 1, "k"));
    rig.send(second, &release(2, "k"));
    rig.eof(second);
    assert_eq!(rig.take(second), [acquired(2, 1, "k"), released(2, "k")].concat());

    rig.send(next, &acquire(0, 60, 1, "k"));
    rig.send(third, &acquire(5, 60, 2, "k"));
    rig.send(next, &acquire(5, 60, 3, "k"));
    rig.eof(third);
    assert_eq!(rig.server.hub().usage().waiters.used, 1, "the waiter is removed immediately");
    rig.send(next, &release(3, "k"));
    assert_eq!(rig.take(next), [acquired(3, 1, "k"), released(3, "k"), acquired(4, 3, "k")].concat());
    assert_eq!(rig.take(third), b"");
    assert_eq!(rig.socket(third).closed, Some(CloseReason::Ended));
    rig.expect_no_leaks();
}

#[test]
fn f20_blocked_replies_are_flushed_after_eof() {
    let mut rig = Rig::new();
    let peer = rig.login();
    rig.set_capacity(peer, 0);
    rig.send(peer, &[acquire(0, 60, 1, "k"), release(1, "k"), acquire(0, 60, 2, "k")].concat());
    rig.eof(peer);
    assert!(!rig.server.wants_read(peer), "reading stops at EOF");
    rig.advance(millis(4_999));
    assert_eq!(rig.socket(peer).closed, None);
    rig.set_capacity(peer, usize::MAX);
    assert_eq!(rig.take(peer), [acquired(1, 1, "k"), released(1, "k"), acquired(2, 2, "k")].concat());
    assert!(rig.socket(peer).is_write_shut && rig.socket(peer).closed.is_some());
    assert_eq!(rig.server.hub().usage().keys.used, 1, "an immediate grant is still delivered");
}

#[test]
fn flush_timeout_revokes_undelivered_grants() {
    let mut rig = Rig::new();
    let (peer, next) = (rig.login(), rig.login());
    rig.set_capacity(peer, acquired(1, 1, "a").len());
    rig.send(peer, &[acquire(0, 60, 1, "a"), acquire(0, 60, 2, "b")].concat());
    rig.send(next, &[acquire(60, 60, 1, "a"), acquire(60, 60, 2, "b")].concat());
    rig.eof(peer);
    rig.advance(millis(4_999));
    assert_eq!(rig.take(next), b"");
    rig.advance(millis(1));
    assert!(rig.socket(peer).closed.is_some());
    assert_eq!(rig.take(next), acquired(3, 2, "b"), "the delivered grant of `a` outlives its connection");
    assert_eq!(rig.take(peer), acquired(1, 1, "a"));
    rig.expect_no_leaks();
}

/// Grants a lock to a waiter whose transport accepts only `capacity` bytes of the reply.
fn granted_with_capacity(capacity: usize) -> (Rig, Id, Id, Id) {
    let mut rig = Rig::new();
    let [holder, waiter, next] = [(); 3].map(|()| rig.login());
    rig.send(holder, &acquire(0, 250, 1, "k"));
    rig.send(waiter, &acquire(60, 2, 2, "k"));
    rig.send(next, &acquire(60, 60, 3, "k"));
    rig.set_capacity(waiter, capacity);
    rig.send(holder, &release(1, "k"));
    (rig, holder, waiter, next)
}

#[test]
fn tr_10_eof_withdraws_waiter_grant_unless_partly_transmitted() {
    let len = acquired(2, 2, "k").len();
    for capacity in 0..=len {
        let (mut rig, _, waiter, next) = granted_with_capacity(capacity);
        rig.eof(waiter);
        if capacity == 0 {
            assert_eq!(rig.take(next), acquired(3, 3, "k"), "revoked immediately");
            assert!(rig.socket(waiter).closed.is_some());
        } else {
            assert_eq!(rig.take(next), b"", "{capacity} bytes are transmitted");
            rig.set_capacity(waiter, len - capacity);
            assert_eq!(rig.take(waiter), acquired(2, 2, "k"));
            rig.advance(millis(1_999));
            assert_eq!(rig.take(next), b"");
            rig.advance(millis(1));
            assert_eq!(rig.take(next), acquired(3, 3, "k"), "when the lease ends");
        }
        rig.expect_no_leaks();
    }
}

#[test]
fn op_7_l09_reset_revokes_grant_unless_fully_transmitted() {
    let len = acquired(2, 2, "k").len();
    for capacity in 0..=len {
        let (mut rig, _, waiter, next) = granted_with_capacity(capacity);
        rig.reset(waiter);
        if capacity < len {
            assert_eq!(rig.take(next), acquired(3, 3, "k"), "{capacity} of {len} bytes");
        } else {
            rig.advance(millis(1_999));
            assert_eq!(rig.take(next), b"", "the delivered grant is still held");
            rig.advance(millis(1));
            assert_eq!(rig.take(next), acquired(3, 3, "k"));
        }
        rig.expect_no_leaks();
    }
}

/// The client may have received the first grant, but not the second, which no poll has returned.
#[test]
fn op_7_unreported_write_keeps_its_grants_in_every_protocol() {
    type Encode = fn(u64, &str) -> Vec<u8>;
    let protocols: [(Option<Wire>, Encode); 4] = [
        (Some(Wire::Text), |id, key| acquire(0, 60, id, key)),
        (Some(Wire::T2), |id, key| crate::server::t2::acquire(1, 60, id, key)),
        (Some(Wire::V3), |id, key| crate::server::v3::acquire(id, 0, key)),
        (None, |id, key| ticketing_test_support::messages::acquire(id, id, key)),
    ];
    for (wire, encode) in protocols {
        let mut rig = Rig::new().extended();
        let other = rig.login();
        let peer = match wire {
            Some(wire) => rig.login_over(wire),
            None => rig.login_extended(),
        };
        rig.server.handle_data(rig.now, peer, &encode(1, "written"));
        assert!(rig.server.poll_transmit(peer, &mut Vec::new()));
        rig.server.handle_data(rig.now, peer, &encode(2, "buffered"));
        rig.reset(peer);
        rig.send(other, &[acquire(0, 5, 1, "written"), acquire(0, 5, 2, "buffered")].concat());
        assert_eq!(
            rig.take(other),
            [timed_out(1, "written"), acquired(3, 2, "buffered")].concat(),
            "{wire:?}"
        );
        rig.expect_no_leaks();
    }
}

#[test]
fn op_7_reset_revokes_undelivered_immediate_grant() {
    let mut rig = Rig::new();
    let (peer, other) = (rig.login(), rig.login());
    rig.set_capacity(peer, 5);
    rig.send(peer, &acquire(0, 250, 1, "k"));
    rig.reset(peer);
    assert_eq!(rig.socket(peer).closed, Some(CloseReason::Disconnected));
    rig.send(other, &acquire(0, 5, 1, "k"));
    assert_eq!(rig.take(other), acquired(2, 1, "k"));
}

#[test]
fn l01_eof_or_reset_removes_waiters_immediately() {
    let mut rig = Rig::new();
    let [holder, w1, w2, w3] = [(); 4].map(|()| rig.login());
    rig.send(holder, &acquire(0, 250, 1, "k"));
    for (owner, waiter) in [(2, w1), (3, w2), (4, w3)] {
        rig.send(waiter, &acquire(255, 5, owner, "k"));
    }
    rig.eof(w1);
    rig.reset(w2);
    assert_eq!(rig.server.hub().usage().waiters.used, 1);
    rig.send(holder, &release(1, "k"));
    assert_eq!(rig.take(w3), acquired(2, 4, "k"));
    assert_eq!((rig.take(w1), rig.take(w2)), (vec![], vec![]));
    rig.expect_no_leaks();
}

#[test]
fn l01_acquire_followed_by_eof_does_not_stay_queued() {
    let mut rig = Rig::new();
    let [holder, waiter, next] = [(); 3].map(|()| rig.login());
    rig.send(holder, &acquire(0, 250, 1, "k"));
    rig.server.handle_data(rig.now, waiter, &acquire(255, 5, 2, "k"));
    rig.eof(waiter);
    assert!(rig.socket(waiter).closed.is_some());
    rig.send(next, &acquire(255, 5, 3, "k"));
    rig.send(holder, &release(1, "k"));
    assert_eq!(rig.take(next), acquired(2, 3, "k"));
    rig.expect_no_leaks();
}

#[test]
fn l09_first_waiter_closing_during_release_does_not_block_the_key() {
    for closes_first in [true, false] {
        for by_reset in [true, false] {
            let mut rig = Rig::new();
            let holder = rig.login();
            let waiters = [(); 5].map(|()| rig.login());
            rig.send(holder, &acquire(0, 250, 1, "k"));
            for (owner, &waiter) in (2..).zip(&waiters) {
                rig.send(waiter, &acquire(255, 2, owner, "k"));
            }
            rig.set_capacity(waiters[0], 0);
            let close = |rig: &mut Rig| {
                if by_reset { rig.reset(waiters[0]) } else { rig.eof(waiters[0]) }
            };
            if closes_first {
                close(&mut rig);
            }
            rig.send(holder, &release(1, "k"));
            if !closes_first {
                close(&mut rig);
            }
            let given = if closes_first { 2 } else { 3 };
            assert_eq!(rig.take(waiters[1]), acquired(given, 3, "k"));
            rig.send(waiters[1], &release(given, "k"));
            assert_eq!(rig.take(waiters[2]), acquired(given + 1, 4, "k"));
            rig.expect_no_leaks();
        }
    }
}

#[test]
fn l13_wait_expiring_during_release_gets_either_grant_or_timeout() {
    for (release_at, is_granted) in [(995, true), (999, true), (1000, false), (1001, false), (1005, false)] {
        for stopped in [false, true] {
            let mut rig = Rig::new();
            let [holder, waiter, next] = [(); 3].map(|()| rig.login());
            rig.send(holder, &acquire(0, 250, 1, "k"));
            rig.send(waiter, &acquire(1, 250, 2, "k"));
            if stopped {
                // The release is read before any timeout is handled.
                rig.now = rig.now + millis(release_at);
            } else {
                rig.advance(millis(release_at));
            }
            rig.send(holder, &release(1, "k"));
            rig.advance(secs(2));
            let reply = if is_granted { acquired(2, 2, "k") } else { timed_out(2, "k") };
            assert_eq!(rig.take(waiter), reply, "released at {release_at} ms");
            rig.send(next, &acquire(0, 1, 3, "k"));
            let reply = if is_granted { timed_out(3, "k") } else { acquired(2, 3, "k") };
            assert_eq!(rig.take(next), reply);
            rig.expect_no_leaks();
        }
    }
}

#[test]
fn l19_lease_expires_while_holder_is_connected() {
    let mut rig = Rig::new();
    let (holder, waiter) = (rig.login(), rig.login());
    rig.send(holder, &acquire(0, 5, 1, "k"));
    assert_eq!(rig.take(holder), acquired(1, 1, "k"));
    rig.send(waiter, &acquire(60, 5, 2, "k"));
    rig.advance(millis(4_999));
    assert_eq!(rig.take(waiter), b"");
    rig.advance(millis(1));
    assert_eq!(rig.take(waiter), acquired(2, 2, "k"));
    assert_eq!(rig.take(holder), b"", "the holder is not notified");
    rig.send(holder, &release(1, "k"));
    assert_eq!(rig.take(holder), not_held(1, "k"));
}

#[test]
fn t10_after_a_pause_the_lease_expires_in_any_call_order() {
    for release_first in [false, true] {
        let mut rig = Rig::new();
        let (holder, waiter) = (rig.login(), rig.login());
        rig.send(holder, &acquire(0, 5, 1, "k"));
        rig.send(waiter, &acquire(20, 5, 2, "k"));
        assert_eq!(rig.take(holder), acquired(1, 1, "k"));
        if release_first {
            rig.now = rig.now + secs(8);
        } else {
            rig.pause_for(secs(8));
            assert_eq!(rig.take(waiter), acquired(2, 2, "k"));
        }
        rig.send(holder, &release(1, "k"));
        assert_eq!(rig.take(holder), not_held(1, "k"));
        let grant = if release_first { acquired(2, 2, "k") } else { vec![] };
        assert_eq!(rig.take(waiter), grant);
        // The new lease starts at the end of the pause.
        rig.advance(millis(4_999));
        rig.send(waiter, &release(2, "k"));
        assert_eq!(rig.take(waiter), released(2, "k"));
    }
}

#[test]
fn op_8_requests_on_one_connection_execute_in_order() {
    let mut rig = Rig::new();
    let peer = rig.login();
    let bytes = [
        acquire(0, 5, 1, "k"),
        acquire(0, 5, 2, "k"),
        release(1, "k"),
        release(1, "k"),
        acquire(0, 5, 3, "k"),
    ]
    .concat();
    rig.send(peer, &bytes);
    let replies =
        [acquired(1, 1, "k"), timed_out(2, "k"), released(1, "k"), not_held(1, "k"), acquired(2, 3, "k")]
            .concat();
    assert_eq!(rig.take(peer), replies);
}

#[test]
fn ad_1_acquire_is_in_flight_until_reply_is_fully_transmitted() {
    let mut rig = Rig::new();
    let peer = rig.login();
    let len = acquired(1, 1, "k").len();
    rig.set_capacity(peer, 0);
    rig.send(peer, &acquire(0, 60, 1, "k"));
    assert_eq!(rig.server.hub().usage().acquires.used, 1);
    rig.set_capacity(peer, len - 1);
    assert_eq!(rig.server.hub().usage().acquires.used, 1);
    rig.set_capacity(peer, 1);
    assert_eq!(rig.server.hub().usage().acquires.used, 0);
    rig.set_capacity(peer, usize::MAX);
    rig.send(peer, &acquire(60, 60, 2, "k"));
    assert_eq!(rig.server.hub().usage().acquires.used, 1, "a waiter is in flight");
    rig.send(peer, &release(1, "k"));
    assert_eq!(rig.server.hub().usage().acquires.used, 0);
}

#[test]
fn ad_1_admission_resumes_when_replies_are_read() {
    let mut rig = Rig::with_limits(Limits { acquires: 10, ..Limits::default() });
    let (peer, other) = (rig.login(), rig.login());
    rig.set_capacity(peer, 0);
    for number in 1..=9 {
        rig.send(peer, &acquire(0, 60, number, &format!("key-{number}")));
    }
    rig.send(other, &acquire(0, 5, 1, "k"));
    assert_eq!(rig.take(other), busy(1, "k"));
    rig.set_capacity(peer, usize::MAX);
    rig.send(other, &acquire(0, 5, 2, "k"));
    assert_eq!(rig.take(other), acquired(10, 2, "k"));
}

#[test]
fn ad_4_connection_limit_applies_to_acquires_but_not_releases() {
    let mut rig = Rig::with_limits(Limits { acquires_per_connection: 3, ..Limits::default() });
    let (peer, other) = (rig.login(), rig.login());
    rig.send(other, &acquire(0, 60, 1, "k"));
    for owner in 1..=3 {
        rig.send(peer, &acquire(60, 60, owner, "k"));
    }
    assert_eq!(rig.take(peer), b"");
    rig.send(peer, &[acquire(0, 5, 4, "free"), release(9, "free")].concat());
    assert_eq!(rig.take(peer), [busy(4, "free"), not_held(9, "free")].concat());
    rig.send(other, &release(1, "k"));
    assert_eq!(rig.take(peer), acquired(2, 1, "k"));
    rig.send(peer, &acquire(0, 5, 5, "free"));
    assert_eq!(rig.take(peer), acquired(3, 5, "free"));
    rig.expect_no_leaks();
}

#[test]
fn waiters_of_one_connection_are_granted_by_its_own_releases() {
    let mut rig = Rig::new();
    let peer = rig.login();
    rig.send(peer, &[acquire(5, 30, 5, "k"), acquire(5, 30, 5, "k"), release(1, "k")].concat());
    let replies = [acquired(1, 5, "k"), released(1, "k"), acquired(2, 5, "k")].concat();
    assert_eq!(rig.take(peer), replies);
}

#[test]
fn eof_mid_frame_withdraws_waiter_grant() {
    let (mut rig, _, waiter, next) = granted_with_capacity(0);
    rig.send(waiter, b"A");
    rig.eof(waiter);
    assert_eq!(rig.take(next), acquired(3, 3, "k"));
    rig.set_capacity(waiter, usize::MAX);
    assert_eq!(rig.take(waiter), error(Reason::BadRequest));
}

#[test]
fn eof_after_malformed_frame_withdraws_waiter_grant() {
    let (mut rig, _, waiter, next) = granted_with_capacity(0);
    rig.send(waiter, b"?");
    assert_eq!(rig.take(next), b"", "the grant is still being flushed");
    rig.eof(waiter);
    assert_eq!(rig.take(next), acquired(3, 3, "k"));
    rig.set_capacity(waiter, usize::MAX);
    assert_eq!(rig.take(waiter), error(Reason::BadOp));
}
