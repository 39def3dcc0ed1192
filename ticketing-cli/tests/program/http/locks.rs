//! Lock operations, repeated requests, disconnects and forwarding.

use std::io::Write as _;
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use serde_json::json;

use super::support::{Api, ID, OTHER_ID, three_gateways};
use crate::storage::break_state;
use crate::support::{Evidence, Wire, eventually, pid, stop};

#[test]
fn a_key_set_is_acquired_renewed_and_released() {
    let (server, api) = Api::start(&[]);
    let held = api.send("acquire", json!({"keys": ["k", "é", "k"], "label": "<job 1>"})).ok();
    assert_eq!(api.admin("/api/locks/k").ok()["label"], "<job 1>");
    let mut tcp = Wire::connect(&server.address(), b"");
    tcp.acquire(0, 1, 1, "é");
    assert_eq!(tcp.acquired("é"), (b'T', None));
    for wait in [0.0, 0.5] {
        assert_eq!(
            api.send("acquire", json!({"key": "k", "wait": wait})).problem(409, "locked")["definite"],
            true
        );
    }

    let renew =
        |id| api.send("renew", json!({"key": "k", "token": held["token"], "request_id": id, "lease": 200}));
    renew(json!(ID)).problem(409, "not_held");
    assert!((100.0..200.0).contains(&renew(held["request_id"].clone()).ok()["valid_for"].as_f64().unwrap()));
    assert!(api.release("é", &held["token"].to_string().into()));
    assert!(!api.release("k", &held["token"]));
    renew(held["request_id"].clone()).problem(409, "not_held");
    api.await_metric("ticketing_http_responses_total{code=\"not_held\"} 2");
}

#[test]
fn a_repeated_request_finds_its_position_then_its_grant_and_never_a_released_token() {
    let (_server, api) = Api::start(&[]);
    let holder = api.take("k");
    let first = api.queue(Some(ID));
    api.await_waiters(1);
    let later = api.queue(None);
    api.await_waiters(2);
    let repeated = api.queue(Some(&ID.to_uppercase()));
    assert_eq!(first.problem(409, "superseded")["definite"], false);
    api.release("k", &holder);
    let token = &repeated.ok()["token"];
    assert_eq!(&api.queue(Some(ID)).ok()["token"], token);
    api.send("acquire", json!({"key": "other", "request_id": ID})).problem(409, "request_mismatch");
    assert!(api.release("k", token));
    later.ok();
    api.queue(Some(ID)).problem(409, "request_finished");
}

#[test]
fn the_fields_of_an_acquire_also_renew_and_release_it() {
    let (_server, api) = Api::start(&[]);
    let mut hold = json!({"keys": ["a", "b"], "request_id": ID});
    hold["token"] = api.send("acquire", &hold).ok()["token"].take();
    api.send("renew", &hold).ok();
    assert_eq!(api.send("release", &hold).ok()["released"], true);
}

#[test]
fn a_position_restores_the_place_of_a_withdrawn_poll() {
    let (_server, api) = Api::start(&[]);
    let holder = api.take("k");
    let mut poll = json!({"key": "k", "wait": 600, "poll": "2s"});
    assert_eq!(api.send("acquire", &poll).problem(400, "invalid_field")["field"], "request_id");
    poll["request_id"] = ID.into();
    let pending = api.send("acquire", &poll).problem(409, "still_waiting");
    assert!(pending["definite"] == false && pending["wait"].as_u64().unwrap() <= 598, "{pending}");
    api.await_waiters(0);
    let _later = api.queue(None);
    api.await_waiters(1);
    let repeat = json!({"key": "k", "wait": 600, "request_id": ID, "position": pending["position"]});
    let repeated = api.send("acquire", repeat);
    api.await_waiters(2);
    api.release("k", &holder);
    repeated.ok();
}

#[test]
fn a_late_grant_to_a_poll_is_withdrawn_unless_a_repeat_collects_it() {
    let (_server, api) = Api::start(&[]);
    let mut holder = api.take("k");
    for (id, is_repeated) in [(ID, false), (OTHER_ID, true)] {
        let poll = json!({"key": "k", "wait": 600, "poll": 300, "lease": 250, "request_id": id});
        let waiting = api.send("acquire", &poll);
        api.await_waiters(1);
        thread::sleep(Duration::from_millis(1100));
        api.release("k", &holder);
        waiting.problem(409, "still_waiting");
        holder = if is_repeated { api.send("acquire", &poll).ok()["token"].take() } else { api.take("k") };
    }
    assert!(api.release("k", &holder));
}

