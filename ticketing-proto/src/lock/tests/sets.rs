//! Key sets.

use super::*;
use crate::lock::{Backend as _, HoldView, LockAdmin as _};
use alloc::string::String;
use alloc::{format, vec};

#[test]
fn a_set_waits_for_all_its_keys_and_they_are_kept_for_it() {
    let mut fixture = Fixture::new();
    let held = fixture.take(30, "b");
    assert_eq!(fixture.acquire_set(1, 0, 30, &["a", "b"]), Reply::TimedOut);
    assert_eq!(fixture.acquire_set(1, 9, 30, &["a", "b", "c"]), Reply::Queued);
    let set = fixture.owners;
    assert_eq!(fixture.acquire(0, 5, "a"), Reply::TimedOut, "the key is kept for the set");
    let behind = [fixture.queue(9, 5, "a"), fixture.queue(9, 5, "c")];
    assert_eq!((fixture.keys(), fixture.waiters()), (3, 3));
    assert_eq!(["a", "b", "d"].map(|name| fixture.table.kept_for(key(name))), [2, 0, 0]);
    assert!(fixture.release(held, "b"));
    let token = fixture.granted(set);
    assert_eq!(fixture.release_set(token, &["a", "b"]), Outcome::OtherKeys);
    assert!(!fixture.release(token, "a"));
    assert_eq!(fixture.answers(), [], "a partial release has no effect");
    assert_eq!(fixture.release_set(token, &["a", "b", "c"]), Outcome::Released);
    let granted: Vec<u64> = fixture.answers().iter().map(|(owner, _)| *owner).collect();
    assert_eq!(granted, behind);
}

/// Each free key of the first set has another set of 16 keys queued behind it.
#[test]
fn a_timed_out_set_unblocks_all_its_keys() {
    let mut fixture = Fixture::new();
    let names: Vec<String> = (b'a'..).take(16).map(|letter| String::from(letter as char)).collect();
    let blocked: Vec<&str> = names.iter().map(|name| &name[..]).collect();
    fixture.take(250, "a");
    assert_eq!(fixture.acquire_set(1, 1, 30, &blocked), Reply::Queued);
    for name in &names[1..] {
        let others: Vec<String> = (0..15).map(|number| format!("{name}{number:02}")).collect();
        let set: Vec<&str> = [&name[..]].into_iter().chain(others.iter().map(|other| &other[..])).collect();
        assert_eq!(fixture.acquire_set(2, 200, 30, &set), Reply::Queued);
    }
    fixture.pass(millis(1000));
    let answers = fixture.answers();
    assert_eq!((answers.len(), answers[0]), (16, (2, Reply::TimedOut)));
    assert!(answers[1..].iter().all(|(_, reply)| matches!(reply, Reply::Granted(_))));
    assert_eq!(fixture.keys(), 1 + 15 * 16);
}

#[test]
fn a_disconnect_unblocks_other_connections_in_bounded_steps() {
    let mut fixture = Fixture::new();
    fixture.take(250, "blocked");
    for number in 0..3000 {
        let name = format!("k{number}");
        assert_eq!(fixture.acquire_set(1, 200, 30, &["blocked", &name]), Reply::Queued);
        // The next waiter belongs to the closing connection and must not be granted.
        assert_eq!(fixture.acquire_from(1, 200, 30, &name), Reply::Queued);
        assert_eq!(fixture.acquire_from(2, 200, 30, &name), Reply::Queued);
    }
    assert_eq!(fixture.disconnect(1), 6000);
    let mut left = 3000;
    while left > 0 {
        assert_eq!(fixture.table.poll_timeout(), Some(fixture.now));
        fixture.table.handle_deadlines(fixture.now);
        let granted = fixture.answers();
        assert!(granted.iter().all(|(_, reply)| matches!(reply, Reply::Granted(_))));
        assert!((1..=1024).contains(&granted.len()), "{} at once", granted.len());
        left -= granted.len();
    }
}

#[test]
fn an_operator_sees_each_key_with_its_token_and_breaks_the_whole_hold() {
    let mut fixture = Fixture::new();
    fixture.table.remember_holders();
    let Reply::Granted(token) = fixture.acquire_set(7, 0, 30, &["a", "b"]) else { panic!("they are free") };
    let mut seen = Vec::new();
    assert_eq!(fixture.table.list(fixture.now, 0, b"", &mut seen), None);
    let shown = |hold: &HoldView| {
        assert_eq!((hold.token, hold.connection), (token, Some(ConnectionId::new(7))));
        (hold.key.clone(), hold.others.clone())
    };
    let [a, b] = ["a", "b"].map(|name| key(name).to_key());
    assert_eq!(seen.iter().map(shown).collect::<Vec<_>>(), [(a.clone(), vec![b.clone()]), (b, vec![a])]);
    assert!(fixture.table.break_hold(fixture.now, key("b"), token));
    assert_eq!((fixture.keys(), fixture.table.statistics().broken), (0, 1));
}
