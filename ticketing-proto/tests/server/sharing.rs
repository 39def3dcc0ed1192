//! Limits and slots (`SH`). Each test that names a report reproduces a failure of another lock service.

use std::time::Duration;

use ticketing_proto::key::KeyRef;
use ticketing_proto::limits::{Lease, Limits};
use ticketing_proto::lock::{Backend, LockAdmin as _};
use ticketing_test_support::messages::*;

use crate::server::rig::{self as base, Id, Rig, millis, secs};

pub(crate) const SHARED: u16 = u16::MAX;

impl<L: Backend> Rig<L> {
    pub(crate) fn login_sharing(&mut self) -> Id {
        let id = self.connect();
        let selection = [self.response(id).trim_ascii_end(), b" AF\n"].concat();
        self.send(id, &selection);
        id
    }

    /// Advances the clock while `id` pings, so that its waiters stay. Returns its other replies.
    fn wait(&mut self, id: Id, span: Duration) -> String {
        let (end, mut others) = (self.now + span, Vec::new());
        while self.now < end {
            self.send(id, &ping(u64::MAX));
            self.advance(end.saturating_since(self.now).min(secs(1)));
            others.extend(replies(&self.take(id)).into_iter().filter(|reply| !reply.starts_with("pong")));
        }
        others.join("; ")
    }
}

/// Encodes an acquire of `k` whose frame id and request id are both `id`.
pub(crate) fn share(id: u64, limit: u16, lease: u64) -> Vec<u8> {
    acquire_limited(id, id, "k", limit, |copy| copy.lease = Lease::new(secs(lease)).unwrap())
}

fn start() -> (Rig, Id) {
    let mut rig = Rig::new().extended();
    let a = rig.login_sharing();
    (rig, a)
}

/// redisson/redisson#2045
#[test]
fn dead_holders_return_their_slots_after_one_lease() {
    let (mut rig, a) = start();
    let dead = rig.login_sharing();
    rig.call(dead, &[share(1, 2, 2), share(2, 2, 2)].concat());
    rig.reset(dead);
    assert_eq!(rig.call(a, &[share(3, 2, 9), share(4, 2, 9)].concat()), "queued id=3; queued id=4");
    assert_eq!(rig.wait(a, millis(1999)), "");
    assert_eq!(
        rig.wait(a, millis(1)),
        "acquired id=3 token=3 queued_ms=2000; acquired_slot id=4 token=4 queued_ms=2000 slot=1"
    );
    rig.expect_no_leaks();
}

/// redisson/redisson#2144
#[test]
fn a_writer_waits_for_the_longest_read_lease() {
    let (mut rig, a) = start();
    rig.call(a, &[share(1, SHARED, 5), share(2, SHARED, 1), share(3, 1, 9)].concat());
    assert_eq!(rig.wait(a, secs(5)), "acquired id=3 token=3 queued_ms=5000");
}

/// redisson/redisson#1542
#[test]
fn the_readers_behind_a_writer_enter_together() {
    let (mut rig, a) = start();
    let queue =
        [share(1, 1, 9), share(2, SHARED, 9), share(3, SHARED, 9), share(4, SHARED, 9), share(5, 1, 9)];
    rig.call(a, &[&queue.concat()[..], &share(6, SHARED, 9)].concat());
    assert_eq!(
        rig.call(a, &release(7, 1, "k")),
        "released id=7; acquired id=2 token=2 queued_ms=0; acquired_slot id=3 token=3 queued_ms=0 slot=1; \
         acquired_slot id=4 token=4 queued_ms=0 slot=2"
    );
}

/// etcd-io/etcd#16221
#[test]
fn a_departing_middle_waiter_causes_no_second_grant() {
    let (mut rig, a) = start();
    let middle = rig.login_sharing();
    rig.call(a, &share(1, 1, 9));
    rig.call(middle, &share(2, 1, 9));
    rig.call(a, &[share(3, 1, 9), share(4, SHARED, 9)].concat());
    rig.reset(middle);
    assert_eq!(rig.call(a, &ping(5)), "pong id=5");
    assert_eq!(rig.call(a, &release(6, 1, "k")), "released id=6; acquired id=3 token=2 queued_ms=0");
}

