//! Definite and indeterminate outcomes, and abandoned requests (`CA-3`, `CA-8` to `CA-11`, `CA-13`, `CO-1`).

use std::assert_matches;
use std::time::Duration;

use ticketing_proto::client::{
    AcquireError, BrokerConfig, DEFAULT_MAX_IN_FLIGHT, Failure, MAX_COMPENSATIONS, ProtocolError,
};
use ticketing_proto::id::Owner;
use ticketing_proto::wire::{Reason, Reply};

use crate::client::rig::{CHALLENGE, Rig, Seen, key, millis, secs, token, wait};

/// C06: a reset or EOF after the send makes the acquire indeterminate.
#[test]
fn an_acquire_that_may_have_been_sent_is_never_sent_again() {
    for by_reset in [true, false] {
        let (mut rig, first, second) = Rig::both_ready();
        let (id, _) = rig.acquire_on(first, "k", wait(secs(20)));
        if by_reset {
            rig.reset(first);
        } else {
            rig.eof(first);
        }
        assert_eq!(
            rig.error(id),
            AcquireError::Indeterminate,
            "the acquire fails on disconnect, before its deadline"
        );
        rig.pass(secs(21));
        assert_eq!(rig.seen().len(), 1);
        assert!(rig.peer(second).seen.is_empty());
    }
}

/// C06: an acquire on a frozen connection is indeterminate at its deadline, which closes the connection.
#[test]
fn a_frozen_connection_is_closed_at_the_deadline() {
    let (mut rig, first, _) = Rig::both_ready();
    let (id, _) = rig.acquire_on(first, "k", wait(secs(3)));
    rig.pass(secs(3));
    assert_eq!(rig.error(id), AcquireError::Indeterminate);
    rig.pass(secs(2));
    assert_eq!(rig.peer(first).failure, Some(Failure::Overdue));
    assert_eq!(rig.seen().len(), 1);
}

/// CA-3
#[test]
fn a_request_counts_as_sent_after_its_first_byte() {
    for taken in [0, 1, 5, 12, 13] {
        let (mut rig, first, second) = Rig::both_ready();
        rig.takes = taken;
        let id = rig.acquire("k", wait(secs(20)));
        rig.takes = usize::MAX;
        rig.reset(first);
        if taken == 0 {
            assert_eq!(rig.claim(id), None, "nothing was written");
            assert_eq!(rig.peer(second).seen.len(), 1, "it went over the other connection");
            assert_eq!(rig.peer(second).seen[0].owner(), id.owner(), "with the same owner");
        } else {
            assert_eq!(rig.error(id), AcquireError::Indeterminate, "{taken} bytes were written");
            assert!(rig.peer(second).seen.is_empty());
        }
    }
}

/// CA-3: between `poll_transmit` and `handle_transmitted`, a request may have been sent.
#[test]
fn a_disconnect_during_a_write_is_indeterminate() {
    let (mut rig, first, second) = Rig::both_ready();
    let id = rig.broker.acquire(rig.now, "k", wait(secs(20))).expect("started");
    let mut out = Vec::new();
    assert!(rig.broker.poll_transmit(rig.now, first, &mut out));
    rig.reset(first);
    assert_eq!(rig.error(id), AcquireError::Indeterminate);
    assert!(rig.peer(second).seen.is_empty());
}

/// CA-9, N16
#[test]
fn buffered_replies_are_read_after_a_failed_write() {
    let (mut rig, first) = Rig::ready();
    let (granted, request) = rig.acquire_on(first, "a", wait(secs(20)));
    let (lost, _) = rig.acquire_on(first, "b", wait(secs(20)));
    rig.broker.handle_write_failed(rig.now, first);
    rig.pump();
    assert_eq!((rig.claim(granted), rig.claim(lost)), (None, None));
    rig.grant(first, &request, 6);
    rig.eof(first);
    assert!(rig.claim(granted).expect("completed").is_ok());
    assert_eq!(rig.error(lost), AcquireError::Indeterminate);
}

