//! Work per call is bounded, and deferred work does not change results.

use super::*;
use crate::lock::Backend as _;
use alloc::format;
use alloc::string::String;

fn name(number: u64) -> String {
    format!("k{number}")
}

#[test]
fn a_timeout_ends_a_bounded_number_of_holds_at_a_time() {
    let mut fixture = Fixture::new();
    for number in 0..3000 {
        fixture.take(1, &name(number));
    }
    fixture.sleep(millis(5000));
    fixture.table.handle_deadlines(fixture.now);
    assert_eq!(fixture.keys(), 3000 - 1024);
    for left in [3000 - 2 * 1024, 0] {
        fixture.table.handle_timeout(fixture.now);
        assert_eq!(fixture.keys(), left);
    }
    assert!(fixture.table.poll_timeout().is_some_and(|timeout| timeout <= fixture.now), "reclamation is due");
    fixture.pass(millis(10_000));
    assert_eq!(fixture.table.poll_timeout(), None);
}

#[test]
fn a_timeout_answers_a_bounded_number_of_waiters_at_a_time() {
    let mut fixture = Fixture::new();
    fixture.take(250, "k");
    for _ in 0..3000 {
        fixture.queue(1, 5, "k");
    }
    fixture.sleep(millis(1000));
    for count in [1024, 1024, 952] {
        assert!(fixture.table.poll_timeout().is_some_and(|timeout| timeout <= fixture.now));
        fixture.table.handle_timeout(fixture.now);
        assert_eq!(fixture.answers().len(), count);
    }
    assert!(fixture.table.poll_timeout().is_some_and(|timeout| timeout > fixture.now));
}

#[test]
fn without_tokens_waiters_are_refused_in_bounded_batches() {
    let mut fixture = Fixture::with(Limits::default(), 1, 2);
    fixture.take(250, "k");
    for _ in 0..3000 {
        fixture.queue(200, 5, "k");
    }
    fixture.take(250, "other");
    for count in [1024, 1024, 952] {
        assert_eq!(fixture.table.poll_timeout(), Some(fixture.now), "the next batch is due immediately");
        fixture.table.handle_timeout(fixture.now);
        let answers = fixture.answers();
        assert!(answers.iter().all(|(_, reply)| *reply == Reply::Busy));
        assert_eq!(answers.len(), count);
    }
    assert!(fixture.table.poll_timeout().is_some_and(|timeout| timeout > fixture.now));
}

#[test]
fn a_request_processes_its_own_key_despite_a_backlog() {
    let mut fixture = Fixture::new();
    for number in 0..3000 {
        fixture.take(1, &name(number));
    }
    let held = fixture.take(3, "k");
    let early = fixture.queue(2, 5, "k");
    let next = fixture.queue(200, 5, "k");
    let free = fixture.take(3, "free");
    fixture.sleep(millis(4000));
    fixture.table.handle_deadlines(fixture.now);
    assert!(fixture.keys() > 1900, "most expiries are pending");
    assert!(!fixture.release(held, "k"));
    let expected = [(early, Reply::TimedOut), (next, Reply::Granted(token(3003)))];
    assert_eq!(fixture.answers(), expected);
    assert_eq!(fixture.acquire(0, 5, "k"), Reply::TimedOut);
    assert!(!fixture.release(free, "free"));
    assert_eq!(fixture.take(5, "free"), 3004);
    assert!(fixture.release(3003, "k"));
}

#[test]
fn a_backlog_of_expiries_causes_no_rejection() {
    let mut fixture = Fixture::with_limits(Limits { keys: 4000, ..Limits::default() });
    for number in 0..3600 {
        fixture.take(1, &name(number));
    }
    assert_eq!(fixture.acquire(0, 1, "new"), Reply::Busy);
    fixture.sleep(millis(1000));
    fixture.take(1, "new");
    assert!(!fixture.table.usage().keys.is_closed);
}

#[test]
fn ended_holds_are_granted_again_before_and_after_they_are_reclaimed() {
    let mut fixture = Fixture::new();
    for number in 0..3000 {
        fixture.take(1, &name(number));
    }
    fixture.sleep(millis(1000));
    (0..3).for_each(|_| fixture.table.handle_deadlines(fixture.now));
    assert_eq!(fixture.keys(), 0);
    assert_eq!(
        fixture.table.poll_timeout(),
        Some(fixture.now),
        "many idle entries are reclaimed before the sweep"
    );
    for number in 0..1000 {
        fixture.take(250, &name(3 * number));
    }
    fixture.pass(millis(10_000));
    assert_eq!(fixture.keys(), 1000);
    for number in 0..1000 {
        assert_eq!(fixture.acquire(0, 5, &name(3 * number)), Reply::TimedOut);
        fixture.take(5, &name(3 * number + 1));
    }
}

#[test]
fn promotion_cost_is_independent_of_queue_length() {
    fn least(waiters: u64) -> Duration {
        let limits = Limits { waiters: 1_000_000, waiters_per_key: 1_000_000, ..Limits::default() };
        let mut fixture = Fixture::with_limits(Limits { acquires: 1_000_000, ..limits });
        let mut held = fixture.take(250, "k");
        for number in 0..waiters {
            assert_eq!(fixture.acquire_from(number % 50, 255, 250, "k"), Reply::Queued);
        }
        let slices = (0..20).map(|_| {
            let start = std::time::Instant::now();
            for _ in 0..50 {
                assert!(fixture.release(held, "k"));
                held = match fixture.table.poll_answer().map(|answer| Reply::of(answer.outcome)) {
                    Some(Reply::Granted(token)) => token.value(),
                    other => panic!("someone waits: {other:?}"),
                };
            }
            start.elapsed()
        });
        slices.min().expect("there are slices")
    }
    // A scan would take a hundred times as long.
    let (few, many) = (least(1000), least(100_000));
    assert!(many < few * 10, "{few:?} with 1000 waiters, {many:?} with 100 000");
}
