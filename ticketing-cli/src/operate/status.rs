//! `ticketing status`.

use ticketing_program::admin::{Diagnosed, Gate, Status, Totals};
use ticketing_program::output;

use super::args::StatusArgs;
use super::diagnostics;
use super::endpoint::AdminClient;
use super::table::span;
use crate::exit::{Failure, NOT_ACQUIRED};

/// Prints the server's status and returns the exit code.
pub(crate) fn status(args: &StatusArgs) -> Result<u8, Failure> {
    let endpoint = AdminClient::new(&args.endpoint)?;
    let body = endpoint.get("/api/status")?;
    let Diagnosed::<Status> { inner: status, diagnostics, .. } = endpoint.parse(&body)?;
    if args.json {
        output(format_args!("{}\n", body.trim_end()))?;
    } else {
        output(format_args!("{}{}", render(&status), diagnostics::lines(&diagnostics)))?;
    }
    Ok(if status.is_ready { 0 } else { NOT_ACQUIRED })
}

/// Formats the server's readiness and the reason for it.
pub(super) fn readiness(status: &Status) -> String {
    let word = if status.is_ready { "ready" } else { "not ready" };
    status.reason.as_ref().map_or_else(|| word.to_owned(), |why| format!("{word}: {why}"))
}

fn render(status: &Status) -> String {
    let gate = |gate: &Gate| {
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
         connections  {}, {} unauthenticated\nlast token   {}\n{}\
         acquires     {granted_at_once} granted immediately, {granted_after_wait} after waiting, \
         {timed_out} timed out, {busy} rejected as busy\n\
         holds        {released} released, {expired} expired, {broken} broken\n",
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
