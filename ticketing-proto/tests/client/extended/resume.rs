//! Resuming, giving up and validity (`XA-2` to `XA-6`).

use ticketing_proto::client::{DEFAULT_MAX_IN_FLIGHT, ReleaseError};
use ticketing_proto::lock::RESUME_PERIOD;
use ticketing_proto::wire::extended::Reason;

use super::*;
use crate::client::rig::{millis, wait};

/// Returns an acquire whose first copy was lost, and the connection that has its second copy.
fn resumed() -> (Rig, ConnectionId, AcquireId, Frame) {
    let (mut rig, [a, b, _]) = Rig::cluster();
    let (id, _) = rig.lock_on(a, &options(1));
    rig.reset(a);
    rig.announce(b, "b:1");
    let copy = rig.only(b, 'A');
    (rig, b, id, copy)
}

#[test]
fn a_plain_acquire_resumes_with_its_id_position_and_remaining_wait() {
    let (mut rig, a) = Rig::standalone();
    let id = rig.acquire("k", wait(secs(9)));
    let first = rig.only(a, 'A');
    rig.answer(a, queued(&first, 5));
    rig.pass(millis(1500));
    rig.reset(a);
    let b = rig.offer(rig.peers[1].id);
    let second = rig.only(b, 'A');
    assert_eq!(
        second,
        Frame { id: second.id, attempt: 1, wait: 8, position: Some(Position::new(1, 5)), ..first }
    );
    rig.answer(b, acquired(&second, 7));
    assert_eq!(rig.ticket(id).valid_until, rig.now + millis(29_970));
    assert_eq!(rig.broker.stats().resumes, 1);
    assert_ne!(rig.lock_on(b, &options(1)).1.request, second.request);
}

#[test]
fn waiting_does_not_use_up_the_lease() {
    // The second server reports more time than has passed.
    for (queued_ms, left) in [(15_000, 9975), (90_000, 9990)] {
        let (mut rig, a) = Rig::standalone();
        let (id, copy) = rig.lock_on(a, &options(60).lease(secs(10)));
        rig.serve(a, secs(15), |_| None);
        rig.answer(a, Reply::Acquired { id: copy.id, token: token(7), queued_ms });
        assert_eq!(rig.ticket(id).valid_until, rig.now + millis(left));
    }
}

#[test]
fn a_grant_with_much_drift_or_no_lease_left_is_renewed_first() {
    for queued_ms in [200_000, 0] {
        let (mut rig, a) = Rig::standalone();
        let (id, copy) = rig.lock_on(a, &options(255).lease(secs(1)));
        rig.serve(a, secs(200), |_| None);
        rig.answer(a, Reply::Acquired { id: copy.id, token: token(7), queued_ms });
        assert_eq!(rig.claim(id), None);
        let find = rig.only(a, 'A');
        rig.answer(a, acquired(&find, 7));
        assert_eq!((find.request, rig.ticket(id).valid_until), (copy.request, rig.now + millis(999)));
    }
}

#[test]
fn a_contended_timeout_is_definite_and_on_time_without_a_cancel() {
    let mut rig = Rig::extended(&["a:1"]);
    let id = rig.lock(&options(3));
    rig.pass(millis(900));
    let a = rig.offer(rig.newest(0));
    let copy = rig.only(a, 'A');
    rig.answer(a, queued(&copy, 1));
    assert_eq!(rig.serve(a, millis(2099), |_| None), []);
    rig.pass(millis(1));
    let withdraw = rig.only(a, 'W');
    assert_eq!((withdraw.acquire, withdraw.token), (copy.id, 0));
    rig.answer(a, Reply::TimedOut { id: copy.id });
    assert_eq!(rig.error(id), TIMEOUT);
    rig.answer(a, cancelled(&withdraw));
    rig.pass(secs(9));
    assert_eq!((rig.frames(a), rig.peer(a).failure, rig.broker.outstanding()), (vec![], None, 0));
}

#[test]
fn a_short_wait_outlasts_the_resume_period_of_a_new_leader() {
    let (mut rig, a) = Rig::standalone();
    let (id, copy) = rig.lock_on(a, &options(0).wait(millis(500)));
    rig.answer(a, queued(&copy, 1));
    assert_eq!(rig.serve(a, RESUME_PERIOD + millis(300), |_| None), []);
    rig.answer(a, acquired(&copy, 7));
    assert_eq!(rig.ticket(id).token, token(7));
}

#[test]
fn a_short_wait_outlasts_an_election_as_an_immediate_attempt_does() {
    let no_leader = |copy: &Frame| Some(Reply::Error { id: copy.id, reason: Reason::NoLeader });
    for wait in [0, 1] {
        for (election, is_granted) in [(secs(3), true), (secs(5), false)] {
            let mut rig = Rig::extended(&NODES);
            let a = rig.offer(rig.newest(0));
            let id = rig.lock(&options(wait));
            let copies = rig.serve(a, election, no_leader);
            assert_eq!(copies.last().map(|copy| copy.wait), Some(0), "the wait has ended");
            rig.serve(a, secs(1), |copy| Some(acquired(copy, 7)));
            assert_eq!(
                rig.claim(id).map(|result| result.is_ok()),
                Some(is_granted),
                "{wait} s, {election:?}"
            );
        }
    }
}

