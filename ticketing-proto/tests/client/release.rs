//! Releases and client shutdown (`CR`, `CC-6`).

use ticketing_proto::client::{AcquireError, Grant, MAX_COMPENSATIONS, ReleaseError, Released};
use ticketing_proto::id::ConnectionId;
use ticketing_proto::wire::{Reason, Reply};

use crate::client::rig::{Rig, Seen, key, millis, secs, wait};

fn granted(rig: &mut Rig, on: ConnectionId, name: &str, token: u64) -> Grant {
    let (id, request) = rig.acquire_on(on, name, wait(secs(20)));
    rig.grant(on, &request, token);
    rig.claim(id).expect("completed").expect("granted")
}

fn released(token: u64, name: &str) -> Reply<'_> {
    Reply::Released { token, key: key(name) }
}

/// CR-2
#[test]
fn released_and_not_held_both_complete_a_release() {
    let (mut rig, first) = Rig::ready();
    let grant = granted(&mut rig, first, "k", 7);
    let id = rig.release(&grant);
    assert_eq!(rig.claim_release(id), None);
    rig.reply(first, released(7, "k"));
    assert_eq!(rig.claim_release(id), Some(Ok(Released::Released)));
    assert_eq!(rig.claim_release(id), None, "once");
    let id = rig.release(&grant);
    rig.reply(first, Reply::NotHeld { token: 7, key: key("k") });
    assert_eq!(rig.claim_release(id), Some(Ok(Released::NotHeld)));
    assert_eq!(rig.broker.outstanding(), 0);
}

/// CR-2: a release is idempotent, so it is sent again when its connection is lost.
#[test]
fn a_release_is_sent_again_over_another_connection() {
    let (mut rig, first, second) = Rig::both_ready();
    let grant = granted(&mut rig, first, "k", 7);
    let id = rig.release(&grant);
    assert_eq!(rig.peer(first).seen[1..], [Seen::Release { token: 7, key: "k".into() }]);
    rig.reset(first);
    assert_eq!(rig.peer(second).seen, [Seen::Release { token: 7, key: "k".into() }]);
    rig.reply(second, Reply::NotHeld { token: 7, key: key("k") });
    assert_eq!(rig.claim_release(id), Some(Ok(Released::Over)), "the first attempt may have released it");
}

/// CR-2: a node that redirects has not executed any unanswered request.
#[test]
fn not_held_is_definite_after_a_redirect() {
    let (mut rig, first, second) = Rig::both_ready();
    let grant = granted(&mut rig, first, "k", 7);
    let id = rig.release(&grant);
    rig.reply(first, Reply::Error(Reason::NotActive));
    rig.pass(millis(20));
    rig.reply(second, Reply::NotHeld { token: 7, key: key("k") });
    assert_eq!(rig.claim_release(id), Some(Ok(Released::NotHeld)));
}

/// CR-2: the granting connection is tried first. After 1 s without a reply, the same `R` is also sent on
/// another.
#[test]
fn an_unanswered_release_is_duplicated_after_1_s() {
    for answers_first in [true, false] {
        let (mut rig, first, second) = Rig::both_ready();
        let grant = granted(&mut rig, first, "k", 7);
        let id = rig.release(&grant);
        rig.pass(millis(999));
        assert_eq!((rig.peer(first).seen.len(), rig.peer(second).seen.len()), (2, 0));
        rig.pass(millis(1));
        assert_eq!(rig.peer(second).seen, [Seen::Release { token: 7, key: "k".into() }]);
        let (one, other) = if answers_first { (first, second) } else { (second, first) };
        rig.reply(one, released(7, "k"));
        assert_eq!(rig.claim_release(id), Some(Ok(Released::Released)));
        // The second reply to the same release is not a protocol violation.
        rig.reply(other, Reply::NotHeld { token: 7, key: key("k") });
        assert_eq!((rig.open(), rig.releases_of(7), rig.broker.outstanding()), (2, 2, 0));
    }
}

