//! Tests of membership changes, lost disks and leadership transfers.

use std::path::Path;

use ticketing_cluster::{Node, Order, Proposal, Role, adopt_copy};
use tokio::time::Duration;

use crate::world::{World, client, grant, grants, peer};

/// Adds a node and promotes it once it has caught up.
async fn join(world: &mut World, id: u64) {
    world.start(id).await;
    let (leader, _) = world.leader(&[1, 2, 3]).await;
    world.order(leader, Order::Add { id, peer: peer(id) }).await.unwrap();
    world.has_caught_up(leader, id).await;
    world.order(leader, Order::Promote { id }).await.unwrap();
}

fn voters(world: &World, id: u64) -> Vec<u64> {
    let members = world.nodes[&id].status().members;
    members.into_iter().filter(|member| member.is_voter).map(|member| member.id).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_grows_and_a_member_is_replaced() {
    let mut world = World::new(3).await;
    world.grant(&[1, 2, 3], "a").await;
    join(&mut world, 4).await;
    assert_eq!(world.agreed(&[1, 2, 3, 4]).await, 1);

    let (leader, _) = world.leader(&[1, 2, 3, 4]).await;
    let gone = [1, 2, 3].into_iter().find(|&id| id != leader).unwrap();
    world.order(leader, Order::Remove { id: gone }).await.unwrap();
    world.stop(gone).await;
    let left: Vec<u64> = [1, 2, 3, 4].into_iter().filter(|&id| id != gone).collect();
    assert_eq!(voters(&world, leader), left);

    world.start(5).await;
    // Node 5 is not a member yet, so it finds the leader through its cluster file.
    world.order(5, Order::Add { id: 5, peer: peer(5) }).await.unwrap();
    world.has_caught_up(leader, 5).await;
    let other = left.iter().copied().find(|&id| id != leader && id != 4).unwrap();
    let why = world.refusal(leader, Order::Replace { old: 4, new: other }).await;
    assert!(why.starts_with(&format!("node {other} is already a voter")), "{why}");
    let why = world.refusal(leader, Order::Add { id: 9, peer: "node-9".to_owned() }).await;
    assert!(why.contains("port"), "{why}");
    world.stop(5).await;
    for order in [Order::Replace { old: 4, new: 5 }, Order::Promote { id: 5 }] {
        let why = world.refusal(leader, order).await;
        assert!(why.starts_with("node 5 does not answer"), "{why}");
    }
    assert_eq!(voters(&world, leader), left);
    world.start(5).await;
    world.order(leader, Order::Replace { old: 4, new: 5 }).await.unwrap();
    // A repeat, and a swap or a typo.
    for (old, new) in [(4, 5), (9, other)] {
        let why = world.refusal(leader, Order::Replace { old, new }).await;
        assert!(why.contains(&format!("node {new} is a voter, and node {old} is not a member")), "{why}");
    }
    world.stop(4).await;
    let left: Vec<u64> = left.into_iter().filter(|&id| id != 4).chain([5]).collect();
    world.grant(&left, "b").await;
    assert_eq!(world.agreed(&left).await, 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_is_transferred() {
    let mut world = World::new(3).await;
    let (old, leadership) = world.leader(&[1, 2, 3]).await;
    assert_eq!(world.nodes[&old].propose(leadership, grant("a")).await, Proposal::Committed);
    world.nodes[&old].transfer(old).await.unwrap();
    assert_eq!(world.nodes[&old].propose(leadership, grant("still")).await, Proposal::Committed);
    let new = old % 3 + 1;
    world.nodes[&old].transfer(new).await.unwrap();
    assert_eq!(*world.nodes[&old].role().borrow(), Role::Following { leader: client(new) });
    let Role::Leading { leadership: later } =
        world.role(new, |role| matches!(role, Role::Leading { .. })).await
    else {
        unreachable!("the role matched above")
    };
    assert!(later > leadership);
    assert_eq!(world.nodes[&new].propose(later, grant("b")).await, Proposal::Committed);

    // Any node forwards an order to the leader, which rejects it if it would cost the quorum.
    let third = [1, 2, 3].into_iter().find(|&id| id != old && id != new).unwrap();
    let mut survey = world.nodes[&old].handle().survey().await.unwrap();
    for _ in 0..20 {
        if survey.is_led && survey.members.iter().all(|member| member.report.is_ok()) {
            break;
        }
        // A query timed out on a busy machine.
        survey = world.nodes[&old].handle().survey().await.unwrap();
    }
    let answers: Vec<bool> = survey.members.iter().map(|member| member.report.is_ok()).collect();
    assert_eq!((survey.by, survey.is_led, answers), (new, true, vec![true; 3]));
    world.stop(third).await;
    let why = world.refusal(old, Order::Remove { id: old }).await;
    assert!(why.starts_with("the change would leave 2 voters"), "{why}");
    assert!(why.contains(&format!("node {third} does not answer")), "{why}");
    world.order(old, Order::Remove { id: third }).await.unwrap();
    assert_eq!(voters(&world, new).len(), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wiped_node_cannot_resume_its_identity() {
    let mut world = World::new(3).await;
    let (leader, _) = world.leader(&[1, 2, 3]).await;
    let [wiped, other] = [leader % 3 + 1, (leader + 1) % 3 + 1];
    world.grant(&[leader], "a").await;
    world.stop(wiped).await;
    std::fs::remove_dir_all(world.directory(wiped)).unwrap();
    world.start(wiped).await;
    world.grant(&[leader], "b").await;
    // If the wiped node could vote, it would complete a quorum although it has lost committed entries.
    world.stop(other).await;
    world.role(leader, |role| *role == Role::NoLeader).await;
    let ended = world.role(wiped, |role| matches!(role, Role::WithoutState { .. })).await;
    let Role::WithoutState { why } = ended else { unreachable!("the role matched above") };
    assert!(why.contains(&format!("ticketing cluster replace {wiped} NEW-ID")), "{why}");
    assert_eq!(world.nodes[&wiped].status().last_entry, 0);

    world.start(other).await;
    world.grant(&[leader, other], "c").await;
    let (leader, _) = world.leader(&[leader, other]).await;
    world.order(leader, Order::Remove { id: wiped }).await.unwrap();
    world.start(4).await;
    world.order(leader, Order::Add { id: 4, peer: peer(4) }).await.unwrap();
    assert_eq!(world.agreed(&[leader, 4]).await, 3);
}

/// The node's cluster file predates the other members, so it has no peer to ask.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wiped_initial_member_does_not_bootstrap_a_second_cluster() {
    let mut world = World::empty(1).started().await;
    for id in [2, 3] {
        world.start(id).await;
        world.order(1, Order::Add { id, peer: peer(id) }).await.unwrap();
        world.has_caught_up(1, id).await;
        world.order(1, Order::Promote { id }).await.unwrap();
    }
    world.stop(1).await;
    std::fs::remove_dir_all(world.directory(1)).unwrap();
    // The other nodes contact it long before this delay ends.
    world.founding_delay = Duration::from_mins(10);
    world.start(1).await;
    world.role(1, |role| matches!(role, Role::WithoutState { .. })).await;
    world.grant(&[2, 3], "a").await;
}

/// If the node could vote, entries that it had acknowledged might be lost.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_restored_from_a_backup_stops_and_the_leader_continues() {
    let mut world = World::empty(3);
    // Avoid elections: only the leader that received the acknowledgements can detect the loss.
    world.election_timeout = Duration::from_secs(30);
    let mut world = world.started().await;
    let leader = world.grant(&[1, 2, 3], "a").await;
    let restored = leader % 3 + 1;
    world.agreed(&[1, 2, 3]).await;
    world.stop(restored).await;
    let (state, backup) = (world.directory(restored), world.directory(restored).with_extension("backup"));
    copy(&state, &backup);
    world.start(restored).await;
    world.grant(&[leader], "b").await;
    world.agreed(&[1, 2, 3]).await;
    // The entry can commit without this node, so the leader may not have its acknowledgement yet.
    world.has_caught_up(leader, restored).await;

    world.stop(restored).await;
    std::fs::remove_dir_all(&state).unwrap();
    std::fs::rename(&backup, &state).unwrap();
    // The node cannot tell this from a disk snapshot.
    adopt_copy(&state).unwrap();
    world.start(restored).await;
    world.role(restored, |role| matches!(role, Role::WithoutState { .. })).await;
    world.grant(&[leader], "c").await;

    // The next leader would not know what the node has lost.
    world.stop(restored).await;
    let error = Node::start(world.config(restored)).await.err().unwrap().to_string();
    assert!(error.contains("a leader found that the Raft log has lost entries"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lagging_node_installs_a_snapshot_and_tokens_keep_increasing() {
    let mut world = World::empty(1);
    world.proposal_timeout = Duration::from_secs(60);
    world.start(1).await;
    world.grant(&[1], "first").await;
    world.start(2).await;
    world.order(1, Order::Add { id: 2, peer: peer(2) }).await.unwrap();
    assert_eq!(world.agreed(&[1, 2]).await, 1);
    world.stop(2).await;
    let (state, before) = (world.directory(2), world.directory(2).with_extension("before"));
    copy(&state, &before);

    // Write enough entries for the first ones to be purged, and then enough bytes to trigger a snapshot.
    let (_, leadership) = world.leader(&[1]).await;
    let small = (0..6000).map(|number| grant(&format!("small-{number}")));
    let large = std::iter::repeat_n(grants("large", 8000), 24);
    let proposals: Vec<_> =
        small.chain(large).map(|entry| world.nodes[&1].propose(leadership, entry)).collect();
    for proposal in proposals {
        assert_eq!(proposal.await, Proposal::Committed);
    }
    let given = 1 + 6000 + 8000;
    world.until(|world| world.nodes[&1].status().dropped.is_some()).await;
    world.start(2).await;
    assert_eq!(world.agreed(&[1, 2]).await, given);
    assert!(world.nodes[&2].status().snapshot.is_some(), "node 2 needs a snapshot after the purge");

    // Simulate a crash of node 2 after it saved the snapshot but before it updated its log.
    for id in [1, 2] {
        world.stop(id).await;
    }
    std::fs::rename(state.join("snapshot"), before.join("snapshot")).unwrap();
    std::fs::remove_dir_all(&state).unwrap();
    std::fs::rename(&before, &state).unwrap();
    adopt_copy(&state).unwrap();
    for id in [1, 2] {
        world.start(id).await;
    }
    world.grant(&[1], "last").await;
    assert_eq!(world.agreed(&[1, 2]).await, given + 1);
    assert_eq!(world.token_of(2, "last"), Some(1000 + given as u64));
}

fn copy(from: &Path, to: &Path) {
    std::fs::create_dir(to).unwrap();
    for file in std::fs::read_dir(from).unwrap() {
        let file = file.unwrap();
        match file.path().is_dir() {
            true => copy(&file.path(), &to.join(file.file_name())),
            false => drop(std::fs::copy(file.path(), to.join(file.file_name())).unwrap()),
        }
    }
}
