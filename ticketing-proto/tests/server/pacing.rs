//! A leader postpones acquires while its commits are behind (`XO-3`).

use ticketing_proto::id::Position;
use ticketing_proto::limits::Limits;
use ticketing_proto::lock::{Leader, MAX_FINISHED};
use ticketing_proto::server::Role;
use ticketing_test_support::messages::*;

use crate::server::extended_leader::{lead, step_down};
use crate::server::rig::{self as base, Id, Rig, START, config, millis, secs};

/// The number of acquires that a leader with a floor of 4 executes without a commit.
const WINDOW: u64 = 16;

/// Starts a leader whose window is full. Request N holds the key `full-N` with token N.
fn congested() -> (Rig<Leader>, Id) {
    let config = config("", Limits::default());
    let mut leader = Leader::new(START, config.table());
    leader.pace_acquires(4);
    let mut rig = Rig::with_locks(config, leader).extended();
    rig.change(lead);
    let filler = rig.login_extended();
    for number in 1..=WINDOW {
        assert_eq!(rig.call(filler, &acquire(number, number, &format!("full-{number}"))), "");
    }
    let client = rig.login_extended();
    (rig, client)
}

fn commit_one(rig: &mut Rig<Leader>) {
    let now = rig.now;
    rig.change(|hub| {
        hub.with(now, |leader| {
            leader.take_entry().expect("an entry");
            leader.handle_committed(now);
        });
    });
}

fn in_flight(rig: &Rig<Leader>) -> u64 {
    rig.server.hub().usage().acquires.used
}

#[test]
fn a_renewal_overtakes_a_postponed_acquire() {
    let (mut rig, a) = congested();
    assert_eq!(rig.call(a, &[acquire(1, 100, "free"), renew(2, 1, 1, "full-1")].concat()), "");
    rig.advance(millis(100));
    commit_one(&mut rig);
    assert_eq!(rig.replies(a), "renewed id=2");
    commit_one(&mut rig);
    assert_eq!(rig.replies(a), "acquired id=1 token=18 queued_ms=100");
    assert_eq!(rig.server.hub().statistics().postponed, 1);
    assert_eq!(in_flight(&rig), 0);
}

#[test]
fn a_postponed_acquire_can_queue() {
    let (mut rig, a) = congested();
    assert_eq!(rig.call(a, &[acquire(1, 100, "full-1"), acquire(2, 101, "full-1")].concat()), "");
    commit_one(&mut rig);
    assert_eq!(rig.replies(a), "queued id=1; queued id=2");
    assert_eq!(in_flight(&rig), 2);
    assert_eq!(rig.call(a, &release(3, 1, "full-1")), "");
    commit_one(&mut rig);
    assert_eq!(rig.replies(a), "acquired id=1 token=17 queued_ms=0; released id=3");
    rig.reset(a);
    assert_eq!(in_flight(&rig), 0);
}

#[test]
fn connections_take_turns() {
    let (mut rig, flooder) = congested();
    for number in 100..200 {
        rig.call(flooder, &acquire(number, number, &format!("flood-{number}")));
    }
    let quiet = rig.login_extended();
    rig.call(quiet, &acquire(1, 200, "quiet"));
    commit_one(&mut rig);
    commit_one(&mut rig);
    assert_eq!(rig.replies(quiet), "acquired id=1 token=18 queued_ms=0");
}

#[test]
fn waiters_of_one_key_keep_their_arrival_order() {
    let (mut rig, first) = congested();
    let clients = [first, rig.login_extended(), rig.login_extended()];
    // The earliest waiter is behind another acquire, on the connection whose turn is last.
    rig.call(clients[2], &acquire(9, 99, "free"));
    for (request, &client) in (100..).zip(clients.iter().rev()) {
        rig.call(client, &acquire(1, request, "contended"));
    }
    commit_one(&mut rig);
    commit_one(&mut rig);
    assert_eq!(
        rig.replies(clients[2]),
        "acquired id=9 token=17 queued_ms=0; acquired id=1 token=18 queued_ms=0"
    );
    assert_eq!(rig.call(clients[2], &release(2, 18, "contended")), "");
    commit_one(&mut rig);
    assert_eq!(rig.replies(clients[1]), "queued id=1; acquired id=1 token=19 queued_ms=0");
    assert_eq!(rig.replies(clients[0]), "queued id=1");
}

#[test]
fn a_half_close_does_not_overtake_an_earlier_waiter() {
    let (mut rig, earlier) = congested();
    rig.call(earlier, &acquire(1, 100, "contended"));
    let later = rig.login();
    rig.send(later, &base::acquire(0, 9, 1, "contended"));
    rig.eof(later);
    commit_one(&mut rig);
    assert_eq!(rig.replies(earlier), "acquired id=1 token=17 queued_ms=0");
}

fn with_wait(id: u64, request: u64, key: &str, wait: u16, attempt: u16) -> Vec<u8> {
    acquire_with(id, request, key, |copy| {
        copy.wait = wait;
        copy.attempt = attempt;
    })
}