/// `CA-1`, `CA-7`
#[test]
fn a_silent_server_extends_a_short_wait_only_on_request() {
    for (options, is_granted) in [(options(1), false), (options(1).await_first_reply(), true)] {
        let (mut rig, a) = Rig::standalone();
        let (id, copy) = rig.lock_on(a, &options);
        rig.serve(a, secs(2), |_| None);
        if is_granted {
            rig.answer(a, acquired(&copy, 7));
            assert_eq!(rig.ticket(id).token, token(7));
        } else {
            assert_eq!(rig.error(id), AcquireError::Indeterminate);
        }
    }
}

#[test]
fn a_strict_deadline_keeps_the_connection() {
    let (mut rig, a) = Rig::standalone();
    let (id, copy) = rig.lock_on(a, &options(1).response_grace(secs(0)));
    rig.pass(secs(1));
    assert_eq!(rig.error(id), AcquireError::Indeterminate);
    rig.answer(a, Reply::TimedOut { id: copy.id });
    rig.pass(secs(1));
    assert_eq!((rig.ops(a), rig.peer(a).is_write_shut), ("W".into(), false));
}

#[test]
fn a_grant_that_crosses_the_deadline_is_cancelled() {
    let (mut rig, a) = Rig::standalone();
    let (id, copy) = rig.lock_on(a, &options(2));
    rig.answer(a, queued(&copy, 1));
    assert_eq!(rig.serve(a, secs(2), |_| None)[0].op, 'W');
    rig.answer(a, acquired(&copy, 7));
    assert_eq!(rig.claim(id), None);
    let cancel = rig.only(a, 'C');
    rig.answer(a, cancelled(&cancel));
    assert_eq!(rig.error(id), TIMEOUT);
}

#[test]
fn after_a_lost_copy_only_a_confirmed_cancel_makes_a_failure_definite() {
    for (is_confirmed, error) in [(true, AcquireError::Busy), (false, AcquireError::Indeterminate)] {
        let (mut rig, b, id, copy) = resumed();
        rig.answer(b, Reply::Busy { id: copy.id });
        assert_eq!(rig.claim(id), None);
        let cancels = rig.serve(b, secs(6), |frame| is_confirmed.then(|| cancelled(frame)));
        assert_eq!((cancels[0].op, cancels[0].request, rig.error(id)), ('C', copy.request, error));
    }
}

#[test]
fn a_finished_id_is_replaced() {
    let (mut rig, b, id, copy) = resumed();
    rig.answer(b, Reply::Finished { id: copy.id });
    let cancel = rig.only(b, 'C');
    rig.answer(b, cancelled(&cancel));
    rig.pass(millis(10));
    let fresh = rig.only(b, 'A');
    assert!(fresh.attempt == 0 && fresh.request != copy.request);
    rig.answer(b, acquired(&fresh, 8));
    assert_eq!(rig.ticket(id).token, token(8));
}

#[test]
fn a_stale_copy_is_resent_only_while_it_is_wanted() {
    let (mut rig, a) = Rig::standalone();
    let (id, first) = rig.lock_on(a, &options(9));
    rig.answer(a, Reply::Stale { id: first.id, stamp: 4 });
    let second = rig.only(a, 'A');
    assert_eq!((first.stamp, second.stamp, second.request), (0, 4, first.request));
    rig.broker.cancel(rig.now, id);
    rig.only(a, 'C');
    rig.answer(a, Reply::Stale { id: second.id, stamp: 3 });
    assert_eq!(rig.lock_on(a, &options(9)).1.stamp, 4);
}

#[test]
fn a_duplicate_grant_never_releases_the_ticket() {
    for is_claimed in [false, true] {
        let (mut rig, [a, b, c]) = Rig::cluster();
        let (id, first) = rig.lock_on(a, &options(9));
        rig.announce(b, "b:1");
        let second = rig.only(b, 'A');
        rig.answer(b, acquired(&second, 7));
        assert_eq!(rig.only(a, 'W').token, 0);
        let early = is_claimed.then(|| rig.ticket(id));
        rig.answer(a, acquired(&first, 7));
        assert_eq!(early.unwrap_or_else(|| rig.ticket(id)).token, token(7));
        assert_eq!([a, b, c].map(|node| rig.ops(node)).concat(), "");
    }
}

#[test]
fn a_second_hold_of_the_same_request_is_released() {
    let (mut rig, [a, b, _]) = Rig::cluster();
    let (id, first) = rig.lock_on(a, &options(9));
    rig.announce(b, "b:1");
    let second = rig.only(b, 'A');
    rig.answer(b, acquired(&second, 7));
    rig.ticket(id);
    rig.answer(a, acquired(&first, 9));
    assert_eq!(rig.only(b, 'R').token, 9);
}

