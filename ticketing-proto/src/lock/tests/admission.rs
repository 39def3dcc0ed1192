//! The limits on keys, waiters and acquires, and on the length of a queue.

use super::*;
use crate::lock::Backend as _;
use alloc::format;
use alloc::string::String;

fn limits(keys: u32, waiters: u32) -> Limits {
    Limits { keys, waiters, ..Limits::default() }
}

fn name(number: u64) -> String {
    format!("k{number}")
}

impl Fixture {
    fn take_many(&mut self, count: u64, lease: u16) -> Vec<(u64, String)> {
        (0..count)
            .map(|_| {
                let name = name(self.owners);
                (self.take(lease, &name), name)
            })
            .collect()
    }
}

#[test]
fn key_admission_stops_at_90_and_resumes_at_74() {
    let mut fixture = Fixture::with_limits(limits(100, 100));
    let mut held = fixture.take_many(90, 250);
    assert!(fixture.table.usage().keys.is_closed, "the 90th is granted and closes it");
    assert_eq!(fixture.acquire(5, 5, "new"), Reply::Busy);
    while fixture.keys() > 80 {
        let (token, name) = held.pop().unwrap();
        assert!(fixture.release(token, &name), "a release is never refused");
    }
    for _ in 0..60 {
        fixture.pass(millis(1000));
        assert_eq!(fixture.acquire(0, 5, "new"), Reply::Busy);
    }
    while fixture.keys() > 75 {
        let (token, name) = held.pop().unwrap();
        assert!(fixture.release(token, &name));
    }
    assert_eq!(fixture.acquire(0, 5, "new"), Reply::Busy);
    let (token, name) = held.pop().unwrap();
    assert!(fixture.release(token, &name));
    assert!(!fixture.table.usage().keys.is_closed, "it opens without a new request");
    fixture.take(5, "new");

    // Fill the table again and let all leases expire.
    while !fixture.table.usage().keys.is_closed {
        fixture.take_many(1, 250);
    }
    fixture.sleep(Duration::from_secs(250));
    fixture.take(5, "newer");
    assert_eq!(fixture.keys(), 75, "only the necessary holds were expired");
}

#[test]
fn key_admission_resumes_when_leases_expire() {
    let mut fixture = Fixture::with_limits(limits(100, 100));
    fixture.take_many(16, 3);
    fixture.take_many(74, 250);
    fixture.pass(millis(3000) - Duration::from_nanos(1));
    assert!(fixture.table.usage().keys.is_closed);
    fixture.pass(Duration::from_nanos(1));
    assert!(!fixture.table.usage().keys.is_closed);
}

#[test]
fn the_key_limit_rejects_only_new_keys() {
    let mut fixture = Fixture::with_limits(limits(100, 100));
    let held = fixture.take_many(90, 5);
    let waiters: Vec<u64> = held[..20].iter().map(|(_, name)| fixture.queue(255, 5, name)).collect();
    assert_eq!(fixture.acquire(0, 5, "new"), Reply::Busy);
    assert_eq!(fixture.acquire(0, 5, &held[30].1), Reply::TimedOut);
    let queued = fixture.queue(5, 5, &held[30].1);
    assert!(fixture.release(held[40].0, &held[40].1));
    assert_eq!(fixture.acquire(0, 5, "new"), Reply::Busy);
    fixture.disconnect(queued);
    waiters.into_iter().for_each(|waiter| assert_eq!(fixture.disconnect(waiter), 1));
    fixture.sleep(millis(5000));
    fixture.take(5, "new");
}

#[test]
fn overdue_holds_do_not_stop_admission() {
    let mut fixture = Fixture::with_limits(limits(100, 100));
    fixture.take_many(9, 1);
    fixture.take_many(80, 250);
    fixture.sleep(millis(1000));
    // 80 holds are live. Counting the overdue ones would close the gate, and 81 would not reopen it.
    for held in 81..=90 {
        fixture.take(250, &name(held + 1000));
        assert_eq!(fixture.table.usage().keys.is_closed, held == 90);
    }
    assert_eq!(fixture.acquire(0, 5, "new"), Reply::Busy);
}