/// CR-2: `N` is inconclusive while another copy of the release is in flight, because that copy may have ended
/// the hold. Its reply decides the result. A redirect means that it was not executed, and a missing reply
/// yields `Over`.
#[test]
fn replies_to_a_duplicated_release_are_merged() {
    for (name, outcome) in [
        ("released", Released::Released),
        ("not held", Released::NotHeld),
        ("redirected", Released::NotHeld),
        ("reset", Released::Over),
        ("silent", Released::Over),
    ] {
        let (mut rig, first, second) = Rig::both_ready();
        let grant = granted(&mut rig, first, "k", 7);
        let id = rig.release(&grant);
        rig.pass(secs(1));
        rig.reply(second, Reply::NotHeld { token: 7, key: key("k") });
        assert_eq!(rig.claim_release(id), None, "{name}");
        match name {
            "released" => rig.reply(first, released(7, "k")),
            "not held" => rig.reply(first, Reply::NotHeld { token: 7, key: key("k") }),
            "redirected" => rig.reply(first, Reply::Error(Reason::NotActive)),
            "reset" => rig.reset(first),
            _ => {
                rig.pass(millis(3999));
                assert_eq!(rig.claim_release(id), None);
                rig.pass(millis(1));
            }
        }
        assert_eq!(rig.claim_release(id), Some(Ok(outcome)), "{name}");
        assert_eq!(rig.releases_of(7), 2, "{name}");
        assert_eq!(rig.broker.outstanding(), 0, "{name}");
    }
}

/// CR-2: an unanswered release is also sent on a new connection. A silent connection is closed 5 s after the
/// release was sent on it.
#[test]
fn a_half_dead_connection_is_closed_without_losing_a_release() {
    let (mut rig, dead) = Rig::ready();
    let live = rig.peers[1].id;
    let grant = granted(&mut rig, dead, "k", 7);
    rig.broker.discard(rig.now, grant.key, grant.token);
    rig.pump();
    rig.pass(secs(3));
    rig.greet(live);
    assert_eq!(rig.peer(live).seen, [Seen::Release { token: 7, key: "k".into() }]);
    rig.reply(live, released(7, "k"));
    assert_eq!(rig.broker.stats().compensations_expired, 0);
    rig.pass(millis(1999));
    assert!(!rig.peer(dead).is_write_shut);
    rig.pass(millis(1));
    assert!(rig.peer(dead).is_write_shut);
    assert!(!rig.peer(live).is_write_shut);
    assert_eq!(rig.broker.outstanding(), 0);
}

/// CR-2: a release sent just before its deadline still times out on schedule, but does not count against the
/// connection.
#[test]
fn a_release_sent_near_its_deadline_keeps_the_connection_open() {
    let (mut rig, first, second) = Rig::both_ready();
    let grant = granted(&mut rig, first, "k", 7);
    rig.reset(first);
    rig.reset(second);
    let id = rig.release(&grant);
    rig.pass(millis(4950));
    let third = rig.peers.iter().rfind(|peer| peer.failure.is_none()).expect("a pending connection").id;
    rig.greet(third);
    assert_eq!(rig.releases_of(7), 1);
    let (other, request) = rig.acquire_on(third, "other", wait(secs(60)));
    rig.pass(millis(50));
    assert_eq!(rig.claim_release(id), Some(Err(ReleaseError::Unconfirmed)));
    assert!(!rig.peer(third).is_write_shut);
    // The late reply is not a protocol violation.
    rig.pass(secs(1));
    rig.reply(third, released(7, "k"));
    rig.pass(secs(10));
    rig.grant(third, &request, 8);
    assert_eq!(rig.claim(other).expect("completed").expect("granted").token, crate::client::rig::token(8));
}

