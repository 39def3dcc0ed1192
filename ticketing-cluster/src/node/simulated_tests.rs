//! Tests of clusters on slow networks and disks, in simulated time.

mod copies;
mod elections;
mod latency;
#[path = "../../tests/cluster/network.rs"]
#[expect(dead_code, reason = "shared with the integration tests")]
mod network;
mod peers;
mod resignation;
mod retention;
mod seeds;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ticketing_proto::checkpoint::Checkpoint;
use ticketing_proto::id::Token;
use ticketing_proto::key::KeyRef;
use ticketing_proto::limits::LeaseSecs;
use ticketing_proto::lock::{Checkpoints, Command, Keys};
use ticketing_proto::wire::auth::Secret;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use self::network::TestNetwork;
use super::{Leadership, Node, Opened, Proposal, Role};
use crate::config::{ClusterConfig, NodeAddresses, NodeConfig, Security, Storage};
use crate::environment::{Environment, Randomness};
use crate::log::tests::Scripted;
use crate::network::{Listener, Network, Stream};
use crate::order::Order;
use crate::state::{Archive, SnapshotInMemory};

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

struct Cluster {
    network: TestNetwork,
    nodes: BTreeMap<u64, Node>,
    fsync: Arc<Mutex<Duration>>,
    /// Whether the disk of node 4 hangs.
    is_hung: Arc<AtomicBool>,
    environment: Environment,
    election_timeout: Duration,
    /// The checkpoints of the next node to start.
    seed: Checkpoints,
}

/// Removes the jitter from election timers, which makes runs repeatable.
struct NoJitter;

impl Randomness for NoJitter {
    fn fill(&self, bytes: &mut [u8]) {
        bytes.fill(1);
    }
}

fn peer(id: u64) -> String {
    format!("node-{id}:5301")
}

/// Returns `count` grants of about 100 bytes each.
fn grants(prefix: usize, count: usize) -> Vec<u8> {
    let mut entry = Vec::new();
    for number in 0..count {
        let key = format!("{prefix}-{number:-<90}");
        let keys = Keys::one(KeyRef::new(key.as_bytes()).unwrap());
        Command::Grant { keys, lease: LeaseSecs::new(250).unwrap() }.write(&mut entry);
    }
    entry
}

async fn until(what: &str, limit: Duration, condition: impl Fn() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < limit, "timed out after {limit:?} waiting for {what}");
        sleep(5 * MS).await;
    }
}

impl Cluster {
    async fn start(round_trip: Duration, fsync: Duration, election_timeout: Duration) -> Self {
        Self::start_in(Environment::default(), round_trip, fsync, election_timeout).await
    }

    async fn start_in(
        environment: Environment,
        round_trip: Duration,
        fsync: Duration,
        election_timeout: Duration,
    ) -> Self {
        let network = TestNetwork::default();
        network.set_round_trip(round_trip);
        let mut cluster = Self {
            network,
            nodes: BTreeMap::new(),
            fsync: Arc::new(Mutex::new(fsync)),
            is_hung: Arc::default(),
            environment,
            election_timeout,
            seed: Checkpoints::default(),
        };
        for id in 1..=3 {
            cluster.start_node(id).await;
        }
        cluster
    }

    async fn start_node(&mut self, id: u64) {
        let addresses =
            |id| NodeAddresses { id, peer: peer(id), client: format!("node-{id}:5225"), client_t2: None };
        let security = Security::Secret(Secret::new(*b"correct horse battery staple"));
        let mut cluster =
            ClusterConfig::new("test".to_owned(), (1..=id.max(3)).map(addresses).collect(), security);
        cluster.election_timeout = self.election_timeout;
        let mut config = NodeConfig::new(cluster, id, Storage::Memory, Token::new(1));
        config.network = Arc::new(self.network.host(peer(id)));
        config.environment = Environment { random: Arc::new(NoJitter), ..self.environment.clone() };
        config.checkpoints = Arc::new(std::mem::take(&mut self.seed));
        let fsync = Arc::clone(&self.fsync);
        let is_hung = Arc::clone(&self.is_hung);
        let journal = Scripted::new(move |durable| {
            let fsync = *fsync.lock().unwrap();
            let is_hung = Arc::clone(&is_hung);
            tokio::spawn(async move {
                sleep(fsync).await;
                while id == 4 && is_hung.load(Ordering::Relaxed) {
                    sleep(SECOND).await;
                }
                durable(Ok(()));
            });
        });
        let opened =
            Opened::new(journal, Archive::new(SnapshotInMemory::default(), &self.environment), id.into())
                .unwrap();
        self.nodes.insert(id, Node::start_with(config, opened).await.unwrap());
    }

