//! A leader resigns if it cannot commit, unless that would only prolong the outage.

use std::collections::BTreeSet;

use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::{EntryPayload, Membership};

use super::*;

/// Each epoch starts, because its first entry is small, and ends at its first batch.
#[tokio::test(start_paused = true)]
async fn a_leader_whose_batches_always_time_out_is_replaced() {
    let cluster = Cluster::start(2 * MS, MS, SECOND).await;
    let first = cluster.leader().await.0.status().id;
    cluster.network.limit_each_connection(peer(first), 8000);
    let (start, mut epochs) = (Instant::now(), 0);
    while let (leader, leadership) = cluster.leader().await
        && leader.status().id == first
    {
        assert!(start.elapsed() < 20 * SECOND, "node {first} is still the leader");
        assert_ne!(leader.propose(leadership, grants(epochs, 200)).await, Proposal::Committed);
        epochs += 1;
        sleep(10 * MS).await;
    }
    assert!(epochs > 1);
    sleep(10 * SECOND).await;
    assert!(cluster.nodes[&first].context.connector.resignation.is_recent());
}

/// The followers are distant, so that the silence must cover their election as well as their wait.
#[tokio::test(start_paused = true)]
async fn a_stalled_leader_is_replaced_by_a_follower_that_has_resigned_recently() {
    let mut cluster = Cluster::start(2 * MS, MS, SECOND).await;
    cluster.serves().await;
    let (leader, leadership) = cluster.leader().await;
    let first = leader.status().id;
    let stalled = cluster.nodes.remove(&first).unwrap();
    for (&id, follower) in &cluster.nodes {
        follower.context.connector.resignation.defer();
        cluster.network.delay(peer(id), 100 * MS);
    }
    cluster.network.limit_each_connection(peer(first), 2000);
    drop(stalled.propose(leadership, grants(100, 2000)));
    let start = Instant::now();
    cluster.leader().await;
    assert!(start.elapsed() < 12 * SECOND, "failover took {:?}", start.elapsed());
}

/// Returns for how long the leader holds back its appends when it next resigns.
async fn next_silence(leader: &Node) -> Duration {
    let resignation = &leader.context.connector.resignation;
    until("the resignation", 30 * SECOND, || resignation.is_recent()).await;
    let start = Instant::now();
    let ballot = leader.context.raft.server_metrics().borrow_watched().vote.into();
    resignation.wait(ballot).await;
    resignation.clear();
    start.elapsed()
}

/// No other node can win, so the silence only delays the entry that the follower is receiving.
#[tokio::test(start_paused = true)]
async fn a_leader_that_the_quorum_needs_is_silent_only_briefly() {
    let mut cluster = Cluster::start(2 * MS, MS, SECOND).await;
    cluster.serves().await;
    let first = cluster.leader().await.0.status().id;
    cluster.nodes.remove(&(first % 3 + 1)).unwrap().stop().await;
    sleep(10 * SECOND).await;
    let (leader, leadership) = cluster.leader().await;
    cluster.network.limit_each_connection(peer(first), 2000);
    drop(leader.propose(leadership, grants(100, 2000)));
    for _ in 0..2 {
        assert!(next_silence(leader).await <= 3 * SECOND);
    }
}

/// The heartbeats keep the followers from an election, but the replies come too late to count as a quorum.
#[tokio::test(start_paused = true)]
async fn a_leader_whose_heartbeats_are_answered_too_late_is_replaced() {
    for millis in [700, 850, 950, 1500, 2500] {
        let mut cluster = Cluster::start(2 * MS, MS, SECOND).await;
        let first = cluster.leader().await.0.status().id;
        cluster.network.delay(peer(first), millis * MS);
        let _slow = cluster.nodes.remove(&first);
        let start = Instant::now();
        cluster.leader().await;
        assert!(start.elapsed() < 15 * SECOND, "at {millis} ms, failover took {:?}", start.elapsed());
    }
}

/// The heartbeats would keep the followers from an election until the connections time out.
#[tokio::test(start_paused = true)]
async fn a_leader_whose_heartbeats_are_not_answered_pauses_them() {
    let mut cluster = Cluster::start(2 * MS, MS, SECOND).await;
    cluster.serves().await;
    let first = cluster.leader().await.0.status().id;
    let _deaf = cluster.nodes.remove(&first);
    cluster.network.delay(peer(first), 60 * SECOND);
    let start = Instant::now();
    cluster.leader().await;
    assert!(start.elapsed() < 3 * SECOND, "failover took {:?}", start.elapsed());
}

