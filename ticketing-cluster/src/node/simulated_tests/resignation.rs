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

/// Commits an expiry in a short epoch, which serves no client. Returns the leader.
async fn short_epoch(cluster: &Cluster, number: usize) -> u64 {
    let key = number.to_string();
    let keys = Keys::one(KeyRef::new(key.as_bytes()).unwrap());
    let mut batch = Vec::new();
    Command::Expire { keys, token: Token::new(1).unwrap() }.write(&mut batch);
    short_epoch_with(cluster, batch).await
}

/// Commits a batch in the current epoch, which then ends after a second, as on a lossy link. Returns the leader.
async fn short_epoch_with(cluster: &Cluster, batch: Vec<u8>) -> u64 {
    let (leader, leadership) = cluster.leader().await;
    leader.propose(leadership, batch).await;
    end_after_a_second(leader, leadership).await
}

/// Ends an epoch early, and returns its leader.
async fn end_after_a_second(leader: &Node, leadership: Leadership) -> u64 {
    sleep(SECOND).await;
    leader.context.proposals.abort_epoch(leadership);
    sleep(10 * MS).await;
    leader.status().id
}

/// Returns the number of short epochs after which another node has replaced `first`.
async fn short_epochs_until_replaced(cluster: &Cluster, first: u64) -> usize {
    let start = Instant::now();
    let mut epochs = 0;
    while short_epoch(cluster, 100 + epochs).await == first {
        assert!(start.elapsed() < 15 * SECOND, "node {first} is still the leader");
        epochs += 1;
    }
    epochs
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_commits_only_in_short_epochs_is_replaced() {
    let cluster = Cluster::start(2 * MS, MS, SECOND).await;
    cluster.serves().await;
    let first = cluster.leader().await.0.status().id;
    let epochs = short_epochs_until_replaced(&cluster, first).await;
    assert!(epochs >= 10, "the leader resigned after {epochs} epochs");
    sleep(SECOND).await;
    assert!(!cluster.nodes[&first].context.connector.resignation.is_recent(), "it still campaigns late");
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_grants_regularly_in_short_epochs_stays() {
    let cluster = Cluster::start(2 * MS, MS, SECOND).await;
    cluster.serves().await;
    let first = cluster.leader().await.0.status().id;
    for round in 100..110 {
        assert_eq!(short_epoch_with(&cluster, grants(round, 1)).await, first);
        for number in 0..4 {
            assert_eq!(short_epoch(&cluster, number).await, first);
        }
    }
}

/// A pause between grants may only mean that no client was asking.
#[tokio::test(start_paused = true)]
async fn a_leader_with_short_epochs_and_few_clients_stays_until_a_hold_expires() {
    for is_new_leader in [false, true] {
        let cluster = Cluster::start(2 * MS, MS, SECOND).await;
        cluster.serves().await;
        // This expiry precedes the stall, so it must not count.
        let mut first = short_epoch(&cluster, 0).await;
        sleep(10 * SECOND).await;
        if is_new_leader {
            first = first % 3 + 1;
            cluster.leader().await.0.transfer(first).await.unwrap();
        }
        for round in 100..105 {
            assert_eq!(short_epoch_with(&cluster, grants(round, 1)).await, first);
            for _ in 0..8 {
                let (leader, leadership) = cluster.leader().await;
                assert_eq!(end_after_a_second(leader, leadership).await, first);
            }
        }
        assert!(short_epochs_until_replaced(&cluster, first).await <= 2);
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_grants_only_after_a_long_pause_in_short_epochs_is_replaced() {
    let cluster = Cluster::start(2 * MS, MS, SECOND).await;
    cluster.serves().await;
    let first = cluster.leader().await.0.status().id;
    for number in 0..8 {
        assert_eq!(short_epoch(&cluster, number).await, first);
    }
    let mut leader = first;
    for number in 100..106 {
        leader = short_epoch_with(&cluster, grants(number, 1)).await;
    }
    assert_ne!(leader, first);
}

#[tokio::test(start_paused = true)]
async fn a_leader_with_short_epochs_is_replaced_although_no_node_won_after_its_last_resignation() {
    let cluster = Cluster::start(2 * MS, MS, SECOND).await;
    cluster.serves().await;
    let (leader, leadership) = cluster.leader().await;
    let first = leader.status().id;
    cluster.network.isolate(peer(first % 3 + 1));
    cluster.network.limit_each_connection(peer(first), 2000);
    drop(leader.propose(leadership, grants(99, 400)));
    until("the resignation", 30 * SECOND, || leader.context.connector.resignation.is_recent()).await;
    cluster.network.limit_each_connection(peer(first), u32::MAX);
    cluster.network.reset();
    assert_eq!(short_epoch(&cluster, 98).await, first);
    cluster.network.heal();
    short_epochs_until_replaced(&cluster, first).await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_with_short_epochs_is_replaced_again_if_its_successor_has_lasted() {
    let cluster = Cluster::start(2 * MS, MS, SECOND).await;
    cluster.serves().await;
    let first = cluster.leader().await.0.status().id;
    short_epochs_until_replaced(&cluster, first).await;
    sleep(60 * SECOND).await;
    cluster.leader().await.0.transfer(first).await.unwrap();
    assert!(short_epochs_until_replaced(&cluster, first).await >= 10);
}

/// A lossy link also breaks connections, so that a follower seems to be down for a while.
#[tokio::test(start_paused = true)]
async fn a_leader_with_short_epochs_is_replaced_promptly_although_it_lost_a_follower_in_between() {
    let cluster = Cluster::start(2 * MS, MS, SECOND).await;
    cluster.serves().await;
    let first = cluster.leader().await.0.status().id;
    cluster.network.isolate(peer(first % 3 + 1));
    for number in 90..99 {
        assert_eq!(short_epoch(&cluster, number).await, first);
    }
    cluster.network.heal();
    let epochs = short_epochs_until_replaced(&cluster, first).await;
    assert!(epochs < 8, "the leader resigned after {epochs} more epochs");
}

#[tokio::test(start_paused = true)]
async fn a_leader_with_short_epochs_stays_if_the_quorum_needs_it() {
    let mut cluster = Cluster::start(2 * MS, MS, SECOND).await;
    cluster.serves().await;
    let first = cluster.leader().await.0.status().id;
    cluster.nodes.remove(&(first % 3 + 1)).unwrap().stop().await;
    for number in 100..140 {
        assert_eq!(short_epoch(&cluster, number).await, first);
        assert!(!cluster.nodes[&first].context.connector.resignation.is_recent());
    }
}

#[tokio::test(start_paused = true)]
async fn each_node_resigns_at_most_once_if_all_have_short_epochs() {
    let cluster = Cluster::start(2 * MS, MS, SECOND).await;
    let mut leaders = Vec::new();
    for number in 0..100 {
        leaders.push(short_epoch(&cluster, number).await);
    }
    leaders.dedup();
    assert!((2..=4).contains(&leaders.len()), "{leaders:?}");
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