/// CR-3: a release that reuses a pending token with another key fails immediately. Forgetting it must not
/// count the pending release as a second compensation.
#[test]
fn a_duplicate_token_uses_one_compensation_slot() {
    let mut rig = Rig::new(&["a:1"]);
    let (one, other) = (key("one").to_key(), key("other").to_key());
    for _ in 0..=MAX_COMPENSATIONS {
        rig.broker.discard(rig.now, one.clone(), crate::client::rig::token(7));
        let id = rig.broker.release(rig.now, &other, crate::client::rig::token(7));
        assert_eq!(rig.claim_release(id), Some(Err(ReleaseError::Unconfirmed)));
        let id = rig.broker.release(rig.now, &other, crate::client::rig::token(7));
        rig.broker.forget_release(rig.now, id);
    }
    // All but one of these fit.
    for value in 0..MAX_COMPENSATIONS as u64 {
        rig.broker.discard(rig.now, one.clone(), crate::client::rig::token(100 + value));
    }
    assert_eq!(rig.broker.stats().compensations_overflowed, 1);
}

/// CR-3: a release with the wrong key does not affect the ticket that has the token.
#[test]
fn a_release_with_the_wrong_key_does_not_block_the_real_one() {
    let (mut rig, first) = Rig::ready();
    let grant = granted(&mut rig, first, "k", 7);
    let wrong = rig.broker.release(rig.now, &key("other").to_key(), grant.token);
    rig.broker.discard(rig.now, grant.key, grant.token);
    rig.pump();
    assert_eq!(rig.peer(first).seen.last(), Some(&Seen::Release { token: 7, key: "k".into() }));
    assert_eq!(rig.claim_release(wrong), Some(Err(ReleaseError::Unconfirmed)));
}

/// CR-2: a restarted server can repeat a token while the client still has the earlier ticket.
#[test]
fn the_newest_ticket_with_a_repeated_token_is_released() {
    let (mut rig, first) = Rig::ready();
    granted(&mut rig, first, "earlier", 7);
    let grant = granted(&mut rig, first, "later", 7);
    rig.release(&grant);
    assert_eq!(rig.peer(first).seen.last(), Some(&Seen::Release { token: 7, key: "later".into() }));
}

/// C04, CR-1: the 5 s count from the call and include reconnects. The silent connection is then closed.
#[test]
fn a_release_without_an_answer_is_unconfirmed_after_5_s() {
    let (mut rig, first) = Rig::ready();
    let grant = granted(&mut rig, first, "k", 7);
    let id = rig.release(&grant);
    rig.pass(millis(4999));
    assert_eq!(rig.claim_release(id), None);
    rig.pass(millis(1));
    assert_eq!(rig.claim_release(id), Some(Err(ReleaseError::Unconfirmed)));
    assert!(!ReleaseError::Unconfirmed.is_certain());
    assert!(rig.peer(first).is_write_shut);
    assert_eq!(rig.broker.outstanding(), 0);
    rig.reply(first, released(7, "k"));
    rig.pass(secs(2));
    assert!(rig.peer(first).failure.is_some(), "the socket is closed");
}

/// CR-1: a reconnect does not restart the 5 s.
#[test]
fn reconnects_do_not_move_a_releases_deadline() {
    let (mut rig, first) = Rig::ready();
    let grant = granted(&mut rig, first, "k", 7);
    rig.reset(first);
    let id = rig.release(&grant);
    rig.pass(secs(4));
    let second = rig.peers.iter().rfind(|peer| peer.failure.is_none()).expect("a pending connection").id;
    rig.greet(second);
    assert_eq!(rig.releases_of(7), 1, "sent as soon as there is a connection");
    rig.pass(millis(999));
    assert_eq!(rig.claim_release(id), None);
    rig.pass(millis(1));
    assert_eq!(rig.claim_release(id), Some(Err(ReleaseError::Unconfirmed)));
}

/// CR-2
#[test]
fn releases_of_one_token_are_coalesced() {
    let (mut rig, first) = Rig::ready();
    let grant = granted(&mut rig, first, "k", 7);
    rig.broker.discard(rig.now, grant.key.clone(), grant.token);
    let one = rig.release(&grant);
    let two = rig.release(&grant);
    rig.broker.forget_release(rig.now, one);
    rig.broker.discard(rig.now, grant.key.clone(), grant.token);
    assert_eq!(rig.releases_of(7), 1);
    rig.reply(first, released(7, "k"));
    assert_eq!(rig.claim_release(one), None);
    assert_eq!(rig.claim_release(two), Some(Ok(Released::Released)));
    assert_eq!(rig.broker.stats().compensations_expired, 0);
}

