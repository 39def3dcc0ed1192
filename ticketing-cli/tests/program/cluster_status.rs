//! `ticketing cluster status` against a scripted admin API: exit code 0 means that any one node can stop.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::process::Output;
use std::thread;

use serde_json::{Value, json};
use ticketing_server::internal::{QueriedNode, findings};

use crate::support::{stderr, stdout, ticketing};

fn member(id: u64) -> Value {
    json!({
        "id": id, "peer": "peer:1", "client": "client:1", "is_voter": true, "lag": 0,
        "silent_seconds": (id != 1).then_some(0.0), "version": "0.1.0", "is_ready": true,
    })
}

/// Runs the command against three healthy voters, as modified by `edit`.
///
/// One document serves as both `/api/status` and `/api/cluster`. Each request applies 10 more entries.
fn status(arguments: &[&str], edit: impl Fn(&mut Value) + Send + 'static) -> Output {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("bound").to_string();
    thread::spawn(move || {
        for (applied, stream) in (0..).step_by(10).zip(listener.incoming()) {
            let mut stream = stream.expect("a client");
            BufReader::new(&stream).lines().map_while(Result::ok).find(String::is_empty).expect("a request");
            let gate = json!({"used": 0, "limit": 1, "is_closed": false});
            let mut state = json!({
                "version": "0.1.0", "is_ready": true, "keys": gate, "waiters": gate, "acquires": gate,
                "connections": 0, "unauthenticated": 0, "last_token": 0,
                "totals": {
                    "granted_at_once": 0, "granted_after_wait": 0, "timed_out": 0, "busy": 0, "released": 0,
                    "expired": 0, "broken": 0, "wait_seconds": 0,
                },
                "name": "shop", "by": 1, "leader": 1, "term": 1, "members": [member(1), member(2), member(3)],
                "node": {
                    "id": 1, "is_ready": true, "is_leading": true, "term": 1, "leaders_seen": 1, "voters": 3,
                    "last_entry": applied, "applied": applied, "last_token": 0, "log_bytes": 0, "proposals": 0,
                },
            });
            edit(&mut state);
            let id = state["node"]["id"].as_u64().expect("an id");
            let queried = QueriedNode {
                id,
                is_joint: state["is_joint"] == true,
                warnings: Vec::new(),
                listed_peers: [].into(),
            };
            let cluster = serde_json::from_value(state.clone()).expect("a cluster");
            state["findings"] = json!(findings(&cluster, Some(&queried), 0));
            let body = state.to_string();
            write!(stream, "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len()).expect("sent");
        }
    });
    ticketing("cluster").args(["status", "--admin", &address]).args(arguments).output().expect("it starts")
}

/// Asserts that both output formats exit with 75 and give the reason.
fn assert_unsafe(reason: &str, edit: fn(&mut Value)) {
    let json = thread::spawn(move || status(&["--json"], edit));
    let (text, json) = (status(&[], edit), json.join().expect("no panic"));
    assert_eq!([text.status.code(), json.status.code()], [Some(75); 2], "{reason}: {text:?} {json:?}");
    assert!(stdout(&text).contains(&format!("! {reason}")), "{text:?}");
    assert!(stderr(&json).contains(reason), "{json:?}");
    assert_eq!(serde_json::from_slice::<Value>(&json.stdout).expect("JSON")["name"], "shop");
}

#[test]
fn an_unhealthy_voter_fails() {
    assert_unsafe("Node 3 has not responded to the leader for 15 s", |state| {
        state["members"][2]["silent_seconds"] = json!(15);
    });
    assert_unsafe("Node 3 is 1001 entries behind", |state| state["members"][2]["lag"] = json!(1001));
    assert_unsafe("Node 3 has not responded", |state| state["members"][2]["fault"] = json!("refused"));
    assert_unsafe("Node 3 is not ready", |state| state["members"][2]["is_ready"] = json!(false));
    assert_unsafe("Node 1 is not ready", |state| state["members"][0]["is_ready"] = json!(false));
}

#[test]
fn a_voter_that_never_responded_to_the_leader_fails() {
    assert_unsafe("Node 3 is not responding", |state| state["members"][2]["silent_seconds"] = Value::Null);
}

#[test]
fn a_voter_with_a_hung_disk_fails_despite_heartbeats() {
    assert_unsafe("Node 3 has not caught up", |state| {
        state["members"][2]["lag"] = state["node"]["applied"].clone();
    });
}

#[test]
fn a_membership_without_a_spare_voter_fails() {
    assert_unsafe("The cluster has 1 voter", |state| state["members"] = json!([member(1)]));
    assert_unsafe("The cluster has 2 voters", |state| state["members"][2]["is_voter"] = json!(false));
    assert_unsafe("A membership change is in progress", |state| state["is_joint"] = json!(true));
    assert_unsafe("Node 4, the queried node, is not a member", |state| state["node"]["id"] = json!(4));
    assert_unsafe("NO LEADER", |state| state["leader"] = Value::Null);
}

#[test]
fn steady_lag_warnings_and_a_dead_learner_pass() {
    let output = status(&[], |state| {
        let mut members = [1, 2, 3, 4].map(member);
        state["diagnostics"] = json!([
            {"id": 2, "warnings": ["slow fsync"], "feature_level": 1, "max_feature_level": 2},
            {"id": 3, "warnings": [], "feature_level": 1, "max_feature_level": 1},
        ]);
        members[1]["lag"] = json!(15);
        (members[3]["is_voter"], members[3]["fault"]) = (json!(false), json!("refused"));
        state["members"] = json!(members);
    });
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    let end = "feature level 1; node 3 supports only level 1\nwarning: node 2: slow fsync\n";
    assert!(stdout(&output).ends_with(end), "{output:?}");
}

#[test]
fn a_queried_follower_that_is_still_catching_up_fails() {
    assert_unsafe("Node 3 has not caught up", |state| {
        let applied = state["node"]["applied"].as_u64().expect("an index").min(60);
        (state["node"]["applied"], state["node"]["last_entry"]) = (json!(applied), json!(applied));
        (state["node"]["id"], state["members"][2]["lag"]) = (json!(3), json!(100 - applied));
    });
}

#[test]
fn a_disk_that_hangs_while_the_cluster_is_idle_fails() {
    assert_unsafe("Node 3 has not caught up", |state| {
        let index = state["node"]["applied"].as_u64().expect("an index") / 100;
        (state["node"]["applied"], state["node"]["last_entry"]) = (json!(index), json!(index));
        state["members"][2]["lag"] = json!(index);
    });
}

#[test]
fn one_new_entry_is_enough_if_another_was_in_flight_at_the_start() {
    let output = status(&[], |state| {
        let request = state["node"]["applied"].as_u64().expect("an index") / 10;
        let index = if request < 10 { 1 } else { 2 };
        state["node"]["applied"] = json!(index);
        state["node"]["last_entry"] = json!(index);
        // The queried node has entry 1, but the first survey precedes its acknowledgement.
        state["members"][0]["lag"] = json!(u8::from(request == 1));
    });
    assert_eq!(output.status.code(), Some(0), "{output:?}");
}
