//! Asks the other members whether they could restart, and whether they would accept the same clients.
//!
//! The work grows with the credentials and their prefixes, so it runs on blocking threads of the lock server's runtime.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use ticketing_cluster::NodeHandle;
use ticketing_http::Gateway;
use ticketing_program::admin::{Diagnostics, MemberReply, MetricsPage};
use ticketing_program::run_blocking;
use ticketing_program::{FileHealth, FileReport};
use ticketing_tokio::LeaderHandle;
use tokio::time::sleep;
use tracing::{info, warn};

use crate::hooks::Hooks;
use crate::profile::{Accepted, Client, Index, NextAccepted, Profile, WITHOUT_SECRET};

/// The request for a [`Report`].
pub(super) const REQUEST: &[u8] = br#""health""#;
/// The shortest interval between the comparisons for the log and the metrics.
const INTERVAL: Duration = Duration::from_secs(10);
/// Large reports lengthen the interval, so that they take at most this many bytes per second of a peer link.
const MAX_RATE: u64 = 16 << 10;
/// The remedy while only some nodes check a secret. The operator must confirm what the open nodes cannot.
const ADD_SECRET: &str = "A node that checks no secret counts all its clients as having none. If they all have the \
    secret, restart the nodes with it one at a time, followers first, whenever no other problem is reported.";

/// Nodes send this to each other, so keep it compatible with the last release.
#[derive(Serialize, Deserialize)]
struct Report {
    files: FileReport,
    profile: Profile,
    /// The profile after a restart, if it differs.
    next_profile: Option<Profile>,
    /// The credentials of the node's connected clients, and of its HTTP callers of the last minutes.
    in_use: Vec<Client>,
    /// The other credentials of the last day. Their clients may have changed their TLS setting since.
    idle: Vec<Client>,
}

/// The state of this node's files, and the encoded reports of the other members.
pub(super) struct Replies {
    files: FileReport,
    others: Vec<MemberReply>,
}

impl Replies {
    /// Returns the time until the next periodic comparison.
    fn interval(&self) -> Duration {
        let largest = self.others.iter().filter_map(|(_, reply)| reply.as_ref().ok()).map(Vec::len).max();
        INTERVAL.max(Duration::from_secs(largest.unwrap_or(0) as u64 / MAX_RATE))
    }
}

/// The report of each member, or why there is none.
#[derive(Default)]
pub(super) struct Reports(BTreeMap<u64, Result<Report, String>>);

/// How this node's credentials compare with the others'.
#[derive(Clone, PartialEq, Default)]
pub(super) struct Comparison {
    pub(super) fault: Option<String>,
    /// One for each member that differs.
    pub(super) warnings: Vec<String>,
}

pub(super) struct Health {
    node: NodeHandle,
    lead: LeaderHandle,
    gateway: Arc<OnceLock<Gateway>>,
    files: Arc<FileHealth>,
    next_accepted: NextAccepted,
    accepted: Mutex<Accepted>,
    latest: Mutex<Comparison>,
}

impl Health {
    pub(super) fn new(node: NodeHandle, lead: LeaderHandle, hooks: &Hooks, accepted: Accepted) -> Self {
        Self {
            node,
            lead,
            gateway: Arc::clone(&hooks.gateway),
            files: Arc::clone(&hooks.files),
            next_accepted: Arc::clone(&hooks.next_accepted),
            accepted: Mutex::new(accepted),
            latest: Mutex::default(),
        }
    }

    /// Sets the credentials that this node accepts.
    pub(super) fn accept(&self, accepted: Accepted) {
        *lock(&self.accepted) = accepted;
    }

    /// Answers [`REQUEST`].
    pub(super) async fn answer(self: Arc<Self>) -> io::Result<Vec<u8>> {
        let files = self.files.current().await;
        run_blocking("health", move || {
            serde_json::to_vec(&self.report(files)).expect("plain structs serialize to JSON")
        })
        .await
    }

