//! Waits and leases end exactly at their deadlines.

use super::*;
use crate::lock::Backend as _;
use alloc::format;
use alloc::string::String;
use core::assert_matches;

const NANO: Duration = Duration::from_nanos(1);

#[test]
fn every_wait_ends_at_its_deadline() {
    for wait in 1..=u8::MAX {
        let mut fixture = Fixture::new();
        fixture.take(250, "k");
        fixture.sleep(Duration::from_secs(200));
        fixture.take(250, "h");
        let waiter = fixture.queue(wait, 5, "h");
        let end = Duration::from_secs(u64::from(wait)).min(Duration::from_secs(250));
        fixture.pass(end - NANO);
        assert_eq!(fixture.answers(), [], "{wait} s are not over");
        fixture.pass(NANO);
        let reply = fixture.answers();
        if wait < 250 {
            assert_eq!(reply, [(waiter, Reply::TimedOut)]);
        } else {
            assert_matches!(reply[..], [(_, Reply::Granted(_))], "the lease ends first");
        }
    }
}

#[test]
fn a_wait_of_0_is_answered_immediately() {
    let mut fixture = Fixture::new();
    fixture.take(5, "k");
    assert_eq!((fixture.acquire(0, 5, "k"), fixture.waiters()), (Reply::TimedOut, 0));
}

#[test]
fn every_lease_ends_at_its_deadline_and_no_earlier() {
    for lease in (1..=250).chain([251, 3600, 65_535]) {
        for with_waiter in [false, true] {
            let mut fixture = Fixture::new();
            let held = fixture.take(lease, "k");
            let waiter = with_waiter.then(|| fixture.queue_indefinitely(5, "k"));
            fixture.pass(Duration::from_secs(u64::from(lease)) - NANO);
            assert_eq!((fixture.acquire(0, 5, "k"), fixture.answers()), (Reply::TimedOut, Vec::new()));
            fixture.pass(NANO);
            match waiter {
                Some(waiter) => assert!(fixture.granted(waiter) > held),
                None => assert!(fixture.take(5, "k") > held),
            }
            assert!(!fixture.release(held, "k"));
        }
    }
}

#[test]
fn fractional_waits_time_out_and_unlimited_ones_do_not() {
    let tenths = [900, 1000, 25_400, 254_900, 65_534_900].map(millis);
    for wait in tenths.into_iter().chain([NANO, millis(1) + NANO]) {
        let mut fixture = Fixture::new();
        fixture.take(65_535, "k");
        let endless = fixture.queue_indefinitely(5, "k");
        assert_eq!(fixture.acquire_with(9, Some(wait), 5, "k"), Reply::Queued);
        let over = fixture.owners;
        fixture.sleep(wait - NANO);
        fixture.handle_timeouts();
        assert_eq!(fixture.answers(), [], "{wait:?} are not over");
        fixture.sleep(NANO);
        fixture.handle_timeouts();
        assert_eq!(fixture.answers(), [(over, Reply::TimedOut)]);
        fixture.pass(Duration::from_secs(65_535));
        fixture.granted(endless);
    }
}

#[test]
fn the_maximum_instant_does_not_panic() {
    let mut fixture = Fixture::new();
    fixture.now = Instant::from_origin(Duration::from_nanos(u64::MAX - 1_000_000_000));
    let held = fixture.take(250, "k");
    let waiter = fixture.queue(255, 250, "k");
    assert!(fixture.table.poll_timeout().is_some());
    fixture.handle_timeouts();
    assert_eq!(fixture.answers(), [], "neither is over");
    // Deadlines saturate at the maximum instant.
    fixture.now = Instant::from_origin(Duration::from_nanos(u64::MAX));
    fixture.handle_timeouts();
    assert!(fixture.granted(waiter) > held);
    assert_eq!((fixture.keys(), fixture.waiters()), (0, 0));
    fixture.take(1, "k");
    fixture.take(1, "k");
}

