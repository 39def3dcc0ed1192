//! Token order and exhaustion.

use super::*;
use crate::lock::Backend as _;
use alloc::string::String;
use alloc::{format, vec};

#[test]
fn tokens_increase_across_all_keys() {
    let mut fixture = Fixture::with(Limits::default(), 7, u64::MAX);
    let mut random = fastrand::Rng::with_seed(6);
    let names: Vec<String> = (0..100).map(|number| format!("k{number}")).collect();
    let mut held: Vec<Option<u64>> = vec![None; names.len()];
    let mut last = 6;
    let mut grants = 0;
    while grants < 640_000 {
        let at = random.usize(..100);
        let name = &names[at];
        if let Some(token) = held[at].take() {
            // A waiter is granted the key immediately.
            let waiter = (random.u64(..4) == 0).then(|| fixture.queue(5, 250, name));
            assert!(fixture.release(token, name));
            held[at] = waiter.map(|waiter| fixture.granted(waiter));
        } else {
            held[at] = Some(fixture.take(250, name));
        }
        if let Some(token) = held[at] {
            assert!(token > last);
            last = token;
            grants += 1;
        }
        let in_flight = fixture.table.usage().acquires.used;
        fixture.table.answered(in_flight as usize);
    }
    assert_eq!(last, 6 + grants, "each grant takes the next one");
}

#[test]
fn token_exhaustion_fails_closed() {
    // Three tokens remain.
    let mut fixture = Fixture::with(Limits::default(), u64::MAX - 2, u64::MAX);
    let a = fixture.take(250, "a");
    let b = fixture.take(250, "b");
    let waiters = [fixture.queue(255, 5, "a"), fixture.queue(255, 5, "a"), fixture.queue(255, 5, "b")];
    assert_eq!(fixture.table.tokens_left(), 1);
    assert!(fixture.release(b, "b"));
    assert_eq!(fixture.granted(waiters[2]), u64::MAX, "the third and last");
    assert_eq!((a, b, fixture.table.tokens_left()), (u64::MAX - 2, u64::MAX - 1, 0));

    assert_eq!(fixture.acquire(0, 5, "a"), Reply::TimedOut);
    assert_eq!(fixture.acquire(5, 5, "a"), Reply::Busy);
    assert_eq!(fixture.acquire(0, 5, "free"), Reply::Busy);
    assert_eq!(fixture.acquire(5, 5, "free"), Reply::Busy);
    fixture.handle_timeouts();
    assert_eq!(fixture.answers(), [(waiters[0], Reply::Busy), (waiters[1], Reply::Busy)]);
    assert!(fixture.release(a, "a") && fixture.release(u64::MAX, "b"));
    assert!(!fixture.release(0, "a"));
    assert_eq!((fixture.keys(), fixture.waiters()), (0, 0));
    assert_eq!(fixture.acquire(0, 5, "a"), Reply::Busy);
}

#[test]
fn waiters_get_busy_if_a_hold_ends_without_tokens() {
    for by_release in [true, false] {
        let mut fixture = Fixture::with(Limits { keys: 10, ..Limits::default() }, 1, 2);
        let first = fixture.take(5, "k");
        let waiters = [fixture.queue(255, 5, "k"), fixture.queue(255, 5, "k")];
        fixture.take(250, "last");
        if by_release {
            assert!(fixture.release(first, "k"));
        } else {
            fixture.sleep(millis(5000));
            assert_eq!(fixture.acquire(0, 5, "k"), Reply::TimedOut, "the key is kept for its waiters");
        }
        assert_eq!(fixture.table.journal().0.len(), 1, "nobody holds it");
        assert!(!fixture.release(first, "k"));
        // Even after the token range is extended, a new request must not overtake the waiters that are about
        // to be rejected.
        fixture.table.extend_tokens(token(9));
        assert_eq!(fixture.acquire(0, 5, "k"), Reply::TimedOut);
        assert_eq!(fixture.acquire(5, 5, "k"), Reply::Busy);
        assert_eq!(fixture.acquire(5, 5, "last"), Reply::Busy);
        fixture.handle_timeouts();
        assert_eq!(fixture.answers(), [(waiters[0], Reply::Busy), (waiters[1], Reply::Busy)]);
        assert_eq!(fixture.take(5, "k"), 3);
        fixture.queue(5, 5, "last");
    }
}

#[test]
fn a_request_does_not_queue_if_making_room_used_the_last_token() {
    let mut fixture = Fixture::with(Limits { waiters: 1, ..Limits::default() }, 1, 3);
    fixture.take(5, "overdue");
    fixture.take(250, "held");
    let waiter = fixture.queue(255, 5, "overdue");
    fixture.sleep(millis(5000));
    assert_eq!(fixture.acquire(5, 5, "held"), Reply::Busy);
    assert_eq!(fixture.granted(waiter), 3);
}

#[test]
fn token_ranges_extend_without_gaps() {
    let mut fixture = Fixture::with(Limits::default(), 10, 12);
    assert_eq!(fixture.table.tokens_left(), 3);
    let first = fixture.take(250, "a");
    fixture.table.extend_tokens(token(20));
    fixture.table.extend_tokens(token(15));
    assert_eq!((first, fixture.table.tokens_left()), (10, 10), "tokens are not taken back");
    let waiter = fixture.queue(255, 5, "a");
    for number in 0..9 {
        fixture.take(250, &format!("k{number}"));
    }
    fixture.table.extend_tokens(token(21));
    assert!(fixture.release(10, "a"));
    assert_eq!(fixture.granted(waiter), 20, "a waiter is granted from the extended range");
}

#[test]
fn an_empty_range_grants_nothing() {
    let mut fixture = Fixture::with(Limits::default(), 5, 4);
    assert_eq!((fixture.table.tokens_left(), fixture.acquire(5, 5, "k")), (0, Reply::Busy));
    fixture.table.extend_tokens(token(5));
    assert_eq!(fixture.take(5, "k"), 5);
}