/// Two of the four nodes are a quorum of both the old and the new voters.
#[tokio::test(start_paused = true)]
async fn a_stalled_leader_resigns_during_the_replacement_of_a_voter() {
    let mut cluster = Cluster::start(2 * MS, MS, SECOND).await;
    cluster.add_learner(30 * SECOND).await;
    let first = cluster.leader().await.0.status().id;
    let second = first % 3 + 1;
    let replaced = second % 3 + 1;
    let leader = cluster.nodes.remove(&first).unwrap();
    let _unfinished = leader.context.membership_lock.lock().await;
    let voters = vec![BTreeSet::from([first, second, replaced]), BTreeSet::from([first, second, 4])];
    let members = leader.status().members.into_iter().map(|status| (status.id, status.member));
    let joint = Membership::new(voters, members.collect::<BTreeMap<_, _>>()).unwrap();
    leader.context.raft.append_membership(joint, EntryPayload::Blank, []).await.unwrap();
    for id in [replaced, 4] {
        cluster.nodes.remove(&id).unwrap().stop().await;
    }
    cluster.network.delay(peer(first), 700 * MS);
    until("the resignation", 30 * SECOND, || leader.context.connector.resignation.is_recent()).await;
}

/// A silent leader would make a returning follower wait.
#[tokio::test(start_paused = true)]
async fn a_leader_whose_followers_are_down_does_not_resign() {
    let mut cluster = Cluster::start(2 * MS, MS, SECOND).await;
    cluster.serves().await;
    let first = cluster.leader().await.0.status().id;
    let leader = cluster.nodes.remove(&first).unwrap();
    for follower in cluster.nodes.into_values() {
        follower.stop().await;
    }
    sleep(30 * SECOND).await;
    assert!(!leader.context.connector.resignation.is_recent());
}

#[tokio::test(start_paused = true)]
async fn a_leader_does_not_resign_just_as_a_partition_ends() {
    let mut cluster = Cluster::start(2 * MS, MS, SECOND).await;
    let first = cluster.leader().await.0.status().id;
    cluster.serves().await;
    cluster.nodes.remove(&(first % 3 + 1)).unwrap().stop().await;
    let (leader, leadership) = cluster.leader().await;
    cluster.network.isolate(peer(first));
    // The follower will need about 4 s to receive this entry.
    drop(leader.propose(leadership, grants(0, 600)));
    cluster.network.limit_each_connection(peer(first), 15_000);
    sleep(10 * SECOND).await;
    cluster.network.reset();
    cluster.network.heal();
    for _ in 0..200 {
        sleep(50 * MS).await;
        assert!(!leader.context.connector.resignation.is_recent());
    }
    assert_eq!(cluster.leader().await.0.status().id, first);
}

/// Returns a cluster, its leader and an isolated voter that can catch up only from a snapshot.
async fn with_a_voter_behind() -> (Cluster, u64, u64) {
    let cluster = Cluster::start(2 * MS, MS, SECOND).await;
    cluster.serves().await;
    let (leader, leadership) = cluster.leader().await;
    let first = leader.status().id;
    let behind = first % 3 + 1;
    cluster.network.isolate(peer(behind));
    for number in 0..20 {
        assert_eq!(leader.propose(leadership, grants(number, 300)).await, Proposal::Committed);
    }
    let applied = leader.status().applied;
    leader.context.raft.trigger().snapshot().await.unwrap();
    until("a snapshot", SECOND, || leader.status().snapshot >= Some(applied)).await;
    leader.context.raft.trigger().purge_log(applied).await.unwrap();
    until("the purge", 30 * SECOND, || leader.status().dropped.is_some()).await;
    (cluster, first, behind)
}

#[tokio::test(start_paused = true)]
async fn a_leader_waits_for_a_distant_voter_that_receives_a_snapshot() {
    for is_partition in [false, true] {
        let (mut cluster, first, behind) = with_a_voter_behind().await;
        cluster.network.limit(peer(behind), 30_000);
        cluster.network.delay(peer(behind), SECOND);
        cluster.network.heal();
        let link = Arc::clone(&cluster.nodes[&first].context.links()[&behind]);
        until("the transfer", 30 * SECOND, || link.is_receiving_snapshot()).await;
        let third = behind % 3 + 1;
        if is_partition {
            cluster.network.isolate(peer(third));
        } else {
            cluster.nodes.remove(&third).unwrap().stop().await;
        }
        sleep(10 * SECOND).await;
        assert!(link.is_receiving_snapshot());
        assert!(!cluster.nodes[&first].context.connector.resignation.is_recent());
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_on_a_slow_link_is_replaced_while_it_sends_a_snapshot() {
    let (mut cluster, first, behind) = with_a_voter_behind().await;
    cluster.network.limit_each_connection(peer(first), 15_000);
    cluster.network.reset();
    cluster.network.heal();
    let slow = cluster.nodes.remove(&first).unwrap();
    let link = Arc::clone(&slow.context.links()[&behind]);
    until("the transfer", 30 * SECOND, || link.is_receiving_snapshot()).await;
    cluster.network.delay(peer(first), 700 * MS);
    let start = Instant::now();
    cluster.leader().await;
    assert!(start.elapsed() < 15 * SECOND, "failover took {:?}", start.elapsed());
}
