//! Diagnoses cluster problems and suggests remedies, for `cluster status` and the admin API.

use std::collections::BTreeMap;

use ticketing_cluster::MAX_LAG;
use ticketing_program::admin::{Cluster, Finding, MAX_SILENCE, Member, is_slow};

/// The remedy for an expired certificate.
const RENEW: &str = "Renew the certificates, copy them and reload. Do not restart a node first.";

/// What only the queried node knows.
pub struct QueriedNode {
    /// Its id.
    pub id: u64,
    /// Whether it sees a membership change in progress.
    pub is_joint: bool,
    /// Its warnings, which explain why it has not joined.
    pub warnings: Vec<String>,
    /// The peer addresses that it knows from cluster files, by id.
    pub listed_peers: BTreeMap<u64, String>,
}

/// Returns all findings at the Unix time `now`, with the faults first.
#[must_use]
pub fn findings(cluster: &Cluster, queried: Option<&QueriedNode>, now: u64) -> Vec<Finding> {
    let local = queried.and_then(|node| local_fault(node, cluster));
    let mut all: Vec<Finding> = local.map(|text| Finding::new(true, text)).into_iter().collect();
    all.extend(of_members(cluster, queried));
    for node in &cluster.diagnostics {
        let id = node.id;
        // Established connections and resumed sessions keep such a cluster working, but a stopped node cannot rejoin.
        if node.peer_certificate_expiry.is_some_and(|end| end < now) {
            all.push(Finding::new(true, format!("The certificate of node {id} has expired. {RENEW}")));
        }
        let is_voter = cluster.members.iter().any(|member| member.id == id && member.is_voter);
        all.extend(node.faults.iter().map(|fault| Finding::new(is_voter, format!("Node {id} {fault}"))));
    }
    all.sort_by_key(|finding| !finding.is_fault);
    all
}

/// Returns a fault that the leader's survey does not show.
fn local_fault(
    QueriedNode { id, is_joint, warnings, .. }: &QueriedNode,
    cluster: &Cluster,
) -> Option<String> {
    if !cluster.members.iter().any(|member| member.id == *id) {
        let state = match cluster.members.is_empty() {
            true => "has not joined a cluster yet.",
            false => "is not a member of the cluster. Query a member.",
        };
        let causes: String = warnings.iter().map(|warning| format!("\n  {warning}")).collect();
        return Some(format!("Node {id}, the queried node, {state}{causes}"));
    }
    // Joint consensus needs a majority of both voter sets, and either may be smaller than the list shown.
    is_joint.then(|| "A membership change is in progress. Wait for it to complete.".to_owned())
}

/// Returns the findings about the quorum and its members.
fn of_members(cluster: &Cluster, queried: Option<&QueriedNode>) -> Vec<Finding> {
    let voters: Vec<&Member> = cluster.members.iter().filter(|member| member.is_voter).collect();
    let silent: Vec<&Member> = voters.iter().copied().filter(|member| member.fault.is_some()).collect();
    let there = voters.len() - silent.len();
    let needed = majority(voters.len());
    let mut all = Vec::new();
    if voters.is_empty() {
        // The queried node has not joined a cluster, which its own status explains.
        return all;
    }
    let mut say = |is_fault, text| all.push(Finding::new(is_fault, text));
    if there < needed && silent.iter().any(|member| has_expired(member)) {
        say(
            true,
            match cluster.leader {
                Some(_) => "CERTIFICATE EXPIRED: locks are granted until a connection between nodes closes."
                    .to_owned(),
                None => format!(
                    "CERTIFICATE EXPIRED: node {} cannot connect to a majority of voters.",
                    cluster.by
                ),
            },
        );
    } else if there < needed && cluster.leader.is_none() {
        say(
            true,
            format!(
                "NO QUORUM: node {} can reach {there} of {} voters, but {needed} are needed to \
                 grant locks.",
                cluster.by,
                voters.len()
            ),
        );
    } else if cluster.leader.is_none() {
        let by = cluster.by;
        let is_ready = |member: &&Member| member.is_ready == Some(true);
        let ready: Vec<u64> = cluster.members.iter().filter(is_ready).map(|member| member.id).collect();
        say(
            true,
            match ready.first() {
                // If the queried node is itself ready, it lost its leader only a moment ago.
                Some(id) if !ready.contains(&by) => format!(
                    "Node {by} has no leader, but node {id} has one. Query node {id}, and check the \
                     log of node {by} to see if it was removed."
                ),
                _ => "NO LEADER: locks cannot be granted. An election usually takes 1 to 2 s; try again."
                    .to_owned(),
            },
        );
    }
    for member in &silent {
        let Member { id, fault, .. } = member;
        let fault = fault.as_deref().unwrap_or_default();
        if has_expired(member) {
            say(true, format!("Node {} cannot connect to node {id} ({fault}). {RENEW}", cluster.by));
            continue;
        }
        if has_other_credentials(fault) {
            let remedy = "Give both the same CAs or peer secret, and reload. A restart does not help.";
            say(
                true,
                format!("Nodes {} and {id} reject each other's credentials ({fault}). {remedy}", cluster.by),
            );
            continue;
        }
        if is_slow(member) {
            say(true, slowness(member));
            continue;
        }
        let heard = match (cluster.leader, member.silent_seconds) {
            (Some(_), Some(silence)) => format!("has not responded for {silence:.0} s"),
            (Some(leader), None) => format!("has not responded since node {leader} became leader"),
            (None, _) => "is unreachable".to_owned(),
        };
        let working =
            voters.iter().filter(|voter| voter.fault.is_none() && problem(cluster, voter).is_none());
        let spare = working
            .count()
            .checked_sub(needed)
            .map_or_default(|spare| format!(" The cluster now tolerates {}.", tolerance(spare)));
        let (remedy, reason_to_replace) = match changed_address(member, queried) {
            Some(change) => (
                format!("{change} If the node has moved, restore the old address. Otherwise restart it."),
                "To move it, or if its disk is lost",
            ),
            None => ("Restart the node.".to_owned(), "If its disk is lost"),
        };
        let replace = match there >= needed {
            true => format!(
                " {reason_to_replace}:\n  \
                 1. Issue a new node: ticketing cluster issue --dir DIR --replace {id} [HOST]\n  \
                 2. Start the new node.\n  \
                 3. Run the command that step 1 prints: ticketing cluster replace {id} NEW-ID"
            ),
            false => String::new(),
        };
        say(true, format!("Node {id} {heard} ({fault}).{spare} {remedy}{replace}"));
    }
    for text in
        voters.iter().filter(|voter| voter.fault.is_none()).filter_map(|voter| problem(cluster, voter))
    {
        say(true, text);
    }
    for member @ Member { id, lag, fault, .. } in cluster.members.iter().filter(|member| !member.is_voter) {
        say(
            false,
            match (fault, lag) {
                _ if is_slow(member) => slowness(member),
                (Some(fault), _) => {
                    let change =
                        changed_address(member, queried).map_or_default(|change| format!(" {change}"));
                    format!(
                        "Learner {id} is unreachable ({fault}).{change} To remove it: ticketing cluster \
                         remove {id}"
                    )
                }
                (None, Some(0..=MAX_LAG)) => {
                    format!("Learner {id} has caught up. To make it a voter: ticketing cluster promote {id}")
                }
                (None, _) => format!("Learner {id} is catching up."),
            },
        );
    }
    match voters.len() {
        1 => say(true, "The cluster has 1 voter, so stopping it loses quorum. Add two voters.".to_owned()),
        2 => say(true, "The cluster has 2 voters, so stopping either loses quorum. Add a third.".to_owned()),
        count if count.is_multiple_of(2) => {
            let fewer = count - 1;
            say(false, format!("{count} voters tolerate no more failures than {fewer}. Add or remove one."));
        }
        _ => {}
    }
    let mut versions: Vec<&str> =
        cluster.members.iter().filter_map(|member| member.version.as_deref()).collect();
    // As text, 0.1.10 would precede 0.1.9.
    versions.sort_by_cached_key(|&version| Vec::from_iter(version.split('.').map(|part| (part.len(), part))));
    versions.dedup();
    if versions.len() > 1 {
        say(
            false,
            format!("The nodes run different versions ({}). Finish the upgrade.", versions.join(", ")),
        );
    }
    all
}