/// madelson/DistributedLock#78
#[test]
fn the_strictest_limit_applies_until_its_holder_leaves() {
    let (mut rig, a) = start();
    rig.call(a, &[share(1, 5, 9), share(2, 2, 9)].concat());
    assert_eq!(rig.call(a, &[share(3, 5, 9), share(4, 5, 9)].concat()), "queued id=3; queued id=4");
    assert_eq!(rig.call(a, &release(5, 1, "k")), "released id=5; acquired id=3 token=3 queued_ms=0");
    assert_eq!(rig.call(a, &share(6, 5, 9)), "queued id=6");
    assert_eq!(
        rig.call(a, &release(7, 2, "k")),
        "released id=7; acquired_slot id=4 token=4 queued_ms=0 slot=1; acquired_slot id=6 token=5 queued_ms=0 slot=2"
    );
}

/// argoproj/argo-workflows#12039
#[test]
fn no_slot_stays_idle_after_the_head_of_the_queue_leaves() {
    let departures: [fn(&mut Rig, Id); 4] = [
        |rig, writer| rig.reset(writer),
        |rig, writer| rig.send(writer, &cancel(9, 2)),
        |rig, writer| rig.send(writer, &withdraw(9, 2, 2, 0)),
        |rig, _| rig.advance(secs(1)),
    ];
    for depart in departures {
        let (mut rig, a) = start();
        let writer = rig.login_sharing();
        rig.call(a, &share(1, 3, 9));
        rig.call(writer, &acquire_with(2, 2, "k", |copy| copy.wait = 1));
        assert_eq!(rig.call(a, &share(3, 3, 9)), "queued id=3");
        depart(&mut rig, writer);
        rig.advance(Duration::ZERO);
        assert!(rig.replies(a).starts_with("acquired_slot id=3 token=2"));
    }
}

#[test]
fn a_base_client_queues_with_shared_holders_and_is_not_overtaken() {
    let (mut rig, a) = start();
    let b = rig.login();
    rig.call(a, &share(1, SHARED, 9));
    rig.send(b, &base::acquire(5, 9, 7, "k"));
    assert_eq!(
        rig.call(a, &acquire_limited(2, 2, "k", SHARED, |copy| copy.wait = 0)),
        "blocked id=2 key=6b holds=1 waiters=1 reserved=0 holder=1/0/65535/0/0/"
    );
    rig.call(a, &release(3, 1, "k"));
    assert_eq!(rig.take(b), base::acquired(2, 7, "k"));
}

#[test]
fn each_hold_counts_against_the_key_limit() {
    let mut rig = Rig::with_limits(Limits { keys: 10, ..Limits::default() }).extended();
    let a = rig.login_sharing();
    let replies = rig.call(a, &Vec::from_iter((1..=12).flat_map(|id| share(id, SHARED, 9))));
    assert_eq!((replies.matches("acquired").count(), replies.matches("busy").count()), (9, 3));
    rig.expect_no_leaks();
}

#[test]
fn a_release_grants_a_long_run_of_readers_in_steps() {
    let (mut rig, a) = start();
    rig.call(a, &Vec::from_iter((1..=3000).flat_map(|id| share(id, if id == 1 { 1 } else { SHARED }, 9))));
    let first = rig.server.change(base::START, |hub| {
        hub.with(base::START, |table| {
            let key = KeyRef::new(b"k").unwrap();
            assert!(table.break_hold(base::START, key, base::token(1)));
            table.usage().keys.used
        })
    });
    assert!((1..100).contains(&first), "{first}");
    rig.advance(Duration::ZERO);
    assert_eq!(rig.replies(a).matches("acquired").count(), 2999);
    rig.expect_no_leaks();
}
