//! The `/metrics` response. Secrets, tokens and client addresses are never labels, because their cardinality is
//! unbounded. Only a limited number of jobs and long waits have their key as a label.

mod jobs;
mod waits;

use ticketing_host::server::Overview;
use ticketing_proto::key::Key;
use ticketing_proto::lock::Usage;
use ticketing_proto::server::{HandshakeFailure, Wire};
use ticketing_proto::wire::Reason;

pub(super) use self::jobs::JobMetrics;
pub(super) use self::waits::LongWaits;
use super::cluster::{NodeStatus, NodeView, readiness};
use super::diagnostics::Diagnostics;
use super::page::Page;
use super::process;
use crate::credentials::health::FileReport;
use crate::escape::EscapedKey;

/// Renders the server, cluster and process metrics.
pub(super) fn render(
    overview: &Overview,
    node: Option<&NodeView>,
    diagnostics: Option<&Diagnostics>,
    jobs: Option<&JobMetrics>,
    certificate_end: Option<u64>,
) -> Page {
    let mut page = Page::default();
    let version = env!("CARGO_PKG_VERSION");
    page.head("ticketing_build_info", "gauge", "Always 1, labeled with the server version.");
    page.sample("ticketing_build_info", &format!("{{version=\"{version}\"}}"), 1);
    let (is_ready, _) = readiness(overview, node);
    page.gauge(
        "ticketing_ready",
        "Whether this server or its cluster's leader can grant locks.",
        u8::from(is_ready),
    );
    let causes = [
        ("memory", u8::from(overview.memory_shortage.is_some())),
        ("connections", u8::from(overview.is_at_connection_limit || overview.is_at_http_limit)),
    ];
    let help = "Whether this server refuses new work because memory is short, or at its connection limit.";
    page.gauges("ticketing_refusing", help, "cause", causes);
    requests(&mut page, overview);
    extension(&mut page, overview);
    locks(&mut page, overview);
    checkpoints(&mut page, overview);
    jobs::write(&mut page, jobs);
    connections(&mut page, overview);
    if let Some(node) = node {
        cluster(&mut page, node);
    }
    if let Some(Diagnostics { warnings, feature_level, max_feature_level, .. }) = diagnostics {
        let help = "Active warnings on this node, such as a cloned peer, a slow link or a slow disk. /api/status lists them.";
        page.gauge("ticketing_cluster_warnings", help, warnings.len());
        let help = "Cluster feature level that this node has applied.";
        page.gauge("ticketing_cluster_feature_level", help, feature_level);
        let help = "Highest feature level that this binary supports.";
        page.gauge("ticketing_cluster_max_feature_level", help, max_feature_level);
    }
    if let Some(end) = certificate_end {
        let help = "Expiry time of the server certificate, in seconds since the Unix epoch.";
        page.gauge("ticketing_certificate_expiry_timestamp_seconds", help, end);
    }
    process::write(&mut page);
    page
}

/// Appends the state of the configuration and credential files.
pub(super) fn files(page: &mut Page, files: &FileReport) {
    let help = "Whether the server rejected its last reload.";
    page.gauge("ticketing_reload_failed", help, u8::from(files.reload_error.is_some()));
    if files.is_unchecked {
        return;
    }
    let help = "Whether the server would fail to return from a restart, with the files on its disk.";
    page.gauge("ticketing_restart_would_fail", help, u8::from(files.start_error.is_some()));
    let help = "Whether the credential files have changed since the server loaded them.";
    page.gauge("ticketing_reload_pending", help, u8::from(files.is_outdated));
}

