//! Renewals and releases have capacity that watches and acquires cannot use up.

use serde_json::{Value, json};

use super::support::{Api, ID, Sent};
use crate::support::Evidence;

fn watch(api: &Api, key: &str) -> Sent {
    let state = api.send("watch", json!({"key": key})).ok();
    api.send("watch", json!({"key": key, "version": state["version"], "wait": 600}))
}

fn renew(api: &Api, held: &Value) {
    api.send("renew", json!({"key": "k", "token": held["token"], "request_id": ID})).ok();
}

#[test]
fn a_holder_renews_while_every_other_credential_watches() {
    let (files, secret) = (Evidence::new(), |number| format!("the-secret-number-{number}"));
    let viewers: String = (1..256).map(|number| format!("viewer read-only {} *\n", secret(number))).collect();
    files.write("credentials", format!("holder {} *\n{viewers}", secret(0)));
    let (_server, api) = Api::start_in(&files, &["--credentials-file", &files.text("credentials")]);
    let holder = api.with_secret(&secret(0));
    let held = holder.queue(Some(ID)).ok();
    let watches: Vec<_> = (1..256).map(|number| watch(&api.with_secret(&secret(number)), "k")).collect();
    api.await_metric("ticketing_http_waiting_requests 255");
    renew(&holder, &held);
    assert!(holder.release("k", &held["token"]));
    assert!(watches.into_iter().all(|watch| watch.ok()["holder_count"] == 0));
}

#[test]
fn a_watch_over_the_limit_names_the_limit() {
    let (_server, api) = Api::start(&["--max-watchers=1"]);
    let _first = watch(&api, "k");
    api.await_metric("ticketing_watchers 1");
    let refused = watch(&api, "k").problem(429, "busy");
    assert!(refused["detail"].as_str().unwrap().contains("--max-watchers"), "{refused}");
}

#[test]
fn watches_leave_waiting_slots_for_acquires() {
    let (_server, api) = Api::start(&["--http-max-connections=10"]);
    let held = api.queue(Some(ID)).ok();
    let _watches: Vec<_> = (0..6).map(|_| watch(&api, "other")).collect();
    api.await_metric("ticketing_http_waiting_requests 6");
    let refused = watch(&api, "other").problem(503, "unavailable");
    assert!(refused["detail"].as_str().unwrap().contains("6 waiting watches"), "{refused}");
    let waiting = api.queue(None);
    api.await_waiters(1);
    renew(&api, &held);
    assert!(api.release("k", &held["token"]));
    waiting.ok();
}
