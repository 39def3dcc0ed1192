//! Tests of elections, commits, failures and restarts, with all nodes in one process.

mod checkpoints;
mod members;
#[expect(dead_code, reason = "shared with the unit tests")]
mod network;
mod world;

use std::time::Duration;

use ticketing_cluster::network::{Listener, Network, Stream};
use ticketing_cluster::{Proposal, Role};
use ticketing_test_support::certificates::Authority;
use tokio::time::timeout;
use world::{World, client, grant, peer};

/// Far below the election timeout, but long enough for a busy machine.
const SOON: Duration = Duration::from_secs(20);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_nodes_commit_before_and_after_a_failover() {
    let mut world = World::new(3).await;
    let (first, leadership) = world.leader(&[1, 2, 3]).await;
    let proposals = ["a", "b", "c"].map(|key| world.nodes[&first].propose(leadership, grant(key)));
    for proposal in proposals {
        assert_eq!(proposal.await, Proposal::Committed);
    }
    assert_eq!(world.agreed(&[1, 2, 3]).await, 3);
    assert_eq!(world.token_of(1, "c"), Some(3002), "the highest proposed first token is used");

    world.stop(first).await;
    let rest: Vec<u64> = [1, 2, 3].into_iter().filter(|&id| id != first).collect();
    let second = world.grant(&rest, "d").await;
    let follower = rest.into_iter().find(|&id| id != second).unwrap();
    assert_eq!(world.token_of(second, "d"), Some(3003), "tokens increase across leaders");
    let follows = |role: &Role| matches!(role, Role::Following { leader } if *leader == client(second));
    world.role(follower, follows).await;

    world.start(first).await;
    assert_eq!(world.agreed(&[1, 2, 3]).await, 4);
}