#[test]
fn promotion_ignores_the_limits() {
    let mut fixture = Fixture::with_limits(limits(10, 10));
    let held = fixture.take_many(9, 250);
    let waiters: Vec<u64> = held.iter().map(|(_, name)| fixture.queue(255, 250, name)).collect();
    let usage = fixture.table.usage();
    assert!(usage.keys.is_closed && usage.waiters.is_closed);
    for ((token, name), waiter) in held.iter().zip(waiters) {
        assert!(fixture.release(*token, name));
        fixture.granted(waiter);
    }
    assert_eq!((fixture.keys(), fixture.waiters()), (9, 0));
}

#[test]
fn waiter_admission_stops_at_90_and_resumes_at_74() {
    let mut fixture = Fixture::with_limits(limits(1000, 100));
    fixture.take(250, "k");
    let waiters: Vec<u64> = (0..90).map(|_| fixture.queue(255, 5, "k")).collect();
    assert!(fixture.table.usage().waiters.is_closed, "the 90th waits and closes it");
    assert_eq!(fixture.acquire(5, 5, "k"), Reply::Busy);
    assert_eq!(fixture.acquire(0, 5, "k"), Reply::TimedOut, "a try-lock ignores the waiter limit");
    fixture.take(5, "free");
    for (number, waiter) in waiters.into_iter().take(16).enumerate() {
        assert_eq!(fixture.acquire(5, 5, "k"), Reply::Busy, "{} wait", 90 - number);
        fixture.disconnect(waiter);
    }
    fixture.queue(5, 5, "k");
}

#[test]
fn overdue_waiters_neither_fill_a_queue_nor_stop_admission() {
    let mut fixture = Fixture::with_limits(Limits { waiters_per_key: 3, ..limits(100, 100) });
    fixture.take(250, "k");
    // The overdue waiter is in the middle, so checking the head of the queue cannot find it.
    for wait in [100, 1, 100] {
        fixture.queue(wait, 5, "k");
    }
    assert_eq!(fixture.acquire(5, 5, "k"), Reply::Busy);
    fixture.sleep(millis(1000));
    fixture.queue(5, 5, "k");
    assert_eq!(fixture.acquire(5, 5, "k"), Reply::Busy);

    let mut fixture = Fixture::with_limits(limits(1000, 100));
    fixture.take(250, "k");
    for _ in 0..9 {
        fixture.queue(1, 5, "k");
    }
    for _ in 0..80 {
        fixture.queue(100, 5, "k");
    }
    fixture.sleep(millis(1000));
    for waiting in 81..=90 {
        fixture.queue(100, 5, "k");
        assert_eq!(fixture.table.usage().waiters.is_closed, waiting == 90);
    }
}

#[test]
fn acquires_are_in_flight_from_receipt_to_reply() {
    let mut fixture = Fixture::with_limits(Limits { acquires: 100, ..limits(1000, 1000) });
    fixture.take(250, "k");
    // An acquire is in flight whether it was granted, timed out, queued or refused by the server.
    for number in 1..90 {
        match number % 4 {
            0 => assert_eq!(fixture.acquire(0, 5, "k"), Reply::TimedOut),
            1 => assert!(fixture.take(5, &name(number)) > 0),
            2 => assert!(fixture.queue(255, 5, "k") > 0),
            _ => fixture.table.refuse(),
        }
    }
    let usage = fixture.table.usage().acquires;
    assert_eq!((usage.used, usage.is_closed), (90, true));
    // Rejected acquires are in flight too, until they are answered.
    for _ in 0..5 {
        assert_eq!(fixture.acquire(0, 5, "free"), Reply::Busy);
        assert_eq!(fixture.acquire(0, 5, "k"), Reply::Busy, "before the key is looked at");
    }
    assert_eq!(fixture.table.usage().acquires.used, 100);
    fixture.table.answered(25);
    assert_eq!(fixture.acquire(0, 5, "free"), Reply::Busy);
    fixture.table.answered(2);
    assert!(!fixture.table.usage().acquires.is_closed, "at 74");
    fixture.take(5, "free");
}