#[test]
fn a_late_grant_has_a_short_lease_until_it_is_collected() {
    let (_server, api) = Api::start(&[]);
    let holder = api.take("k");
    let poll = json!({"key": "k", "wait": 600, "poll": 300, "lease": 250, "request_id": ID});
    let waiting = api.send("acquire", &poll);
    api.await_metric("ticketing_resumes_total{found=\"waiter\"} 1");
    api.release("k", &holder);
    waiting.problem(409, "still_waiting");
    let lease_left = || api.admin("/api/locks/k").ok()["lease_left_seconds"].as_f64().unwrap();
    assert!(lease_left() <= 10.0);
    assert!(api.send("acquire", &poll).ok()["valid_for"].as_f64() > Some(200.0));
    assert!(lease_left() > 200.0);
}

#[test]
fn a_queued_poll_ends_with_locked_when_its_wait_does() {
    let (_server, api) = Api::start(&[]);
    api.take("k");
    let poll =
        |(id, wait)| api.send("acquire", json!({"key": "k", "wait": wait, "poll": 9, "request_id": id}));
    for waiting in [(ID, 1), (OTHER_ID, 2)].map(poll) {
        assert_eq!(waiting.problem(409, "locked")["definite"], true);
    }
}

#[test]
fn a_late_grant_is_returned_at_once_if_it_could_expire_before_a_repeat() {
    let (_server, api) = Api::start(&[]);
    let holder = api.take("k");
    let poll = json!({"key": "k", "wait": 600, "poll": 300, "lease": 3, "request_id": ID});
    let waiting = api.send("acquire", &poll);
    api.await_waiters(1);
    thread::sleep(Duration::from_millis(1100));
    api.release("k", &holder);
    assert!(waiting.ok()["token"].as_u64() > holder.as_u64());
}

#[test]
fn cancel_removes_a_waiter_or_releases_a_hold() {
    let (_server, api) = Api::start(&[]);
    let cancel = |id| api.send("cancel", json!({"request_id": id})).ok()["cancelled"].take();
    api.queue(Some(ID)).ok();
    let waiting = api.queue(Some(OTHER_ID));
    api.await_waiters(1);
    assert_eq!([cancel(OTHER_ID), cancel(ID), cancel(ID)], ["waiter", "hold", "nothing"]);
    waiting.problem(409, "request_finished");
    api.take("k");
}

#[test]
fn waiting_does_not_use_up_the_lease_and_the_deadline_precedes_the_next_grant() {
    let (_server, api) = Api::start(&[]);
    let holder = api.take("k");
    let sent = Instant::now();
    let waiting = api.send("acquire", json!({"key": "k", "wait": 60, "lease": 3}));
    api.await_waiters(1);
    thread::sleep(Duration::from_secs(1));
    api.release("k", &holder);
    let held = waiting.ok();
    let validity = held["waited"].as_f64().unwrap() + held["valid_for"].as_f64().unwrap();
    api.take("k");
    assert!((3.9..sent.elapsed().as_secs_f64()).contains(&validity), "{held}");
}

#[test]
fn callers_that_disconnect_leave_no_waiter() {
    let (_server, api) = Api::start(&[]);
    api.take("k");
    let mut callers = [api.queue(Some(ID)), api.queue(None), api.queue(None)];
    // Bytes after the request hide the disconnect from hyper.
    callers[2].0.write_all(b"\r\n").unwrap();
    api.await_waiters(3);
    drop(callers);
    api.await_waiters(0);
    // A withdrawn request is not finished.
    let _late_retry = api.queue(Some(ID));
    api.await_waiters(1);
}

#[test]
fn a_grant_to_a_disconnected_caller_is_revoked() {
    let (_server, api) = Api::start(&[]);
    let holder = api.take("k");
    let caller = api.queue(Some(ID));
    api.await_waiters(1);
    drop(caller);
    api.await_metric("ticketing_http_interrupted_acquires_total 1");
    api.release("k", &holder);
    api.take("k");
}