/// Runs `before` and then stops the leader. Returns the next leader and the remaining nodes.
async fn successor(before: impl AsyncFn(&World, u64, &[u64])) -> (u64, Vec<u64>) {
    // Retry, because on a busy machine both followers may campaign at the same time and split the vote.
    for _ in 0..3 {
        let mut world = World::empty(3);
        world.election_timeout = Duration::from_mins(10);
        let mut world = world.started().await;
        let leader = world.grant(&[1, 2, 3], "a").await;
        world.agreed(&[1, 2, 3]).await;
        let rest: Vec<u64> = [1, 2, 3].into_iter().filter(|&id| id != leader).collect();
        before(&world, leader, &rest).await;
        world.stop(leader).await;
        if let Ok(next) = timeout(SOON, world.grant(&rest, "c")).await {
            return (next, rest);
        }
    }
    panic!("no leader within {SOON:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_exits_is_replaced_before_the_election_timeout() {
    successor(async |_, _, _| ()).await;
}

/// The lagging follower has the first turn to campaign, and must not keep the other one from being elected.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_follower_with_the_longest_log_replaces_a_leader_that_exits() {
    let (next, rest) = successor(async |world, leader, rest| {
        world.network.cut(&peer(leader), &peer(rest[0]));
        world.grant(&[leader], "b").await;
    })
    .await;
    assert_eq!(next, rest[1]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn holds_and_tokens_survive_a_full_restart() {
    let mut world = World::new(3).await;
    world.grant(&[1, 2, 3], "a").await;
    for id in 1..=3 {
        world.stop(id).await;
    }
    for id in 1..=3 {
        world.start(id).await;
    }
    world.grant(&[1, 2, 3], "b").await;
    assert_eq!(world.agreed(&[1, 2, 3]).await, 2);
    assert_eq!((world.token_of(1, "a"), world.token_of(1, "b")), (Some(3000), Some(3001)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "waits for a 20 s proposal timeout: .ci/full slow-tests"]
async fn an_isolated_leader_commits_nothing_and_steps_down() {
    let world = World::new(3).await;
    let (old, leadership) = world.leader(&[1, 2, 3]).await;
    let others: Vec<u64> = [1, 2, 3].into_iter().filter(|&id| id != old).collect();
    for &other in &others {
        world.network.cut(&peer(old), &peer(other));
        world.network.cut(&peer(other), &peer(old));
    }
    let lost = world.nodes[&old].propose(leadership, grant("lost"));
    let void = world.nodes[&old].propose(leadership, grant("void"));
    let new = world.grant(&others, "kept").await;
    assert_eq!(lost.await, Proposal::Unknown);
    assert_ne!(void.await, Proposal::Committed);
    world.role(old, |role| *role == Role::NoLeader).await;
    let late = world.nodes[&old].propose(leadership, grant("late")).await;
    assert_eq!(late, Proposal::NotProposed { leader: None });

    world.network.heal();
    world.role(old, |role| matches!(role, Role::Following { leader } if *leader == client(new))).await;
    assert_eq!(world.agreed(&[1, 2, 3]).await, 1);
}

/// The followers still receive its heartbeats, which must not keep them from electing another leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_cannot_receive_is_replaced() {
    let world = World::new(3).await;
    let (deaf, _) = world.leader(&[1, 2, 3]).await;
    let others: Vec<u64> = [1, 2, 3].into_iter().filter(|&id| id != deaf).collect();
    for &other in &others {
        world.network.cut(&peer(other), &peer(deaf));
    }
    world.role(deaf, |role| *role == Role::NoLeader).await;
    world.grant(&others, "a").await;
    world.network.heal();
    assert_eq!(world.agreed(&[1, 2, 3]).await, 1);
}

/// A follower that returns with a shorter log must not disrupt the others.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_returning_follower_causes_no_election() {
    let mut world = World::empty(3);
    // With this timeout, only the returning follower could cause an election.
    world.election_timeout = Duration::from_mins(10);
    let mut world = world.started().await;
    let (leader, _) = world.leader(&[1, 2, 3]).await;
    let term = world.nodes[&leader].status().term;
    let away = leader % 3 + 1;
    world.stop(away).await;
    world.election_timeout = Duration::from_secs(2);
    world.start(away).await;
    world.role(away, |role| matches!(role, Role::Following { .. })).await;
    for id in [1, 2, 3] {
        world.network.cut(&peer(away), &peer(id));
        world.network.cut(&peer(id), &peer(away));
    }
    world.role(away, |role| *role == Role::NoLeader).await;
    assert_eq!(world.nodes[&away].status().leader, None);
    world.grant(&[leader], "a").await;
    // Give the isolated follower time to campaign.
    tokio::time::sleep(world.election_timeout).await;
    world.network.heal();
    assert_eq!(world.agreed(&[1, 2, 3]).await, 1);
    assert_eq!(world.nodes[&leader].status().term, term, "an election took place");
}

/// Readiness requires recent entries (`CL-13`).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_leader_appends_entries_despite_a_long_election_timeout() {
    let mut world = World::empty(1);
    world.election_timeout = Duration::from_mins(10);
    let world = world.started().await;
    world.leader(&[1]).await;
    let applied = world.nodes[&1].status().applied;
    world.until(|world| world.nodes[&1].status().applied > applied + 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dropping_a_node_unlocks_its_log() {
    let mut world = World::new(1).await;
    world.grant(&[1], "a").await;
    drop(world.nodes.remove(&1));
    world.start_when_free(1).await;
    world.grant(&[1], "b").await;
    assert_eq!(world.agreed(&[1]).await, 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_a_certificate_from_another_ca_is_excluded() {
    let mut world = World::empty(3);
    world.authority = Some(Authority::new("CA"));
    let mut world = world.started().await;
    world.grant(&[1, 2, 3], "a").await;
    assert_eq!(world.agreed(&[1, 2, 3]).await, 1);

    let (leader, _) = world.leader(&[1, 2, 3]).await;
    let [stranger, other] = [leader % 3 + 1, (leader + 1) % 3 + 1];
    world.stop(stranger).await;
    let ours = world.authority.replace(Authority::new("CA"));
    world.start(stranger).await;
    world.grant(&[leader, other], "b").await;
    assert_eq!(world.agreed(&[leader, other]).await, 2);
    assert_eq!(world.token_of(stranger, "b"), None);

    world.stop(stranger).await;
    world.authority = ours;
    world.start(stranger).await;
    assert_eq!(world.agreed(&[1, 2, 3]).await, 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_node_knows_its_feature_level_without_peers() {
    let mut world = World::new(3).await;
    world.until(|world| world.nodes[&2].status().snapshot.is_some()).await;
    for id in 1..=3 {
        world.stop(id).await;
    }
    world.start(2).await;
    assert_eq!(world.nodes[&2].status().feature_level, 7);
}