    fn report(&self, files: FileReport) -> Report {
        let mac = |parts: &[&[u8]]| self.node.authenticate(parts);
        let peer_authorities = self.node.peer_authorities();
        let profile_of = |accepted: &Accepted| {
            let mut profile = Profile::new(accepted, &mac);
            profile.peer_authorities = peer_authorities;
            profile
        };
        let profile = profile_of(&lock(&self.accepted));
        let next_profile = lock(&self.next_accepted).as_ref().map(profile_of).filter(|next| *next != profile);
        let mut recent = self.lead.recent_credentials();
        recent.extend(self.gateway.get().into_iter().flat_map(Gateway::recent_credentials));
        let callers = self.gateway.get().map_or_default(Gateway::credentials_in_use);
        let index = profile.index();
        let in_use = index.in_use(&self.lead.credentials_in_use(), &callers, &mac);
        let idle = index.idle(&recent, &in_use, &mac);
        Report { files, profile, next_profile, in_use, idle }
    }

    /// Queries all members.
    pub(super) async fn gather(&self) -> Replies {
        let (files, others) = tokio::join!(self.files.current(), ask_members(&self.node, REQUEST));
        Replies { files, others }
    }

    /// Decodes the replies, and updates the [latest](Self::latest) comparison. Blocks.
    pub(super) fn compare(&self, Replies { files, others }: Replies) -> Reports {
        let Some(status) = self.node.status() else { return Reports::default() };
        let parse = |reply: Vec<u8>| serde_json::from_slice(&reply).map_err(|error| error.to_string());
        let mut reports =
            Reports(others.into_iter().map(|(id, reply)| (id, reply.and_then(parse))).collect());
        reports.0.insert(status.id, Ok(self.report(files)));
        let others = reports.0.keys().filter_map(|&other| reports.difference(status.id, other));
        self.update(Comparison { fault: reports.refusal(status.id), warnings: others.collect() });
        reports
    }

    fn update(&self, new: Comparison) {
        let mut latest = lock(&self.latest);
        if let Some(fault) = new.fault.as_ref().filter(|_| new.fault != latest.fault) {
            warn!("this node {fault}");
        }
        for warning in new.warnings.iter().filter(|warning| !latest.warnings.contains(warning)) {
            warn!("this node: {warning}");
        }
        if new != *latest && new == Comparison::default() {
            info!("this node has the same credentials as the other members that respond");
        }
        *latest = new;
    }

    pub(super) fn latest(&self) -> Comparison {
        lock(&self.latest).clone()
    }

    /// Compares the credentials periodically, until the runtime shuts down.
    pub(super) async fn compare_periodically(self: Arc<Self>) {
        let mut interval = INTERVAL;
        loop {
            sleep(interval).await;
            let replies = self.gather().await;
            interval = replies.interval();
            let health = Arc::clone(&self);
            if let Err(error) = run_blocking("health", move || drop(health.compare(replies))).await {
                warn!(%error, "failed to compare the members' credentials");
            }
        }
    }

    pub(super) fn write_metrics(&self, page: &mut MetricsPage) {
        let Comparison { fault, warnings } = self.latest();
        let help = "Whether this node would refuse a secret that clients use, now or after a restart.";
        page.gauge("ticketing_cluster_refuses_secret_in_use", help, u8::from(fault.is_some()));
        let help = "Members whose credentials differ from this node's.";
        page.gauge("ticketing_cluster_members_with_other_credentials", help, warnings.len());
    }
}

impl Report {
    /// Returns the clients of this node that `other` would refuse, each with what it would refuse.
    fn refused_by(&self, other: &Index<'_>) -> impl Iterator<Item = (&Client, String)> {
        let in_use = self.in_use.iter().filter_map(|used| Some((used, other.refuses(used, &self.profile)?)));
        let idle = self.idle.iter().filter_map(|used| Some((used, other.refuses_credential(used)?)));
        in_use.chain(idle)
    }

    /// Returns whether this node still accepts one of its clients that `other` would refuse.
    fn accepts_client_refused_by(&self, other: &Index<'_>) -> bool {
        let own = self.profile.index();
        self.refused_by(other).any(|(used, _)| own.refuses_credential(used).is_none())
    }
}

impl Reports {
    /// Adds a member's faults and warnings. Its credentials are compared with those of node `reference`.
    pub(super) fn diagnose(&self, node: &mut Diagnostics, reference: u64) {
        match self.0.get(&node.id) {
            Some(Ok(Report { files, .. })) => {
                node.faults.extend(self.refusal(node.id));
                node.faults.extend(files.faults());
                node.warnings.extend(self.difference(node.id, reference));
                node.warnings.extend(files.warning());
            }
            Some(Err(why)) => node.faults.push(format!(
                "did not report its credentials and files to the queried node ({why}). Check the network \
                 between the two."
            )),
            // It has only just joined.
            None => {}
        }
    }

