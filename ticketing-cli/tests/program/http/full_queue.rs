//! A limit on waiting never stops a queued caller from collecting its grant.

use serde_json::{Value, json};

use super::support::{Api, ID, OTHER_ID, Sent, three_gateways};
use crate::support::eventually;

/// Leaves eight waiting places.
const LIMIT: &str = "--http-max-connections=10";

fn poll(request_id: &str, position: &Value) -> Value {
    json!({"key": "k", "wait": 600, "lease": 250, "poll": 1, "request_id": request_id, "position": position})
}

/// Takes every waiting place of a node with waiters for `key`.
fn fill(api: &Api, key: &str) -> Vec<Sent> {
    api.take(key);
    let waiters = (0..8).map(|_| api.send("acquire", json!({"key": key, "wait": 600}))).collect();
    api.await_metric("ticketing_http_waiting_requests 8");
    waiters
}

/// Queues for `k` until the first poll ends, and returns the position.
fn queue(api: &Api) -> Value {
    loop {
        let position =
            api.send("acquire", poll(ID, &Value::Null)).problem(409, "still_waiting")["position"].take();
        if !position.is_null() {
            return position;
        }
    }
}

#[test]
fn a_queued_caller_collects_its_grant_without_a_waiting_place() {
    let (_server, api) = Api::start(&[LIMIT]);
    let holder = api.take("k");
    let position = queue(&api);
    let _waiters = fill(&api, "other");
    api.send("acquire", poll(ID, &position)).problem(503, "unavailable");
    assert!(api.release("k", &holder));
    let grant = api.send("acquire", poll(ID, &position)).ok();
    assert!(grant["valid_for"].as_f64().unwrap() > 200.0, "{grant}");
    api.send("acquire", poll(OTHER_ID, &position)).problem(503, "unavailable");
}

#[test]
fn a_full_node_finds_a_hold_by_its_request_id_on_either_route() {
    let (_cluster, apis, _) = three_gateways(&[LIMIT]);
    let grant = apis[0].queue(Some(ID)).ok();
    let mut operation = poll(ID, &Value::Null);
    operation["op"] = "acquire".into();
    for (index, api) in apis.iter().enumerate() {
        let _waiters = fill(api, &index.to_string());
        // A follower can apply the grant after the leader has sent it, and a batch does not outlast a slow commit.
        eventually("a batch to find the hold", || {
            api.send("batch", json!({"operations": [operation]})).ok()["results"][0]["token"]
                == grant["token"]
        });
        assert_eq!(api.queue(Some(ID)).ok()["token"], grant["token"]);
        api.queue(Some(OTHER_ID)).problem(503, "unavailable");
    }
}

#[test]
fn a_refused_caller_leaves_the_queue_but_still_takes_the_lock_once_it_is_free() {
    let (_server, api) = Api::start(&[LIMIT]);
    let holder = api.take("k");
    let position = queue(&api);
    let _waiters = fill(&api, "other");
    eventually("the waiter to leave despite its retries", || {
        api.send("acquire", poll(ID, &position)).problem(503, "unavailable");
        api.admin("/api/locks/k").ok()["waiters"] == 0
    });
    assert!(api.release("k", &holder));
    api.send("acquire", poll(ID, &position)).ok();
}

#[test]
fn a_refused_caller_takes_a_free_slot_of_a_semaphore() {
    let (_server, api) = Api::start(&[LIMIT]);
    let holders = [(); 2].map(|()| api.send("acquire", json!({"key": "k", "limit": 2, "lease": 250})).ok());
    let _waiters = fill(&api, "other");
    let mut request = poll(ID, &format!("{:032x}", 1).into());
    request["limit"] = 2.into();
    api.send("acquire", &request).problem(503, "unavailable");
    assert!(api.release("k", &holders[0]["token"]));
    api.send("acquire", &request).ok();
}

#[test]
fn a_caller_that_finds_its_free_key_reserved_does_not_wait_without_a_place() {
    let (_server, api) = Api::start(&[LIMIT]);
    let holder = api.take("k");
    api.take("other");
    let sets = || api.send("acquire", json!({"keys": ["k", "other"], "wait": 600}));
    let mut waiters = vec![sets()];
    api.await_waiters(1);
    let position = queue(&api);
    waiters.extend((0..7).map(|_| sets()));
    api.await_metric("ticketing_http_waiting_requests 8");
    assert!(api.release("k", &holder));
    let mut request = poll(ID, &position);
    request["poll"] = 500.into();
    let refusal = api.send("acquire", request).problem(503, "unavailable");
    assert!(refusal["detail"].as_str().unwrap().contains("no room"), "{refusal}");
    api.await_metric("ticketing_waiters 8");
}

#[test]
fn the_waiting_places_go_to_the_front_of_the_queue() {
    let (_server, api) = Api::start(&[LIMIT]);
    let mut holder = api.take("k");
    let poll_at = |key: &str, number: u128| {
        let id = format!("{number:032x}");
        api.send("acquire", json!({"key": key, "wait": 600, "poll": 500, "request_id": id, "position": id}))
    };
    let mut polls: Vec<_> = (3..=10).map(|number| poll_at("k", number)).collect();
    api.await_waiters(8);
    poll_at("k", 11).problem(503, "unavailable");
    api.send("acquire", json!({"key": "j", "lease": 250})).ok();
    poll_at("j", 1).problem(503, "unavailable");

    polls.insert(0, poll_at("k", 2));
    let refusal = polls.pop().unwrap().problem(503, "unavailable");
    assert!(refusal["detail"].as_str().unwrap().contains("--http-max-connections"), "{refusal}");
    assert_eq!(refusal["definite"], false);
    // This follows poll 2 on the gateway's connection to the leader.
    api.send("acquire", json!({"key": "k"})).problem(409, "locked");
    api.await_waiters(8);
    api.await_metric("ticketing_http_waiting_requests 8");

    // A poll ends at its grant, which a repeat then finds.
    for (number, sent) in (2..).zip(polls) {
        assert!(api.release("k", &holder));
        assert!(!sent.text().contains("unavailable"));
        holder = poll_at("k", number).ok()["token"].take();
    }
    api.await_metric("ticketing_http_waiting_requests 0");
}
