//! Checkpoints across bootstraps, restarts, new members and the loss of a quorum (`CP-4`, `CP-6`).

use std::sync::Arc;

use ticketing_cluster::{Node, Order, Proposal, read_checkpoints};
use ticketing_proto::checkpoint::Checkpoint;
use ticketing_proto::key::KeyRef;
use ticketing_proto::lock::Checkpoints;

use crate::world::{World, peer};

/// Returns checkpoints with `number` for the keys in `jobs`.
fn checkpoints(jobs: std::ops::Range<u32>, number: u64) -> Checkpoints {
    let (mut checkpoints, mut checkpoint) = (Checkpoints::default(), Checkpoint::default());
    checkpoint.number = number;
    for job in jobs {
        checkpoints.raise(KeyRef::new(format!("job-{job}").as_bytes()).unwrap(), &checkpoint);
    }
    checkpoints
}

impl World {
    async fn start_with(&mut self, id: u64, seed: Checkpoints) {
        let mut config = self.config(id);
        config.checkpoints = Arc::new(seed);
        // The log is purged at each snapshot, so a new member needs the snapshot.
        (config.environment.snapshot_after, config.environment.log_entries_kept) = (1024, 0);
        self.nodes.insert(id, Node::start(config).await.unwrap());
    }

    fn checkpoints(&self, id: u64) -> Checkpoints {
        self.nodes[&id].inspect(|holds, _| holds.checkpoints().clone())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_cluster_serves_with_the_highest_checkpoints_of_all_its_members() {
    let mut world = World::empty(3);
    world.start_with(1, Checkpoints::default()).await;
    world.start_with(2, checkpoints(0..300, 7)).await;
    world.start_with(3, checkpoints(200..600, 5)).await;
    let mut expected = checkpoints(0..600, 5);
    checkpoints(0..300, 7).iter().for_each(|(key, checkpoint)| assert!(expected.raise(key, &checkpoint)));
    let (leader, _) = world.leader(&[1, 2, 3]).await;
    assert_eq!(world.checkpoints(leader), expected);
    let leader = world.grant(&[1, 2, 3], "a").await;
    assert_eq!(world.token_of(leader, "a"), Some(3000), "the highest proposed first token is used");

    // Neither a restart nor a new member brings further checkpoints.
    world.agreed(&[1, 2, 3]).await;
    for id in 1..=3 {
        world.stop(id).await;
    }
    for id in 1..=4 {
        world.start_with(id, checkpoints(0..700, 9)).await;
    }
    let leader = world.grant(&[1, 2, 3], "b").await;
    world.order(leader, Order::Add { id: 4, peer: peer(4) }).await.unwrap();
    world.agreed(&[1, 2, 3, 4]).await;
    assert_eq!(world.checkpoints(4), expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_cluster_recovers_the_checkpoints_of_a_stopped_node() {
    let mut lost = World::empty(1);
    assert_eq!(read_checkpoints(&lost.directory(1)).unwrap(), None);
    lost.start_with(1, checkpoints(0..100, 1)).await;
    let (_, leadership) = lost.leader(&[1]).await;
    let seeded = lost.nodes[&1].status().applied;
    lost.until(|world| world.nodes[&1].status().snapshot >= Some(seeded - 1)).await;
    // This change is only in the log.
    let (mut expected, mut entry) = (checkpoints(0..100, 1), Vec::new());
    checkpoints(99..101, 2).write(&mut entry);
    expected.apply(&entry).unwrap();
    assert_eq!(lost.nodes[&1].propose(leadership, entry).await, Proposal::Committed);
    lost.stop(1).await;

    let mut world = World::empty(1);
    world.start_with(1, read_checkpoints(&lost.directory(1)).unwrap().unwrap()).await;
    world.leader(&[1]).await;
    assert_eq!(world.checkpoints(1), expected);

    std::fs::remove_file(lost.directory(1).join("snapshot")).unwrap();
    let error = read_checkpoints(&lost.directory(1)).unwrap_err().to_string();
    assert!(error.contains("the snapshot is missing"), "{error}");
}
