//! `/v1/advance`.

use serde_json::{Value, json};

use super::support::{Api, ID, OTHER_ID, Sent};
use crate::support::Evidence;

fn advance(api: &Api, key: &str, held: &Value, number: impl Into<Value>) -> Sent {
    let (token, id) = (&held["token"], &held["request_id"]);
    api.send(
        "advance",
        json!({"key": key, "token": token, "request_id": id, "number": number.into(), "time": 9}),
    )
}

#[test]
fn a_checkpoint_only_rises_and_outlives_its_hold() {
    let files = Evidence::new();
    let (_server, api) = Api::start(&["--state-dir", &files.text("state")]);
    let first = api.send("acquire", json!({"key": "k", "label": "host", "lease": 250})).ok();
    let never = json!({
        "number": 0, "token": 0, "label": "", "time": 0, "due": 0, "last_success": 0, "started": false, "failure": null
    });
    assert_eq!(advance(&api, "k", &first, 0).ok(), never);
    let highest = (1_u64 << 53) - 1;
    let raised = json!({"number": highest, "token": first["token"], "label": "host", "time": 9});
    assert_eq!(advance(&api, "k", &first, highest).ok(), raised);
    assert!(api.release("k", &first["token"]));
    assert_eq!(advance(&api, "k", &first, 0).problem(409, "not_held")["definite"], true);
    assert_eq!(advance(&api, "k", &api.queue(None).ok(), 7).ok(), raised);
}

#[test]
fn an_advance_with_a_job_field_records_a_result() {
    let files = Evidence::new();
    let (_server, api) = Api::start(&["--state-dir", &files.text("state")]);
    let token = api
        .send("acquire", json!({"key": "k", "label": "host", "request_id": ID, "lease": 250}))
        .ok()["token"]
        .clone();
    let report = |mut body: Value| {
        for (name, value) in [("key", json!("k")), ("token", token.clone()), ("request_id", json!(ID))] {
            body[name] = value;
        }
        api.send("advance", body)
    };
    assert_eq!(report(json!({"number": 1, "time": 10, "due": 15})).ok()["due"], 15);
    assert_eq!(report(json!({"number": 2, "time": 20, "result": "start"})).ok()["started"], true);
    let failure = json!({"count": 1, "token": token, "time": 21, "label": "host", "reason": "exit code 3"});
    assert_eq!(
        report(json!({"number": 2, "time": 21, "due": 25, "result": "failure", "reason": "exit code 3"}))
            .ok(),
        json!({
            "number": 2, "token": token, "label": "host", "time": 20,
            "due": 25, "last_success": 10, "started": false, "failure": failure
        })
    );
    for (field, body) in [
        ("result", json!({"number": 3, "result": "failed"})),
        ("due", json!({"number": 3, "due": -1})),
        ("reason", json!({"number": 3, "reason": "without a failure"})),
        ("reason", json!({"number": 3, "result": "failure", "reason": "x".repeat(129)})),
    ] {
        assert_eq!(report(body).problem(400, "invalid_field")["field"], field);
    }
}

#[test]
fn an_advance_needs_an_exclusive_hold_its_request_id_and_capacity() {
    let files = Evidence::new();
    let (_server, api) = Api::start(&["--state-dir", &files.text("state"), "--max-checkpoints=1"]);
    let held = api.queue(Some(ID)).ok();
    advance(&api, "k", &json!({"token": held["token"], "request_id": OTHER_ID}), 1).problem(409, "not_held");
    let shared = api.send("acquire", json!({"key": "shared", "limit": 2, "lease": 250})).ok();
    assert_eq!(advance(&api, "shared", &shared, 1).problem(409, "not_exclusive")["definite"], true);
    advance(&api, "k", &held, 1).ok();
    let other = api.send("acquire", json!({"key": "other", "lease": 250})).ok();
    let refused = advance(&api, "other", &other, 0).problem(409, "too_many_checkpoints");
    assert!(refused["detail"].as_str().unwrap().contains("--max-checkpoints"), "{refused}");
}

#[test]
fn a_server_without_a_state_directory_names_the_option() {
    let (_server, api) = Api::start(&[]);
    let refused = advance(&api, "k", &api.queue(None).ok(), 0).problem(501, "no_state_dir");
    assert!(refused["detail"].as_str().unwrap().contains("--state-dir"), "{refused}");
    assert_eq!(refused["definite"], true);
}

#[test]
fn a_number_out_of_range_names_its_field() {
    let (_server, api) = Api::start(&[]);
    let held = json!({"token": 1, "request_id": ID});
    for number in [json!(null), json!(-1), json!(1.5), json!("1"), json!(1_u64 << 53)] {
        assert_eq!(advance(&api, "k", &held, number).problem(400, "invalid_field")["field"], "number");
    }
}