/// C01, CA-11
#[test]
fn the_grant_of_a_cancelled_acquire_is_released() {
    let (mut rig, first) = Rig::ready();
    let (abandoned, request) = rig.acquire_on(first, "k", wait(secs(20)));
    rig.broker.cancel(rig.now, abandoned);
    let (id, other) = rig.acquire_on(first, "other", wait(secs(20)));
    rig.grant(first, &request, 11);
    assert_eq!(rig.claim(abandoned), None, "it never reaches a caller");
    assert_eq!(rig.claim(id), None);
    assert_eq!(rig.releases_of(11), 1);
    rig.grant(first, &other, 12);
    let grant = rig.claim(id).expect("completed").expect("granted");
    assert_eq!((grant.key.as_str(), grant.token), ("other", token(12)));
    assert_eq!(rig.releases_of(12), 0);
}

/// CA-11
#[test]
fn an_unsent_acquire_that_is_cancelled_is_dropped() {
    let mut rig = Rig::new(&["a:1"]);
    let id = rig.acquire("k", wait(secs(20)));
    rig.broker.cancel(rig.now, id);
    let first = rig.peers[0].id;
    rig.greet(first);
    assert_eq!(rig.seen(), []);
    assert_eq!(rig.broker.outstanding(), 0);
}

/// CA-11: an acquire cancelled during a write is abandoned if any byte was written, and dropped otherwise.
#[test]
fn a_cancel_during_a_write_depends_on_the_bytes_written() {
    for taken in [0, 13] {
        let (mut rig, first) = Rig::ready();
        let id = rig.broker.acquire(rig.now, "k", wait(secs(20))).expect("started");
        let mut out = Vec::new();
        assert!(rig.broker.poll_transmit(rig.now, first, &mut out));
        rig.broker.cancel(rig.now, id);
        rig.broker.handle_transmitted(rig.now, first, taken);
        assert_eq!(rig.broker.outstanding(), usize::from(taken > 0), "an unsent acquire is dropped");
        rig.pump();
        assert_eq!(rig.seen(), [], "a cancelled frame is not offered again");
        rig.pass(secs(20));
        assert_eq!(
            rig.peer(first).is_write_shut,
            taken > 0,
            "an overdue abandoned acquire closes its connection"
        );
        rig.eof(first);
        assert_eq!(rig.broker.outstanding(), 0);
    }
}

/// CC-6: a close during a write completes immediately if no byte was written.
#[test]
fn a_close_during_a_write_depends_on_the_bytes_written() {
    for taken in [0, 13] {
        let (mut rig, first) = Rig::ready();
        let id = rig.broker.acquire(rig.now, "k", wait(secs(20))).expect("started");
        let mut out = Vec::new();
        assert!(rig.broker.poll_transmit(rig.now, first, &mut out));
        rig.broker.close(rig.now);
        let outcome = rig.broker.claim(rig.now, id);
        assert_eq!(outcome, Some(Err(AcquireError::Indeterminate)), "it may have been sent");
        rig.broker.handle_transmitted(rig.now, first, taken);
        rig.pump();
        assert_eq!(rig.is_closed, taken == 0);
        assert_eq!(rig.seen(), [], "it is not offered again");
    }
}

/// CA-11: granted, and cancelled before it was claimed.
#[test]
fn a_grant_that_was_not_claimed_is_released_by_the_cancel() {
    let (mut rig, first) = Rig::ready();
    let (id, request) = rig.acquire_on(first, "k", wait(secs(20)));
    rig.grant(first, &request, 11);
    rig.broker.cancel(rig.now, id);
    rig.pump();
    assert_eq!(rig.releases_of(11), 1);
    assert_eq!(rig.claim(id), None);
}

/// CC-5
#[test]
fn abandoned_acquires_count_against_the_in_flight_limit() {
    let config = BrokerConfig { max_in_flight: 2, ..BrokerConfig::new(["a:1"], 0) };
    let mut rig = Rig::with(config);
    let first = rig.peers[0].id;
    rig.greet(first);
    let (abandoned, request) = rig.acquire_on(first, "a", wait(secs(20)));
    rig.acquire_on(first, "b", wait(secs(20)));
    rig.broker.cancel(rig.now, abandoned);
    let now = rig.now;
    assert_eq!(rig.broker.acquire_unless_full(now, "c", wait(secs(20))), Err(AcquireError::ClientCapacity));
    let held_back = rig.acquire("c", wait(secs(20)));
    let starved = rig.acquire("d", wait(secs(1)));
    assert_eq!(rig.seen().len(), 2);
    rig.time_out(first, &request);
    assert_eq!(rig.seen().len(), 3, "the timeout frees a slot");
    rig.pass(secs(1));
    assert_eq!(rig.error(starved), AcquireError::Timeout { unreached: None }, "definite: it was never sent");
    assert_eq!(rig.claim(held_back), None);
}