#[test]
fn waiters_are_in_flight_until_they_are_answered_or_gone() {
    let mut fixture = Fixture::new();
    let in_flight = |fixture: &Fixture| fixture.table.usage().acquires.used;
    let held = fixture.take(250, "k");
    fixture.table.answered(1);
    let granted = fixture.queue(255, 5, "k");
    fixture.queue(1, 5, "k");
    let gone = fixture.queue(255, 5, "k");
    assert_eq!(in_flight(&fixture), 3);
    fixture.pass(millis(1000));
    assert!(fixture.release(held, "k"));
    assert_eq!((fixture.answers().len(), in_flight(&fixture)), (2, 3), "decided, but not delivered");
    fixture.disconnect(granted);
    assert_eq!(in_flight(&fixture), 3, "a decided acquire stays in flight");
    fixture.disconnect(gone);
    assert_eq!(in_flight(&fixture), 2);
    fixture.table.answered(2);
    assert_eq!(in_flight(&fixture), 0);
}

#[test]
fn each_departure_from_a_full_queue_admits_one_waiter() {
    let mut fixture = Fixture::with_limits(Limits { waiters_per_key: 100, ..Limits::default() });
    let mut held = fixture.take(250, "k");
    let mut line: Vec<u64> = (0..98).map(|_| fixture.queue(255, 250, "k")).collect();
    let short = fixture.queue(1, 250, "k");
    line.push(fixture.queue(255, 250, "k"));
    let admit_one = |fixture: &mut Fixture, line: &mut Vec<u64>| {
        line.push(fixture.queue(255, 250, "k"));
        assert_eq!(fixture.acquire(255, 250, "k"), Reply::Busy);
        assert_eq!(fixture.waiters(), 100);
    };
    assert_eq!(fixture.acquire(255, 250, "k"), Reply::Busy, "the 101st");
    // A waiter times out.
    fixture.pass(millis(1000));
    assert_eq!(fixture.answers(), [(short, Reply::TimedOut)]);
    admit_one(&mut fixture, &mut line);
    // A waiter is granted.
    assert!(fixture.release(held, "k"));
    held = fixture.granted(line.remove(0));
    admit_one(&mut fixture, &mut line);
    // Waiters disconnect from the front, the middle and the back.
    for at in [0, 50, 99] {
        assert_eq!(fixture.disconnect(line.remove(at)), 1);
        admit_one(&mut fixture, &mut line);
    }
    let mut random = fastrand::Rng::with_seed(5);
    for _ in 0..100_000 {
        match random.u64(..4) {
            0 => {
                assert!(fixture.release(held, "k"));
                held = match line.is_empty() {
                    true => fixture.take(250, "k"),
                    false => fixture.granted(line.remove(0)),
                };
            }
            1 if !line.is_empty() => {
                let at = random.usize(..line.len());
                assert_eq!(fixture.disconnect(line.remove(at)), 1);
            }
            _ if line.len() < 100 => line.push(fixture.queue(255, 250, "k")),
            _ => assert_eq!(fixture.acquire(255, 250, "k"), Reply::Busy),
        }
        assert_eq!(fixture.waiters(), line.len() as u64);
        // Report all replies as delivered.
        let in_flight = fixture.table.usage().acquires.used - fixture.waiters();
        fixture.table.answered(in_flight as usize);
    }
    line.drain(..).for_each(|waiter| assert_eq!(fixture.disconnect(waiter), 1));
    assert!(fixture.release(held, "k"));
    let usage = fixture.table.usage();
    assert_eq!((usage.acquires.used, usage.keys.used, usage.waiters.used), (0, 0, 0));
    fixture.take(250, "k");
    for _ in 0..100 {
        fixture.queue(255, 250, "k");
    }
    assert_eq!(fixture.acquire(255, 250, "k"), Reply::Busy);
}

#[test]
fn a_limit_of_1_admits_one() {
    let mut fixture = Fixture::with_limits(Limits { acquires: 1, waiters_per_key: 1, ..limits(1, 1) });
    let held = fixture.take(250, "k");
    assert_eq!(fixture.acquire(5, 5, "k"), Reply::Busy, "the first one is not yet answered");
    fixture.table.answered(2);
    fixture.queue(255, 5, "k");
    fixture.table.refuse();
    fixture.table.answered(1);
    fixture.disconnect(fixture.owners);
    assert!(fixture.release(held, "k"));
    fixture.take(5, "other");
}
