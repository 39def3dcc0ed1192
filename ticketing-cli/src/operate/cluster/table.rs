//! Formats the output of `cluster status`.

use ticketing_program::admin::{Cluster, Finding, Member, is_slow};
use ticketing_server::internal::has_expired;

use crate::display::span;

/// Formats the leader, one row per node, and the advice.
pub(super) fn render(cluster: &Cluster, advice: &[Finding]) -> String {
    let Cluster { name, by, leader, term, members, v3_fingerprint, .. } = cluster;
    let mut text = match leader {
        Some(leader) => format!("{name}: node {leader} leads in term {term}\n"),
        None => format!("{name}: no leader reachable from node {by}; term {term}\n"),
    };
    let width = members.iter().map(|member| member.peer.len()).max().unwrap_or(0);
    text += &format!("  NODE  ROLE     LAG    HEARD      LOG  VERSION   {:<width$}  CLIENTS\n", "PEERS");
    for member in members {
        let Member { id, peer, client, lag, silent_seconds, log_bytes, version, .. } = member;
        let is_leader = *leader == Some(*id);
        let role = match (is_leader, member.is_voter, &member.fault) {
            (true, ..) => "leads",
            (_, _, Some(_)) if !has_expired(member) && !is_slow(member) => "GONE",
            (_, true, _) => "votes",
            (_, false, _) => "learns",
        };
        let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
        let lag = or_dash(lag.filter(|_| !is_leader).map(|lag| lag.to_string()));
        let heard = or_dash(silent_seconds.map(span));
        let log = or_dash(log_bytes.map(bytes));
        let version = version.as_deref().unwrap_or("-");
        text += &format!(
            "{id:>6}  {role:<6} {lag:>5} {heard:>8} {log:>8}  {version:<8}  {peer:<width$}  {client}\n"
        );
    }
    if let Some(fingerprint) = v3_fingerprint {
        text += &format!("  fingerprint for clients of V3: {fingerprint}\n");
    }
    for advice in advice {
        text += &format!("{} {}\n", if advice.is_fault { "!" } else { "-" }, advice.text);
    }
    text
}

fn bytes(count: u64) -> String {
    match count {
        0..1_000 => format!("{count}B"),
        1_000..1_000_000 => format!("{:.0}kB", count as f64 / 1e3),
        _ => format!("{:.0}MB", count as f64 / 1e6),
    }
}

#[cfg(test)]
mod tests {
    use ticketing_program::admin::Diagnostics;
    use ticketing_server::internal;

    use super::*;

    fn advice(cluster: &Cluster) -> Vec<Finding> {
        internal::findings(cluster, None, 0)
    }

    fn member(id: u64) -> Member {
        Member {
            id,
            peer: format!("10.0.0.{id}:5301"),
            client: format!("10.0.0.{id}:5225"),
            is_voter: true,
            lag: Some(0),
            silent_seconds: (id != 1).then_some(0.1),
            fault: None,
            version: Some("0.1.0".to_owned()),
            is_ready: Some(true),
            log_bytes: Some(1_234_567),
        }
    }

    fn gone(id: u64) -> Member {
        let fault = Some("Connection refused".to_owned());
        Member {
            fault,
            silent_seconds: Some(40.0),
            lag: Some(812),
            version: None,
            log_bytes: None,
            ..member(id)
        }
    }

    fn cluster(members: Vec<Member>) -> Cluster {
        Cluster::new("shop".to_owned(), 1, Some(1), 7, members)
    }

    fn findings(cluster: &Cluster) -> Vec<(bool, String)> {
        advice(cluster).into_iter().map(|advice| (advice.is_fault, advice.text)).collect()
    }

    #[test]
    fn an_unreachable_node_is_shown_with_a_remedy() {
        let mut cluster = cluster(vec![member(1), member(2), gone(3)]);
        cluster.v3_fingerprint = Some("00ff".to_owned());
        let text = render(&cluster, &advice(&cluster));
        assert_eq!(
            text,
            "shop: node 1 leads in term 7
  NODE  ROLE     LAG    HEARD      LOG  VERSION   PEERS          CLIENTS
     1  leads      -        -      1MB  0.1.0     10.0.0.1:5301  10.0.0.1:5225
     2  votes      0     0.1s      1MB  0.1.0     10.0.0.2:5301  10.0.0.2:5225
     3  GONE     812    40.0s        -  -         10.0.0.3:5301  10.0.0.3:5225
  fingerprint for clients of V3: 00ff
! Node 3 has not responded for 40 s (Connection refused). The cluster now tolerates no failures. Restart the node. \\
If its disk is lost:
  1. Issue a new node: ticketing cluster issue --dir DIR --replace 3 [HOST]
  2. Start the new node.
  3. Run the command that step 1 prints: ticketing cluster replace 3 NEW-ID
"
            .replace("\\\n", "")
        );
    }

