//! `ticketing cluster status`: decides whether any one node can stop.
//!
//! One snapshot is not enough. A follower that was cut off a moment ago still looks healthy, and one with a
//! hung disk answers heartbeats while its lag grows only slowly. The command therefore polls until it has
//! seen every voter respond to the leader and store an entry that was appended after the command started.

use std::thread;
use std::time::{Duration, Instant, UNIX_EPOCH};

use ticketing_program::admin::{Cluster, Finding, Member, Status};
use ticketing_program::output;
use ticketing_server::internal::unhealthy;

use super::args::StatusArgs;
use super::{PATH, expiry, table};
use crate::exit::{Failure, NOT_ACQUIRED, say};
use crate::operate::diagnostics;
use crate::operate::endpoint::AdminClient;

/// How long voters have to show progress. An idle leader appends an entry every 2 s.
const DEADLINE: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(150);

/// Prints the cluster's state and returns the exit code.
pub(super) fn status(args: &StatusArgs) -> Result<u8, Failure> {
    let endpoint = AdminClient::new(&args.endpoint)?;
    let start = Instant::now();
    let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    let mut baseline = u64::MAX;
    let (body, cluster, findings) = loop {
        // Both values are read before the survey, so that they underestimate the voters' progress.
        let local: Status = endpoint.fetch("/api/status")?;
        let elapsed = start.elapsed();
        let applied = local.node.as_ref().map_or(0, |node| node.applied);

        let body = endpoint.get(PATH)?;
        let cluster: Cluster = endpoint.parse(&body)?;
        let mut findings = cluster.findings.clone();
        if !findings.iter().any(|finding| finding.is_fault) {
            // An entry in flight counts twice in one bound, and an idle leader may not append two in time.
            baseline = baseline.min(leader_log_end(&endpoint, &cluster)?);
            let new_entries = applied.saturating_sub(baseline);
            let voters = cluster.members.iter().filter(|member| member.is_voter);
            let stalled: Vec<Finding> = match &local.node {
                // Progress is measured through the queried node, so nothing is known about the others.
                Some(node) if new_entries == 0 => {
                    let what = format!("has not caught up with a new entry within {} s", DEADLINE.as_secs());
                    vec![fault(unhealthy(node.id, &what))]
                }
                _ => voters
                    .filter_map(|voter| stall(&cluster, voter, elapsed, new_entries))
                    .map(fault)
                    .collect(),
            };
            if !stalled.is_empty() && elapsed < DEADLINE {
                thread::sleep(POLL_INTERVAL);
                continue;
            }
            findings.splice(..0, stalled);
        }
        break (body, cluster, findings);
    };

    let faults: Vec<&Finding> = findings.iter().filter(|finding| finding.is_fault).collect();
    if args.json {
        output(format_args!("{}\n", body.trim_end()))?;
        for fault in &faults {
            say(format_args!("{}", fault.text));
        }
    } else {
        output(format_args!(
            "{}{}",
            table::render(&cluster, &findings),
            diagnostics::lines(&cluster.diagnostics)
        ))?;
        output(format_args!("{}", expiry::lines(&cluster.diagnostics, now)))?;
    }
    Ok(if faults.is_empty() { 0 } else { NOT_ACQUIRED })
}

/// Returns an upper bound on the leader's last log index at the time of the survey, which reports only lags.
fn leader_log_end(endpoint: &AdminClient, survey: &Cluster) -> Result<u64, Failure> {
    let local: Status = endpoint.fetch("/api/status")?;
    Ok(local.node.map_or(0, |node| {
        let lag = survey.members.iter().find(|member| member.id == node.id).and_then(|member| member.lag);
        node.last_entry.saturating_add(lag.unwrap_or(0))
    }))
}

const fn fault(text: String) -> Finding {
    Finding::new(true, text)
}

/// Explains why `voter` has shown no progress in the last `elapsed`, during which the leader appended at
/// least `new_entries`.
fn stall(cluster: &Cluster, voter: &Member, elapsed: Duration, new_entries: u64) -> Option<String> {
    let has_responded = cluster.leader == Some(voter.id)
        || voter.silent_seconds.is_some_and(|silence| silence <= elapsed.as_secs_f64());
    let what = match voter.lag {
        _ if !has_responded => "is not responding to the leader".to_owned(),
        Some(lag) if lag < new_entries => return None,
        Some(lag) => format!("has not caught up within {} s (lag {lag})", DEADLINE.as_secs()),
        None => "has not acknowledged any log entry".to_owned(),
    };
    Some(unhealthy(voter.id, &what))
}