/// C10, CA-5: input after the 2 s drain is ignored, and does not affect the replacement connection.
#[test]
fn late_input_on_an_old_connection_is_ignored() {
    let (mut rig, first) = Rig::ready();
    let (_, request) = rig.acquire_on(first, "k", wait(secs(2)));
    rig.pass(secs(4));
    assert_eq!(rig.peer(first).failure, Some(Failure::Overdue));
    let fresh =
        rig.peers.iter().find(|peer| peer.failure.is_none() && peer.since == rig.now).expect("new").id;
    rig.greet(fresh);
    let (id, other) = rig.acquire_on(fresh, "k", wait(secs(20)));
    rig.grant(first, &request, 3);
    rig.eof(first);
    assert_eq!(rig.releases_of(3), 0);
    rig.grant(fresh, &other, 4);
    assert_eq!(rig.claim(id).expect("completed").expect("granted").token, token(4));
}

/// C11
#[test]
fn owners_are_exhausted_rather_than_reused() {
    let last_but_one = Owner::new(u64::MAX - 1).expect("not 0");
    let mut rig = Rig::with(BrokerConfig { first_owner: last_but_one, ..BrokerConfig::new(["a:1"], 0) });
    let first = rig.peers[0].id;
    rig.greet(first);
    let (_, one) = rig.acquire_on(first, "a", wait(secs(20)));
    rig.reset(first);
    let second = rig.peers[1].id;
    rig.greet(second);
    let (_, two) = rig.acquire_on(second, "b", wait(secs(20)));
    assert_eq!((one.owner().value(), two.owner().value()), (u64::MAX - 1, u64::MAX));
    for _ in 0..2 {
        let error = rig.broker.acquire(rig.now, "c", wait(secs(20))).expect_err("used up");
        assert_eq!(error, AcquireError::OwnersExhausted);
    }
}

/// CA-8
#[test]
fn correlated_refusals_are_definite() {
    let (mut rig, first) = Rig::ready();
    let (timed_out, one) = rig.acquire_on(first, "a", wait(secs(20)));
    let (busy, two) = rig.acquire_on(first, "b", wait(secs(20)));
    rig.reply(first, Reply::Busy { owner: two.owner(), key: key("b") });
    rig.time_out(first, &one);
    assert_eq!(rig.error(timed_out), AcquireError::Timeout { unreached: None });
    assert_eq!(rig.error(busy), AcquireError::Busy);
    assert_eq!(rig.broker.outstanding(), 0);
}

/// ER: an `E` carries no id.
#[test]
fn a_rejection_is_definite_only_with_one_request_in_flight() {
    let (mut rig, first) = Rig::ready();
    let (id, _) = rig.acquire_on(first, "a", wait(secs(20)));
    rig.reply(first, Reply::Error(Reason::BadKey));
    assert_eq!(rig.error(id), AcquireError::Rejected(Reason::BadKey));
    assert_eq!(rig.peer(first).failure, None);
    let (one, _) = rig.acquire_on(first, "a", wait(secs(20)));
    let (two, _) = rig.acquire_on(first, "b", wait(secs(20)));
    rig.reply(first, Reply::Error(Reason::BadLease));
    assert_eq!((rig.error(one), rig.error(two)), (AcquireError::Indeterminate, AcquireError::Indeterminate));
    let failure = Failure::Protocol(ProtocolError::UnknownError(Reason::BadLease));
    assert_eq!(rig.peer(first).failure, Some(failure));
}

/// CA-13
#[test]
fn an_unmatched_grant_closes_the_connection_and_is_released() {
    for (owner, name) in [(1, "other"), (99, "k")] {
        let (mut rig, first, second) = Rig::both_ready();
        let (id, _) = rig.acquire_on(first, "k", wait(secs(20)));
        let owner = Owner::new(owner).expect("not 0");
        rig.reply(first, Reply::Acquired { token: token(5), owner, key: key(name) });
        assert_eq!(rig.peer(first).failure, Some(Failure::Protocol(ProtocolError::UnknownGrant)));
        assert_eq!(rig.error(id), AcquireError::Indeterminate);
        assert_eq!(rig.releases_of(5), 1);
        assert_eq!(rig.peer(second).seen.len(), 1);
    }
}

