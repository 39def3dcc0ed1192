//! A client must not add to an overload (`XO-1`, `XO-2`).

use std::assert_matches;

use ticketing_proto::client::{CallError, CallId};
use ticketing_proto::key::Key;
use ticketing_proto::wire::extended::Reason;

use super::*;
use crate::client::rig::{key, millis};

/// More than an idle connection sends at once.
const FLOOD: u64 = 3000;

fn name() -> Key {
    key("k").to_key()
}

fn renew(rig: &mut Rig, number: u64) -> CallId {
    let request = RequestId::from_bytes([1; 16]).unwrap();
    rig.broker.renew_by_id(rig.now, &name(), token(number), request, secs(30))
}

fn flood_with_acquires(rig: &mut Rig, wait: u64) -> Vec<AcquireId> {
    let options = options(wait).response_grace(secs(1)).await_first_reply();
    (0..FLOOD).map(|_| rig.broker.acquire_with(rig.now, &["flood"], &options).unwrap()).collect()
}

/// Returns a client with two extended connections, whose limit on acquires in flight is above [`FLOOD`].
fn two_connections(is_gateway: bool) -> (Rig, ConnectionId, ConnectionId) {
    let config = BrokerConfig { max_in_flight: 10_000, ..BrokerConfig::new(["a:1"], 7) };
    let mut rig = Rig::around(|now| Broker::with_extension(now, config, [0xA5; 32]).unwrap());
    if is_gateway {
        rig.broker.serve_gateway();
    }
    let first = rig.offer(rig.peers[0].id);
    let second = rig.offer(rig.peers[1].id);
    (rig, first, second)
}

fn gateway() -> (Rig, ConnectionId, ConnectionId) {
    two_connections(true)
}

#[test]
fn a_call_is_sent_only_once_on_a_connection() {
    let (mut rig, a) = Rig::standalone();
    let call = renew(&mut rig, 7);
    let frames = rig.serve(a, secs(4), |_| None);
    assert_eq!(frames.len(), 1);
    rig.answer(a, Reply::Renewed { id: frames[0].id });
    assert_matches!(rig.broker.claim_renew(call), Some(Ok(_)));
}

#[test]
fn requests_take_a_second_connection_only_when_the_first_is_silent() {
    for op in ["K", "R"] {
        let (mut rig, a, b) = two_connections(false);
        match op {
            "K" => _ = renew(&mut rig, 7),
            _ => _ = rig.broker.release(rig.now, &name(), token(7)),
        }
        assert_eq!(rig.ops(a), op);
        for _ in 0..5 {
            rig.pass(millis(500));
            rig.answer(a, Reply::LeaderChanged { leader: None });
        }
        assert_eq!(rig.ops(b), "");
        rig.pass(secs(1));
        assert_eq!(rig.ops(b), op);
    }
}

#[test]
fn the_releases_of_a_silent_connection_take_the_other_one_only_as_fast_as_it_answers() {
    const RELEASES: usize = 500;
    let (mut rig, a, b) = two_connections(false);
    for number in 1..=2 * RELEASES {
        rig.broker.release(rig.now, &name(), token(number as u64));
    }
    assert_eq!(rig.frames(a).len(), RELEASES);
    for frame in rig.frames(b) {
        rig.answer(b, Reply::Released { id: frame.id });
    }
    rig.pass(secs(1));
    let first = rig.frames(b);
    assert!((1..=10).contains(&first.len()), "{} copies", first.len());

    for frame in &first {
        rig.answer(b, Reply::Released { id: frame.id });
    }
    let rest = rig.serve(b, millis(1), |frame| Some(Reply::Released { id: frame.id }));
    assert_eq!(first.len() + rest.len(), RELEASES);
}

#[test]
fn a_gateway_does_not_double_its_load_during_a_stall() {
    let (mut rig, a, b) = gateway();
    renew(&mut rig, 7);
    rig.broker.release(rig.now, &name(), token(8));
    rig.pass(millis(2500));
    assert_eq!(rig.ops(a).replace('P', ""), "KR");
    assert_eq!(rig.ops(b), "");
}

