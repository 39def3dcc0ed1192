//! `ticketing status`.

use serde::Deserialize;
use ticketing_program::admin::{Diagnosed, Gate, Status, Totals};
use ticketing_program::{FileReport, output};

use super::args::StatusArgs;
use super::diagnostics;
use super::endpoint::AdminClient;
use crate::display::span;
use crate::exit::{Failure, NOT_ACQUIRED, STORAGE_FAILED};

/// The fields of `/api/status` that only cluster nodes have.
#[derive(Deserialize)]
struct LeaderFigures {
    knows_locks: Option<bool>,
    leader_totals: Option<Totals>,
}

/// The fields of `/api/status` that describe the server's files.
#[derive(Deserialize)]
struct Files {
    #[serde(default)]
    files: FileReport,
    #[serde(default)]
    storage_faults: Vec<String>,
}

/// A server's status, with the leader's figures in place of a follower's where they are known.
pub(super) struct Figures {
    pub(super) status: Status,
    /// The suffix that says which node `status.totals` describes.
    pub(super) totals_scope: &'static str,
    knows_locks: bool,
    pub(super) storage_faults: Vec<String>,
}

impl Figures {
    /// Parses the response of `/api/status`.
    pub(super) fn parse(endpoint: &AdminClient, body: &str) -> Result<Self, Failure> {
        let mut status: Status = endpoint.parse(body)?;
        let leader: LeaderFigures = endpoint.parse(body)?;
        let is_leading = status.node.as_ref().is_none_or(|node| node.is_leading);
        let totals_scope = if leader.leader_totals.is_some() { " (leader)" } else { node_local(&status) };
        status.totals = leader.leader_totals.unwrap_or(status.totals);
        let Files { storage_faults, .. } = endpoint.parse(body)?;
        Ok(Self {
            status,
            totals_scope,
            knows_locks: leader.knows_locks.unwrap_or(is_leading),
            storage_faults,
        })
    }
}

/// Prints the server's status and returns the exit code.
pub(crate) fn status(args: &StatusArgs) -> Result<u8, Failure> {
    let endpoint = AdminClient::new(&args.endpoint)?;
    let body = endpoint.get("/api/status")?;
    let Diagnosed::<Status> { inner: status, diagnostics, .. } = endpoint.parse(&body)?;
    let Files { files, storage_faults } = endpoint.parse(&body)?;
    if args.json {
        output(format_args!("{}\n", body.trim_end()))?;
    } else {
        let figures = Figures::parse(&endpoint, &body)?;
        output(format_args!("{}{}", render(&figures), diagnostics::lines(&diagnostics)))?;
        for fault in diagnostics.iter().flat_map(|node| node.faults.clone()).chain(files.faults()) {
            output(format_args!("warning: this server {fault}\n"))?;
        }
        if let Some(warning) = files.warning() {
            output(format_args!("warning: this server: {warning}\n"))?;
        }
    }
    Ok(match status.is_ready {
        false => NOT_ACQUIRED,
        true if storage_faults.is_empty() => 0,
        true => STORAGE_FAILED,
    })
}

/// Formats the server's readiness and the reasons for it.
pub(super) fn readiness(status: &Status, storage_faults: &[String]) -> String {
    let word = match status.is_ready {
        false => "not ready",
        true if storage_faults.is_empty() => "ready",
        true => "degraded",
    };
    let reasons: Vec<&str> = status.reason.iter().chain(storage_faults).map(String::as_str).collect();
    if reasons.is_empty() { word.to_owned() } else { format!("{word}: {}", reasons.join("; ")) }
}

/// Returns the suffix for figures that cover only the queried node of a cluster.
pub(super) const fn node_local(status: &Status) -> &'static str {
    if status.node.is_some() { " (this node)" } else { "" }
}

fn render(Figures { status, totals_scope, knows_locks, storage_faults }: &Figures) -> String {
    let here = node_local(status);
    let gate = |gate: &Gate| {
        if !knows_locks {
            return "unknown without the leader".to_owned();
        }
        let closed = if gate.is_closed { ": at capacity, rejecting new ones" } else { "" };
        format!("{} of {}{closed}", gate.used, gate.limit)
    };
    let Totals { granted_at_once, granted_after_wait, timed_out, busy, released, expired, broken, .. } =
        status.totals;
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
        readiness(status, storage_faults),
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
