//! Releases, and the order of grants.

use super::*;

#[test]
fn a_release_twice_frees_once() {
    let mut fixture = Fixture::new();
    let held = fixture.take(30, "k");
    let waiter = fixture.queue(5, 30, "k");
    assert!(fixture.release(held, "k"));
    assert!(!fixture.release(held, "k"));
    let granted = fixture.granted(waiter);
    assert_eq!(fixture.acquire(0, 5, "k"), Reply::TimedOut, "the waiter keeps it");
    assert!(fixture.release(granted, "k"));
}

#[test]
fn an_old_token_of_the_same_owner_frees_nothing() {
    let mut fixture = Fixture::new();
    let first = fixture.take(1, "k");
    fixture.sleep(millis(1000));
    fixture.owners = 0;
    let second = fixture.take(30, "k");
    assert!(!fixture.release(first, "k"));
    assert_eq!(fixture.acquire(0, 5, "k"), Reply::TimedOut);
    assert!(fixture.release(second, "k"));
}

#[test]
fn a_token_releases_only_its_own_key() {
    let mut fixture = Fixture::with(Limits::default(), 7, u64::MAX);
    let (a, b) = (fixture.take(30, "a"), fixture.take(30, "b"));
    for (wrong, name) in [(a, "b"), (b, "a"), (0, "a"), (u64::MAX, "a"), (b + 1, "b"), (a, "c")] {
        assert!(!fixture.release(wrong, name), "{wrong} does not hold {name}");
    }
    assert_eq!(fixture.keys(), 2);
    // Any connection that knows the token can release.
    assert!(fixture.release(a, "a") && fixture.release(b, "b"));
    assert_eq!(fixture.keys(), 0);
}

#[test]
fn the_next_waiter_is_granted_when_the_first_disconnects() {
    for rounds in 0..1000 {
        let mut fixture = Fixture::new();
        let held = fixture.take(30, "k");
        let waiters: Vec<u64> = (0..5).map(|_| fixture.queue(255, 2, "k")).collect();
        match rounds % 3 {
            // The first waiter disconnects before the release.
            0 => {
                assert_eq!(fixture.disconnect(waiters[0]), 1);
                assert!(fixture.release(held, "k"));
                fixture.granted(waiters[1]);
            }
            // It disconnects after the release, and its undelivered grant is released.
            1 => {
                assert!(fixture.release(held, "k"));
                let granted = fixture.granted(waiters[0]);
                assert_eq!(fixture.disconnect(waiters[0]), 0);
                assert!(fixture.release(granted, "k"));
                fixture.granted(waiters[1]);
            }
            // It disconnects after receiving the grant, which lasts for its lease.
            _ => {
                assert!(fixture.release(held, "k"));
                fixture.granted(waiters[0]);
                assert_eq!(fixture.disconnect(waiters[0]), 0);
                fixture.pass(millis(1999));
                assert_eq!(fixture.answers(), []);
                fixture.pass(millis(1));
                fixture.granted(waiters[1]);
            }
        }
        fixture.pass(Duration::from_secs(20));
        assert_eq!(
            (fixture.answers().len(), fixture.keys(), fixture.waiters()),
            (3, 0, 0),
            "the queue drains"
        );
    }
}

#[test]
fn leaving_the_middle_of_a_queue_keeps_its_order() {
    let mut fixture = Fixture::new();
    let mut held = fixture.take(30, "k");
    let waiters: Vec<u64> = (0..5).map(|_| fixture.queue(255, 30, "k")).collect();
    assert_eq!((fixture.disconnect(waiters[1]), fixture.disconnect(waiters[2])), (1, 1));
    assert_eq!(fixture.answers(), []);
    for waiter in [0, 3, 4] {
        assert!(fixture.release(held, "k"));
        held = fixture.granted(waiters[waiter]);
    }
    assert!(fixture.release(held, "k"));
    assert_eq!((fixture.answers(), fixture.keys(), fixture.waiters()), (Vec::new(), 0, 0));
}

