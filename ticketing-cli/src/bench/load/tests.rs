use std::assert_matches;

use ticketing_proto::limits::{Lease, Wait};
use ticketing_proto::wire::{Decoder, FromClient};

use super::*;

fn at(millis: u64) -> Instant {
    Instant::from_origin(Duration::from_millis(millis))
}

/// Returns a load with one connection, one slot, a 1 s lease and a 100 ms critical section.
fn load() -> Load {
    let plan =
        Plan::single_slot(Wait::NONE, Lease::from_secs(1).expect("in range"), Duration::from_millis(100));
    let mut load = Load::new(plan, vec![Key::new(b"k").expect("a key")], at(0));
    load.connected(0, at(0));
    load
}

/// Drains the output. Returns `A` and the owner for an acquire, and `R` and the token for a release.
fn sent(load: &mut Load) -> Vec<(char, u64)> {
    load.end_round();
    let bytes = std::mem::take(load.bytes(0));
    let (mut decoder, mut input, mut sent) = (Decoder::<FromClient>::new(), &bytes[..], Vec::new());
    while let Some(frame) = decoder.next(&mut input).expect("frames") {
        sent.push(match Request::parse(frame).expect("a request") {
            Request::Acquire(asked) => ('A', asked.owner.value()),
            Request::Release(asked) => ('R', asked.token),
        });
    }
    sent
}

fn key() -> KeyRef<'static> {
    KeyRef::for_client("k").expect("a key")
}

fn grant(load: &mut Load, token: u64, now: Instant) {
    let [('A', owner)] = sent(load)[..] else { panic!("no acquire") };
    let (token, owner) = (Token::new(token).expect("not 0"), Owner::new(owner).expect("not 0"));
    assert_eq!(load.reply(0, Reply::Acquired { token, owner, key: key() }, now), Ok(()));
}

fn errors(load: &Load) -> Vec<(&'static str, u64)> {
    load.stats.errors().collect()
}

#[test]
fn a_lock_is_released_after_its_critical_section_and_the_next_operation_starts() {
    let mut load = load();
    grant(&mut load, 7, at(10));
    load.act(at(109));
    assert_eq!((sent(&mut load), load.next()), (vec![], Some(at(110))));
    load.act(at(110));
    assert_eq!(sent(&mut load), [('R', 7)]);
    assert_eq!(load.reply(0, Reply::Released { token: 7, key: key() }, at(111)), Ok(()));
    assert_matches!(sent(&mut load)[..], [('A', _)]);
    assert_eq!((load.stats.operations(), errors(&load)), (1, vec![]));
}

#[test]
fn not_held_counts_as_lost_or_expired() {
    for (released, kind) in [(110, "lost"), (1000, "expired")] {
        let mut load = load();
        grant(&mut load, 7, at(10));
        load.act(at(released));
        assert_eq!(load.reply(0, Reply::NotHeld { token: 7, key: key() }, at(1001)), Ok(()));
        assert_eq!((load.stats.operations(), errors(&load)), (0, vec![(kind, 1)]));
    }
}

#[test]
fn a_resent_release_accepts_not_held() {
    let mut load = load();
    grant(&mut load, 7, at(10));
    load.act(at(110));
    assert_eq!(sent(&mut load), [('R', 7)]);
    load.lost(0);
    load.connected(0, at(200));
    assert_eq!(sent(&mut load), [('R', 7)]);
    assert_eq!(load.reply(0, Reply::NotHeld { token: 7, key: key() }, at(210)), Ok(()));
    assert_eq!((load.stats.operations(), errors(&load)), (1, vec![]));
}

#[test]
fn a_lock_outlives_its_connection_and_an_acquire_does_not() {
    let mut load = load();
    load.lost(0);
    assert_eq!(errors(&load), [("disconnected", 1)]);
    load.connected(0, at(5));
    grant(&mut load, 7, at(10));
    load.lost(0);
    load.act(at(110));
    load.connected(0, at(200));
    assert_eq!(sent(&mut load), [('R', 7)]);
    // The release was sent only once, so the server has lost the lock.
    assert_eq!(load.reply(0, Reply::NotHeld { token: 7, key: key() }, at(210)), Ok(()));
    assert_eq!(errors(&load), [("lost", 1), ("disconnected", 1)]);
}

#[test]
fn an_unmatched_reply_closes_the_connection() {
    let mut load = load();
    let owner = Owner::new(99).expect("not 0");
    for reply in [
        Reply::TimedOut { owner, key: key() },
        Reply::Released { token: 7, key: key() },
        Reply::Error(Reason::BadKey),
    ] {
        assert_matches!(load.reply(0, reply, at(10)), Err(Stop::Protocol(_)), "{reply:?}");
    }
}

#[test]
fn overdue_replies_are_detected() {
    let mut load = load();
    let grace = Duration::from_secs(10);
    assert_eq!(load.unresponsive(at(10_000), grace).len(), 0);
    assert_eq!(load.unresponsive(at(10_001), grace).len(), 1);
    grant(&mut load, 7, at(20));
    assert_eq!(load.unresponsive(at(90_000), grace).len(), 0, "no reply is due during the critical section");
}

#[test]
fn v3_replies_are_matched_by_id() {
    let mut load = load();
    let [('A', id)] = sent(&mut load)[..] else { panic!("no acquire") };
    assert_matches!(load.answer(0, id + 1, Answer::Busy, at(1)), Err(Stop::Protocol(_)));
    assert_eq!(load.answer(0, id, Answer::Redirected, at(1)), Err(Stop::Redirected(None)));
    let token = Token::new(7).expect("not 0");
    assert_eq!(load.answer(0, id, Answer::Acquired(token), at(10)), Ok(()));
    load.act(at(110));
    assert_eq!(sent(&mut load), [('R', 7)]);
    // The outcome of the release is unknown, so it is resent.
    assert_matches!(load.answer(0, id, Answer::Unknown, at(111)), Err(Stop::Lost(_)));
    load.lost(0);
    load.connected(0, at(200));
    assert_eq!(sent(&mut load), [('R', 7)]);
    assert_eq!(load.answer(0, id, Answer::NotHeld, at(210)), Ok(()));
    assert_eq!((load.stats.operations(), errors(&load)), (1, vec![]));
}

#[test]
fn an_extended_acquire_is_resent_when_stale_and_keeps_its_lease_while_queued() {
    use ticketing_proto::wire::extended::{Decoder, Reply, Request};

    let mut load = load();
    let [('A', id)] = sent(&mut load)[..] else { panic!("no acquire") };
    load.plan.wire = Wire::Extended;
    assert_eq!(load.extended_reply(0, Reply::Stale { id, stamp: 3 }, at(1)), Ok(()));
    let (bytes, mut decoder) = (load.bytes(0).clone(), Decoder::<FromClient>::new());
    let frame = decoder.next(&mut &bytes[..]).expect("well-formed").expect("complete");
    assert_matches!(Request::parse(frame), Ok(Ok(Request::Acquire(acquire))) if acquire.stamp == 3);
    let grant = Reply::Acquired { id, token: Token::new(7).expect("not 0"), queued_ms: 5000 };
    assert_eq!(load.extended_reply(0, grant, at(5010)), Ok(()));
    assert_eq!(errors(&load), []);
}