    #[test]
    fn a_node_that_the_leader_hears_from_is_not_gone() {
        for is_voter in [true, false] {
            let slow = Member {
                fault: Some("no answer from 10.0.0.4:5301 within 2 s".to_owned()),
                is_voter,
                ..member(4)
            };
            let cluster = cluster((1..=3).map(member).chain([slow]).collect());
            let text = render(&cluster, &advice(&cluster));
            assert!(text.contains("but the leader heard from it 0.1 s ago"), "{text}");
            assert!(
                !["GONE", "Restart", "replace", "To remove"].iter().any(|word| text.contains(word)),
                "{text}"
            );
            assert_eq!(findings(&cluster)[0].0, is_voter);
        }
    }

    #[test]
    fn the_faults_of_a_learner_do_not_forbid_stopping_a_node() {
        let cluster = cluster((1..=3).map(member).chain([Member { is_voter: false, ..member(4) }]).collect());
        let faults = |id, expiry| {
            let mut node = Diagnostics::new(id, Vec::new(), 1, 1);
            node.faults.push("is unwell.".to_owned());
            node.peer_certificate_expiry = expiry;
            let mut cluster = cluster.clone();
            cluster.diagnostics.push(node);
            let all = internal::findings(&cluster, None, 100);
            all.into_iter().filter(|finding| finding.is_fault).map(|finding| finding.text).collect::<Vec<_>>()
        };
        assert_eq!(faults(3, Some(100)), ["Node 3 is unwell."]);
        assert!(faults(4, None).is_empty());
        assert!(faults(3, Some(99))[0].starts_with("The certificate of node 3 has expired."));
    }

    #[test]
    fn recommendations_are_not_faults_and_quorum_loss_comes_first() {
        assert_eq!(findings(&cluster((1..=3).map(member).collect())), []);
        let mut learner = Member { is_voter: false, ..member(4) };
        let promote = "Learner 4 has caught up. To make it a voter: ticketing cluster promote 4";
        let mut grown = cluster((1..=3).map(member).chain([learner.clone()]).collect());
        assert_eq!(findings(&grown), [(false, promote.to_owned())]);
        learner.is_voter = true;
        grown.members[3] = learner;
        assert_eq!(findings(&grown).len(), 1, "four");

        let mut stuck = cluster(vec![member(1), gone(2), gone(3)]);
        stuck.leader = None;
        let findings = findings(&stuck);
        assert!(findings[0].1.starts_with("NO QUORUM: node 1 can reach 1 of 3 voters"), "{findings:?}");
        assert!(findings.len() == 3 && !findings[1].1.contains("replace"), "{findings:?}");
    }

    #[test]
    fn failed_queries_are_not_reported_as_a_lost_quorum_while_a_leader_serves() {
        let failing = |fault: &str| {
            let member = |id| Member { fault: (id != 1).then(|| fault.to_owned()), ..member(id) };
            let cluster = cluster((1..=3).map(member).collect());
            assert!(findings(&cluster)[0].0);
            render(&cluster, &advice(&cluster))
        };
        assert!(!failing("Connection refused").contains("NO QUORUM"));
        let text = failing("the peer's certificate expired on 2000-01-01T00:00:00Z");
        assert!(text.contains("! CERTIFICATE EXPIRED: locks are granted"), "{text}");
        assert!(!["NO QUORUM", "GONE", "Restart"].iter().any(|word| text.contains(word)), "{text}");
    }

    #[test]
    fn a_removed_node_is_not_reported_as_an_outage() {
        let mut left = cluster((1..=3).map(member).collect());
        left.leader = None;
        left.members[0].is_ready = Some(false);
        assert!(findings(&left)[0].1.starts_with("Node 1 has no leader, but node 2 has one"));
        left.members.iter_mut().for_each(|member| member.is_ready = Some(false));
        assert!(findings(&left)[0].1.starts_with("NO LEADER"));
    }
}