    async fn leader(&self) -> (&Node, Leadership) {
        let find = || {
            self.nodes.values().find_map(|node| match *node.role().borrow() {
                Role::Leading { leadership } => Some((node, leadership)),
                _ => None,
            })
        };
        until("a leader", 30 * SECOND, || find().is_some()).await;
        find().unwrap()
    }

    /// Checks that one leader commits a steady load, before and after an idle period. Returns the median
    /// latency.
    async fn serves(&self) -> Duration {
        let (leader, leadership) = self.leader().await;
        let mut proposals = JoinSet::new();
        for number in 0..60 {
            let (start, proposal) = (Instant::now(), leader.propose(leadership, grants(number, 1)));
            proposals.spawn(async move {
                assert_eq!(proposal.await, Proposal::Committed);
                start.elapsed()
            });
            sleep(if number == 30 { 3 * SECOND } else { 37 * MS }).await;
        }
        let mut latencies = proposals.join_all().await;
        latencies.sort();
        latencies[latencies.len() / 2]
    }

    /// Partitions the leader from the other nodes, without closing its connections.
    async fn isolate_leader(&mut self) -> Node {
        let id = self.leader().await.0.status().id;
        self.network.isolate(peer(id));
        self.nodes.remove(&id).unwrap()
    }

    async fn survives_transfer_and_failover(&mut self, limit: Duration) {
        self.serves().await;
        let (leader, _) = self.leader().await;
        leader.transfer(leader.status().id % 3 + 1).await.unwrap();
        self.serves().await;
        let _isolated = self.isolate_leader().await;
        let start = Instant::now();
        self.leader().await;
        assert!(start.elapsed() < limit, "failover took {:?}", start.elapsed());
        self.serves().await;
    }

    fn all_warn(&self, cause: &str) -> bool {
        let matches = |warning: &String| warning.contains(cause) && warning.contains("election-timeout");
        self.nodes.values().all(|node| node.status().warnings.iter().any(matches))
    }