#[test]
fn backward_time_is_clamped() {
    let mut fixture = Fixture::new();
    fixture.take(5, "k");
    fixture.sleep(millis(4000));
    fixture.table.handle_deadlines(fixture.now);
    fixture.now = Instant::ORIGIN;
    assert_eq!(fixture.acquire(0, 5, "k"), Reply::TimedOut);
    fixture.take(1, "other");
    fixture.now = Instant::from_origin(millis(1_004_999));
    assert_eq!(fixture.acquire(0, 5, "other"), Reply::TimedOut, "its lease began at the latest time seen");
    fixture.now = Instant::from_origin(millis(1_005_000));
    fixture.take(5, "other");
    fixture.take(5, "k");
}

#[test]
fn cancelling_waits_does_not_move_other_timeouts() {
    let mut fixture = Fixture::new();
    let mut random = fastrand::Rng::with_seed(1);
    for number in 0..10 {
        fixture.take(250, &format!("k{number}"));
    }
    // Each waiter's owner and deadline, and whether it has disconnected.
    let mut waits: Vec<(u64, Instant, bool)> = Vec::new();
    for step in 0..300 {
        let name = format!("k{}", random.u64(..10));
        let wait = 1 + random.u8(..20);
        let owner = fixture.queue(wait, 5, &name);
        waits.push((owner, later(fixture.now, wait), false));
        if step % 3 == 0 {
            let at = random.usize(..waits.len());
            let (owner, end, has_left) = &mut waits[at];
            let leaves = !*has_left && *end > fixture.now;
            assert_eq!(fixture.disconnect(*owner), usize::from(leaves));
            *has_left |= leaves;
        }
        fixture.check_on_time(&waits, millis(random.u64(..300)));
    }
    fixture.check_on_time(&waits, millis(25_000));
    assert_eq!(fixture.waiters(), 0);
}

impl Fixture {
    /// Advances by `span`, one timer at a time, and checks that exactly the due waiters time out.
    fn check_on_time(&mut self, waits: &[(u64, Instant, bool)], span: Duration) {
        let (start, end) = (self.now, self.now + span);
        let mut came = Vec::new();
        while self.now < end {
            let next = self.table.poll_timeout().map_or(end, |timeout| timeout.min(end));
            self.pass(next.saturating_since(self.now));
            for (owner, reply) in self.answers() {
                assert_eq!(reply, Reply::TimedOut);
                came.push((owner, self.now));
            }
        }
        let due = waits.iter().filter(|(_, at, has_left)| !has_left && *at > start && *at <= end);
        let mut due: Vec<(u64, Instant)> = due.map(|&(owner, at, _)| (owner, at)).collect();
        came.sort_unstable();
        due.sort_unstable();
        assert_eq!(came, due);
    }
}

#[test]
fn the_next_expiry_is_on_time_after_a_release_at_the_deadline() {
    let mut fixture = Fixture::new();
    let mut random = fastrand::Rng::with_seed(2);
    let mut held = fixture.take(2, "k");
    for round in 0..100_000_u64 {
        let late = random.u64(..4_000_000);
        fixture.sleep(Duration::from_nanos(1_998_000_000 + late));
        if round % 2 == 0 {
            fixture.table.handle_timeout(fixture.now);
        }
        assert_eq!(fixture.release(held, "k"), late < 2_000_000, "a hold is valid before its deadline");
        assert!(!fixture.release(held, "k"));
        held = fixture.take(1, "k");
        fixture.sleep(millis(1000) - NANO);
        assert_eq!(fixture.acquire(0, 2, "k"), Reply::TimedOut);
        fixture.sleep(NANO);
        held = fixture.take(2, "k").max(held);
    }
}