#[test]
fn renewals_and_releases_overtake_a_backlog_of_acquires() {
    let (mut rig, a, _) = gateway();
    flood_with_acquires(&mut rig, 60);
    let sent = rig.frames(a);
    assert!(sent.len() < FLOOD as usize / 2);
    renew(&mut rig, 7);
    rig.broker.release(rig.now, &name(), token(8));
    assert_eq!(rig.ops(a), "KR");
    sent.iter().zip(1..).for_each(|(copy, sequence)| rig.answer(a, queued(copy, sequence)));
    assert!(rig.ops(a).starts_with('A'), "a waiter does not occupy the window");
}

#[test]
fn a_backlog_of_cancels_delays_no_other_request() {
    let (mut rig, a, _) = gateway();
    for _ in 0..FLOOD {
        rig.broker.cancel_by_id(rig.now, RequestId::from_bytes([2; 16]).unwrap());
    }
    assert!(rig.frames(a).len() < FLOOD as usize / 2);
    rig.lock(&options(0));
    renew(&mut rig, 7);
    assert_eq!(rig.ops(a), "AK");
}

#[test]
fn a_backlog_of_releases_delays_new_acquires_but_not_waiters() {
    let (mut rig, a, _) = gateway();
    for number in 1..=FLOOD {
        rig.broker.release(rig.now, &name(), token(number));
    }
    assert!(rig.frames(a).len() < FLOOD as usize / 2);
    rig.lock(&options(9));
    assert_eq!(rig.ops(a), "");
    rig.lock_on(a, &options(9).position(Position::new(1, 1)));
}

#[test]
fn an_acquire_that_cannot_be_answered_in_time_is_busy_and_never_sent() {
    let (mut rig, a, _) = gateway();
    let acquires = flood_with_acquires(&mut rig, 1);
    let sent = rig.frames(a);
    rig.serve(a, millis(4900), |_| None);
    for copy in &sent {
        rig.answer(a, Reply::TimedOut { id: copy.id });
    }
    assert!(rig.frames(a).len() <= 1);
    assert_eq!(rig.error(acquires[sent.len()]), AcquireError::Busy);
}

#[test]
fn a_short_plain_wait_stays_in_the_backlog_for_part_of_its_time() {
    let (mut rig, a, _) = gateway();
    flood_with_acquires(&mut rig, 1);
    let sent = rig.frames(a);
    rig.serve(a, secs(5), |_| None);
    for _ in 0..FLOOD {
        rig.lock(&options(2));
    }
    // After so slow a reply, the expected latency exceeds the whole wait.
    for copy in &sent {
        rig.answer(a, Reply::TimedOut { id: copy.id });
    }
    assert!(rig.ops(a).matches('A').count() > 100);
}

#[test]
fn an_acquire_that_a_stall_keeps_unsent_does_not_claim_that_the_key_is_held() {
    let (mut rig, a, _) = gateway();
    let acquires = flood_with_acquires(&mut rig, 1);
    rig.serve(a, secs(5), |_| None);
    assert_eq!(rig.error(*acquires.last().unwrap()), AcquireError::Busy);
}

#[test]
fn a_short_wait_that_awaits_its_first_reply_outlasts_a_backlog_and_a_slow_commit() {
    // The window holds back a gateway's acquires, and the limit on acquires in flight those of an application.
    let (gateway, link, _) = gateway();
    for (mut rig, a) in [(gateway, link), Rig::standalone()] {
        let options = options(1).response_grace(secs(1)).await_first_reply();
        let acquires: Vec<_> = (0..1500).map(|_| rig.lock(&options)).collect();
        let mut tokens = 1..;
        while tokens.start <= 1500 {
            let sent = rig.frames(a);
            assert!(!sent.is_empty(), "an acquire was given up");
            rig.serve(a, millis(1200), |_| None);
            for (copy, token) in sent.iter().zip(&mut tokens) {
                rig.answer(a, acquired(copy, token));
                assert_matches!(rig.broker.claim(rig.now, acquires[token as usize - 1]), Some(Ok(_)));
            }
        }
    }
}

#[test]
fn an_application_sends_few_acquires_into_a_stall() {
    let (mut rig, a) = Rig::standalone();
    for _ in 0..1000 {
        rig.lock(&options(60));
        rig.pass(millis(1));
    }
    assert_eq!(rig.ops(a).matches('A').count(), 300);
}

