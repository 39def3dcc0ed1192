//! The persisted lease bound, and holds across a restart.

use super::*;
use crate::lock::{Backend as _, LockAdmin as _, ShutdownState};

const MINUTE: Duration = Duration::from_secs(60);

fn secs(secs: u64) -> Duration {
    Duration::from_secs(secs)
}

/// Returns a table whose persisted bound is `earlier` seconds.
fn with_bound(earlier: u64) -> Fixture {
    let mut fixture = Fixture::new();
    fixture.table.bound_leases(fixture.now, secs(earlier));
    fixture
}

#[test]
fn a_grant_is_withheld_until_its_lease_is_persisted() {
    let mut fixture = with_bound(10);
    fixture.take(10, "short");
    assert_eq!(fixture.table.to_record(), None);
    let owner = fixture.queue(0, 30, "long");
    let waiter = fixture.queue(255, 65_535, "short");
    assert!(fixture.release(1, "short"));
    assert_eq!((fixture.answers().len(), fixture.table.to_record()), (0, Some(secs(65_535))));
    // Withheld grants hold their keys, and other requests are still served.
    assert_eq!(fixture.acquire(0, 5, "long"), Reply::TimedOut);
    fixture.take(5, "other");

    fixture.table.handle_recorded(fixture.now, secs(30));
    assert_eq!(fixture.granted(owner), 2);
    assert_eq!(fixture.table.to_record(), Some(secs(65_535)));
    fixture.table.handle_recorded(fixture.now, secs(65_535));
    assert_eq!((fixture.granted(waiter), fixture.table.has_entry()), (3, false));
    fixture.take(60, "another");
}

#[test]
fn a_failed_write_revokes_and_rejects_longer_leases() {
    let mut fixture = with_bound(5);
    let owner = fixture.queue(0, 30, "k");
    let waiter = fixture.queue(9, 6, "k");
    fixture.table.handle_not_recorded(fixture.now, secs(5));
    assert_eq!(fixture.answers(), [(owner, Reply::Busy), (waiter, Reply::Busy)]);
    assert_eq!(fixture.acquire(9, 6, "k"), Reply::Busy, "rejected immediately");
    fixture.take(5, "k");
    assert_eq!(fixture.acquire(9, 6, "k"), Reply::Busy, "a lease that cannot be granted does not queue");
    assert_eq!((fixture.table.to_record(), fixture.table.is_unrecorded()), (Some(secs(30)), true));
    fixture.table.handle_recorded(fixture.now, secs(30));
    assert!(!fixture.table.is_unrecorded() && !fixture.table.has_entry());
    fixture.take(30, "other");
}

#[test]
fn a_grant_that_ends_before_the_write_is_reported_as_busy() {
    let mut fixture = with_bound(0);
    let [late, waiter, broken] =
        [(0, "k"), (9, "k"), (0, "broken")].map(|(wait, name)| fixture.queue(wait, 1, name));
    assert!(fixture.table.break_hold(fixture.now, key("broken"), token(2)));
    fixture.pass(millis(1500));
    fixture.table.handle_recorded(fixture.now, secs(1));
    let granted = Reply::Granted(token(3));
    assert_eq!(fixture.answers(), [(late, Reply::Busy), (broken, Reply::Busy), (waiter, granted)]);
}

/// The server has been idle for a long time, and the disk is full.
#[test]
fn the_persisted_bound_applies_while_writes_fail() {
    let mut fixture = with_bound(30);
    fixture.pass(secs(700));
    assert_eq!(fixture.table.to_record(), Some(Duration::ZERO));
    let owner = fixture.queue(0, 20, "k");
    fixture.table.handle_not_recorded(fixture.now, secs(30));
    assert_eq!((fixture.granted(owner), fixture.table.to_record()), (1, None));
    fixture.take(30, "other");
}