#[test]
fn waiters_bypass_the_limit_per_connection_but_leave_connections_for_the_holder() {
    let (_server, api) = Api::start(&["--http-max-connections=10", "--max-acquires-per-connection=2"]);
    let holder = api.take("k");
    let _waiting: Vec<_> = (0..8).map(|_| api.queue(None)).collect();
    api.await_waiters(8);
    api.await_metric(r#"ticketing_refusing{cause="connections"} 1"#);
    assert!(api.admin("/readyz").text().contains("ready: http-max-connections is reached"));
    api.queue(None).problem(503, "unavailable");
    assert!(api.release("k", &holder));
}

#[test]
fn a_full_queue_is_busy() {
    let (_server, api) = Api::start(&["--max-waiters-per-key=1"]);
    api.take("k");
    let _waiting = api.queue(None);
    api.await_waiters(1);
    assert_eq!(api.queue(None).problem(429, "busy")["definite"], true);
}

#[test]
fn a_storage_failure_extends_nothing_and_denies_no_hold() {
    let files = Evidence::new();
    let (_server, api) = Api::start_in(&files, &["--state-dir", &files.text("state")]);
    let held = api.send("acquire", json!({"key": "k", "lease": 100, "request_id": ID})).ok();
    break_state(&files);
    for (operation, body) in [
        ("renew", json!({"key": "k", "token": held["token"], "request_id": ID, "lease": 250})),
        ("acquire", json!({"key": "free", "lease": 250})),
    ] {
        assert_eq!(api.send(operation, body).problem(503, "storage_failed")["definite"], true);
    }
    api.await_metric("ticketing_storage_failures_total 2");
    let repeated = api.send("acquire", json!({"key": "k", "request_id": ID, "lease": 250}));
    assert_eq!(repeated.problem(503, "unavailable")["definite"], false, "the request holds the lock");
    let lock = api.admin("/api/locks/k").ok();
    assert!(lock["lease_left_seconds"].as_f64().unwrap() <= 100.0, "{lock}");
}

#[test]
fn shutdown_answers_waiting_requests() {
    let (mut server, api) = Api::start(&[]);
    api.take("k");
    let waiting = api.queue(None);
    api.await_waiters(1);
    server.signal(Signal::SIGTERM);
    let problem = waiting.problem(503, "unavailable");
    assert!(problem["definite"] == false && problem["request_id"].is_string(), "{problem}");
    assert!(server.child.wait().unwrap().success());
}

#[test]
fn the_waiters_of_a_frozen_follower_leave_and_those_of_a_live_one_stay() {
    let (cluster, [leader, frozen, live], frozen_index) = three_gateways(&[]);
    let holder = leader.take("k");
    let _dead: Vec<_> = (0..12).map(|_| frozen.queue(None)).collect();
    leader.await_waiters(12);
    let waiting = live.queue(None);
    leader.await_waiters(13);
    cluster.nodes[frozen_index].as_ref().unwrap().signal(Signal::SIGSTOP);
    leader.await_waiters(1);
    assert!(leader.release("k", &holder));
    waiting.ok();
}

#[test]
fn a_node_without_a_leader_fails_polls_that_are_shorter_than_its_leader_timeout() {
    let (cluster, [_, api, _], index) = three_gateways(&[]);
    api.take("connected");
    for other in [1, 2] {
        stop(pid(&cluster.nodes[(index + other) % 3].as_ref().unwrap().child));
    }
    let poll = json!({"key": "free", "wait": 600, "poll": 1, "request_id": ID});
    eventually("a poll fails", || !api.send("acquire", &poll).text().contains("still_waiting"));
    assert_eq!(api.send("acquire", &poll).problem(503, "unavailable")["definite"], false);
}

#[test]
fn a_grant_resumed_through_another_node_survives_the_withdrawal_of_the_first_copy() {
    let (_cluster, [leader, first, second], _) = three_gateways(&[]);
    let holder = leader.take("k");
    let caller = first.queue(Some(ID));
    leader.await_waiters(1);
    let sentinel = first.queue(Some(OTHER_ID));
    leader.await_waiters(2);
    drop(caller);
    first.await_metric("ticketing_http_interrupted_acquires_total 1");
    drop(sentinel);
    first.await_metric("ticketing_http_interrupted_acquires_total 2");
    second.release("k", &holder);
    let held = second.queue(Some(ID)).ok();
    // The sentinel is withdrawn after the first copy.
    leader.await_waiters(0);
    first.send("renew", json!({"key": "k", "token": held["token"], "request_id": ID})).ok();
    first.raw("GET /readyz", "\r\n").ok();
}
