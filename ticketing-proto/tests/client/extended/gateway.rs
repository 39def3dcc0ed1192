//! Caller-chosen request IDs, and calls that need no ticket.

use ticketing_proto::client::CallError;
use ticketing_proto::wire::extended::Reason;

use super::*;
use crate::rig::{key, millis};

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
        assert!(matches!(frames[..], [Frame { op: 'W', token: 7, .. }]), "{frames:?}");
    }
}

#[test]
fn only_the_servers_own_timeout_is_definite() {
    for (delay, ops, error) in [(1400, "", TIMEOUT), (1500, "W", AcquireError::Indeterminate)] {
        let (mut rig, a) = Rig::standalone();
        let (id, copy) = rig.lock_on(a, &shared().response_grace(millis(500)));
        rig.pass(millis(delay));
        rig.answer(a, Reply::TimedOut { id: copy.id });
        assert_eq!((rig.ops(a), rig.error(id)), (ops.into(), error));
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
    assert!(matches!(rig.broker.claim_renew(invalid), Some(Err(CallError::UnsupportedDuration(_)))));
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