#[test]
fn poll_timeout_tracks_the_earliest_timer() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.table.poll_timeout(), None);
    let start = fixture.now;
    fixture.take(250, "k");
    let far = fixture.queue(200, 5, "k");
    fixture.queue(1, 5, "k");
    assert_eq!(fixture.table.poll_timeout(), Some(later(start, 1)));
    fixture.disconnect(far + 1);
    // The sweep is due at 5 s.
    assert_eq!(fixture.table.poll_timeout(), Some(later(start, 5)));
    fixture.pass(millis(5000));
    fixture.disconnect(far);
    assert_eq!(
        fixture.table.poll_timeout(),
        Some(later(start, 10)),
        "without waiters, only the sweep is timed"
    );
    fixture.queue(1, 5, "k");
    assert_eq!(fixture.table.poll_timeout(), Some(later(start, 6)));
    fixture.pass(millis(300_000));
    assert_eq!(fixture.table.poll_timeout(), None, "an empty table needs no sweep");
}

#[test]
fn an_expiry_precedes_a_simultaneous_timeout() {
    for round in 0..1000 {
        let mut fixture = Fixture::new();
        let held = fixture.take(5, "k");
        let waiter = fixture.queue(5, 30, "k");
        fixture.sleep(millis(5000));
        match round % 4 {
            0 => fixture.handle_timeouts(),
            1 => fixture.table.handle_deadlines(fixture.now),
            2 => assert_eq!(fixture.acquire(0, 1, "k"), Reply::TimedOut),
            _ => assert!(!fixture.release(held, "k")),
        }
        assert!(fixture.granted(waiter) > held);
        fixture.handle_timeouts();
        assert_eq!(fixture.answers(), [], "one answer");
    }
}

#[test]
fn overdue_deadlines_are_processed_in_time_order() {
    let mut fixture = Fixture::new();
    fixture.take(5, "a");
    fixture.take(3, "b");
    let early = fixture.queue(2, 30, "a");
    let on_a = fixture.queue(9, 30, "a");
    let late = fixture.queue(6, 30, "a");
    let on_b = fixture.queue(4, 30, "b");
    fixture.sleep(millis(20_000));
    fixture.table.handle_deadlines(fixture.now);
    let expected = [
        (early, Reply::TimedOut),
        (on_b, Reply::Granted(token(3))),
        (on_a, Reply::Granted(token(4))),
        (late, Reply::TimedOut),
    ];
    assert_eq!(fixture.answers(), expected);
    // Both leases started when the deadlines were processed, not in the past.
    fixture.pass(Duration::from_secs(30) - NANO);
    assert!(!matches!(fixture.acquire(0, 1, "a"), Reply::Granted(_)));
    assert!(!matches!(fixture.acquire(0, 1, "b"), Reply::Granted(_)));
    fixture.pass(NANO);
    fixture.take(1, "a");
    fixture.take(1, "b");
}

#[test]
fn equal_deadlines_are_processed_in_arrival_order() {
    let mut fixture = Fixture::new();
    // All these leases and waits end at 6 s.
    fixture.take(6, "a");
    fixture.pass(millis(2000));
    fixture.take(4, "b");
    fixture.take(4, "c");
    let waiters: Vec<u64> = ["c", "b", "a"].map(|name| fixture.queue(4, 30, name)).into();
    fixture.pass(millis(1000));
    let last = fixture.queue(3, 30, "a");
    fixture.sleep(millis(3000));
    fixture.table.handle_deadlines(fixture.now);
    let expected = [
        (waiters[2], Reply::Granted(token(4))),
        (waiters[1], Reply::Granted(token(5))),
        (waiters[0], Reply::Granted(token(6))),
        (last, Reply::TimedOut),
    ];
    assert_eq!(fixture.answers(), expected);
}