/// CA-13: an `A` with an invalid key closes the connection. If its owner matches a request, the token is
/// released with that request's key.
#[test]
fn a_grant_with_an_invalid_key_is_released() {
    for is_ours in [true, false] {
        let (mut rig, first, second) = Rig::both_ready();
        let (id, request) = rig.acquire_on(first, "k", wait(secs(20)));
        let owner = request.owner().value() + u64::from(!is_ours);
        rig.data(first, &[&b"A"[..], &7_u64.to_be_bytes(), &owner.to_be_bytes(), b"k \n"].concat());
        assert_matches!(rig.peer(first).failure, Some(Failure::Protocol(ProtocolError::Reply(_))));
        assert_eq!(rig.error(id), AcquireError::Indeterminate);
        let expected = is_ours.then(|| Seen::Release { token: 7, key: "k".into() });
        assert_eq!(rig.peer(second).seen, Vec::from_iter(expected));
    }
}

/// CA-13: an unmatched grant is not released if a live ticket, claimed or not, has its token.
#[test]
fn a_replayed_grant_does_not_release_a_live_ticket() {
    for is_claimed in [true, false] {
        let (mut rig, first, _) = Rig::both_ready();
        let (id, request) = rig.acquire_on(first, "k", wait(secs(20)));
        rig.grant(first, &request, 5);
        if is_claimed {
            rig.claim(id).expect("completed").expect("granted");
        }
        rig.grant(first, &request, 5);
        assert_eq!(rig.peer(first).failure, Some(Failure::Protocol(ProtocolError::UnknownGrant)));
        assert_eq!(rig.releases_of(5), 0);
    }
}

/// CA-10: a redirect does not resend abandoned or overdue acquires. One in its grace period times out.
#[test]
fn a_redirect_resends_only_live_requests() {
    let (mut rig, first, second) = Rig::both_ready();
    rig.peer(second).since = rig.now;
    let now = rig.now;
    let mut begin = |name: &str, options| {
        let id = rig.broker.acquire(now, name, options).expect("started");
        rig.pump();
        id
    };
    let alive = begin("alive", wait(secs(20)));
    let _other = begin("x", wait(secs(20)));
    let abandoned = begin("abandoned", wait(secs(20)));
    let _other = begin("y", wait(secs(20)));
    let overdue = begin("overdue", wait(secs(2)).response_grace(secs(5)));
    assert_eq!(rig.peer(first).seen.len(), 3);
    rig.broker.cancel(rig.now, abandoned);
    rig.pass(secs(3));
    rig.reply(first, Reply::Error(Reason::NotActive));
    rig.pass(Duration::ZERO);
    let error = rig.error(overdue);
    let why = "a definite timeout that reports that no server executed the request";
    assert_matches!(error, AcquireError::Timeout { unreached: Some(node) } if node.is_unserved(), "{why}");
    assert_eq!(rig.claim(alive), None);
    let before = rig.peer(second).seen.len();
    rig.pass(millis(9));
    assert_eq!(rig.peer(second).seen.len(), before, "a pause of 10 ms");
    rig.pass(millis(1));
    let again = rig.peer(second).seen[before..].to_vec();
    assert_eq!(again.len(), 1);
    assert_eq!((again[0].owner(), again[0].wait()), (alive.owner(), 17));
}

/// C16: the number of compensating releases is bounded, and each dropped one is counted.
#[test]
fn compensations_are_bounded_and_counted() {
    let (mut rig, first) = Rig::ready();
    let mut grants = Vec::new();
    for n in 1..=600 {
        let (id, request) = rig.acquire_on(first, "k", wait(secs(20)));
        rig.grant(first, &request, n);
        grants.push(rig.claim(id).expect("completed").expect("granted"));
    }
    rig.takes = 0;
    for grant in grants {
        rig.broker.discard(rig.now, grant.key, grant.token);
    }
    assert_eq!(rig.broker.outstanding(), MAX_COMPENSATIONS);
    assert_eq!(rig.broker.stats().compensations_overflowed, 600 - MAX_COMPENSATIONS as u64);
    rig.pass(secs(5));
    assert_eq!(rig.broker.outstanding(), 0);
    assert_eq!(rig.broker.stats().compensations_expired, MAX_COMPENSATIONS as u64);
}

