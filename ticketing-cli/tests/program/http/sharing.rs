//! Limits, explained timeouts and watches.

use serde_json::json;

use super::support::{Api, ID};

#[test]
fn a_semaphore_hands_out_slots_and_explains_its_timeout() {
    let (_server, api) = Api::start(&[]);
    let enter = |label| api.send("acquire", json!({"key": "k", "limit": 2, "label": label, "lease": 250}));
    let [first, second] = ["a", "b"].map(|label| enter(label).ok());
    assert_eq!((&first["slot"], &second["slot"]), (&json!(0), &json!(1)));
    let problem = enter("c").problem(409, "locked");
    let blocker = &problem["blocker"];
    assert_eq!(json!([blocker["key"], blocker["holders"], blocker["label"]]), json!(["k", 2, "a"]));
    assert!(problem["detail"].as_str().unwrap().contains(r#"2 holders, including "a""#), "{problem}");
    assert!(api.release("k", &first["token"]));
    assert_eq!(enter("c").ok()["slot"], 0);
}

#[test]
fn a_repeated_reader_finds_its_slot_unless_its_limit_differs() {
    let (_server, api) = Api::start(&[]);
    api.send("acquire", json!({"key": "k", "shared": true})).ok();
    let read =
        || api.send("acquire", json!({"key": "k", "shared": true, "request_id": ID})).ok()["slot"].take();
    assert_eq!([read(), read()], [1, 1]);
    api.send("acquire", json!({"key": "k", "limit": 5, "request_id": ID})).problem(409, "request_mismatch");
}

#[test]
fn a_timeout_of_a_key_set_names_the_held_key() {
    let (_server, api) = Api::start(&[]);
    api.take("users");
    let problem = api.send("acquire", json!({"keys": ["orders", "users"], "wait": 1})).problem(409, "locked");
    assert_eq!(problem["blocker"]["key"], "users");
}

#[test]
fn invalid_limits_and_versions_name_their_field() {
    let (_server, api) = Api::start(&[]);
    for (operation, body, field) in [
        ("acquire", json!({"key": "k", "limit": 0}), "limit"),
        ("acquire", json!({"key": "k", "limit": 65_536}), "limit"),
        ("acquire", json!({"key": "k", "limit": 1.5}), "limit"),
        ("acquire", json!({"key": "k", "limit": 2, "shared": true}), "limit"),
        ("acquire", json!({"key": "k", "shared": "yes"}), "shared"),
        ("acquire", json!({"keys": ["a", "b"], "limit": 2}), "keys"),
        ("watch", json!({"key": "k", "version": "1"}), "version"),
    ] {
        assert_eq!(api.send(operation, &body).problem(400, "invalid_field")["field"], field, "{body}");
    }
}

#[test]
fn a_watch_reports_a_grant_and_the_vacancy_after_it() {
    let (_server, api) = Api::start(&[]);
    let watch = |version, wait| api.send("watch", json!({"key": "k", "version": version, "wait": wait}));
    let free = watch(json!(null), 600).ok();
    assert_eq!(free["holders"], json!([]));
    assert_eq!(watch(free["version"].clone(), 1).ok(), free);

    let pending = watch(free["version"].clone(), 600);
    api.await_metric("ticketing_http_waiting_requests 1");
    let token = api.take("k");
    let held = pending.ok();
    assert_eq!(json!([held["holders"][0]["token"], held["holder_count"]]), json!([token, 1]));

    let pending = watch(held["version"].clone(), 600);
    api.release("k", &token);
    assert_eq!(pending.ok(), free);
}