/// CR-1: a call that joins a pending release has its own 5 s deadline.
#[test]
fn a_release_that_joins_another_has_its_own_5_s() {
    let (mut rig, first) = Rig::ready();
    let grant = granted(&mut rig, first, "k", 7);
    let early = rig.release(&grant);
    rig.pass(secs(3));
    let late = rig.release(&grant);
    rig.pass(secs(2));
    assert_eq!(rig.claim_release(early), Some(Err(ReleaseError::Unconfirmed)));
    assert_eq!(rig.claim_release(late), None);
    rig.pass(millis(2900));
    rig.reply(first, released(7, "k"));
    assert_eq!(rig.claim_release(late), Some(Ok(Released::Released)));
}

/// CR-4
#[test]
fn releases_are_sent_before_acquires() {
    let (mut rig, first) = Rig::ready();
    let grant = granted(&mut rig, first, "k", 7);
    rig.takes = 0;
    for n in 0..100 {
        rig.acquire(&format!("k{n}"), wait(secs(20)));
    }
    rig.release(&grant);
    rig.takes = usize::MAX;
    rig.pump();
    assert_eq!(rig.peer(first).seen[1], Seen::Release { token: 7, key: "k".into() });
}

/// A forgotten release continues as a compensation.
#[test]
fn a_forgotten_release_is_still_sent() {
    let mut rig = Rig::new(&["a:1"]);
    let first = rig.peers[0].id;
    let name = key("k").to_key();
    let id = rig.broker.release(rig.now, &name, crate::client::rig::token(7));
    rig.broker.forget_release(rig.now, id);
    rig.greet(first);
    assert_eq!(rig.releases_of(7), 1);
    rig.reply(first, released(7, "k"));
    assert_eq!(rig.broker.outstanding(), 0);
}

/// FR-10: the reply matches no release, or has the wrong key.
#[test]
fn an_unmatched_release_reply_closes_the_connection() {
    for name in ["k", "other"] {
        let (mut rig, first, second) = Rig::both_ready();
        let grant = granted(&mut rig, first, "k", 7);
        if name == "other" {
            let id = rig.release(&grant);
            rig.reply(second, released(7, "other"));
            assert!(rig.peer(second).failure.is_some());
            assert_eq!(rig.claim_release(id), None);
            assert_eq!(rig.releases_of(7), 1);
        } else {
            rig.reply(second, released(7, "k"));
            assert!(rig.peer(second).failure.is_some());
        }
    }
}

/// CA-10 for releases: after a redirect they are sent again, with a pause.
#[test]
fn a_redirected_release_is_sent_elsewhere() {
    let (mut rig, first, second) = Rig::both_ready();
    let grant = granted(&mut rig, first, "k", 7);
    let id = rig.release(&grant);
    rig.reply(first, Reply::Error(Reason::NoLeader));
    rig.pass(millis(10));
    assert_eq!(rig.peer(second).seen.len(), 1);
    rig.reply(second, released(7, "k"));
    assert_eq!(rig.claim_release(id), Some(Ok(Released::Released)));
}

/// CC-6
#[test]
fn close_completes_each_request_according_to_its_state() {
    let (mut rig, first) = Rig::ready();
    let kept = granted(&mut rig, first, "kept", 7);
    let (sent, request) = rig.acquire_on(first, "sent", wait(secs(20)));
    rig.takes = 0;
    let unsent = rig.acquire("unsent", wait(secs(20)));
    rig.broker.close(rig.now);
    rig.takes = usize::MAX;
    rig.pump();
    assert_eq!(rig.error(unsent), AcquireError::Closed);
    assert_eq!(rig.error(sent), AcquireError::Indeterminate);
    assert_eq!(rig.broker.acquire(rig.now, "new", wait(secs(1))), Err(AcquireError::Closed));
    rig.grant(first, &request, 8);
    assert_eq!(rig.releases_of(8), 1, "an abandoned acquire's grant is released");
    rig.reply(first, released(8, "sent"));
    assert!(!rig.is_closed, "a ticket is still held");
    rig.broker.discard(rig.now, kept.key, kept.token);
    rig.pump();
    assert_eq!(rig.releases_of(7), 1, "a ticket that is dropped meanwhile is released");
    rig.reply(first, released(7, "kept"));
    assert!(rig.is_closed);
    assert!(rig.peers.iter().all(|peer| peer.failure.is_some()));
    assert_eq!(rig.broker.poll_timeout(), None);
}