#[test]
fn an_acquire_is_busy_after_half_of_its_wait_unless_another_copy_may_hold_the_lock() {
    let (mut rig, a) = congested();
    rig.call(a, &[with_wait(1, 100, "free", 6, 0), with_wait(2, 101, "free", 6, u16::MAX)].concat());
    rig.advance(secs(3));
    commit_one(&mut rig);
    assert_eq!(rig.replies(a), "busy id=1; unknown id=2");
    assert_eq!(in_flight(&rig), 0);
}

#[test]
fn a_short_wait_may_be_postponed_for_as_long_as_an_immediate_attempt() {
    let (mut rig, a) = congested();
    rig.call(a, &[with_wait(1, 100, "a", 0, 0), with_wait(2, 101, "b", 1, 0)].concat());
    rig.advance(millis(1900));
    commit_one(&mut rig);
    commit_one(&mut rig);
    assert_eq!(
        rig.replies(a),
        "acquired id=1 token=17 queued_ms=1900; acquired id=2 token=18 queued_ms=1900"
    );
}

#[test]
fn a_withdrawn_or_cancelled_acquire_is_never_granted() {
    let (mut rig, a) = congested();
    rig.call(a, &[acquire(1, 100, "free"), acquire(2, 101, "free"), cancel(3, 101)].concat());
    assert_eq!(rig.call(a, &withdraw(4, 100, 1, 0)), "cancelled id=4 effect=1; timed_out id=1");
    commit_one(&mut rig);
    commit_one(&mut rig);
    assert_eq!(rig.replies(a), "cancelled id=3 effect=0; finished id=2");
    assert_eq!(in_flight(&rig), 0);
}

/// `XA-4`
#[test]
fn an_acquire_is_not_executed_once_its_end_may_be_forgotten() {
    let (mut rig, a) = congested();
    rig.call(a, &acquire(1, 100, "free"));
    let limit = Limits::default().acquires_per_connection;
    let other = rig.login_extended();
    for number in 1000..1000 + u64::from(limit) {
        rig.call(other, &acquire(number, number, "free"));
    }
    // Beyond the connection's limit, each acquire is refused immediately, which finishes its id.
    for number in 0..=MAX_FINISHED as u64 {
        assert_eq!(rig.call(other, &acquire(1, 10_000 + number, "free")), "busy id=1");
    }
    commit_one(&mut rig);
    assert_eq!(rig.replies(a), "unknown id=1");
}

#[test]
fn postponed_acquires_leave_like_waiters() {
    let (mut rig, a) = congested();
    let gone = rig.login_extended();
    rig.call(gone, &acquire(1, 101, "free"));
    rig.reset(gone);
    assert_eq!(in_flight(&rig), WINDOW);
    rig.call(a, &acquire(1, 100, "free"));
    rig.change(|hub| hub.set_role(START, Role::Moved { leader: "there:2".into() }));
    assert_eq!(rig.replies(a), "moved id=1 leader=there:2; leader_changed leader=there:2");
    rig.change(step_down);
    assert_eq!(in_flight(&rig), 0);
}

/// `OP-8`
#[test]
fn a_base_release_does_not_overtake_an_acquire_of_its_key() {
    let (mut rig, _) = congested();
    let a = rig.login();
    let acquires =
        [base::acquire(0, 9, 1, "full-2"), base::acquire(0, 9, 2, "full-1"), base::acquire(0, 9, 3, "free")];
    rig.send(a, &acquires.concat());
    assert_eq!(rig.take(a), []);
    rig.send(a, &base::release(1, "full-1"));
    assert_eq!(rig.take(a), [base::timed_out(1, "full-2"), base::timed_out(2, "full-1")].concat());
    commit_one(&mut rig);
    assert_eq!(rig.take(a), base::released(1, "full-1"));
    commit_one(&mut rig);
    assert_eq!(rig.take(a), base::acquired(17, 3, "free"));
    assert_eq!(in_flight(&rig), 0);
}

/// `XA-7`
#[test]
fn a_copy_that_resumes_a_request_is_not_postponed() {
    let (mut rig, a) = congested();
    let waiter = acquire_with(1, 100, "full-1", |copy| copy.position = Some(Position::new(0, 1)));
    assert_eq!(rig.call(a, &[waiter, resume(2, 2, "full-2")].concat()), "queued id=1");
    commit_one(&mut rig);
    assert_eq!(rig.replies(a), "acquired id=2 token=2 queued_ms=0");
}

/// `TR-10`
#[test]
fn a_half_close_does_not_drop_postponed_acquires() {
    let (mut rig, _) = congested();
    let a = rig.login();
    rig.send(a, &[base::acquire(0, 9, 1, "free"), base::acquire(9, 9, 2, "full-1")].concat());
    rig.eof(a);
    commit_one(&mut rig);
    assert_eq!(rig.take(a), base::acquired(17, 1, "free"));
    assert_eq!(in_flight(&rig), 0);
}
