//! `ticketing status`.

use ticketing_program::admin::{Gate, Status, Totals};
use ticketing_program::output;

use super::args::StatusArgs;
use super::diagnostics;
use super::endpoint::AdminClient;
use crate::display::span;
use crate::exit::{Failure, NOT_ACQUIRED, STORAGE_FAILED};

/// Returns the leader's counters if they are known, and otherwise the server's own. The suffix says which they are.
pub(super) const fn totals(status: &Status) -> (&Totals, &'static str) {
    match &status.leader_totals {
        Some(totals) => (totals, " (leader)"),
        None => (&status.totals, node_local(status)),
    }
}

/// Prints the server's status and returns the exit code.
pub(crate) fn status(args: &StatusArgs) -> Result<u8, Failure> {
    let endpoint = AdminClient::new(&args.endpoint)?;
    let body = endpoint.get("/api/status")?;
    let status: Status = endpoint.parse(&body)?;
    if args.json {
        output(format_args!("{}\n", body.trim_end()))?;
    } else {
        output(format_args!("{}{}", render(&status), diagnostics::lines(&status.diagnostics)))?;
        let files = status.files.clone().unwrap_or_default();
        for fault in status.diagnostics.iter().flat_map(|node| node.faults.clone()).chain(files.faults()) {
            output(format_args!("warning: this server {fault}\n"))?;
        }
        if let Some(warning) = files.warning() {
            output(format_args!("warning: this server: {warning}\n"))?;
        }
    }
    Ok(match status.is_ready {
        false => NOT_ACQUIRED,
        true if status.storage_faults.is_empty() => 0,
        true => STORAGE_FAILED,
    })
}

/// Formats the server's readiness and the reasons for it.
pub(super) fn readiness(status: &Status) -> String {
    let word = match status.is_ready {
        false => "not ready",
        true if status.storage_faults.is_empty() => "ready",
        true => "degraded",
    };
    let reasons: Vec<&str> = status.reason.iter().chain(&status.storage_faults).map(String::as_str).collect();
    if reasons.is_empty() { word.to_owned() } else { format!("{word}: {}", reasons.join("; ")) }
}

/// Returns the suffix for figures that cover only the queried node of a cluster.
pub(super) const fn node_local(status: &Status) -> &'static str {
    if status.node.is_some() { " (this node)" } else { "" }
}

fn render(status: &Status) -> String {
    let (totals, totals_scope) = totals(status);
    let here = node_local(status);
    let gate = |gate: &Gate| {
        if status.knows_locks == Some(false) {
            return "unknown without the leader".to_owned();
        }
        let closed = if gate.is_closed { ": at capacity, rejecting new ones" } else { "" };
        format!("{} of {}{closed}", gate.used, gate.limit)
    };
    let Totals { granted_at_once, granted_after_wait, timed_out, busy, released, expired, broken, .. } =
        totals;
    let oldest = status.oldest_wait_seconds.map(|oldest| format!(", longest wait {}", span(oldest)));
    let node = status.node.as_ref().map(|node| {
        let leader = match (node.is_leading, node.leader) {
            (true, _) => "leads".to_owned(),
            (false, Some(leader)) => format!("follows node {leader}"),
            (false, None) => "has no leader".to_owned(),
        };
        format!(
            "cluster      node {} {leader}, term {}; see `ticketing cluster status`\n",
            node.id, node.term
        )
    });
    let end = status.certificate_end.as_ref().map(|end| format!("certificate  valid until {end}\n"));
    format!(
        "ticketing    {}, {}\n{}locks        {}\nwaiting      {}{}\nin flight    {}\n\
         connections  {}, {} unauthenticated{here}\nlast token   {}\n{}\
         acquires     {granted_at_once} granted immediately, {granted_after_wait} after waiting, \
         {timed_out} timed out, {busy} rejected as busy{totals_scope}\n\
         holds        {released} released, {expired} expired, {broken} broken{totals_scope}\n",
        status.version,
        readiness(status),
        node.unwrap_or_default(),
        gate(&status.keys),
        gate(&status.waiters),
        oldest.unwrap_or_default(),
        gate(&status.acquires),
        status.connections,
        status.unauthenticated,
        status.last_token,
        end.unwrap_or_default(),
    )
}