#[test]
fn the_bound_drops_when_longer_leases_are_no_longer_used() {
    let mut fixture = with_bound(250);
    let token = fixture.take(100, "k");
    assert!(fixture.release(token, "k"));
    fixture.take(8, "k");
    fixture.pass(secs(299));
    assert!(!fixture.table.has_entry(), "the bound drops only after the review interval");
    fixture.pass(secs(10));
    assert_eq!(fixture.table.to_record(), Some(secs(100)));
    fixture.table.handle_recorded(fixture.now, secs(100));
    fixture.take(8, "k");
    fixture.pass(secs(310));
    assert_eq!(fixture.table.to_record(), Some(secs(8)));
    // A longer lease that arrives before the lower bound is written needs another write.
    let owner = fixture.queue(0, 9, "long");
    fixture.table.handle_recorded(fixture.now, secs(8));
    assert_eq!((fixture.answers().len(), fixture.table.to_record()), (0, Some(secs(9))));
    fixture.table.handle_recorded(fixture.now, secs(9));
    fixture.granted(owner);
    // Without holds the bound drops to 0, and no timer remains.
    fixture.pass(10 * MINUTE);
    assert_eq!(fixture.table.to_record(), Some(Duration::ZERO));
    fixture.table.handle_recorded(fixture.now, Duration::ZERO);
    fixture.pass(MINUTE);
    assert_eq!(fixture.table.poll_timeout(), None);
}

#[test]
fn the_longest_remaining_lease_is_reported() {
    let mut fixture = with_bound(20);
    assert_eq!(fixture.table.left(fixture.now, None).longest, secs(20), "holds from before the restart");
    fixture.sleep(secs(15));
    fixture.take(10, "a");
    let token = fixture.take(20, "b");
    assert_eq!(fixture.table.left(fixture.now, None).longest, secs(20));
    fixture.release(token, "b");
    fixture.sleep(secs(4));
    assert_eq!(fixture.table.left(fixture.now, None).longest, secs(6));
    fixture.sleep(secs(9));
    assert_eq!(fixture.table.left(fixture.now, None).longest, Duration::ZERO);
}

/// Returns a server that restarts with the saved holds.
fn restarted(ShutdownState { longest, holds }: ShutdownState) -> Fixture {
    let mut next = with_bound(longest.as_secs() + 1);
    let read = || {
        let mut holds = Holds::read(holds.as_ref().expect("all are known"), [5, 6]).unwrap();
        holds.skip_to(Token::new(1000).unwrap());
        holds
    };
    *next.table.journal_mut() = Replica(read());
    next.table.restore_holds(next.now, read());
    next
}

#[test]
fn a_graceful_restart_keeps_all_holds() {
    let mut fixture = with_bound(3);
    assert_eq!(fixture.table.left(fixture.now, None).holds, None, "unknown holds may be live");
    fixture.sleep(secs(3));
    fixture.table.handle_recorded(fixture.now, secs(20));
    let token = fixture.take(20, "k");
    fixture.take(4, "over");
    fixture.sleep(Duration::from_millis(4500));
    let left = fixture.table.left(fixture.now, None);
    assert_eq!(left.longest, Duration::from_millis(15_500));

    let mut next = restarted(left);
    assert_eq!(next.acquire(0, 5, "k"), Reply::TimedOut);
    assert_eq!(next.take(5, "over"), 1000);
    assert!(next.release(token, "k"));
    assert_eq!(next.take(5, "k"), 1001);
    next.sleep(Duration::from_millis(15_900));
    assert!(next.table.left(next.now, None).holds.is_some());
}

#[test]
fn a_restart_does_not_shorten_a_lease() {
    let mut fixture = with_bound(20);
    fixture.take(20, "k");
    fixture.sleep(secs(20));
    fixture.take(20, "k");
    fixture.sleep(Duration::from_millis(4500));
    let mut next = restarted(fixture.table.left(fixture.now, None));
    next.sleep(Duration::from_millis(15_900));
    assert_eq!(next.acquire(0, 5, "k"), Reply::TimedOut);
    next.sleep(Duration::from_millis(200));
    next.take(5, "k");
}