#[test]
fn the_first_copys_grant_is_confirmed_if_a_later_copy_is_in_flight() {
    let (mut rig, [a, b, _]) = Rig::cluster();
    let (id, first) = rig.lock_on(a, &options(9));
    rig.announce(b, "b:1");
    rig.answer(a, acquired(&first, 7));
    assert_eq!(rig.claim(id), None);
    let third = rig.only(a, 'A');
    rig.answer(a, acquired(&third, 7));
    assert_eq!((third.attempt, rig.ticket(id).token), (2, token(7)));
}

#[test]
fn cancels_and_releases_outlast_an_election_but_not_forever() {
    for (outage, ops, expired) in [(20, "RRC", 0), (31, "", 3)] {
        let (mut rig, nodes @ [a, ..]) = Rig::cluster();
        let [released, dropped] = [7, 8].map(|value| rig.hold(a, &options(1).lease(secs(250)), value));
        let (id, copy) = rig.lock_on(a, &options(2));
        rig.answer(a, queued(&copy, 1));
        nodes.into_iter().for_each(|node| rig.reset(node));
        let release = rig.release(&released);
        rig.broker.discard(rig.now, dropped.key, dropped.token);
        rig.pass(secs(5));
        assert_eq!(rig.claim_release(release), Some(Err(ReleaseError::Unconfirmed)));
        assert_eq!(rig.error(id), AcquireError::Indeterminate);
        rig.pass(secs(outage - 5));
        rig.pass(secs(3));
        let b = rig.offer(rig.newest(1));
        assert_eq!((rig.ops(b), rig.broker.stats().compensations_expired), (ops.into(), expired));
    }
}

#[test]
fn abandoned_acquires_count_against_the_in_flight_limit() {
    let (mut rig, a) = Rig::standalone();
    let mut cancels = Vec::new();
    for _ in 0..DEFAULT_MAX_IN_FLIGHT {
        let (id, copy) = rig.lock_on(a, &options(9));
        rig.answer(a, queued(&copy, 1));
        rig.broker.cancel(rig.now, id);
        cancels.push(rig.only(a, 'C'));
    }
    assert_eq!(
        rig.broker.acquire_with(rig.now, &["k"], &options(9).unless_full()),
        Err(AcquireError::ClientCapacity)
    );
    let id = rig.lock(&options(9));
    assert_eq!(rig.ops(a), "");
    rig.answer(a, cancelled(&cancels[0]));
    rig.serve(a, secs(1), |frame| Some(acquired(frame, 7)));
    rig.ticket(id);
}

#[test]
fn an_unsent_acquire_needs_no_cancel() {
    let (mut rig, a) = Rig::standalone();
    rig.takes = 0;
    let id = rig.lock(&options(1).response_grace(Duration::ZERO));
    rig.pass(secs(1));
    rig.takes = usize::MAX;
    assert_eq!((rig.error(id), rig.frames(a)), (TIMEOUT, vec![]));
}

#[test]
fn a_closing_client_waits_for_its_cancels() {
    let (mut rig, a) = Rig::standalone();
    let (id, _) = rig.lock_on(a, &options(9));
    rig.broker.close(rig.now);
    assert_eq!((rig.error(id), rig.is_closed), (AcquireError::Indeterminate, false));
    let cancel = rig.only(a, 'C');
    rig.answer(a, cancelled(&cancel));
    assert_eq!((rig.is_closed, rig.broker.poll_timeout()), (true, None));
}

#[test]
fn forbidden_requests_fail_without_closing_the_connection() {
    let (mut rig, a) = Rig::standalone();
    let grant = rig.hold(a, &options(1), 7);
    let (id, release) = (rig.lock(&options(9)), rig.release(&grant));
    rig.serve(a, secs(0), |frame| Some(Reply::Error { id: frame.id, reason: Reason::Forbidden }));
    assert_eq!((rig.error(id), rig.peer(a).failure), (AcquireError::Forbidden, None));
    assert_eq!(rig.claim_release(release), Some(Err(ReleaseError::Forbidden)));
}

/// `XF-5`
#[test]
fn a_waiter_pings_while_it_only_receives() {
    let (mut rig, a) = Rig::standalone();
    let copies = [(); 4].map(|()| rig.lock_on(a, &options(60)).1);
    let ops = copies.each_ref().map(|copy| {
        rig.pass(millis(900));
        rig.answer(a, Reply::Busy { id: copy.id });
        rig.ops(a)
    });
    assert_eq!(ops, ["", "", "P", ""]);
}

/// `XF-5`
#[test]
fn a_waiter_that_was_removed_for_silence_resumes_with_its_position() {
    let (mut rig, a) = Rig::standalone();
    let (id, first) = rig.lock_on(a, &options(60));
    rig.answer(a, queued(&first, 7));
    rig.answer(a, Reply::Stale { id: first.id, stamp: 0 });
    let second = rig.only(a, 'A');
    assert_eq!((second.request, second.position), (first.request, Some(Position::new(1, 7))));
    rig.answer(a, Reply::TimedOut { id: second.id });
    assert_eq!(rig.claim(id), Some(Err(TIMEOUT)));
}