#[test]
fn leases_expire_on_time_under_load() {
    let mut fixture = Fixture::new();
    // Each waiter's owner, and the time at which it must be granted.
    let mut due: Vec<(u64, Instant)> = Vec::new();
    let step = millis(1);
    let fast: Vec<String> = (0..8).map(|connection| format!("fast-{connection}")).collect();
    let mut granted = 0;
    for tick in 0..64_000_u64 {
        if tick % 6 == 0 && tick < 60_000 {
            let name = format!("slow-{tick}");
            fixture.take(3, &name);
            due.push((fixture.queue(200, 3, &name), later(fixture.now, 3)));
        }
        fixture.table.handle_deadlines(fixture.now);
        for name in &fast {
            let held = fixture.take(30, name);
            assert!(fixture.release(held, name));
        }
        fixture.table.answered(8);
        for (owner, reply) in fixture.answers() {
            assert_matches!(reply, Reply::Granted(_));
            let at = due.binary_search_by_key(&owner, |&(owner, _)| owner).expect("the owner is a waiter");
            assert!(due[at].1 <= fixture.now, "not early");
            assert!(fixture.now.saturating_since(due[at].1) <= step, "not late");
            granted += 1;
        }
        fixture.sleep(step);
    }
    assert_eq!((granted, due.len()), (10_000, 10_000), "none is forgotten");
}

#[test]
fn an_earlier_deadline_does_not_expire_the_next_hold() {
    for same_connection in [false, true] {
        let mut fixture = Fixture::new();
        let first = fixture.take(5, "k");
        fixture.pass(millis(1000));
        assert!(fixture.release(first, "k"));
        fixture.pass(millis(100));
        if same_connection {
            fixture.owners = 0;
        }
        let second = fixture.take(30, "k");
        fixture.pass(millis(4400));
        assert_eq!(fixture.acquire(0, 5, "k"), Reply::TimedOut);
        fixture.pass(millis(4500));
        assert!(fixture.release(second, "k"));
    }
}

#[test]
fn a_release_around_the_deadline_gets_one_answer_and_frees_no_successor() {
    let mut random = fastrand::Rng::with_seed(3);
    for round in 0..5000 {
        let mut fixture = Fixture::new();
        let held = fixture.take(2, "k");
        let waiter = (round % 2 == 0).then(|| fixture.queue(10, 5, "k"));
        fixture.sleep(millis(1997) + Duration::from_nanos(random.u64(..6_000_000)));
        let is_valid = fixture.now < Instant::from_origin(millis(1_002_000));
        if random.bool() {
            fixture.handle_timeouts();
        }
        assert_eq!(fixture.release(held, "k"), is_valid);
        assert!(!fixture.release(held, "k"));
        let next = match waiter {
            Some(waiter) => fixture.granted(waiter),
            None => fixture.take(5, "k"),
        };
        assert!(next > held);
        fixture.sleep(millis(4990));
        assert_eq!(fixture.acquire(0, 1, "k"), Reply::TimedOut);
        assert!(fixture.release(next, "k"));
    }
}

#[test]
fn after_a_timeout_there_is_no_grant() {
    let mut random = fastrand::Rng::with_seed(4);
    for _ in 0..5000 {
        let mut fixture = Fixture::new();
        let held = fixture.take(30, "k");
        let waiter = fixture.queue(1, 30, "k");
        fixture.sleep(millis(995) + Duration::from_nanos(random.u64(..10_000_000)));
        let is_over = fixture.now >= Instant::from_origin(millis(1_001_000));
        if random.bool() {
            fixture.handle_timeouts();
        }
        assert!(fixture.release(held, "k"));
        fixture.handle_timeouts();
        match fixture.answers()[..] {
            [(owner, Reply::TimedOut)] if is_over => {
                assert_eq!(owner, waiter);
                fixture.take(1, "k");
            }
            [(owner, Reply::Granted(_))] if !is_over => assert_eq!(owner, waiter),
            ref other => panic!("one answer, the right one: {other:?}"),
        }
    }
}

#[test]
fn a_timeout_precedes_a_simultaneous_release() {
    let mut fixture = Fixture::new();
    let held = fixture.take(30, "k");
    let over = fixture.queue(1, 30, "k");
    let next = fixture.queue(2, 30, "k");
    fixture.sleep(millis(1000));
    assert!(fixture.release(held, "k"));
    assert_eq!(fixture.answers(), [(over, Reply::TimedOut), (next, Reply::Granted(token(2)))]);
}
