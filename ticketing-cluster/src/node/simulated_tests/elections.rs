//! Leader changes on slow disks, and an election that Raft rejects.

use openraft::async_runtime::watch::WatchReceiver as _;

use super::*;

#[derive(Clone, Copy, Debug)]
enum Change {
    Exit,
    Partition,
    Transfer,
}

/// Slows the disks of a serving cluster, checks that one election replaces its leader, and returns the time until
/// the successor serves.
async fn replace_leader(fsync: Duration, change: Change) -> Duration {
    let mut cluster = Cluster::start(Duration::ZERO, MS, SECOND).await;
    let (leader, leadership) = cluster.leader().await;
    let before = leader.status();
    sleep(SECOND).await;
    *cluster.fsync.lock().unwrap() = fsync;
    assert_eq!(leader.propose(leadership, grants(0, 1)).await, Proposal::Committed);
    // The votes have to wait for this entry's fsync.
    tokio::spawn(leader.propose(leadership, grants(1, 1)));
    sleep(5 * MS).await;

    let start = Instant::now();
    match change {
        Change::Exit => drop(tokio::spawn(cluster.nodes.remove(&before.id).unwrap().stop())),
        Change::Partition => cluster.network.isolate(peer(before.id)),
        // The call may time out before the election ends.
        Change::Transfer => drop(leader.transfer(before.id % 3 + 1).await),
    }
    let successor = || {
        let mut statuses = cluster.nodes.values().map(Node::status);
        statuses.find(|status| status.id != before.id && matches!(status.role, Role::Leading { .. }))
    };
    until("a successor", 30 * SECOND, || successor().is_some()).await;
    assert_eq!(successor().unwrap().term, before.term + 1, "{change:?} at {fsync:?}");
    start.elapsed()
}

#[tokio::test(start_paused = true)]
async fn the_exit_of_a_leader_does_not_split_the_vote() {
    for fsync in [MS, 12 * MS, 40 * MS, 80 * MS, 300 * MS, 600 * MS] {
        let elapsed = replace_leader(fsync, Change::Exit).await;
        assert!(elapsed <= 60 * MS + 8 * fsync, "{elapsed:?} at {fsync:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_vote_may_take_longer_than_the_leader_lease() {
    for change in [Change::Exit, Change::Partition, Change::Transfer] {
        replace_leader(950 * MS, change).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_campaign_against_an_earlier_leader_is_rejected_and_logged() {
    let cluster = Cluster::start(2 * MS, MS, SECOND).await;
    let (leader, _) = cluster.leader().await;
    let earlier = leader.context.raft.server_metrics().borrow_watched().vote;
    let second = leader.status().id % 3 + 1;
    leader.transfer(second).await.unwrap();
    cluster.serves().await;

    let log = tempfile::NamedTempFile::new().unwrap();
    let subscriber = tracing_subscriber::fmt().with_writer(log.reopen().unwrap()).finish();
    let _logging = tracing::subscriber::set_default(subscriber);
    cluster.nodes[&(second % 3 + 1)].context.failover.campaign(earlier).await;
    let logged = std::fs::read_to_string(log.path()).unwrap();
    assert!(logged.contains("Raft rejected the start of the election"), "{logged}");
}