/// CC-6, CR-3: an unclaimed grant stays available during the 5 s of a close. The caller can claim and release
/// it. If the caller cancels, the client releases it.
#[test]
fn a_grant_can_be_claimed_during_close() {
    for is_claimed in [true, false] {
        let (mut rig, first) = Rig::ready();
        let (id, request) = rig.acquire_on(first, "k", wait(secs(20)));
        rig.grant(first, &request, 7);
        rig.broker.close(rig.now);
        rig.pass(secs(3));
        assert!(!rig.is_closed);
        if is_claimed {
            let grant = rig.claim(id).expect("completed").expect("granted");
            let release = rig.release(&grant);
            rig.reply(first, released(7, "k"));
            assert_eq!(rig.claim_release(release), Some(Ok(Released::Released)));
        } else {
            rig.broker.cancel(rig.now, id);
            rig.pump();
            assert_eq!(rig.releases_of(7), 1);
            rig.reply(first, released(7, "k"));
        }
        assert!(rig.is_closed);
        assert_eq!(rig.broker.outstanding(), 0);
    }
}

/// CC-6, CR-3: a grant that stays unclaimed is released before the close times out, and cannot become a
/// ticket afterwards. An unclaimed error does not delay the close.
#[test]
fn an_unclaimed_grant_is_released_before_close_completes() {
    let (mut rig, first) = Rig::ready();
    let (id, request) = rig.acquire_on(first, "k", wait(secs(20)));
    rig.grant(first, &request, 7);
    let (refused, request) = rig.acquire_on(first, "other", wait(secs(20)));
    rig.time_out(first, &request);
    rig.broker.close(rig.now);
    rig.pass(millis(4999));
    assert!(!rig.is_closed);
    assert_eq!(rig.releases_of(7), 1);
    rig.reply(first, released(7, "k"));
    assert!(rig.is_closed);
    assert_eq!(rig.error(id), AcquireError::Indeterminate);
    assert_eq!(rig.error(refused), AcquireError::Timeout { unreached: None });
    assert_eq!(rig.broker.stats().compensations_expired, 0);
    assert_eq!((rig.broker.outstanding(), rig.broker.poll_timeout()), (0, None));
}

/// CC-6
#[test]
fn a_close_lasts_5_s_at_most() {
    let (mut rig, first) = Rig::ready();
    let kept = granted(&mut rig, first, "kept", 7);
    let (sent, _) = rig.acquire_on(first, "sent", wait(secs(200)));
    let unanswered = rig.release(&granted(&mut Rig::ready().0, first, "x", 9));
    rig.broker.close(rig.now);
    rig.pass(millis(4999));
    assert!(!rig.is_closed);
    rig.pass(millis(1));
    assert!(rig.is_closed);
    assert_eq!(rig.error(sent), AcquireError::Indeterminate);
    assert_eq!(rig.claim_release(unanswered), Some(Err(ReleaseError::Unconfirmed)));
    assert_eq!(rig.broker.outstanding(), 0);
    let late = rig.release(&kept);
    assert_eq!(rig.claim_release(late), Some(Err(ReleaseError::Unconfirmed)));
    rig.broker.discard(rig.now, kept.key, kept.token);
    assert_eq!(rig.broker.stats().compensations_expired, 1);
    assert_eq!(rig.broker.poll_timeout(), None);
}

/// CC-6
#[test]
fn an_idle_client_closes_immediately() {
    let (mut rig, first) = Rig::ready();
    rig.broker.close(rig.now);
    rig.pump();
    assert!(rig.is_closed);
    assert!(rig.peer(first).failure.is_some());
}
