//! A new cluster commits its checkpoints once, however long that takes.

use super::*;

/// Starts a cluster in which node `id` brings `count` checkpoints. Returns it with their size in bytes.
async fn seeded(round_trip: Duration, id: u64, count: usize, key_len: usize) -> (Cluster, u32) {
    let mut cluster = Cluster::start(round_trip, MS, SECOND).await;
    cluster.nodes.remove(&id).unwrap().stop().await;
    for number in 0..count {
        let key = format!("{number:-<key_len$}");
        cluster.seed.raise(KeyRef::new(key.as_bytes()).unwrap(), &Checkpoint::default());
    }
    let mut encoded = Vec::new();
    cluster.seed.write(&mut encoded);
    cluster.start_node(id).await;
    (cluster, encoded.len().try_into().unwrap())
}

/// Checks that the first leader serves, with `count` checkpoints.
async fn assert_first_leader_serves(cluster: &Cluster, count: usize) {
    let (leader, _) = cluster.leader().await;
    assert_eq!(leader.inspect(|holds, _| holds.checkpoints().len()), count);
    assert_eq!(leader.status().leaders_seen, 1);
}

#[tokio::test(start_paused = true)]
async fn a_leader_does_not_resign_while_it_collects_checkpoints() {
    let (cluster, _) = seeded(300 * MS, 3, 7000, 8).await;
    assert_first_leader_serves(&cluster, 7000).await;
}

/// Each of the three pages takes more than 3 s on a link. Replication may repeat one of them.
#[tokio::test(start_paused = true)]
async fn a_page_that_outlasts_the_proposal_timeout_is_not_proposed_again() {
    let (cluster, len) = seeded(2 * MS, 1, 768, 128).await;
    (1..=3).for_each(|id| cluster.network.limit(peer(id), 12_000));
    assert_first_leader_serves(&cluster, 768).await;
    let sent = cluster.network.sent_to(&peer(2));
    assert!(sent < len + len / 2, "sent {sent} bytes for {len}");
}
