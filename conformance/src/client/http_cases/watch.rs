//! `HW-1`, `HW-2`: watches.

use std::time::Instant;

use serde_json::json;

use super::super::harness::{Call, Harness, millis};
use super::super::http::{Response, Route};
use super::super::protocol::Holder;
use super::super::timeline::HttpRequest;
use crate::case::{Case, Stop, Verdict, expect_eq};
use crate::show::Show as _;

pub(super) const CASES: &[Case<Harness>] = &[
    Case::new(
        "http/watch/changes",
        &["HW-1", "HT-7"],
        "A watch long-polls with the latest version, and reports each new state once, including a free key.",
        changes,
    ),
    Case::new(
        "http/watch/errors",
        &["HW-2"],
        "A watch continues with the same version after failures and `busy`, and ends on a definite error.",
        errors,
    ),
    Case::new("http/watch/cancel", &["HW-2"], "A cancelled watch sends and reports nothing more.", cancel),
];

fn holder(token: u64, slot: u16, label: &str) -> Holder {
    Holder { token: Some(token), slot, limit: 3, label: label.to_owned() }
}

fn state(version: &str, holders: &[Holder], waiting: u32) -> Response {
    let listed = holders.iter().map(|Holder { token, slot, limit, label }| {
        json!({"token": token, "slot": slot, "limit": limit, "label": label, "age": 1.5, "renews": true})
    });
    Response::ok(&json!({
        "holders": listed.collect::<Vec<_>>(), "holder_count": holders.len(), "truncated": false,
        "waiting": waiting, "needs": [], "version": version,
    }))
}

/// Starts a watch, and reports a free key with the version `v1`.
fn start(harness: &mut Harness, nodes: usize) -> Result<Call, Stop> {
    harness.open_http(nodes)?;
    let watch = harness.watch("k")?;
    let first = harness.next_http_for(&watch, Route::Watch)?;
    expect_eq("the key and version", &(first.body.keys(), &first.body.version), &(vec!["k"], &None))?;
    harness.respond(&first, &state("v1", &[], 0));
    harness.expect_holders(&watch, &[], 0).map(|()| watch)
}

/// Waits for the next long poll, and checks its version.
fn next_poll(harness: &Harness, version: &str) -> Result<HttpRequest, Stop> {
    let poll = harness.next_http(Route::Watch)?;
    expect_eq("the version", &poll.body.version.as_deref(), &Some(version))?;
    match poll.body.wait {
        Some(1..=20) => Ok(poll),
        wait => Err(Stop::failed(format!("a `wait` of {}", wait.show()), "1 to 20 s")),
    }
}

fn changes(harness: &mut Harness) -> Verdict {
    let watch = start(harness, 1)?;
    let holders = [holder(u64::MAX - 2, 1, "10.0.0.1:80 \"é\""), holder(u64::MAX, 0, "")];
    harness.respond(&next_poll(harness, "v1")?, &state("v2", &holders, 4));
    harness.expect_holders(&watch, &holders, 4)?;
    harness.respond(&next_poll(harness, "v2")?, &state("v2", &holders, 4));
    // Versions are opaque, so a later one need not sort higher.
    harness.respond(&next_poll(harness, "v2")?, &state("a3", &[], 0));
    harness.expect_holders(&watch, &[], 0)?;
    next_poll(harness, "a3").map(drop)
}

fn errors(harness: &mut Harness) -> Verdict {
    let watch = start(harness, 2)?;
    let lost = next_poll(harness, "v1")?;
    harness.servers.close(lost.peer);
    let mut poll = next_poll(harness, "v1")?;
    poll.expect_other_node(&lost)?;
    // An empty object must not be read as a free key.
    for error in [Response::error("busy"), Response::error("unavailable"), Response::ok(&json!({}))] {
        harness.respond(&poll, &error);
        poll = next_poll(harness, "v1")?;
    }
    let holders = [holder(harness.token(), 0, "leader")];
    harness.respond(&poll, &state("v2", &holders, 0));
    harness.expect_holders(&watch, &holders, 0)?;
    harness.serve(&watch, "auth", |_| Response::error("forbidden")).map(drop)
}

fn cancel(harness: &mut Harness) -> Verdict {
    let watch = start(harness, 1)?;
    let poll = next_poll(harness, "v1")?;
    harness.cancel(&watch)?;
    harness.sleep(millis(200));
    let responded = Instant::now();
    harness.respond(&poll, &state("v2", &[holder(1, 0, "")], 0));
    harness.sleep(millis(1100));
    // A cancellation may take effect after the shim's response.
    harness.expect_no_result(&watch, "holders").map_err(Stop::perhaps_late)?;
    harness.expect_no_http(Route::Watch, responded)
}
