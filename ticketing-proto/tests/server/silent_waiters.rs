//! Waiters whose client sends nothing (`XF-5`, `TR-11`).

use std::assert_matches;

use ticketing_proto::limits::Lease;
use ticketing_proto::server::Wire;
use ticketing_proto::wire::FromServer;
use ticketing_proto::wire::extended::{Decoder, Reply};
use ticketing_test_support::messages::*;

use crate::server::rig::{self as base, Id, Rig, millis, secs};

/// Starts a server on which a base client holds `k` with token 1.
fn start() -> (Rig, Id) {
    let mut rig = Rig::new().extended();
    let holder = rig.login();
    rig.send(holder, &base::acquire(0, 250, 1, "k"));
    rig.take(holder);
    (rig, holder)
}

fn waiter(request: u64, keys: &str, wait: u16, lease: u8) -> Vec<u8> {
    acquire_with(request, request, keys, |it| (it.wait, it.lease) = (wait, Lease::from_secs(lease).unwrap()))
}

#[test]
fn silent_waiters_on_any_number_of_connections_block_nothing_after_10_s() {
    for keys in ["k", "j,k"] {
        let (mut rig, holder) = start();
        let dead = [1, 2, 3, 4].map(|number| {
            let id = rig.login_extended();
            rig.call(id, &[waiter(number, keys, 600, 5), waiter(10 + number, keys, 600, 5)].concat());
            id
        });
        let live = rig.login();
        rig.send(live, &base::acquire(200, 30, 7, "k"));
        rig.send(holder, &base::release(1, "k"));
        rig.advance(secs(15));
        assert_matches!(rig.take(live)[..], [b'A', ..], "{keys}");
        assert!(dead.into_iter().all(|id| rig.is_open(id)), "TR-5");
        assert!(rig.server.hub().statistics().silent_waiters >= 5);
        rig.expect_no_leaks();
    }
}

#[test]
fn a_client_that_returns_resumes_in_its_old_place() {
    let (mut rig, holder) = start();
    let (paused, later) = (rig.login_extended(), rig.login());
    rig.send(paused, &acquire(1, 1, "k"));
    let bytes = rig.take(paused);
    let mut decoder = Decoder::<FromServer>::new();
    let reply = Reply::parse(decoder.next(&mut &bytes[..]).unwrap().unwrap());
    let Ok(Reply::Queued { position, .. }) = reply else { panic!("not queued") };
    rig.send(later, &base::acquire(200, 30, 7, "k"));
    rig.advance(millis(9999));
    assert_eq!(rig.replies(paused), "");
    rig.advance(millis(1));
    assert_eq!(rig.replies(paused), "stale id=1 stamp=0");
    let copy = acquire_with(2, 1, "k", |it| (it.attempt, it.position) = (1, Some(position)));
    assert_eq!(rig.call(paused, &copy), "queued id=2");
    rig.send(holder, &base::release(1, "k"));
    assert_eq!(rig.replies(paused), "acquired id=2 token=2 queued_ms=0");
    rig.expect_no_leaks();
}

#[test]
fn a_client_that_pings_keeps_waiting() {
    let (mut rig, _) = start();
    let live = rig.login_extended();
    rig.call(live, &acquire(1, 1, "k"));
    for _ in 0..6 {
        rig.advance(millis(9900));
        assert_eq!(rig.call(live, &ping(2)), "pong id=2");
    }
}

/// A client may ping only after 2 s without a reply.
#[test]
fn a_flow_of_timeouts_is_interrupted_until_the_client_pings() {
    let (mut rig, holder) = start();
    let live = rig.login_extended();
    let short = (1..=30).flat_map(|wait| waiter(wait.into(), "k", wait, 30));
    rig.call(live, &[waiter(99, "k", 600, 30), short.collect()].concat());
    let (mut heard_at, mut seen) = (rig.now, String::new());
    for _ in 0..400 {
        rig.advance(millis(100));
        if rig.now >= heard_at + secs(2) {
            rig.send(live, &ping(100));
        }
        let replies = rig.replies(live);
        heard_at = if replies.is_empty() { heard_at } else { rig.now };
        seen += &replies;
    }
    assert_eq!((seen.matches("timed_out").count(), seen.matches("stale").count()), (30, 0));
    rig.send(holder, &base::release(1, "k"));
    assert_eq!(rig.replies(live), "acquired id=99 token=2 queued_ms=40000");
}

#[test]
fn a_grant_is_never_held_back() {
    let (mut rig, holder) = start();
    let quiet = rig.login_extended();
    rig.call(quiet, &[acquire(1, 1, "k"), acquire(2, 2, "k")].concat());
    rig.advance(secs(6));
    rig.send(holder, &base::release(1, "k"));
    assert_eq!(rig.replies(quiet), "acquired id=1 token=2 queued_ms=6000");
}

/// A ping may still be in a tunnel, or await its retransmission, when the server continues.
#[test]
fn a_pause_of_the_server_does_not_count_as_silence() {
    let (mut rig, _) = start();
    let live = rig.login_extended();
    rig.call(live, &waiter(1, "k", 600, 30));
    rig.advance(secs(2));
    rig.pause_for(secs(100));
    rig.advance(secs(7));
    assert_eq!(rig.replies(live), "");
    rig.advance(secs(1));
    assert_eq!(rig.replies(live), "stale id=1 stamp=0");
}

#[test]
fn a_quiet_base_waiter_stays_and_its_host_is_probed() {
    let (mut rig, holder) = start();
    let (text, t2) = (rig.login(), rig.login_over(Wire::T2));
    rig.send(text, &base::acquire(200, 30, 7, "k"));
    rig.send(t2, &base::frame(b'A', &[0, 200, 0, 30, 8, 8, 8, 8, 8, 8, 8, 8], b"k"));
    let probed = |rig: &Rig| [holder, text, t2].map(|id| rig.socket(id).has_fast_keepalive);
    assert_eq!(probed(&rig), [false; 3]);
    rig.advance(secs(100));
    assert_eq!(probed(&rig), [false, true, true]);
    rig.send(holder, &base::release(1, "k"));
    assert_eq!(rig.take(text), base::acquired(2, 7, "k"));
    assert_eq!(probed(&rig), [false, false, true]);
}