    /// Adds node 4 and waits until it has all holds.
    async fn add_learner(&mut self, limit: Duration) {
        self.start_node(4).await;
        let (leader, leadership) = self.leader().await;
        leader.handle().order(Order::Add { id: 4, peer: peer(4) }).await.unwrap();
        let holds = |node: &Node| node.inspect(|holds, _| holds.len());
        until("the learner to catch up", limit, || holds(&self.nodes[&4]) == holds(leader)).await;
        assert_eq!(leader.status().role, Role::Leading { leadership });
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "simulates a long load: .ci/full slow-tests"]
async fn defaults_serve_at_a_round_trip_of_200_and_300_ms() {
    for round_trip in [200 * MS, 300 * MS] {
        let mut cluster = Cluster::start(round_trip, MS, SECOND).await;
        cluster.serves().await;
        for member in cluster.nodes[&2].handle().survey().await.unwrap().members {
            assert_eq!(member.report.unwrap().warnings, [""; 0]);
        }
        cluster.survives_transfer_and_failover(SECOND + 10 * round_trip).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_long_log_does_not_slow_down_failover() {
    let mut cluster = Cluster::start(200 * MS, MS, SECOND).await;
    let (leader, leadership) = cluster.leader().await;
    let proposals: Vec<_> = (0..4000).map(|_| leader.propose(leadership, Vec::new())).collect();
    for proposal in proposals {
        assert_eq!(proposal.await, Proposal::Committed);
    }
    sleep(SECOND).await;
    let _isolated = cluster.isolate_leader().await;
    let start = Instant::now();
    cluster.leader().await;
    assert!(start.elapsed() < 3 * SECOND, "failover took {:?}", start.elapsed());
}

#[tokio::test(start_paused = true)]
async fn crossing_pre_votes_do_not_split_the_vote() {
    let mut cluster = Cluster::start(200 * MS, MS, 10 * SECOND).await;
    cluster.serves().await;
    let isolated = cluster.isolate_leader().await;
    // The lease has expired, but no election timer has fired.
    sleep(9200 * MS).await;
    for node in cluster.nodes.values() {
        node.context.raft.trigger().elect(true).await.unwrap();
    }
    assert_eq!(cluster.leader().await.0.status().term, isolated.status().term + 1);
}

#[tokio::test(start_paused = true)]
async fn an_excessive_round_trip_is_reported_until_it_recovers() {
    let cluster = Cluster::start(1200 * MS, MS, SECOND).await;
    until("a warning", 60 * SECOND, || cluster.nodes[&1].status().warnings.len() == 2).await;
    cluster.network.set_round_trip(2 * MS);
    sleep(10 * SECOND).await;
    cluster.serves().await;
    assert!(cluster.nodes.values().all(|node| node.status().warnings.is_empty()));
    cluster.network.set_round_trip(700 * MS);
    until("warnings", 10 * SECOND, || cluster.all_warn("slow peer link")).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "simulates a long load: .ci/full slow-tests"]
async fn a_longer_election_timeout_allows_a_longer_round_trip() {
    let mut cluster = Cluster::start(SECOND, MS, 4 * SECOND).await;
    cluster.survives_transfer_and_failover(15 * SECOND).await;
}

#[tokio::test(start_paused = true)]
async fn slow_disks_commit_and_elect_with_a_warning() {
    let mut cluster = Cluster::start(2 * MS, 450 * MS, SECOND).await;
    cluster.survives_transfer_and_failover(5 * SECOND).await;
    assert!(cluster.all_warn("slow disk"));
}

#[tokio::test(start_paused = true)]
async fn a_follower_is_silent_while_its_disk_hangs_and_causes_no_election() {
    let mut cluster = Cluster::start(2 * MS, MS, SECOND).await;
    cluster.add_learner(SECOND).await;
    let (leader, leadership) = cluster.leader().await;
    leader.handle().order(Order::Promote { id: 4 }).await.unwrap();
    let term = leader.status().term;
    let silence =
        || leader.status().members.iter().find(|member| member.id == 4).unwrap().silent_for.unwrap();
    cluster.is_hung.store(true, Ordering::Relaxed);
    // `TicketingClusterMemberGone` needs 30 s of silence, and then another minute.
    until("the silence", 110 * SECOND, || silence() > 90 * SECOND).await;
    assert_eq!(leader.propose(leadership, grants(0, 1)).await, Proposal::Committed);
    cluster.is_hung.store(false, Ordering::Relaxed);
    until("a response", 5 * SECOND, || silence() < SECOND).await;
    assert_eq!(leader.propose(leadership, grants(1, 1)).await, Proposal::Committed);
    assert!(cluster.nodes.values().all(|node| node.status().term == term));
}

#[tokio::test(start_paused = true)]
async fn overlapping_proposals_take_one_round_trip() {
    let median = Cluster::start(50 * MS, MS, SECOND).await.serves().await;
    assert!(median <= 55 * MS, "{median:?}");
}

/// Checks that a new node receives the cluster's state about once, at about the link's speed.
async fn catches_up(entries: usize, grants_each: usize, bytes_per_second: u32, from_snapshot: bool) {
    let mut cluster = Cluster::start(100 * MS, MS, SECOND).await;
    let (leader, leadership) = cluster.leader().await;
    let mut len = 0;
    for number in 0..entries {
        let entry = grants(number, grants_each);
        len += u32::try_from(entry.len()).unwrap();
        assert_eq!(leader.propose(leadership, entry).await, Proposal::Committed);
    }
    if from_snapshot {
        leader.context.raft.trigger().snapshot().await.unwrap();
        until("a snapshot", SECOND, || leader.status().snapshot > Some(entries as u64)).await;
        leader.context.raft.trigger().purge_log(leader.status().applied).await.unwrap();
        until("the purge", 5 * SECOND, || leader.status().dropped.is_some()).await;
    }
    cluster.network.limit(peer(4), bytes_per_second);
    let budget = len + len / 4;
    cluster.add_learner(2 * SECOND + SECOND * budget / bytes_per_second).await;
    let sent = cluster.network.sent_to(&peer(4));
    assert!(sent < budget, "sent {sent} bytes for {len}");
}

#[tokio::test(start_paused = true)]
#[ignore = "simulates a long load: .ci/full slow-tests"]
async fn a_node_catches_up_from_the_log_at_4_mbit() {
    catches_up(100, 300, 500_000, false).await;
}

#[tokio::test(start_paused = true)]
async fn an_entry_may_take_longer_than_the_stall_timeout_to_arrive() {
    catches_up(1, 5000, 30_000, false).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "simulates a long load: .ci/full slow-tests"]
async fn a_node_catches_up_from_a_snapshot_on_a_slow_link() {
    catches_up(20, 300, 30_000, true).await;
}

#[tokio::test(start_paused = true)]
async fn followers_name_the_new_leader_before_it_serves() {
    let mut cluster = Cluster::start(2 * MS, 5 * MS, SECOND).await;
    cluster.serves().await;
    let _isolated = cluster.isolate_leader().await;
    let leader = cluster.leader().await.0.status().id;
    assert!(cluster.nodes.values().all(|node| node.status().leader == Some(leader)));
}

#[tokio::test(start_paused = true)]
async fn an_idle_leader_survives_repeated_connection_resets() {
    let cluster = Cluster::start(2 * MS, MS, 10 * SECOND).await;
    let (leader, leadership) = cluster.leader().await;
    for _ in 0..20 {
        sleep(300 * MS).await;
        cluster.network.reset();
    }
    assert_eq!(leader.propose(leadership, grants(0, 1)).await, Proposal::Committed);
}

#[tokio::test(start_paused = true)]
async fn a_new_cluster_that_has_lost_a_member_serves_at_level_7() {
    let cluster = Cluster::start(2 * MS, MS, SECOND).await;
    until("the bootstrap", 5 * SECOND, || !cluster.nodes[&1].status().members.is_empty()).await;
    cluster.network.isolate(peer(3));
    cluster.serves().await;
    assert_eq!(cluster.leader().await.0.status().feature_level, 7);
}

#[tokio::test(start_paused = true)]
async fn a_new_cluster_waits_for_the_member_that_has_its_checkpoints() {
    let mut cluster = Cluster::start(2 * MS, MS, SECOND).await;
    cluster.nodes.remove(&3).unwrap().stop().await;
    cluster.seed.raise(KeyRef::new(b"job").unwrap(), &Checkpoint::default());
    cluster.start_node(3).await;
    until("the bootstrap", 5 * SECOND, || !cluster.nodes[&1].status().members.is_empty()).await;
    cluster.network.isolate(peer(3));
    let is_waiting =
        |node: &Node| node.status().warnings.iter().any(|it| it.contains("cluster's checkpoints"));
    until("the warning", 30 * SECOND, || cluster.nodes.values().any(is_waiting)).await;
    assert!(!cluster.nodes.values().any(|node| node.context.state.has_epoch()));
    cluster.network.heal();
    assert_eq!(cluster.leader().await.0.inspect(|holds, _| holds.checkpoints().len()), 1);
    cluster.serves().await;
    assert!(!cluster.nodes.values().any(is_waiting));
}

#[tokio::test(start_paused = true)]
async fn a_new_node_learns_hold_ages_from_its_peers() {
    let mut cluster = Cluster::start(2 * MS, MS, SECOND).await;
    let (leader, leadership) = cluster.leader().await;
    let granted = Instant::now();
    assert_eq!(leader.propose(leadership, grants(0, 1)).await, Proposal::Committed);
    sleep(20 * SECOND).await;
    cluster.add_learner(SECOND).await;
    sleep(SECOND).await;
    let age = cluster.nodes[&4].inspect(|_, ages| ages.age(Token::new(1).unwrap(), Instant::now()));
    assert!(19 * SECOND < age && age <= granted.elapsed(), "{age:?}");
}

/// Appends arrive more often than a request to a peer can complete.
#[tokio::test(start_paused = true)]
async fn a_new_node_learns_hold_ages_under_load() {
    let mut cluster = Cluster::start(100 * MS, MS, SECOND).await;
    let (leader, leadership) = cluster.leader().await;
    assert_eq!(leader.propose(leadership, grants(0, 1)).await, Proposal::Committed);
    sleep(20 * SECOND).await;
    let proposals = Arc::clone(&leader.context.proposals);
    tokio::spawn(async move {
        loop {
            drop(Arc::clone(&proposals).propose(leadership, Vec::new()));
            sleep(20 * MS).await;
        }
    });
    cluster.add_learner(5 * SECOND).await;
    sleep(2 * SECOND).await;
    let age = cluster.nodes[&4].inspect(|_, ages| ages.age(Token::new(1).unwrap(), Instant::now()));
    assert!(age > 20 * SECOND, "{age:?}");
}

/// The node needs that configuration to warn that it may have been removed.
#[tokio::test(start_paused = true)]
async fn a_removed_voter_receives_the_joint_configuration() {
    let cluster = Cluster::start(2 * MS, MS, SECOND).await;
    cluster.serves().await;
    let (leader, _) = cluster.leader().await;
    let id = leader.status().id % 3 + 1;
    leader.handle().order(Order::Remove { id }).await.unwrap();
    until("the joint configuration", SECOND, || cluster.nodes[&id].status().is_joint).await;
    assert_eq!(leader.status().members.len(), 2);
    assert!(!leader.status().is_joint);
}

#[tokio::test(start_paused = true)]
async fn the_inflated_ages_of_a_learner_do_not_reach_the_next_leader() {
    let mut cluster = Cluster::start(2 * MS, MS, SECOND).await;
    let (leader, leadership) = cluster.leader().await;
    let granted = Instant::now();
    assert_eq!(leader.propose(leadership, grants(0, 1)).await, Proposal::Committed);
    cluster.add_learner(SECOND).await;
    let inflated = postcard::from_bytes(&postcard::to_vec(&vec![(1_u64, 4000_u32)]).unwrap()).unwrap();
    let learner = &cluster.nodes[&4].context.state;
    learner.ages().receive(9, &inflated);
    learner.ages().trust(9);
    cluster.leader().await.0.transfer(2).await.unwrap();
    sleep(3 * SECOND).await;
    let age = |id| cluster.nodes[&id].inspect(|_, ages| ages.age(Token::new(1).unwrap(), Instant::now()));
    assert!(age(4) > granted.elapsed() && (1..=3).all(|id| age(id) <= granted.elapsed()));
}

#[tokio::test(start_paused = true)]
async fn idle_unauthenticated_connections_are_bounded_and_do_not_block_peers() {
    use futures_util::FutureExt as _;
    use tokio::io::AsyncReadExt as _;

    let cluster = Cluster::start(2 * MS, MS, SECOND).await;
    cluster.leader().await;
    let (host, mut idle) = (cluster.network.host(peer(9)), Vec::new());
    for _ in 0..100 {
        idle.push(host.connect(&peer(2)).await.unwrap());
    }
    let survey = cluster.nodes[&1].handle().survey().await.unwrap();
    assert!(survey.members.iter().all(|member| member.report.is_ok()), "{survey:?}");
    idle.retain_mut(|stream| stream.read_u8().now_or_never().is_none());
    assert!(idle.len() <= 32, "{} connections are open", idle.len());
}