/// CA-11, CR-3: a frozen server may resume and grant every abandoned acquire in a burst. Grants beyond the
/// compensation limit wait for a slot, and count as in flight until then.
#[test]
fn a_full_window_of_abandoned_grants_is_released() {
    let (mut rig, first) = Rig::ready();
    let abandoned: Vec<_> =
        (0..DEFAULT_MAX_IN_FLIGHT).map(|n| rig.acquire(&format!("k{n}"), wait(secs(200)))).collect();
    abandoned.into_iter().for_each(|id| rig.broker.cancel(rig.now, id));
    for (request, value) in rig.peer(first).seen.clone().iter().zip(1..) {
        rig.grant(first, request, value);
    }
    assert_eq!(rig.broker.outstanding(), DEFAULT_MAX_IN_FLIGHT);
    let free = (0..).take_while(|_| rig.broker.acquire_unless_full(rig.now, "k", wait(secs(1))).is_ok());
    assert_eq!(free.count(), MAX_COMPENSATIONS);

    let mut released = 0;
    let mut at = DEFAULT_MAX_IN_FLIGHT;
    while let Some(seen) = rig.peer(first).seen.get(at).cloned() {
        at += 1;
        if let Seen::Release { token, key: name } = seen {
            released += 1;
            rig.reply(first, Reply::Released { token, key: key(&name) });
        }
    }
    assert_eq!(released, DEFAULT_MAX_IN_FLIGHT);
    assert_eq!(rig.broker.stats().compensations_overflowed, 0);
}

/// C16: cancelled acquires on a frozen server stay within the in-flight limit, and are freed when it resumes.
#[test]
fn ten_thousand_cancelled_acquires_do_not_leak() {
    let (mut rig, first, second) = Rig::both_ready();
    for n in 0..10_000 {
        let id = rig.broker.acquire(rig.now, &format!("k{n}"), wait(secs(200))).expect("started");
        rig.pump();
        rig.broker.cancel(rig.now, id);
        assert!(rig.broker.outstanding() <= 1024);
    }
    for connection in [first, second] {
        for request in rig.peer(connection).seen.clone() {
            rig.time_out(connection, &request);
        }
    }
    assert_eq!(rig.broker.outstanding(), 0);
}

/// F25 for the client, F01: replies may be split anywhere.
#[test]
fn replies_may_be_split_or_coalesced() {
    let (mut rig, first) = Rig::ready();
    let (one, request_one) = rig.acquire_on(first, "a", wait(secs(20)));
    let (two, request_two) = rig.acquire_on(first, "b", wait(secs(20)));
    let mut bytes = Vec::new();
    Reply::TimedOut { owner: request_one.owner(), key: key("a") }.encode(&mut bytes);
    bytes.extend_from_slice(b"\n\n");
    Reply::Acquired { token: token(0x0a0a), owner: request_two.owner(), key: key("b") }.encode(&mut bytes);
    bytes.iter().for_each(|&byte| rig.data(first, &[byte]));
    assert_eq!(rig.error(one), AcquireError::Timeout { unreached: None });
    assert_eq!(rig.claim(two).expect("completed").expect("granted").token, token(0x0a0a));
    let (three, request) = rig.acquire_on(first, "c", wait(secs(20)));
    let mut bytes = CHALLENGE.to_vec();
    let second = rig.peers[1].id;
    rig.broker.handle_connected(rig.now, second);
    Reply::LeaderChanged { leader: None }.encode(&mut bytes);
    rig.data(second, &bytes);
    rig.time_out(first, &request);
    assert_eq!(rig.error(three), AcquireError::Timeout { unreached: None });
    assert_eq!(rig.peer(second).failure, None);
}

/// A request that is still waiting for a connection was never sent, so its timeout is definite.
#[test]
fn a_timeout_without_a_server_is_definite() {
    let mut rig = Rig::new(&["a:1"]);
    let id = rig.acquire("k", wait(secs(2)));
    rig.pass(secs(2));
    assert_matches!(rig.error(id), AcquireError::Timeout { unreached: Some(_) });
    assert_eq!(rig.claim(id), None, "an outcome is given once");
    rig.pass(Duration::ZERO);
    assert_eq!(rig.broker.outstanding(), 0);
}
