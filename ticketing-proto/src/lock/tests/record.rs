//! The persisted lease bound, and holds across a restart.

use super::*;
use crate::lock::{Inheritance, Left, Oversight as _};

const MINUTE: Duration = Duration::from_secs(60);

fn secs(secs: u64) -> Duration {
    Duration::from_secs(secs)
}

/// Returns a table whose persisted bound is `earlier` seconds.
fn scene(earlier: u64) -> Scene {
    let mut scene = Scene::new();
    scene.table.keep_record(scene.now, secs(earlier));
    scene
}

#[test]
fn nobody_hears_of_a_lease_before_it_is_on_record() {
    let mut scene = scene(10);
    scene.take(10, "short");
    assert_eq!(scene.table.to_record(), None);
    let owner = scene.queue(0, 30, "long");
    let waiter = scene.queue(255, 65_535, "short");
    assert!(scene.release(1, "short"));
    assert_eq!((scene.answers().len(), scene.table.to_record()), (0, Some(secs(65_535))));
    // Withheld grants hold their keys, and other requests are still served.
    assert_eq!(scene.ask(0, 5, "long"), Reply::TimedOut);
    scene.take(5, "other");

    scene.table.handle_recorded(scene.now, secs(30));
    assert_eq!(scene.granted(owner), 2);
    assert_eq!(scene.table.to_record(), Some(secs(65_535)));
    scene.table.handle_recorded(scene.now, secs(65_535));
    assert_eq!((scene.granted(waiter), scene.table.has_entry()), (3, false));
    scene.take(60, "another");
}

#[test]
fn what_cannot_be_put_on_record_is_not_granted_and_takes_no_key() {
    let mut scene = scene(5);
    let owner = scene.queue(0, 30, "k");
    let waiter = scene.queue(9, 6, "k");
    scene.table.handle_not_recorded(scene.now, secs(5));
    assert_eq!(scene.answers(), [(owner, Reply::Busy), (waiter, Reply::Busy)]);
    assert_eq!(scene.ask(9, 6, "k"), Reply::Busy, "at once");
    scene.take(5, "k");
    assert_eq!(scene.ask(9, 6, "k"), Reply::Busy, "nobody waits in vain");
    assert_eq!((scene.table.to_record(), scene.table.is_unrecorded()), (Some(secs(30)), true));
    scene.table.handle_recorded(scene.now, secs(30));
    assert!(!scene.table.is_unrecorded() && !scene.table.has_entry());
    scene.take(30, "other");
}

#[test]
fn a_grant_whose_hold_has_ended_before_it_was_on_record_is_not_told() {
    let mut scene = scene(0);
    let [late, waiter, broken] =
        [(0, "k"), (9, "k"), (0, "broken")].map(|(wait, name)| scene.queue(wait, 1, name));
    assert!(scene.table.break_hold(scene.now, key("broken"), token(2)));
    scene.pass(millis(1500));
    scene.table.handle_recorded(scene.now, secs(1));
    let granted = Reply::Granted(token(3));
    assert_eq!(scene.answers(), [(late, Reply::Busy), (broken, Reply::Busy), (waiter, granted)]);
}

/// The server has been idle for a long time, and the disk is full.
#[test]
fn while_nothing_can_be_written_what_is_on_record_counts() {
    let mut scene = scene(30);
    scene.pass(secs(700));
    assert_eq!(scene.table.to_record(), Some(Duration::ZERO));
    let owner = scene.queue(0, 20, "k");
    scene.table.handle_not_recorded(scene.now, secs(30));
    assert_eq!((scene.granted(owner), scene.table.to_record()), (1, None));
    scene.take(30, "other");
}

#[test]
fn the_record_is_lowered_when_longer_leases_are_over_and_not_asked_for() {
    let mut scene = scene(250);
    let token = scene.take(100, "k");
    assert!(scene.release(token, "k"));
    scene.take(8, "k");
    scene.pass(secs(299));
    assert!(!scene.table.has_entry(), "it may be asked for again");
    scene.pass(secs(10));
    assert_eq!(scene.table.to_record(), Some(secs(100)));
    scene.table.handle_recorded(scene.now, secs(100));
    scene.take(8, "k");
    scene.pass(secs(310));
    assert_eq!(scene.table.to_record(), Some(secs(8)));
    // A longer lease that arrives before the lower bound is written needs another write.
    let owner = scene.queue(0, 9, "long");
    scene.table.handle_recorded(scene.now, secs(8));
    assert_eq!((scene.answers().len(), scene.table.to_record()), (0, Some(secs(9))));
    scene.table.handle_recorded(scene.now, secs(9));
    scene.granted(owner);
    // Without holds the bound drops to 0, and no timer remains.
    scene.pass(10 * MINUTE);
    assert_eq!(scene.table.to_record(), Some(Duration::ZERO));
    scene.table.handle_recorded(scene.now, Duration::ZERO);
    scene.pass(MINUTE);
    assert_eq!(scene.table.poll_timeout(), None);
}

#[test]
fn it_is_known_how_long_the_last_hold_lasts() {
    let mut scene = scene(20);
    assert_eq!(scene.table.left(scene.now).longest, secs(20), "of the earlier life");
    scene.sleep(secs(15));
    scene.take(10, "a");
    let token = scene.take(20, "b");
    assert_eq!(scene.table.left(scene.now).longest, secs(20));
    scene.release(token, "b");
    scene.sleep(secs(4));
    assert_eq!(scene.table.left(scene.now).longest, secs(6));
    scene.sleep(secs(9));
    assert_eq!(scene.table.left(scene.now).longest, Duration::ZERO);
}

/// Returns a server that restarts with the saved holds.
fn next_life(Left { longest, holds }: Left) -> Scene {
    let mut next = scene(longest.as_secs() + 1);
    let read = || {
        let mut holds = Holds::read(holds.as_ref().expect("all are known"), [5, 6]).unwrap();
        holds.skip_to(Token::new(1000).unwrap());
        holds
    };
    *next.table.journal_mut() = Replica(read());
    next.table.go_on_with(next.now, &mut Inheritance::new(next.now, &read(), |_| Duration::ZERO, [7, 8]));
    next
}

#[test]
fn after_a_good_end_the_next_life_knows_all_holds() {
    let mut scene = scene(3);
    assert_eq!(scene.table.left(scene.now).holds, None, "there may be others");
    scene.sleep(secs(3));
    scene.table.handle_recorded(scene.now, secs(20));
    let token = scene.take(20, "k");
    scene.take(4, "over");
    scene.sleep(Duration::from_millis(4500));
    let left = scene.table.left(scene.now);
    assert_eq!(left.longest, Duration::from_millis(15_500));

    let mut next = next_life(left);
    assert_eq!(next.ask(0, 5, "k"), Reply::TimedOut);
    assert_eq!(next.take(5, "over"), 1000);
    assert!(next.release(token, "k"));
    assert_eq!(next.take(5, "k"), 1001);
    next.sleep(Duration::from_millis(15_900));
    assert!(next.table.left(next.now).holds.is_some());
}

#[test]
fn a_hold_of_the_earlier_life_lasts_no_shorter() {
    let mut scene = scene(20);
    scene.take(20, "k");
    scene.sleep(secs(20));
    scene.take(20, "k");
    scene.sleep(Duration::from_millis(4500));
    let mut next = next_life(scene.table.left(scene.now));
    next.sleep(Duration::from_millis(15_900));
    assert_eq!(next.ask(0, 5, "k"), Reply::TimedOut);
    next.sleep(Duration::from_millis(200));
    next.take(5, "k");
}
