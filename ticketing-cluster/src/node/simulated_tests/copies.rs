//! A new leader that is slow to copy the holds yields to a faster node, if there is one.

use std::collections::BTreeSet;

use futures_util::future::{BoxFuture, join_all};

use super::*;
use crate::environment::Blocking;

/// Longer than the 6 s after which a stalled leader resigns.
const COPY_TIME: Duration = Duration::from_secs(20);

/// Delays blocking work, in simulated time.
#[derive(Default)]
struct SlowCpu(Mutex<Duration>);

impl Blocking for SlowCpu {
    fn spawn(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()> {
        let delay = *self.0.lock().unwrap();
        let task = tokio::spawn(async move {
            sleep(delay).await;
            work();
        });
        Box::pin(async { task.await.unwrap() })
    }
}

/// Returns a cluster that has served, and in which a copy takes [`COPY_TIME`].
async fn slow_cluster() -> Cluster {
    let cpu = Arc::new(SlowCpu::default());
    let environment = Environment { blocking: cpu.clone(), ..Environment::default() };
    let cluster = Cluster::start_in(environment, 2 * MS, MS, SECOND).await;
    cluster.serves().await;
    *cpu.0.lock().unwrap() = COPY_TIME;
    cluster
}

/// Starts each epoch as `drive` does, but only `slow` nodes copy. Returns the first node that grants a lock.
async fn next_to_serve(cluster: &Cluster, slow: &BTreeSet<u64>, round: usize) -> u64 {
    let (served, mut first) = tokio::sync::mpsc::unbounded_channel();
    let drive = async |(&id, node): (&u64, &Node)| {
        let mut role = node.role();
        loop {
            let now = role.borrow_and_update().clone();
            if let Role::Leading { leadership } = now {
                if slow.contains(&id) {
                    node.copy_holds(|_, _| ()).await;
                }
                if node.propose(leadership, grants(1000 + round, 1)).await == Proposal::Committed {
                    served.send(id).unwrap();
                }
            }
            role.changed().await.unwrap();
        }
    };
    tokio::select! {
        biased;
        id = first.recv() => id.unwrap(),
        _ = join_all(cluster.nodes.iter().map(drive)) => unreachable!("the nodes run for ever"),
        () = sleep(5 * COPY_TIME) => panic!("no node has served"),
    }
}

#[tokio::test(start_paused = true)]
async fn a_failover_completes_although_every_node_is_slow_to_copy() {
    let mut cluster = slow_cluster().await;
    let first = cluster.leader().await.0.status().id;
    cluster.nodes.remove(&first).unwrap().stop().await;
    let start = Instant::now();
    next_to_serve(&cluster, &BTreeSet::from([1, 2, 3]), 0).await;
    // The second candidate starts after one resignation, and its abandoned copy must end before its next one starts.
    assert!(start.elapsed() < 9 * SECOND + 2 * COPY_TIME, "failover took {:?}", start.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_single_node_that_is_slow_to_copy_yields_every_time() {
    let cluster = slow_cluster().await;
    let slow = cluster.leader().await.0.status().id % 3 + 1;
    for round in 0..2 {
        let (leader, _) = cluster.leader().await;
        leader.transfer(slow).await.unwrap();
        let start = Instant::now();
        assert_ne!(next_to_serve(&cluster, &BTreeSet::from([slow]), round).await, slow);
        assert!(start.elapsed() < 9 * SECOND, "failover {round} took {:?}", start.elapsed());
        sleep(COPY_TIME).await;
    }
}
