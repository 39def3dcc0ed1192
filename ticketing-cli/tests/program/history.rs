//! The history of holds, waits and jobs: in the CLI, the log and the report of `run`.

use std::fs::File;
use std::process::Output;

use nix::sys::signal::Signal;
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::input::assert_exit;
use crate::operate::AdminServer;
use crate::sharing::{acquire, queue, release};
use crate::support::{Evidence, Running, Server, eventually, stderr, stdout, ticketing};

/// Returns the kind, outcome and label of each event, in alphabetical order.
fn summary(events: &[Value]) -> Vec<String> {
    let line =
        |event: &Value| ["kind", "outcome", "label"].map(|it| event[it].as_str().unwrap_or("-")).join(" ");
    let mut lines: Vec<String> = events.iter().map(line).collect();
    lines.sort();
    lines
}

#[test]
fn a_long_wait_names_its_blocker_in_the_history_the_log_and_the_report() {
    let fixture = AdminServer::start(&[]);
    let held = acquire(&fixture.server, &["--label", "migrate\x1b", "db"]);
    let report = fixture.evidence.text("report");
    let mut waiter = Running::spawn(fixture.server.run(&[
        "--label=deploy",
        "-w99",
        "--report",
        &report,
        "db",
        "--",
        "true",
    ]));
    eventually("a long wait", || fixture.json("/api/locks/db")["oldest_wait_seconds"].as_f64() > Some(1.5));
    release(&fixture.server, &held);
    assert_eq!(waiter.code(), Some(0));

    let events = fixture.objects(&["locks", "history", "db", "--since", "12h", "--json"]);
    let blocker = json!({"label": "migrate\x1b", "token": held["token"]});
    assert_eq!(summary(&events[..2]), ["hold released migrate\x1b", "wait granted deploy"]);
    assert_eq!(events[1]["blocker"], blocker);
    assert!(events[0]["started_at"].as_str() < events[1]["started_at"].as_str(), "{events:?}");
    let reported: Value = serde_json::from_str(&fixture.evidence.read("report")).expect("JSON");
    assert_eq!(reported["waited_for"], json!({"key": "db", "label": "migrate\x1b", "token": held["token"]}));
    assert_eq!(reported["token"], events[1]["token"]);

    let output = fixture.run(&["locks", "history"]);
    assert_exit(&output, 0, "holds and jobs are known since 20");
    assert!(stdout(&output).contains(r"behind migrate\u{1b} (token "), "{output:?}");
    assert_exit(&fixture.run(&["locks", "history", "other"]), 0, "no matching event");
    assert_exit(&fixture.run(&["locks", "history", "-n", "1"]), 0, "earlier events were left out");
    assert_exit(&fixture.run(&["locks", "history", "a b"]), 64, "");
    let line = r#"INFO wait ended key="db" label="deploy" token="#;
    eventually("the log line", || fixture.evidence.read("log").contains(line));
    assert!(fixture.evidence.read("log").contains(r#"outcome=granted blocker="migrate\u{1b}""#));
}

#[test]
fn every_way_to_end_a_wait_or_a_job_is_recorded() {
    let state = Evidence::new();
    let fixture = AdminServer::start(&["--state-dir", &state.text("state")]);
    let job =
        |label, command| fixture.server.run_to_end(&["--once", "7", "--label", label, "job", "--", command]);
    assert_eq!(job("first", "false").status.code(), Some(1));
    assert_eq!(job("second", "true").status.code(), Some(0));
    assert_eq!(job("third", "true").status.code(), Some(0));
    let mut jobs = fixture.objects(&["locks", "history", "job", "--json"]);
    jobs.retain(|event| event["kind"] == "job");
    assert_eq!(summary(&jobs), ["job failed first", "job succeeded second"]);
    assert_eq!(jobs[1]["number"], 7);

    acquire(&fixture.server, &["--label", "holder", "k"]);
    let mut cancelled = queue(&fixture.server, "k", &["--label", "impatient"]);
    let timed_out =
        fixture.server.run_to_end(&["--label", "patient", "-w", "2", "--report", "-", "k", "--", "true"]);
    assert!(stdout(&timed_out).contains(r#""waited_for":{"key":"k","label":"holder""#), "{timed_out:?}");
    cancelled.signal(Signal::SIGTERM);
    cancelled.wait();
    let events = || summary(&fixture.objects(&["locks", "history", "k", "--json"]));
    eventually("both waits", || events().len() == 2);
    assert_eq!(events(), ["wait cancelled impatient", "wait timed_out patient"]);
}

#[test]
fn a_hold_has_its_slot_and_a_break_its_reason() {
    let fixture = AdminServer::start(&[]);
    let holds = [(); 2].map(|()| acquire(&fixture.server, &["--limit", "3", "phones"]));
    let token = holds[1]["token"].to_string();
    let break_hold =
        |reason| fixture.run(&["locks", "break", "--yes", "--token", &token, "--reason", reason, "phones"]);
    assert_exit(&break_hold("<b>lost\x1b"), 0, "");
    assert!(!break_hold("too late").status.success());
    acquire(&fixture.server, &["exclusive"]);
    assert_exit(&fixture.run(&["locks", "break", "--yes", "exclusive"]), 0, "");

    let events = fixture.objects(&["locks", "history", "--json"]);
    let details = events.iter().map(|event| json!([event["slot"], event["reason"], event["blocker"]]));
    assert_eq!(details.collect::<Vec<_>>(), [json!([1, "<b>lost\x1b", null]), json!([null, null, null])]);
    assert!(stdout(&fixture.run(&["locks", "history"])).contains(r"slot 1: <b>lost\u{1b}"));
    let line = "outcome=broken reason=\"<b>lost\\u{1b}\"\n";
    eventually("the log line", || fixture.evidence.read("log").contains(line));
    assert!(fixture.evidence.read("log").contains(&format!("token={token} slot=1 start=")));
}

fn operate(cluster: &Cluster, id: usize, arguments: &[&str]) -> Output {
    let mut command = ticketing("locks");
    command.args(arguments).args(["--admin", &cluster.endpoint(id)]).output().expect("it starts")
}

fn objects(output: &Output) -> Vec<Value> {
    assert!(output.status.success(), "{output:?}");
    stdout(output).lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
}

/// Restarts a node with its log in a file.
fn restart_logging(cluster: &mut Cluster, id: usize) {
    cluster.nodes[id - 1] = None;
    let mut command = cluster.command(id);
    command.stderr(File::create(cluster.evidence.path("restarted.log")).expect("made"));
    cluster.nodes[id - 1] = Some(Server::spawn(command));
}

#[test]
fn holds_and_jobs_survive_a_leader_change_and_a_replay_repeats_none() {
    let mut cluster = Cluster::start();
    let leader = cluster.leader() + 1;
    let follower = leader % 3 + 1;
    // A node records nothing until it has probed the leader.
    for id in 1..=3 {
        let status = || ticketing("cluster").args(["status", "--admin", &cluster.endpoint(id)]).output();
        eventually("a healthy cluster", || status().expect("it starts").status.success());
    }
    let run =
        |arguments: &[&str]| assert_exit(&cluster.ask("run", &[&["-w", "60"], arguments].concat()), 0, "");
    run(&["--once", "1", "--label", "web-1", "report", "--", "sleep", "1.5"]);
    assert_exit(&cluster.ask("acquire", &["--label", "stuck", "--limit", "2", "-w", "60", "deploy"]), 0, "");
    assert_exit(&operate(&cluster, follower, &["break", "--yes", "--reason", "hung", "deploy"]), 0, "");
    assert_exit(
        &cluster.ask("acquire", &["--label", "crashed", "--lease", "3", "--budget", "0", "deploy"]),
        0,
        "",
    );
    let before = ["hold broken stuck", "hold expired crashed", "hold released web-1", "job succeeded web-1"];
    let history = |cluster: &Cluster, id| summary(&objects(&operate(cluster, id, &["history", "--json"])));
    eventually("the expiry", || history(&cluster, follower) == before);
    let events = objects(&operate(&cluster, follower, &["history", "deploy", "--json"]));
    assert_eq!(json!([events[0]["slot"], events[0]["reason"]]), json!([0, "hung"]));
    assert_exit(&cluster.ask("acquire", &["--label", "older", "--lease", "250", "spans"]), 0, "");
    // The next entry tells a follower of that commit. After the election, it could be too late to record the start.
    assert_exit(&cluster.ask("acquire", &["--lease", "250", "sentinel"]), 0, "");

    cluster.nodes[leader - 1] = None;
    cluster.leader();
    assert_eq!(history(&cluster, follower), before);
    let recent = operate(&cluster, follower, &["recent"]);
    assert!(stdout(&recent).contains("crashed") && stdout(&recent).contains("stuck"), "{recent:?}");
    assert!(stderr(&recent).contains(&format!("the events that only node {leader} saw are missing")));

    restart_logging(&mut cluster, leader);
    let status = || ticketing("cluster").args(["status", "--admin", &cluster.endpoint(leader)]).output();
    eventually("the node has caught up", || status().expect("it starts").status.success());
    assert_exit(&operate(&cluster, leader, &["break", "--yes", "spans"]), 0, "");
    eventually("the break", || cluster.evidence.read("restarted.log").contains("hold ended"));
    let log = cluster.evidence.read("restarted.log");
    let lines: Vec<&str> = log.lines().filter(|line| line.contains(" ended key=")).collect();
    assert!(lines.len() == 1 && lines[0].contains("start=unknown min_duration="), "{log}");
    let merged = objects(&operate(&cluster, leader, &["history", "spans", "--json"]));
    assert!(merged.len() == 1 && merged[0]["started_at"].is_string(), "{merged:?}");
}
