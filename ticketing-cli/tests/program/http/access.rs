//! Bearer tokens, scopes, reloads and the guards against web pages.

use std::time::Instant;

use nix::sys::signal::Signal;
use serde_json::json;

use super::support::{Api, ID, OTHER_ID};
use crate::support::{Evidence, eventually, stderr, ticketing};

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
    let own = team.take("a/1");
    let mixed = json!({"keys": ["a/1", "b/1"], "token": own, "request_id": ID});
    for operation in ["renew", "release"] {
        team.send(operation, &mixed).problem(403, "forbidden");
    }

    server.signal(Signal::SIGTERM);
    server.child.wait().unwrap();
    let log = files.read("log");
    assert!(log.contains("HTTP request completed"), "{log}");
    assert!(![SHARED, OLD, NEW, &ID[..8]].iter().any(|secret| log.contains(secret)), "{log}");
}

#[test]
fn a_read_only_token_only_watches_until_a_reload_widens_it() {
    let files = Evidence::new();
    let named = files.write("named", format!("team {OLD} k\nviewer read-only {NEW} k"));
    let (server, api) = Api::start(&["--credentials-file", &named]);
    let (team, viewer) = (api.with_secret(OLD), api.with_secret(NEW));
    let token = &team.queue(Some(ID)).ok()["token"];
    let state = viewer.send("watch", json!({"key": "k"})).ok();
    assert_eq!(&state["holders"][0]["token"], token);
    for (operation, body) in [
        ("watch", json!({"key": "other"})),
        ("acquire", json!({"key": "k2", "shared": true})),
        ("renew", json!({"key": "k", "token": token, "request_id": ID})),
        ("release", json!({"key": "k", "token": token})),
        ("cancel", json!({"request_id": ID})),
        ("advance", json!({"key": "k", "token": token, "request_id": ID, "number": 0})),
    ] {
        viewer.send(operation, body).problem(403, "forbidden");
    }

    let pending = viewer.send("watch", json!({"key": "k", "version": state["version"], "wait": 600}));
    api.await_metric("ticketing_watchers 1");
    files.write("named", format!("team read-only {OLD} k\nviewer {NEW} k"));
    server.signal(Signal::SIGHUP);
    let release = || viewer.send("release", json!({"key": "k", "token": token})).text();
    eventually("the reload", || release().contains(r#""released":true"#));
    assert_eq!(pending.ok()["holders"], json!([]));
    team.queue(None).problem(403, "forbidden");
    viewer.take("k");
}

#[test]
fn rejected_callers_are_counted_once_and_logged_at_a_limited_rate() {
    let files = Evidence::new();
    let named = files.write("named", format!("all {SHARED} *\nteam {OLD} a/"));
    let (_server, api) = Api::start_in(&files, &["--credentials-file", &named]);
    let (all, team) = (api.with_secret(SHARED), api.with_secret(OLD));
    let logged = |text: &str| -> Vec<String> {
        files.read("log").lines().filter(|line| line.contains(text)).map(str::to_owned).collect()
    };
    all.queue(Some(ID)).ok();
    // The gateway rejects the acquire. Only the leader knows the keys of the cancelled request.
    for (operation, body) in [("acquire", json!({"key": "k"})), ("cancel", json!({"request_id": ID}))] {
        let sent = team.send(operation, body);
        let peer = format!("peer={} credential=team", sent.0.local_addr().unwrap());
        sent.problem(403, "forbidden");
        eventually("a log line", || logged(&peer).iter().any(|line| line.contains("prefixes")));
    }
    api.await_metric("ticketing_requests_forbidden_total 2");

    let (start, first) = (Instant::now(), api.with_secret(NEW).queue(None));
    let peer = format!("peer={} ", first.0.local_addr().unwrap());
    first.problem(401, "unauthorized");
    for _ in 0..99 {
        api.queue(None).problem(401, "unauthorized");
    }
    api.await_metric("ticketing_handshake_failures_total{reason=\"wrong_secret\"} 100");
    eventually("a log line", || logged("wrong secret").iter().any(|line| line.contains(&peer)));
    assert!(logged("wrong secret").len() as u64 <= start.elapsed().as_secs() + 1);

    api.open("\x16\x03\x01").text();
    api.await_metric("ticketing_handshake_failures_total{reason=\"unexpected_tls\"} 1");
}

#[test]
fn a_holder_is_shown_as_an_http_caller_even_after_its_gateway_connection_closes() {
    let files = Evidence::new();
    let named = files.write("named", format!("team {OLD} k"));
    let (server, api) = Api::start(&["--credentials-file", &named]);
    api.with_secret(OLD).take("k");
    let _waiting = api.with_secret(OLD).queue(None);
    api.await_waiters(1);
    assert_eq!(api.locks(&["show", "k"]).matches("(via http)").count(), 2);

    files.write("named", format!("team {NEW} k"));
    server.signal(Signal::SIGHUP);
    eventually("no connection", || api.admin("/api/connections").ok()["connections"] == json!([]));
    assert_eq!(api.admin("/api/locks/k").ok()["via"], "http");
    assert!(api.locks(&["list"]).contains("(via http)"));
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

#[test]
fn a_secret_that_no_header_can_carry_is_reported() {
    let files = Evidence::new();
    let secret = files.write("secret", format!("{OLD}\n{NEW}\n"));
    let warning = "the secret has a line break inside";
    for (http, is_reported) in [(&["--listen-http=127.0.0.1:5280"][..], true), (&[], false)] {
        let mut check = ticketing("serve");
        check.args(["--check-config", "--in-memory", "--secret-file", &secret]).args(http);
        assert_eq!(stderr(&check.output().unwrap()).contains(warning), is_reported);
    }
    let (server, _) = Api::start_in(&files, &["--secret-file", &secret]);
    eventually("the start reports it", || files.read("log").matches(warning).count() == 1);
    server.signal(Signal::SIGHUP);
    eventually("the reload reports it", || files.read("log").matches(warning).count() == 2);
}
