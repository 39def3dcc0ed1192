//! Deadlines that pass while the client is not running, and waits that are not rounded up.

use std::assert_matches;

use ticketing_proto::client::Released;

use super::*;
use crate::client::rig::{key, millis};

fn tolerant() -> (Rig, ConnectionId) {
    let (mut rig, a) = Rig::standalone();
    rig.broker.excuse_pauses();
    (rig, a)
}

#[test]
fn a_grant_that_is_read_or_claimed_late_becomes_a_ticket() {
    let (mut rig, a) = tolerant();
    let (id, copy) = rig.lock_on(a, &options(1));
    rig.pause(secs(4));
    rig.answer(a, acquired(&copy, 7));
    rig.pass(secs(4));
    assert_eq!(rig.ticket(id).token, token(7));
}

#[test]
fn an_unclaimed_grant_outlasts_its_deadline_by_30_s_and_is_then_cancelled() {
    let (mut rig, a) = tolerant();
    let (id, copy) = rig.lock_on(a, &options(10).lease(secs(100)));
    rig.answer(a, acquired(&copy, 7));
    rig.pass(secs(39));
    assert_eq!(rig.ops(a), "");
    rig.pass(secs(1));
    assert_eq!(rig.ops(a), "C");
    assert_eq!(rig.claim(id), Some(Err(AcquireError::Indeterminate)));
}

#[test]
fn a_queue_position_that_is_read_late_does_not_undo_the_allowance() {
    let (mut rig, a) = tolerant();
    let (id, copy) = rig.lock_on(a, &options(1));
    rig.now = rig.now + secs(6);
    rig.broker.handle_timeout(rig.now);
    rig.answer(a, queued(&copy, 1));
    rig.answer(a, acquired(&copy, 7));
    assert_eq!(rig.ticket(id).token, token(7));
}

#[test]
fn a_grant_that_arrives_late_is_still_refused() {
    let (mut rig, a) = tolerant();
    let (id, copy) = rig.lock_on(a, &options(2));
    rig.answer(a, queued(&copy, 1));
    rig.serve(a, millis(2200), |_| None);
    rig.answer(a, acquired(&copy, 7));
    rig.pass(secs(1));
    assert_matches!(rig.claim(id), Some(Err(_)));
}

#[test]
fn requests_that_a_pause_kept_from_being_sent_get_one_more_second() {
    let (mut rig, a) = tolerant();
    rig.hold(a, &options(0), 7);
    let release = rig.broker.release(rig.now, &key("k").to_key(), token(7));
    let ping = rig.broker.ping(rig.now);
    rig.pause(secs(6));
    rig.broker.handle_timeout(rig.now);
    rig.pump();
    assert_eq!((rig.claim_release(release), rig.broker.claim_ping(ping)), (None, None));
    let frame = rig.frames(a).into_iter().find(|frame| frame.op == 'R').expect("the release");
    rig.answer(a, Reply::Released { id: frame.id });
    assert_eq!(rig.claim_release(release), Some(Ok(Released::Released)));
    rig.pause(secs(6));
    rig.broker.handle_timeout(rig.now);
    assert_matches!(rig.broker.claim_ping(ping), Some(Err(_)));
}

#[test]
fn an_exact_wait_is_withdrawn_when_it_ends() {
    let (mut rig, a) = Rig::standalone();
    let (_, copy) = rig.lock_on(a, &options(0).exact_wait(millis(12)));
    rig.answer(a, queued(&copy, 1));
    rig.pass(millis(12));
    assert_eq!((copy.wait, rig.ops(a)), (1, "W".to_owned()));
}
