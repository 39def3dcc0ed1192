//! Key sets.

use super::*;
use crate::lock::{HoldView, Oversight as _};
use alloc::string::String;
use alloc::{format, vec};

#[test]
fn a_set_waits_for_all_its_keys_and_they_are_kept_for_it() {
    let mut scene = Scene::new();
    let held = scene.take(30, "b");
    assert_eq!(scene.ask_set(1, 0, 30, &["a", "b"]), Reply::TimedOut);
    assert_eq!(scene.ask_set(1, 9, 30, &["a", "b", "c"]), Reply::Queued);
    let set = scene.owners;
    assert_eq!(scene.ask(0, 5, "a"), Reply::TimedOut, "it is free, and kept");
    let behind = [scene.queue(9, 5, "a"), scene.queue(9, 5, "c")];
    assert_eq!((scene.keys(), scene.waiters()), (3, 3));
    assert_eq!(["a", "b", "d"].map(|name| scene.table.kept_for(key(name))), [2, 0, 0]);
    assert!(scene.release(held, "b"));
    let token = scene.granted(set);
    assert_eq!(scene.release_set(token, &["a", "b"]), Outcome::OtherKeys);
    assert!(!scene.release(token, "a"));
    assert_eq!(scene.answers(), [], "nothing is given back in parts");
    assert_eq!(scene.release_set(token, &["a", "b", "c"]), Outcome::Released);
    let granted: Vec<u64> = scene.answers().iter().map(|(owner, _)| *owner).collect();
    assert_eq!(granted, behind);
}

/// Each free key of the first set has another set of 16 keys queued behind it.
#[test]
fn a_wait_that_ends_frees_the_way_for_all_who_stood_behind_it() {
    let mut scene = Scene::new();
    let names: Vec<String> = (b'a'..).take(16).map(|letter| String::from(letter as char)).collect();
    let blocked: Vec<&str> = names.iter().map(|name| &name[..]).collect();
    scene.take(250, "a");
    assert_eq!(scene.ask_set(1, 1, 30, &blocked), Reply::Queued);
    for name in &names[1..] {
        let others: Vec<String> = (0..15).map(|number| format!("{name}{number:02}")).collect();
        let set: Vec<&str> = [&name[..]].into_iter().chain(others.iter().map(|other| &other[..])).collect();
        assert_eq!(scene.ask_set(2, 200, 30, &set), Reply::Queued);
    }
    scene.pass(millis(1000));
    let answers = scene.answers();
    assert_eq!((answers.len(), answers[0]), (16, (2, Reply::TimedOut)));
    assert!(answers[1..].iter().all(|(_, reply)| matches!(reply, Reply::Granted(_))));
    assert_eq!(scene.keys(), 1 + 15 * 16);
}

#[test]
fn who_leaves_with_its_connection_makes_way_in_bounded_steps_and_not_for_itself() {
    let mut scene = Scene::new();
    scene.take(250, "blocked");
    for number in 0..3000 {
        let name = format!("k{number}");
        assert_eq!(scene.ask_set(1, 200, 30, &["blocked", &name]), Reply::Queued);
        // The next waiter belongs to the closing connection and must not be granted.
        assert_eq!(scene.ask_from(1, 200, 30, &name), Reply::Queued);
        assert_eq!(scene.ask_from(2, 200, 30, &name), Reply::Queued);
    }
    assert_eq!(scene.disconnect(1), 6000);
    let mut left = 3000;
    while left > 0 {
        assert_eq!(scene.table.poll_timeout(), Some(scene.now));
        scene.table.handle_deadlines(scene.now);
        let granted = scene.answers();
        assert!(granted.iter().all(|(_, reply)| matches!(reply, Reply::Granted(_))));
        assert!((1..=1024).contains(&granted.len()), "{} at once", granted.len());
        left -= granted.len();
    }
}

#[test]
fn an_operator_sees_each_key_with_its_token_and_breaks_the_whole_hold() {
    let mut scene = Scene::new();
    scene.table.remember_holders();
    let Reply::Granted(token) = scene.ask_set(7, 0, 30, &["a", "b"]) else { panic!("they are free") };
    let mut seen = Vec::new();
    assert_eq!(scene.table.list(scene.now, 0, b"", &mut seen), None);
    let shown = |hold: &HoldView| {
        assert_eq!((hold.token, hold.connection), (token, Some(ConnectionId::new(7))));
        (hold.key.clone(), hold.others.clone())
    };
    let [a, b] = ["a", "b"].map(|name| key(name).to_key());
    assert_eq!(seen.iter().map(shown).collect::<Vec<_>>(), [(a.clone(), vec![b.clone()]), (b, vec![a])]);
    assert!(scene.table.break_hold(scene.now, key("b"), token));
    assert_eq!((scene.keys(), scene.table.statistics().broken), (0, 1));
}