    fn profile(&self, id: u64) -> Option<&Profile> {
        self.0.get(&id)?.as_ref().ok().map(|report| &report.profile)
    }

    /// Lists what a node with this profile would refuse of all members' clients.
    fn refused_by(&self, profile: &Profile) -> Option<String> {
        let index = profile.index();
        let mut refused = BTreeSet::new();
        for report in self.0.values().flatten() {
            refused.extend(report.refused_by(&index).map(|(_, what)| what));
        }
        (!refused.is_empty()).then(|| Vec::from_iter(refused).join(" and "))
    }

    fn refusal(&self, id: u64) -> Option<String> {
        let report = self.0.get(&id)?.as_ref().ok()?;
        let Some(refused) = self.refused_by(&report.profile) else {
            let refused = self.refused_by(report.next_profile.as_ref()?)?;
            if refused == WITHOUT_SECRET {
                return Some(format!("would refuse {refused} after a restart. {ADD_SECRET}"));
            }
            return Some(format!(
                "would refuse {refused} after a restart, which clients use. Fix its files first."
            ));
        };
        let own = report.profile.index();
        let is_accepted_elsewhere =
            self.0.values().flatten().any(|other| other.accepts_client_refused_by(&own));
        if is_accepted_elsewhere && refused == WITHOUT_SECRET {
            return Some(format!("would refuse {refused}. {ADD_SECRET}"));
        }
        let remedy = match is_accepted_elsewhere {
            true => "Give all nodes the same credential files, and reload them.",
            false => {
                "Restart those clients with the current secret, or disconnect them with `ticketing cluster transfer`."
            }
        };
        Some(format!("would refuse {refused}, which clients use. {remedy}"))
    }

    fn difference(&self, id: u64, other: u64) -> Option<String> {
        let differences = self.profile(id)?.differences(self.profile(other)?);
        let list = differences.join(", ");
        (!differences.is_empty())
            .then(|| format!("its credentials differ from those of node {other} in {list}"))
    }
}

/// Sends `request` to all other members at once.
pub(super) async fn ask_members(node: &NodeHandle, request: &[u8]) -> Vec<MemberReply> {
    let Some(status) = node.status() else { return Vec::new() };
    let others = status.members.iter().map(|member| member.id).filter(|&id| id != status.id);
    join_all(others.map(async |id| (id, node.ask_member(id, request.to_vec()).await))).await
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Returns the report of a node whose only credential is listed in `field`.
    fn report(has_tls: bool, secret: u64, field: &str) -> Report {
        let clients = json!([{"name": "ci", "secret": [secret], "prefixes": [""], "is_read_only": false}]);
        let profile = json!({"clients": clients, "is_open": false, "has_tls": has_tls, "peer_secrets": [0]});
        let mut report: Value =
            json!({"files": FileReport::default(), "profile": profile, "in_use": [], "idle": []});
        report[field] = clients;
        serde_json::from_value(report).unwrap()
    }

    #[test]
    fn an_idle_client_counts_for_its_secret_but_not_for_tls() {
        for has_tls in [false, true] {
            let refusal = |field, secret| {
                let reports = [(1, Ok(report(has_tls, 7, field))), (2, Ok(report(!has_tls, secret, "idle")))];
                let reports = Reports(reports.into());
                assert!(reports.difference(2, 1).unwrap().contains("whether clients need TLS"));
                reports.refusal(2)
            };
            assert_eq!(refusal("idle", 7), None);
            assert!(refusal("idle", 8).unwrap().contains("the credential \"ci\""));
            assert!(refusal("in_use", 7).unwrap().contains("TLS"));
        }
    }

    #[test]
    fn released_reports_keep_their_encoding() {
        let released = include_str!("../../../ticketing-program/tests/fixtures/0.3.0-admin/health.txt");
        assert_eq!(released.lines().count(), 2);
        for json in released.lines() {
            let report: Report = serde_json::from_str(json).unwrap();
            assert_eq!(serde_json::to_string(&report).unwrap(), json);
        }
    }

    #[test]
    fn large_reports_are_requested_less_often() {
        let interval = |len| {
            let others = vec![(2, Ok(vec![0; len])), (3, Err("down".to_owned()))];
            Replies { files: FileReport::default(), others }.interval()
        };
        assert_eq!(interval(1000), INTERVAL);
        assert_eq!(interval(1 << 20), Duration::from_secs(64));
    }
}
