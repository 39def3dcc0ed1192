//! The leader purges its log however its followers behave.

use super::*;

const SNAPSHOT_AFTER: usize = 4 << 10;

async fn with_learner() -> Cluster {
    let environment =
        Environment { snapshot_after: SNAPSHOT_AFTER, log_entries_kept: 2, ..Environment::default() };
    let mut cluster = Cluster::start_in(environment, 2 * MS, MS, SECOND).await;
    cluster.add_learner(SECOND).await;
    sleep(SECOND).await;
    cluster
}

/// Writes about 10 kB/s without growing the state, and returns the peak size of the leader's log.
async fn write(cluster: &Cluster, entries: usize) -> usize {
    let (leader, _) = cluster.leader().await;
    let mut peak = 0;
    for _ in 0..entries {
        // The state machine ignores a batch of another epoch.
        let batch =
            crate::record::Change::Batch { leadership: u64::MAX, number: 0, commands: grants(0, 10).into() };
        leader.context.proposals.commit(leader.status().term, batch).await.unwrap();
        peak = peak.max(leader.status().log_len);
        sleep(100 * MS).await;
    }
    peak.try_into().unwrap()
}

async fn recovers(cluster: &Cluster) {
    cluster.is_hung.store(false, Ordering::Relaxed);
    let applied = cluster.leader().await.0.status().applied;
    until("the learner to catch up", 90 * SECOND, || cluster.nodes[&4].status().applied > applied).await;
}

#[tokio::test(start_paused = true)]
async fn healthy_pipelines_do_not_delay_purges() {
    let peak = write(&with_learner().await, 100).await;
    assert!(peak < 4 * SNAPSHOT_AFTER, "{peak}");
}

#[tokio::test(start_paused = true)]
#[ignore = "simulates a long load: .ci/full slow-tests"]
async fn the_log_is_bounded_despite_a_hung_or_slow_follower() {
    for is_hung in [true, false] {
        let cluster = with_learner().await;
        if is_hung {
            cluster.is_hung.store(true, Ordering::Relaxed);
        } else {
            cluster.network.limit(peer(4), 5000);
        }
        let peak = write(&cluster, 150).await;
        assert!((7 * SNAPSHOT_AFTER..12 * SNAPSHOT_AFTER).contains(&peak), "{peak}, hung: {is_hung}");
        recovers(&cluster).await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "simulates a long load: .ci/full slow-tests"]
async fn a_hung_follower_times_out_below_the_retention_limit() {
    let cluster = with_learner().await;
    cluster.is_hung.store(true, Ordering::Relaxed);
    write(&cluster, 20).await;
    let (leader, _) = cluster.leader().await;
    let blocked_at = leader.status().dropped;
    until("the purge", 70 * SECOND, || leader.status().dropped > blocked_at).await;
    recovers(&cluster).await;
}
