//! Inspecting and breaking holds.

use super::*;
use crate::lock::{Backend as _, HoldView, LockAdmin as _};

/// Returns a complete listing, and the number of calls that it took.
fn listed(fixture: &Fixture, prefix: &str) -> (Vec<HoldView>, usize) {
    let (mut found, mut from, mut calls) = (Vec::new(), Some(0), 0);
    while let Some(place) = from {
        from = fixture.table.list(fixture.now, place, prefix.as_bytes(), &mut found);
        calls += 1;
    }
    (found, calls)
}

#[test]
fn inspection_shows_times_waiters_and_the_connection() {
    let mut fixture = Fixture::new();
    fixture.take(30, "early");
    fixture.table.remember_holders();
    assert_eq!(fixture.acquire_from(77, 0, 30, "k"), Reply::Granted(token(2)));
    fixture.sleep(millis(2_500));
    fixture.queue(100, 9, "k");
    fixture.sleep(millis(1_000));
    let endless = fixture.queue_indefinitely(8, "k");
    fixture.sleep(millis(500));

    let (hold, waiters) = fixture.table.inspect(fixture.now, key("k"), 10).unwrap();
    assert_eq!((hold.key.as_str(), hold.token.value()), ("k", 2));
    assert_eq!((hold.held_for, hold.lease_left), (millis(4_000), millis(26_000)));
    assert_eq!((hold.waiters, hold.oldest_wait), (2, Some(millis(1_500))));
    assert_eq!(hold.connection, Some(ConnectionId::new(77)));
    assert_eq!((waiters[0].waited, waiters[0].wait_left), (millis(1_500), Some(millis(98_500))));
    assert_eq!((waiters[1].waited, waiters[1].wait_left), (millis(500), None));
    assert_eq!((waiters[1].connection.value(), waiters[1].lease.secs()), (endless, 8));
    assert_eq!(fixture.table.inspect(fixture.now, key("k"), 1).unwrap().1, waiters[..1]);
    assert_eq!(fixture.table.oldest_wait(fixture.now), Some(millis(1_500)));
    assert_eq!(fixture.table.inspect(fixture.now, key("early"), 1).unwrap().0.connection, None);
    assert_eq!(fixture.table.inspect(fixture.now, key("free"), 1), None);

    // The release passes the key to the first waiter.
    assert!(fixture.release(2, "k"));
    assert_eq!(
        fixture.table.inspect(fixture.now, key("k"), 1).unwrap().0.connection,
        Some(waiters[0].connection)
    );
    assert_eq!(fixture.table.oldest_wait(fixture.now), Some(millis(500)));
}

#[test]
fn a_listing_finds_each_live_hold_once_in_bounded_steps() {
    let mut fixture = Fixture::new();
    let tokens: Vec<u64> = (0..5000).map(|at| fixture.take(30, &alloc::format!("{}/{at}", at % 2))).collect();
    let (all, calls) = listed(&fixture, "");
    assert_eq!(all.iter().map(|hold| hold.token.value()).collect::<Vec<_>>(), tokens);
    assert_eq!(calls, 5);
    let (odd, _) = listed(&fixture, "1/");
    assert!(odd.len() == 2500 && odd.iter().all(|hold| hold.key.as_str().starts_with("1/")));

    // The listing skips empty chunks and omits expired holds.
    for (at, &token) in tokens.iter().enumerate().take(4096).skip(1024) {
        fixture.release(token, &alloc::format!("{}/{at}", at % 2));
    }
    assert_eq!(listed(&fixture, "").1, 2);
    fixture.sleep(millis(30_000));
    assert_eq!(listed(&fixture, "").0, [], "overdue holds are omitted");
    assert_eq!(
        fixture.table.list(fixture.now, u32::MAX - 1, b"", &mut Vec::new()),
        None,
        "a cursor beyond the table"
    );
}

#[test]
fn breaking_needs_the_current_token_and_promotes_the_next_waiter() {
    let mut fixture = Fixture::new();
    let seen = fixture.take(30, "k");
    let waiter = fixture.queue(10, 30, "k");
    assert!(!fixture.table.break_hold(fixture.now, key("other"), token(seen)));
    assert!(fixture.table.break_hold(fixture.now, key("k"), token(seen)));
    let next = fixture.granted(waiter);
    assert!(next > seen);
    assert!(!fixture.table.break_hold(fixture.now, key("k"), token(seen)), "the newer hold is not hit");
    assert!(!fixture.release(seen, "k"), "the former holder's release fails");
    assert_eq!(fixture.keys(), 1);

    assert!(fixture.table.break_hold(fixture.now, key("k"), token(next)));
    assert_eq!(fixture.keys(), 0);
    assert_eq!((fixture.table.statistics().broken, fixture.table.statistics().holds.count()), (2, 2));

    let last = fixture.take(1, "k");
    fixture.sleep(millis(1_000));
    assert!(!fixture.table.break_hold(fixture.now, key("k"), token(last)), "the hold had expired");
    assert_eq!((fixture.table.statistics().broken, fixture.table.statistics().expired), (2, 1));
}