#[test]
fn an_automatic_renewal_overtakes_manual_ones_and_late_ones_are_never_sent() {
    let (mut rig, a) = Rig::standalone();
    rig.hold(a, &options(1).lease(secs(12)).auto_renew(), 7);
    let calls: Vec<_> = (100..FLOOD).map(|number| renew(&mut rig, number)).collect();
    let sent = rig.frames(a);
    let later = rig.serve(a, millis(4900), |_| None);
    assert_eq!(later.iter().map(|frame| frame.token).collect::<Vec<_>>(), [7]);
    for frame in &sent {
        rig.answer(a, Reply::Renewed { id: frame.id });
    }
    assert!(rig.frames(a).len() <= 1);
    assert_eq!(rig.broker.claim_renew(calls[sent.len()]), Some(Err(CallError::Unconfirmed)));
}

#[test]
fn a_gateway_sheds_a_backlog_only_behind_a_standing_queue() {
    let (mut rig, a, _) = gateway();
    let acquires = flood_with_acquires(&mut rig, 60);
    let sent = rig.frames(a);
    let is_shed = |rig: &mut Rig, id| rig.broker.is_held_back(Event::AcquireEnded(id));
    let last = *acquires.last().unwrap();
    for (copy, (pause, expected)) in sent.iter().zip([(400, false), (1000, false), (200, false), (600, true)])
    {
        rig.serve(a, millis(pause), |_| None);
        rig.answer(a, Reply::TimedOut { id: copy.id });
        assert_eq!(is_shed(&mut rig, last), expected);
    }
    assert!(!is_shed(&mut rig, acquires[3]), "a sent request is never shed");
}

#[test]
fn abandoned_requests_are_dropped_but_occupy_the_window_until_they_are_answered() {
    let (mut rig, a, _) = gateway();
    let calls: Vec<_> = (1..=FLOOD).map(|number| renew(&mut rig, number)).collect();
    let sent = rig.frames(a);
    for call in calls {
        rig.broker.abandon(rig.now, Event::RenewEnded(call));
    }
    assert_eq!(rig.broker.outstanding(), 0);
    renew(&mut rig, FLOOD + 1);
    assert_eq!(rig.ops(a), "");
    rig.answer(a, Reply::Renewed { id: sent[0].id });
    assert_eq!(rig.only(a, 'K').token, FLOOD + 1);
}

#[test]
fn a_backlog_starts_slowly_after_a_failure() {
    for is_connection_lost in [false, true] {
        let (mut rig, mut a) = Rig::standalone();
        (1..=1000).for_each(|number| _ = renew(&mut rig, number));
        let sent = rig.frames(a);
        if is_connection_lost {
            rig.reset(a);
            a = rig.offer(rig.peers[1].id);
        } else {
            sent.iter().for_each(|frame| rig.answer(a, Reply::Unknown { id: frame.id }));
        }
        rig.pass(millis(100));
        assert_eq!(rig.frames(a).len(), 8);
    }
}

#[test]
fn a_bounded_number_of_abandoned_releases_and_cancels_outlast_an_outage() {
    let mut rig = Rig::extended(&NODES[..1]);
    for number in 1..=20_000 {
        let release = rig.broker.release(rig.now, &name(), token(number));
        rig.broker.abandon(rig.now, Event::ReleaseEnded(release));
        let cancel = rig.broker.cancel_by_id(rig.now, RequestId::from_bytes([2; 16]).unwrap());
        rig.broker.abandon(rig.now, Event::CancelEnded(cancel));
    }
    let a = rig.offer(rig.peers[0].id);
    let confirm = |frame: &Frame| {
        Some(if frame.op == 'R' { Reply::Released { id: frame.id } } else { cancelled(frame) })
    };
    assert_eq!(rig.serve(a, secs(1), confirm).len(), 2 * 16_384);
}

#[test]
fn a_throttled_request_is_not_repeated() {
    let (mut rig, a) = Rig::standalone();
    let throttled = |frame: Frame| Reply::Error { id: frame.id, reason: Reason::Throttled };
    let request = RequestId::from_bytes([2; 16]).unwrap();
    let cancel = rig.broker.cancel_by_id(rig.now, request);
    let frame = rig.only(a, 'C');
    rig.answer(a, throttled(frame));
    assert_eq!(rig.broker.claim_cancel(cancel), Some(Err(CallError::Throttled)));
    let (acquire, copy) = rig.lock_on(a, &options(0).request_id(request));
    rig.answer(a, throttled(copy));
    assert_eq!(rig.error(acquire), AcquireError::Throttled);
}
