//! The metrics, and the alerts and dashboard that use them.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::UNIX_EPOCH;

use serde_json::Value;

use crate::cluster::Cluster;
use crate::operate::AdminServer;
use crate::serve::single_node;
use crate::sharing::{acquire, queue, release};
use crate::support::{Evidence, eventually, stderr, stdout};

/// Runs `promtool` and asserts that it succeeds.
fn promtool(arguments: &[&str], input: &str) {
    let mut command = Command::new("promtool");
    command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().expect("promtool is installed (Debian package `prometheus`)");
    child.stdin.take().expect("a pipe").write_all(input.as_bytes()).expect("it reads");
    let output = child.wait_with_output().expect("it ends");
    assert!(output.status.success(), "{arguments:?}: {}{}", stdout(&output), stderr(&output));
}

/// Returns the path of a file in `deploy`.
fn ops(name: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy").join(name);
    path.to_str().expect("UTF-8").to_owned()
}

/// The queries of the dashboard, as Grafana would send them.
fn queries() -> Vec<String> {
    let text = std::fs::read_to_string(ops("dashboard.json")).expect("it is there");
    let dashboard: Value = serde_json::from_str(&text).expect("JSON");
    let panels = dashboard["panels"].as_array().expect("panels").iter();
    let targets = panels.flat_map(|panel| panel["targets"].as_array().expect("targets"));
    targets
        .map(|target| target["expr"].as_str().expect("a query").replace("$__rate_interval", "5m"))
        .collect()
}

/// Returns the metric names that occur in `text`.
fn named(text: &str) -> BTreeSet<&str> {
    text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_')
        .filter(|word| word.starts_with("ticketing_") || word.starts_with("process_"))
        .collect()
}

/// Scrapes a cluster node, which exports a superset of a standalone server's metrics.
fn node_metrics() -> String {
    let cluster = Cluster::empty(1);
    let (file, state) = (cluster.evidence.text("cluster.toml"), cluster.evidence.text("1"));
    let fixture = AdminServer::start(&["--cluster", &file, "--node", "1", "--state-dir", &state]);
    let (status, page) = fixture.get("/metrics");
    assert_eq!(status, 200);
    page
}

#[test]
fn status_cluster_and_metrics_report_a_nodes_diagnostics() {
    let cluster = single_node();
    let (file, state) = (cluster.evidence.text("cluster.toml"), cluster.evidence.text("1"));
    let fixture = AdminServer::start(&["--cluster", &file, "--node", "1", "--state-dir", &state]);
    eventually("a leader", || fixture.get("/readyz").0 == 200);
    let (_, page) = fixture.get("/metrics");
    for path in ["/api/status", "/api/cluster"] {
        let node = &fixture.json(path)["diagnostics"][0];
        assert!(node["id"] == 1 && node["warnings"].is_array(), "{path}: {node}");
        assert!(node["feature_level"].as_u64() >= Some(1), "{path}: {node}");
        let sample = format!("\nticketing_cluster_max_feature_level {}\n", node["max_feature_level"]);
        assert!(page.contains(&sample), "{page}");
    }
    assert!(page.contains("\nticketing_cluster_warnings "), "{page}");
    assert_eq!(fixture.json("/api/status")["is_joint"], false);
}

/// A start time derived from `/proc/stat` is rounded down with the boot time, and fails the lower bound.
#[test]
fn the_start_time_is_recorded_at_startup() {
    let now = || UNIX_EPOCH.elapsed().expect("after 1970").as_secs_f64();
    let before = now();
    let fixture = AdminServer::start(&[]);
    let startup = before..=now();
    let (_, page) = fixture.get("/metrics");
    let sample = page.lines().find_map(|line| line.strip_prefix("process_start_time_seconds "));
    let start: f64 = sample.expect("a start time").parse().expect("a number");
    assert!(startup.contains(&start), "{start} is not in {startup:?}");
}

#[test]
#[ignore = "needs promtool"]
fn promtool_accepts_the_metrics_alerts_and_dashboard_queries() {
    promtool(&["check", "metrics"], &node_metrics());
    promtool(&["check", "rules", &ops("alerts.yml")], "");
    promtool(&["check", "config", "--syntax-only", &ops("prometheus.yml")], "");
    promtool(&["test", "rules", &ops("alerts.test.yml")], "");

    let queries = queries();
    let evidence = Evidence::new();
    let rules: Vec<Value> = queries
        .iter()
        .enumerate()
        .map(|(at, query)| serde_json::json!({ "record": format!("query:{at}"), "expr": query }))
        .collect();
    // JSON is YAML.
    let file = serde_json::json!({ "groups": [{ "name": "dashboard", "rules": rules }] });
    promtool(&["check", "rules", &evidence.write("rules.yml", file.to_string())], "");
}

#[test]
fn a_long_wait_has_a_series_with_its_key() {
    let fixture = AdminServer::start(&[]);
    let held = acquire(&fixture.server, &["a\"b"]);
    acquire(&fixture.server, &["uncontended"]);
    let mut waiter = queue(&fixture.server, "a\"b", &[]);
    let series = || {
        let (_, page) = fixture.get("/metrics");
        let samples =
            page.lines().filter_map(|line| line.strip_prefix("ticketing_key_wait_seconds")?.split_once(' '));
        samples.map(|(labels, _)| labels.to_owned()).collect::<Vec<_>>()
    };
    eventually("a long wait", || fixture.json("/api/status")["oldest_wait_seconds"].as_f64() > Some(10.1));
    assert_eq!(series(), [r#"{key="a\"b"}"#]);
    release(&fixture.server, &held);
    waiter.wait();
    assert!(series().is_empty());
}

#[test]
#[ignore = "needs promtool"]
fn the_manuals_rule_selects_the_keys_whose_long_waits_alert() {
    let manual = std::fs::read_to_string(ops("../docs/operating.md")).expect("it is there");
    let rule = manual.split("```yaml\n").nth(1).and_then(|rest| rest.split("```").next()).expect("a rule");
    let evidence = Evidence::new();
    let series = |key| {
        serde_json::json!({
            "series": format!(r#"ticketing_key_wait_seconds{{key="{key}"}}"#),
            "values": "0+60x20",
        })
    };
    let test = serde_json::json!({
        "rule_files": [evidence.write("watched.yml", rule), ops("alerts.yml")],
        "tests": [{
            "interval": "1m",
            "input_series": [series("deploy"), series("scheduler")],
            "promql_expr_test": [{
                "expr": r#"count by (key) (ALERTS{alertname="TicketingLongWait"})"#,
                "eval_time": "15m",
                "exp_samples": [{"labels": r#"{key="deploy"}"#, "value": 1}],
            }],
        }],
    });
    promtool(&["test", "rules", &evidence.write("test.yml", test.to_string())], "");
}

#[test]
fn alerts_and_dashboard_use_only_exported_metrics() {
    let (page, queries) = (node_metrics(), queries());
    let mut known = named(&page);
    // These metrics are exported only with TLS.
    known.insert("ticketing_certificate_expiry_timestamp_seconds");
    known.insert("ticketing_cluster_certificate_expiry_timestamp_seconds");
    let alerts = std::fs::read_to_string(ops("alerts.yml")).expect("it is there");
    for text in queries.iter().chain([&alerts]) {
        let missing: Vec<_> = named(text).difference(&known).copied().collect();
        assert!(missing.is_empty(), "there is no {missing:?}");
    }
}
