//! Caller-chosen request IDs, and calls that need no ticket.

use std::assert_matches;

use ticketing_proto::client::CallError;
use ticketing_proto::wire::extended::Reason;

use super::*;
use crate::client::rig::{key, millis};

fn request() -> RequestId {
    RequestId::from_bytes([9; 16]).expect("not zero")
}

fn shared() -> LockOptions {
    options(1).request_id(request())
}

#[test]
fn final_errors_are_typed_and_cancel_nothing() {
    let (mut rig, a) = Rig::standalone();
    let [first, second, third] = [0; 3].map(|_| rig.lock_on(a, &shared()));
    assert_eq!((first.1.attempt, second.1.attempt, third.1.request), (65_535, 65_535, Some(request())));
    rig.answer(a, Reply::Superseded { id: first.1.id });
    rig.answer(a, Reply::Finished { id: second.1.id });
    rig.answer(a, Reply::Error { id: third.1.id, reason: Reason::RequestMismatch });
    let errors = [first, second, third].map(|(id, _)| rig.error(id));
    assert_eq!(errors, [AcquireError::Superseded, AcquireError::Finished, AcquireError::RequestMismatch]);
    assert_eq!(rig.serve(a, secs(60), |_| None), []);
}

#[test]
fn every_way_of_giving_up_only_withdraws() {
    let ways: [fn(&mut Rig, AcquireId); 3] = [
        |rig, id| rig.broker.cancel(rig.now, id),
        |rig, _| rig.pass(secs(1)),
        |rig, _| rig.broker.close(rig.now),
    ];
    for give_up in ways {
        let (mut rig, a) = Rig::standalone();
        let (id, copy) = rig.lock_on(a, &shared().response_grace(secs(0)));
        give_up(&mut rig, id);
        assert_eq!(rig.only(a, 'W').acquire, copy.id);
        rig.answer(a, acquired(&copy, 7));
        let frames = rig.serve(a, secs(60), |frame| Some(cancelled(frame)));
        assert_matches!(frames[..], [Frame { op: 'W', token: 7, .. }]);
    }
}

#[test]
fn only_the_servers_own_timeout_is_definite() {
    for (delay, ops, error) in [(5400, "", TIMEOUT), (5500, "W", AcquireError::Indeterminate)] {
        let (mut rig, a) = Rig::standalone();
        let (id, copy) = rig.lock_on(a, &shared().wait(secs(5)).response_grace(millis(500)));
        let sent = rig.serve(a, millis(delay), |_| None);
        rig.answer(a, Reply::TimedOut { id: copy.id });
        assert_eq!(
            (String::from_iter(sent.iter().map(|frame| frame.op)), rig.error(id)),
            (ops.into(), error)
        );
    }
}

#[test]
fn an_unclaimed_or_undelivered_grant_is_withdrawn() {
    let (mut rig, a) = Rig::standalone();
    let (id, copy) = rig.lock_on(a, &shared());
    rig.answer(a, acquired(&copy, 7));
    rig.broker.cancel(rig.now, id);
    assert_eq!(rig.only(a, 'W').token, 7);
    rig.broker.withdraw_grant(rig.now, request(), token(8));
    assert_eq!(rig.only(a, 'W').token, 8);
}

#[test]
fn a_detached_grant_leaves_no_state() {
    let (mut rig, a) = Rig::standalone();
    let grant = rig.hold(a, &shared(), 7);
    assert_eq!(rig.broker.detach(rig.now, &grant.key, grant.token), Some(request()));
    rig.broker.close(rig.now);
    assert_eq!((rig.frames(a), rig.is_closed, rig.broker.poll_timeout()), (vec![], true, None));
}

#[test]
fn calls_by_request_id_survive_a_reconnect() {
    let (mut rig, a) = Rig::standalone();
    let [renew, invalid] = [10, 251]
        .map(|lease| rig.broker.renew_by_id(rig.now, &key("k").to_key(), token(7), request(), secs(lease)));
    assert_matches!(rig.broker.claim_renew(invalid), Some(Err(CallError::UnsupportedDuration(_))));
    let (cancel, ping) = (rig.broker.cancel_by_id(rig.now, request()), rig.broker.ping(rig.now));
    assert_eq!(rig.ops(a), "KCP");
    rig.reset(a);
    rig.pass(secs(2));
    let b = rig.offer(rig.newest(0));
    rig.pass(millis(40));
    rig.serve(b, secs(0), |frame| {
        Some(if frame.op == 'K' { Reply::Renewed { id: frame.id } } else { cancelled(frame) })
    });
    assert!(rig.events.ends_with(&[
        Event::RenewEnded(renew),
        Event::CancelEnded(cancel),
        Event::PingEnded(ping)
    ]));
    assert_eq!(rig.broker.claim_renew(renew), Some(Ok(rig.now + millis(9950))));
    assert_eq!(rig.broker.claim_cancel(cancel), Some(Ok(Cancelled::Hold)));
    assert_eq!(rig.broker.claim_ping(ping), Some(Ok(millis(40))));
    assert_eq!(rig.broker.claim_ping(ping), None);
}

