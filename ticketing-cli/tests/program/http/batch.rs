//! `/v1/batch`.

use std::fmt::Display;

use serde_json::{Value, json};

use super::support::{Api, ID, OTHER_ID};
use crate::support::Evidence;

const SECRET: &str = "the-secret-of-the-team";

fn id(number: usize) -> String {
    format!("{:032x}", number + 1)
}

fn acquire(key: impl Display, number: usize) -> Value {
    json!({"op": "acquire", "key": key.to_string(), "wait": 600, "lease": 250, "request_id": id(number)})
}

/// Sends a batch. An operation can be unfinished on a slow machine, and is then repeated as a client would.
#[track_caller]
fn batch(api: &Api, operations: &[Value]) -> Vec<Value> {
    loop {
        let response = api.send("batch", json!({"operations": operations})).ok();
        let results = response["results"].as_array().unwrap();
        assert_eq!(results.len(), operations.len());
        let is_unfinished = |result: &Value| {
            result["detail"].as_str().is_some_and(|detail| detail.contains("leader"))
                || result["code"] == "still_waiting" && result["position"].is_null()
        };
        if !results.iter().any(is_unfinished) {
            return results.clone();
        }
    }
}

fn codes(results: &[Value]) -> Vec<&str> {
    results.iter().map(|result| result["code"].as_str().unwrap_or("ok")).collect()
}

#[test]
fn each_operation_has_its_own_result() {
    let (_server, api) = Api::start(&[]);
    let held = api.queue(Some(ID)).ok();
    let results = batch(
        &api,
        &[
            json!({"op": "acquire", "key": "free", "poll": "ignored", "request_id": id(0)}),
            json!({"op": "renew", "key": "k", "token": held["token"], "request_id": ID}),
            json!({"op": "renew", "key": "k", "token": held["token"], "request_id": OTHER_ID}),
            json!({"op": "acquire", "key": "k", "request_id": id(1)}),
            json!({"op": "release", "key": "other", "token": 1}),
            json!({"op": "cancel", "request_id": id(2)}),
        ],
    );
    assert_eq!(codes(&results), ["ok", "ok", "not_held", "locked", "ok", "ok"]);
    assert_eq!(results[0]["request_id"].as_str().unwrap().replace('-', ""), id(0));
    assert!(results[1]["valid_for"].as_f64() > Some(0.0));
    assert_eq!(json!([results[3]["status"], results[3]["definite"]]), json!([409, true]));
    assert_eq!(results[4..], [json!({"released": false}), json!({"cancelled": "nothing"})]);
    assert!(api.release("free", &results[0]["token"]));
}

#[test]
fn an_invalid_operation_fails_alone() {
    let (_server, api) = Api::start(&[]);
    let operations = r#"[1, {"key": "k"}, {"op": "watch", "key": "k"}, {"op": "acquire", "key": "k"},
        {"op": "cancel", "key": "k"}, {"op": "release", "key": "k", "key": "k", "token": 1},
        {"op": "acquire", "key": "a b", "request_id": "7d444840-9dc0-41d1-b245-5ffdce74fad2"}]"#;
    let response = api.send("batch", format!(r#"{{"operations": {operations}}}"#)).ok();
    let results = response["results"].as_array().unwrap();
    let fields: Value = results.iter().map(|result| result["field"].clone()).collect();
    assert_eq!(fields, json!([null, "op", "op", "request_id", "key", "key", "key"]));
    assert!(results.iter().all(|result| result["status"] == 400 && result["definite"] == true));
    api.await_metric("ticketing_http_responses_total{code=\"invalid_field\"} 5");
    api.await_metric("ticketing_http_responses_total{code=\"ok\"} 0");
    assert_eq!(codes(&batch(&api, &[json!(null), acquire("k", 0)])), ["invalid_body", "ok"]);
}

#[test]
fn a_batch_has_1_to_256_operations() {
    let (_server, api) = Api::start(&[]);
    let release = json!({"op": "release", "key": "k", "token": 1});
    for operations in [json!(null), json!([]), release.clone(), json!(vec![&release; 257])] {
        let problem = api.send("batch", json!({"operations": operations})).problem(400, "invalid_field");
        assert_eq!(problem["field"], "operations");
    }
    api.send("batch", json!([release])).problem(400, "invalid_body");
    assert_eq!(batch(&api, &vec![release; 256]), vec![json!({"released": false}); 256]);
}

#[test]
fn acquires_queue_in_list_order_and_continue_as_long_polls() {
    let (_server, api) = Api::start(&[]);
    let mut token = api.take("k");
    let mut operations: Vec<_> = (0..8).map(|number| acquire("k", number)).collect();
    let results = batch(&api, &operations);
    assert_eq!(codes(&results), ["still_waiting"; 8]);
    assert!(results.is_sorted_by_key(|result| result["position"].as_str()), "{results:?}");
    let repeat = |(operation, result): (&mut Value, &Value)| {
        operation.as_object_mut().unwrap().remove("op");
        operation["position"] = result["position"].clone();
        api.send("acquire", operation)
    };
    let polls: Vec<_> = operations.iter_mut().zip(&results).rev().map(repeat).collect();
    api.await_metric("ticketing_http_waiting_requests 8");
    api.await_waiters(8);
    for poll in polls.into_iter().rev() {
        assert!(api.release("k", &token));
        token = poll.ok()["token"].take();
    }
}

#[test]
fn a_repeated_batch_finds_its_grants() {
    let (_server, api) = Api::start(&[]);
    let operations: Vec<_> = (0..100).map(|number| acquire(number, number)).collect();
    let tokens =
        || batch(&api, &operations).iter().map(|it| it["token"].as_u64().unwrap()).collect::<Vec<_>>();
    assert_eq!(tokens(), tokens());
}

#[test]
fn each_operation_is_authorized_and_uses_capacity() {
    let files = Evidence::new();
    let named = files.write("named", format!("team {SECRET} a/"));
    let (_server, api) = Api::start(&["--credentials-file", &named, "--http-max-connections=4"]);
    let release = json!({"op": "release", "key": "a/0", "token": 1});
    let operations = [acquire("b/1", 0), acquire("a/1", 1), acquire("a/2", 2), acquire("a/3", 3), release];
    api.send("batch", json!({"operations": operations})).problem(401, "unauthorized");
    let team = api.with_secret(SECRET);
    let results = batch(&team, &operations);
    assert_eq!(codes(&results), ["forbidden", "ok", "ok", "unavailable", "ok"]);
    assert!(results[3]["detail"].as_str().unwrap().contains("--http-max-connections"));
    assert_eq!(codes(&batch(&team, &operations[3..])), ["ok", "ok"]);
}
