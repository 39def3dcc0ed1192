//! Inspecting and breaking holds.

use super::*;
use crate::lock::{HoldView, Oversight as _};

/// Returns a complete listing, and the number of calls that it took.
fn listed(scene: &Scene, prefix: &str) -> (Vec<HoldView>, usize) {
    let (mut found, mut from, mut calls) = (Vec::new(), Some(0), 0);
    while let Some(place) = from {
        from = scene.table.list(scene.now, place, prefix.as_bytes(), &mut found);
        calls += 1;
    }
    (found, calls)
}

#[test]
fn a_hold_is_shown_with_its_times_its_queue_and_who_acquired_it() {
    let mut scene = Scene::new();
    scene.take(30, "early");
    scene.table.remember_holders();
    assert_eq!(scene.ask_from(77, 0, 30, "k"), Reply::Granted(token(2)));
    scene.sleep(millis(2_500));
    scene.queue(100, 9, "k");
    scene.sleep(millis(1_000));
    let endless = scene.queue_for_ever(8, "k");
    scene.sleep(millis(500));

    let (hold, waiters) = scene.table.inspect(scene.now, key("k"), 10).unwrap();
    assert_eq!((hold.key.as_str(), hold.token.value()), ("k", 2));
    assert_eq!((hold.held_for, hold.lease_left), (millis(4_000), millis(26_000)));
    assert_eq!((hold.waiters, hold.oldest_wait), (2, Some(millis(1_500))));
    assert_eq!(hold.connection, Some(ConnectionId::new(77)));
    assert_eq!((waiters[0].waited, waiters[0].wait_left), (millis(1_500), Some(millis(98_500))));
    assert_eq!((waiters[1].waited, waiters[1].wait_left), (millis(500), None));
    assert_eq!((waiters[1].connection.value(), waiters[1].lease.secs()), (endless, 8));
    assert_eq!(scene.table.inspect(scene.now, key("k"), 1).unwrap().1, waiters[..1]);
    assert_eq!(scene.table.oldest_wait(scene.now), Some(millis(1_500)));
    assert_eq!(scene.table.inspect(scene.now, key("early"), 1).unwrap().0.connection, None);
    assert_eq!(scene.table.inspect(scene.now, key("free"), 1), None);

    // The release passes the key to the first waiter.
    assert!(scene.release(2, "k"));
    assert_eq!(
        scene.table.inspect(scene.now, key("k"), 1).unwrap().0.connection,
        Some(waiters[0].connection)
    );
    assert_eq!(scene.table.oldest_wait(scene.now), Some(millis(500)));
}

#[test]
fn a_walk_finds_each_lasting_hold_once_in_bounded_steps() {
    let mut scene = Scene::new();
    let tokens: Vec<u64> = (0..5000).map(|at| scene.take(30, &alloc::format!("{}/{at}", at % 2))).collect();
    let (all, calls) = listed(&scene, "");
    assert_eq!(all.iter().map(|hold| hold.token.value()).collect::<Vec<_>>(), tokens);
    assert_eq!(calls, 5);
    let (odd, _) = listed(&scene, "1/");
    assert!(odd.len() == 2500 && odd.iter().all(|hold| hold.key.as_str().starts_with("1/")));

    // The listing skips empty chunks and omits expired holds.
    for (at, &token) in tokens.iter().enumerate().take(4096).skip(1024) {
        scene.release(token, &alloc::format!("{}/{at}", at % 2));
    }
    assert_eq!(listed(&scene, "").1, 2);
    scene.sleep(millis(30_000));
    assert_eq!(listed(&scene, "").0, [], "they are over, though nobody has noticed");
    assert_eq!(scene.table.list(scene.now, u32::MAX - 1, b"", &mut Vec::new()), None, "a place that is gone");
}

#[test]
fn a_hold_is_broken_by_its_token_alone_and_the_next_one_has_a_higher_token() {
    let mut scene = Scene::new();
    let seen = scene.take(30, "k");
    let waiter = scene.queue(10, 30, "k");
    assert!(!scene.table.break_hold(scene.now, key("other"), token(seen)));
    assert!(scene.table.break_hold(scene.now, key("k"), token(seen)));
    let next = scene.granted(waiter);
    assert!(next > seen);
    assert!(!scene.table.break_hold(scene.now, key("k"), token(seen)), "the newer hold is not hit");
    assert!(!scene.release(seen, "k"), "who held it learns of it");
    assert_eq!(scene.keys(), 1);

    assert!(scene.table.break_hold(scene.now, key("k"), token(next)));
    assert_eq!(scene.keys(), 0);
    assert_eq!((scene.table.statistics().broken, scene.table.statistics().holds.count()), (2, 2));

    let last = scene.take(1, "k");
    scene.sleep(millis(1_000));
    assert!(!scene.table.break_hold(scene.now, key("k"), token(last)), "it was over before");
    assert_eq!((scene.table.statistics().broken, scene.table.statistics().expired), (2, 1));
}