fn bounded() -> LockOptions {
    options(200).request_id(request()).leader_timeout(secs(8))
}

#[test]
fn a_timeout_that_no_server_saw_is_not_definite() {
    let (mut rig, _) = Rig::standalone();
    let id = rig.broker.acquire_with(rig.now, &["k"], &shared()).expect("valid options");
    rig.broker.handle_timeout(rig.now + secs(60));
    assert_eq!(rig.broker.claim(rig.now, id), Some(Err(AcquireError::Indeterminate)));
}

#[test]
fn the_servers_timeout_is_definite_after_a_lost_copy() {
    let (mut rig, a) = Rig::standalone();
    let (id, _) = rig.lock_on(a, &bounded());
    rig.reset(a);
    rig.pass(secs(2));
    let b = rig.offer(rig.newest(0));
    let copy = rig.only(b, 'A');
    rig.answer(b, Reply::TimedOut { id: copy.id });
    assert_eq!(rig.error(id), TIMEOUT);
}

#[test]
fn a_waiter_outlasts_its_leader_timeout_only_while_the_leader_answers() {
    let (mut rig, a) = Rig::standalone();
    let (id, copy) = rig.lock_on(a, &bounded());
    rig.answer(a, queued(&copy, 5));
    assert_eq!((rig.serve(a, secs(100), |_| None), rig.claim(id)), (vec![], None));
    rig.pass(secs(5));
    assert_eq!(rig.claim(id), None);
    rig.pass(secs(3));
    assert_eq!(rig.error(id), AcquireError::Indeterminate);
}

#[test]
fn an_acquire_without_a_connection_fails_at_its_leader_timeout() {
    let mut rig = Rig::extended(&["a:1"]);
    let id = rig.lock(&bounded());
    rig.pass(millis(7999));
    assert_eq!(rig.claim(id), None);
    rig.pass(millis(1));
    assert_eq!(rig.error(id), AcquireError::Indeterminate);
}

#[test]
fn a_paused_gateway_sends_no_further_copy() {
    let (mut rig, a) = Rig::standalone();
    let (id, copy) = rig.lock_on(a, &bounded());
    rig.answer(a, queued(&copy, 5));
    rig.pause(secs(100));
    rig.answer(a, Reply::Stale { id: copy.id, stamp: 1 });
    assert!(rig.serve(a, secs(1), |_| None).is_empty());
    assert_eq!(rig.error(id), AcquireError::Indeterminate);
}

#[test]
fn a_delayed_cancel_keeps_the_waiter_and_its_grant_until_the_delay_ends() {
    for is_granted in [false, true] {
        let (mut rig, a) = Rig::standalone();
        let (id, copy) = rig.lock_on(a, &bounded());
        rig.answer(a, queued(&copy, 5));
        rig.broker.cancel_after(rig.now, id, secs(3));
        if is_granted {
            rig.answer(a, acquired(&copy, 7));
        }
        assert_eq!(rig.serve(a, millis(2999), |_| None), []);
        rig.pass(millis(1));
        let frame = rig.only(a, 'W');
        assert_eq!((frame.token == 7, frame.acquire == copy.id), (is_granted, !is_granted));
    }
}

#[test]
fn a_delayed_cancel_stops_resending_and_a_new_acquire_presents_the_position() {
    let (mut rig, a) = Rig::standalone();
    let (id, copy) = rig.lock_on(a, &bounded());
    rig.answer(a, queued(&copy, 5));
    let position = rig.broker.position(id).expect("the copy is queued");
    rig.broker.cancel_after(rig.now, id, secs(3));
    rig.answer(a, Reply::Stale { id: copy.id, stamp: 1 });
    assert_eq!((rig.frames(a), rig.broker.outstanding()), (vec![], 0));
    assert_eq!(rig.lock_on(a, &bounded().position(position)).1.position, Some(position));
}