#[test]
fn silent_waiters_keep_their_place_as_long_as_they_wait() {
    let mut fixture = Fixture::new();
    fixture.take(200, "k");
    let waiters: Vec<u64> = (0..3).map(|_| fixture.queue(255, 10, "k")).collect();
    fixture.pass(millis(199_999));
    assert_eq!(fixture.answers(), []);
    for waiter in waiters {
        fixture.pass(millis(1));
        fixture.granted(waiter);
        fixture.pass(millis(9_999));
        assert_eq!(fixture.answers(), []);
    }
}

#[test]
fn many_waiters_are_granted_in_arrival_order() {
    let mut fixture = Fixture::new();
    let mut held = fixture.take(30, "k");
    let herd = 5000;
    for number in 0..herd {
        assert_eq!(fixture.acquire_from(number % 50, 255, 30, "k"), Reply::Queued);
    }
    for owner in 2..2 + herd {
        assert!(fixture.release(held, "k"));
        held = fixture.granted(owner);
    }
    assert_eq!(fixture.waiters(), 0);
}

#[test]
fn the_same_owner_again_is_a_new_request() {
    for (other_connection, wait) in [(1, 5), (2, 5), (1, 0), (2, 0)] {
        let mut fixture = Fixture::new();
        let Reply::Granted(first) = fixture.acquire_from(1, 5, 30, "k") else { panic!("it is free") };
        fixture.owners = 0;
        let again = fixture.acquire_from(other_connection, wait, 30, "k");
        if wait == 0 {
            assert_eq!(again, Reply::TimedOut);
            continue;
        }
        assert_eq!((again, fixture.answers()), (Reply::Queued, Vec::new()));
        assert!(fixture.release(first.value(), "k"));
        assert!(fixture.granted(1) > first.value());
    }
}

#[test]
fn two_waiters_of_one_connection_owner_and_key_are_each_answered() {
    let mut fixture = Fixture::new();
    let held = fixture.take(30, "k");
    for _ in 0..2 {
        fixture.owners = 4;
        assert_eq!(fixture.acquire_from(1, 5, 30, "k"), Reply::Queued);
    }
    assert!(fixture.release(held, "k"));
    let first = fixture.granted(5);
    assert!(fixture.release(first, "k"));
    assert!(fixture.granted(5) > first);
}

#[test]
fn a_client_in_a_tight_loop_takes_turns_with_the_others() {
    let mut fixture = Fixture::new();
    let held = fixture.take(5, "k");
    let mut line: Vec<(u64, u64)> = Vec::new();
    for connection in [2, 3] {
        assert_eq!(fixture.acquire_from(connection, 5, 5, "k"), Reply::Queued);
        line.push((connection, fixture.owners));
    }
    let mut holder = (1, held);
    for _ in 0..1000 {
        let (connection, token) = holder;
        // The holder releases and immediately acquires again.
        assert!(fixture.release(token, "k"));
        assert_eq!(fixture.acquire_from(connection, 5, 5, "k"), Reply::Queued);
        line.push((connection, fixture.owners));
        let (next, owner) = line.remove(0);
        holder = (next, fixture.granted(owner));
        fixture.pass(millis(10));
    }
}

#[test]
fn a_disconnect_removes_only_its_own_waiters() {
    let mut fixture = Fixture::new();
    for name in ["a", "b", "c"] {
        fixture.take(30, name);
        for connection in [1, 2] {
            assert_eq!(fixture.acquire_from(connection, 255, 30, name), Reply::Queued);
        }
    }
    assert_eq!((fixture.disconnect(1), fixture.waiters()), (3, 3));
    assert_eq!((fixture.disconnect(1), fixture.disconnect(9)), (0, 0));
    fixture.pass(millis(30_000));
    let granted = fixture.answers().iter().filter(|(_, reply)| matches!(reply, Reply::Granted(_))).count();
    assert_eq!(granted, 3);
}