/// Returns the key as commands print and accept it, escaped for the text format.
fn key_label(key: &Key) -> String {
    EscapedKey(key.as_str()).to_string().replace('\\', r"\\").replace('"', r#"\""#)
}

fn requests(page: &mut Page, overview: &Overview) {
    let stats = &overview.statistics;
    let outcomes = [
        ("granted_at_once", stats.granted_at_once),
        ("granted_after_wait", stats.granted_waiters),
        ("timed_out", stats.timed_out),
        ("busy", stats.busy),
        ("left", stats.waiters_left),
        ("taken_over", stats.taken_over),
    ];
    let help = "Completed acquires by outcome. left: the connection closed or the server stopped serving. \
                taken_over: the client resent the request.";
    page.counters("ticketing_acquires_total", help, "outcome", outcomes);
    let outcomes = [("released", stats.released), ("not_held", stats.not_held)];
    page.counters("ticketing_releases_total", "Completed releases by outcome.", "outcome", outcomes);
    let help = "Requests left unanswered because their outcome was indeterminate.";
    page.counter("ticketing_requests_unknown_total", help, stats.unknown);
    let help = "Grants revoked because they could not be delivered.";
    page.counter("ticketing_grants_taken_back_total", help, stats.grants_taken_back);
    let help = "Requests rejected because the credential does not cover the key.";
    page.counter("ticketing_requests_forbidden_total", help, stats.forbidden);
    let help = "Waiters removed because their client was silent for 10 s.";
    page.counter("ticketing_silent_waiters_total", help, stats.silent_waiters);
    let help = "Acquires and renewals that failed because the state cannot be written.";
    page.counter("ticketing_storage_failures_total", help, stats.storage_failures);
    let help = "Error responses sent to clients, by reason.";
    let errors = Reason::ALL.map(|reason| (reason.as_str(), stats.errors_of(reason)));
    page.counters("ticketing_errors_total", help, "reason", errors);
}

fn extension(page: &mut Page, overview: &Overview) {
    let stats = &overview.statistics;
    let outcomes = [("renewed", stats.renewals), ("refused", stats.renewals_refused)];
    page.counters("ticketing_renewals_total", "Lease renewals by outcome.", "outcome", outcomes);
    let found = [("hold", stats.resumed_holds), ("waiter", stats.resumed_waiters)];
    let help = "Acquires that were resumed, by whether they recovered a hold or a queue position.";
    page.counters("ticketing_resumes_total", help, "found", found);
    page.counter("ticketing_cancels_total", "Acquires cancelled by their clients.", stats.cancelled);
    let help = "Acquires that the client had to resend because their stamp was stale.";
    page.counter("ticketing_stale_stamps_total", help, stats.stale_stamps);
    let help = "Client connections that selected the extended protocol.";
    page.counter("ticketing_extended_connections_total", help, stats.extended_connections);
}

fn locks(page: &mut Page, overview: &Overview) {
    let stats = &overview.statistics;
    let Usage { acquires, keys, waiters } = overview.usage;
    page.counter("ticketing_holds_expired_total", "Holds whose lease expired.", stats.expired);
    page.counter("ticketing_holds_broken_total", "Holds broken by an operator.", stats.broken);
    let help = "Wait time of acquires that were granted after queueing.";
    page.histogram("ticketing_wait_seconds", help, &stats.waits);
    page.histogram("ticketing_hold_seconds", "Time for which locks were held.", &stats.holds);
    let help = "Keys held, counted once for each hold, or reserved for a multi-key waiter.";
    page.gauge("ticketing_locks_held", help, keys.used);
    page.gauge("ticketing_waiters", "Acquires waiting in a queue.", waiters.used);
    page.gauge("ticketing_watchers", "Watches waiting for a key's holders to change.", overview.watchers);
    page.gauge("ticketing_acquires_in_flight", "Acquires whose response is pending.", acquires.used);
    let help = "Acquires that the leader postponed because its disk or peer links were saturated.";
    page.counter("ticketing_acquires_postponed_total", help, stats.postponed);
    let help = "Cancels and HTTP acquires refused because their credential finishes too many request ids.";
    page.counter("ticketing_throttled_total", help, stats.throttled);
    let oldest = overview.oldest_wait.unwrap_or_default().as_secs_f64();
    page.gauge("ticketing_oldest_wait_seconds", "Current wait time of the oldest waiter.", oldest);
    let gates = [("locks", keys), ("waiters", waiters), ("acquires", acquires)];
    let closed = gates.map(|(name, gate)| (name, u8::from(gate.is_closed)));
    page.gauges(
        "ticketing_gate_closed",
        "Whether an admission limit is rejecting new acquires as busy.",
        "gate",
        closed,
    );
    let limits = gates.map(|(name, gate)| (name, gate.limit));
    page.gauges("ticketing_gate_limit", "Admission limit. Rejection starts at 90% of it.", "gate", limits);
    page.gauge("ticketing_last_token", "Last fencing token granted.", overview.last_token);
    page.gauge("ticketing_tokens_left", "Fencing tokens still available.", overview.tokens_left);
}

fn checkpoints(page: &mut Page, overview: &Overview) {
    let help = "Keys that have a checkpoint. In a cluster, only the leader counts them.";
    page.gauge("ticketing_checkpoints", help, overview.checkpoints);
    let help = "Limit on checkpoints, at which jobs with new keys are refused.";
    page.gauge("ticketing_checkpoints_limit", help, overview.max_checkpoints);
    let stats = &overview.statistics;
    page.counter("ticketing_advances_total", "Advances that read or raised a checkpoint.", stats.advances);
    let help = "Advances that raised a checkpoint, each of which records a job.";
    page.counter("ticketing_checkpoints_raised_total", help, stats.checkpoints_raised);
    let help = "Advances refused because of the limit on checkpoints.";
    page.counter("ticketing_checkpoints_refused_total", help, stats.checkpoints_refused);
    let help = "Failed writes of a standalone server's checkpoints.";
    page.counter("ticketing_checkpoint_sync_failures_total", help, stats.checkpoint_sync_failures);
}

fn connections(page: &mut Page, overview: &Overview) {
    let stats = &overview.statistics;
    let authenticated = overview.connections.saturating_sub(overview.unauthenticated);
    let states = [("authenticated", authenticated), ("unauthenticated", overview.unauthenticated)];
    page.gauges("ticketing_connections", "Open client connections by state.", "state", states);
    page.counter("ticketing_connections_accepted_total", "Client connections accepted.", stats.accepted);
    let help = "Open client connections by protocol.";
    let open = Wire::ALL.map(|wire| (wire.as_str(), stats.over(wire).accepted - stats.over(wire).ended));
    page.gauges("ticketing_wire_connections", help, "wire", open);
    let help = "Frames received from clients, by protocol.";
    let frames = Wire::ALL.map(|wire| (wire.as_str(), stats.over(wire).frames_in));
    page.counters("ticketing_wire_received_frames_total", help, "wire", frames);
    let refused = [
        ("too_many", stats.refused_connections),
        ("too_many_unauthenticated", stats.refused_unauthenticated),
        ("shutting_down", stats.refused_at_shutdown),
    ];
    let help = "Connections rejected at accept, by reason.";
    page.counters("ticketing_connections_refused_total", help, "reason", refused);
    let failures =
        HandshakeFailure::ALL.map(|failure| (failure.as_str(), stats.handshake_failures_of(failure)));
    let help = "Connections closed before authentication, by reason.";
    page.counters("ticketing_handshake_failures_total", help, "reason", failures);
    page.counter("ticketing_received_frames_total", "Frames received from clients.", stats.frames_in);
    page.counter("ticketing_sent_frames_total", "Frames sent to clients.", stats.frames_out);
    page.counter("ticketing_received_bytes_total", "Bytes received from clients.", stats.bytes_in);
    page.counter("ticketing_sent_bytes_total", "Bytes sent to clients.", stats.bytes_out);
}

/// Appends the Raft metrics. Only the leader has samples for the lag of other members.
fn cluster(page: &mut Page, node: &NodeView) {
    let NodeView { status, writes, others, certificate_end } = node;
    let &NodeStatus { term, leaders_seen, voters, last_entry, applied, log_bytes, proposals, .. } = status;
    page.gauge("ticketing_cluster_leading", "Whether this node is the leader.", u8::from(status.is_leading));
    let has_leader = u8::from(status.leader.is_some());
    page.gauge("ticketing_cluster_leader_known", "Whether this node knows the leader.", has_leader);
    page.gauge("ticketing_cluster_term", "Current Raft term.", term);
    let help = "Leaders seen since this node started.";
    page.counter("ticketing_cluster_leaders_total", help, leaders_seen);
    page.gauge("ticketing_cluster_voters", "Voting members of the cluster.", voters);
    page.gauge("ticketing_cluster_last_entry", "Index of the last Raft log entry.", last_entry);
    page.gauge("ticketing_cluster_applied_entry", "Index of the last applied Raft log entry.", applied);
    page.gauge("ticketing_cluster_log_bytes", "Size of the Raft log.", log_bytes);
    let help = "Time to write and fsync Raft log entries.";
    page.histogram("ticketing_cluster_log_write_seconds", help, writes);
    page.gauge("ticketing_cluster_proposals", "Raft proposals in flight.", proposals);
    let help = "Entries by which a member trails the leader. Reported by the leader only.";
    let lags = others.iter().map(|&(id, lag, _)| (id, lag));
    page.gauges("ticketing_cluster_member_lag_entries", help, "member", lags);
    let help = "Time since a member last responded to the leader. Absent until its first response.";
    let silences =
        others.iter().filter_map(|&(id, _, silent_for)| silent_for.map(|span| (id, span.as_secs_f64())));
    page.gauges("ticketing_cluster_member_silent_seconds", help, "member", silences);
    if let Some(end) = certificate_end {
        let help = "Expiry time of the peer certificate, in seconds since the Unix epoch.";
        page.gauge("ticketing_cluster_certificate_expiry_timestamp_seconds", help, end);
    }
}
