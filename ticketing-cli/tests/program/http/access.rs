//! Bearer tokens, scopes, reloads and the guards against web pages.

use nix::sys::signal::Signal;
use serde_json::json;

use super::support::{Api, ID, OTHER_ID};
use crate::support::Evidence;

const SHARED: &str = "the-shared-secret-of-all";
const OLD: &str = "the-old-secret-of-the-team";
const NEW: &str = "the-new-secret-of-the-team";

#[test]
fn web_pages_cannot_take_locks() {
    let (_server, api) = Api::start(&[]);
    api.with_headers("Host: localhost\r\nOrigin: http://other.example")
        .queue(None)
        .problem(403, "forbidden_origin");
    api.with_headers("Host: other.example").queue(None).problem(403, "forbidden_host");
    api.with_headers("Host: localhost\r\nOrigin: http://localhost").take("k");
}

#[test]
fn scopes_apply_to_every_operation_and_secrets_stay_out_of_the_log() {
    let files = Evidence::new();
    let (secret, named) =
        (files.write("secret", format!("{SHARED} \n")), files.write("named", format!("team {OLD} a/")));
    let (mut server, api) = Api::start_in(&files, &["--secret-file", &secret, "--credentials-file", &named]);
    api.queue(Some(ID)).problem(401, "unauthorized");
    api.with_secret(NEW).queue(Some(ID)).problem(401, "unauthorized");
    let (all, team) = (api.with_secret(SHARED), api.with_secret(OLD));
    let set = json!({"keys": ["a/1", "b/1"], "request_id": ID});
    let token = &all.send("acquire", &set).ok()["token"];
    team.send("acquire", &set).problem(403, "forbidden");
    for key in ["a/1", "b/1"] {
        team.send("renew", json!({"key": key, "token": token, "request_id": ID})).problem(403, "forbidden");
        team.send("release", json!({"key": key, "token": token})).problem(403, "forbidden");
    }
    team.send("cancel", json!({"request_id": ID})).problem(403, "forbidden");
    team.send(&format!("cancel/{ID}"), "").problem(404, "not_found");
    assert!(all.release("a/1", token));
    team.take("a/1");

    server.signal(Signal::SIGTERM);
    server.child.wait().unwrap();
    let log = files.read("log");
    assert!(log.contains("HTTP request completed"), "{log}");
    assert!(![SHARED, OLD, NEW, &ID[..8]].iter().any(|secret| log.contains(secret)), "{log}");
}

#[test]
fn a_reload_applies_to_waiting_requests() {
    let files = Evidence::new();
    let named = files.write("named", format!("a {OLD} k\nb {SHARED} k"));
    let (server, api) = Api::start(&["--credentials-file", &named]);
    let [removed, rescoped, added] = [OLD, SHARED, NEW].map(|secret| api.with_secret(secret));
    let holder = removed.take("k");
    let waiting = (removed.queue(Some(ID)), rescoped.queue(Some(OTHER_ID)));
    api.await_waiters(2);
    files.write("named", format!("a {NEW} k\nb {SHARED} other"));
    server.signal(Signal::SIGHUP);
    assert_eq!(waiting.0.problem(401, "unauthorized")["definite"], false);
    waiting.1.problem(403, "forbidden");
    api.await_waiters(0);
    assert!(added.release("k", &holder));
    removed.queue(None).problem(401, "unauthorized");
    rescoped.take("other");
}

#[test]
fn idle_credentials_make_way_for_others() {
    let files = Evidence::new();
    let named: Vec<_> = (0..70).map(|index| format!("team {OLD}{index} k")).collect();
    let (_server, api) = Api::start(&["--credentials-file", &files.write("named", named.join("\n"))]);
    for index in 0..70 {
        api.with_secret(&format!("{OLD}{index}")).take(&format!("k{index}"));
    }
}
