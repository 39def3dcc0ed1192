//! The metrics page, and the alerts and the dashboard that rest on it. Where there is `promtool` (Debian's package
//! `prometheus`), it judges them; what they name is there in any case.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::Value;

use crate::cluster::Cluster;
use crate::operate::Operated;
use crate::support::{Evidence, stderr, stdout};

/// Has `promtool` judge, if it is there.
fn promtool(arguments: &[&str], input: &str) {
    let mut command = Command::new("promtool");
    command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let Ok(mut child) = command.spawn() else {
        eprintln!("skipped: there is no promtool for {arguments:?}");
        return;
    };
    child.stdin.take().expect("a pipe").write_all(input.as_bytes()).expect("it reads");
    let output = child.wait_with_output().expect("it ends");
    assert!(output.status.success(), "{arguments:?}: {}{}", stdout(&output), stderr(&output));
}

/// What is in `ops`.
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

/// The metrics that a text names.
fn named(text: &str) -> BTreeSet<&str> {
    text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_')
        .filter(|word| word.starts_with("ticketing_") || word.starts_with("process_"))
        .collect()
}

#[test]
fn metrics_are_named_by_the_rules_and_alerts_and_dashboard_use_what_there_is() {
    // A node of a cluster has all that a server alone has, and more.
    let cluster = Cluster::empty(1);
    let (file, state) = (cluster.evidence.text("cluster.toml"), cluster.evidence.text("1"));
    let operated = Operated::start(&["--cluster", &file, "--node", "1", "--state-dir", &state]);
    let (status, page) = operated.get("/metrics");
    assert_eq!(status, 200);
    promtool(&["check", "metrics"], &page);
    promtool(&["check", "rules", &ops("alerts.yml")], "");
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

    let mut known = named(&page);
    // They are there with TLS.
    known.insert("ticketing_certificate_expiry_timestamp_seconds");
    known.insert("ticketing_cluster_certificate_expiry_timestamp_seconds");
    let alerts = std::fs::read_to_string(ops("alerts.yml")).expect("it is there");
    for text in queries.iter().chain([&alerts]) {
        let missing: Vec<_> = named(text).difference(&known).copied().collect();
        assert!(missing.is_empty(), "there is no {missing:?}");
    }
}