/// Names both peer addresses of `member`, if a cluster file has another one than the cluster.
fn changed_address(Member { id, peer, .. }: &Member, queried: Option<&QueriedNode>) -> Option<String> {
    let listed = queried?.listed_peers.get(id)?;
    (listed != peer)
        .then(|| format!("A cluster file gives it the address {listed}, but the cluster still uses {peer}."))
}

/// Returns whether an expired certificate, on either side, kept `member` from reporting. Such a member is running.
#[must_use]
pub fn has_expired(member: &Member) -> bool {
    // Only the text of an error is sent between nodes.
    member.fault.as_ref().is_some_and(|fault| fault.contains("certificate") && fault.contains("expired"))
}

fn slowness(Member { id, fault, silent_seconds, .. }: &Member) -> String {
    let fault = fault.as_deref().unwrap_or_default();
    let silence = silent_seconds.unwrap_or_default();
    format!(
        "Node {id} has not responded to a status query ({fault}), but the leader heard from it {silence:.1} s \
         ago. If this persists, check its link, CPU, disk and log. If other nodes are slow too, start with \
         the leader's link."
    )
}

fn has_other_credentials(fault: &str) -> bool {
    let causes = ["UnknownCA", "UnknownIssuer", "BadSignature", "DecryptError", "wrong cluster secret"];
    causes.iter().any(|cause| fault.contains(cause))
}

/// Explains why a voter that responds to status queries cannot be counted towards a quorum.
fn problem(cluster: &Cluster, voter: &Member) -> Option<String> {
    // Without a leader no voter is ready, which is reported once for the whole cluster.
    cluster.leader?;
    let what = match (voter.silent_seconds, voter.lag) {
        (Some(silence), _) if silence > MAX_SILENCE => {
            format!("has not responded to the leader for {silence:.0} s")
        }
        (_, Some(lag)) if lag > MAX_LAG => format!("is {lag} entries behind"),
        _ if voter.is_ready != Some(true) => "is not ready".to_owned(),
        _ => return None,
    };
    Some(unhealthy(voter.id, &what))
}

/// Describes what is wrong with a running voter, and the remedy.
#[must_use]
pub fn unhealthy(id: u64, what: &str) -> String {
    format!("Node {id} {what}. Do not stop another node. If this persists, check its log, disk and network.")
}

/// Returns the quorum size.
#[must_use]
pub const fn majority(voters: usize) -> usize {
    voters / 2 + 1
}

/// Describes how many failures a cluster tolerates with `spare` voters beyond its quorum.
#[must_use]
pub fn tolerance(spare: usize) -> String {
    match spare {
        0 => "no failures".to_owned(),
        1 => "1 failure".to_owned(),
        _ => format!("{spare} failures"),
    }
}
