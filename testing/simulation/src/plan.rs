//! The parameters and fault schedule of a run, derived from a seed.

use std::ops::RangeInclusive;
use std::time::Duration;

use ticketing_proto::lock::Leader;

use super::job::Job;
use super::load::Load;
use super::random::Random;

/// The complete description of a run.
#[derive(Clone, Debug)]
pub struct Plan {
    pub seed: u64,
    /// The number of initial members.
    pub nodes: u64,
    pub clients: u64,
    /// How many of the clients use the extended protocol.
    pub extended_clients: u64,
    /// How many of the clients or jobs know only one address, and are forwarded unless it leads to the leader. They
    /// must be extended clients. The first reaches the last initial member while that is ready, and so on.
    pub forwarded_clients: u64,
    /// The number of additional clients that use the HTTP API.
    pub http_callers: u64,
    /// Whether the HTTP callers share batches.
    pub has_batches: bool,
    /// The number of additional clients that watch a key continuously.
    pub watchers: u64,
    /// Whether each initial member has a client that knows no other node and keeps sending it new queries.
    pub has_pollers: bool,
    /// The limits from which extended clients and HTTP callers choose. If empty, all acquires are exclusive.
    pub limits: Vec<u16>,
    /// Whether extended clients also run scoped calls and jobs, and use the checkpoint of each exclusive lock, in a
    /// cluster that starts with a checkpoint.
    pub runs_once: bool,
    /// If not empty, these replace the random clients.
    pub jobs: Vec<Job>,
    /// Further jobs, which use the gateway of the last initial member. They are exclusive and always release.
    pub http_jobs: Vec<Job>,
    /// Further callers, which send at fixed rates.
    pub loads: Vec<Load>,
    /// Whether waiters can always resume promptly, so that grants must follow the order of the acquires
    /// (`XA-7`).
    pub keeps_order: bool,
    pub keys: u64,
    /// The maximum random delay added to each packet.
    pub jitter: Duration,
    /// One-way latency between nodes. The network's minimum of 12 ms applies if this is lower.
    pub latency: Duration,
    /// The capacity of each direction between two nodes when no fault is active, if it is limited.
    pub bytes_per_second: Option<u64>,
    /// The unsent bytes at which writes to a connection on a limited link block.
    pub send_buffer: usize,
    /// The duration of an fsync when no fault is active.
    pub sync_time: RangeInclusive<Duration>,
    /// How many acquires may await a commit before a leader considers postponing others.
    pub min_window: u32,
    /// Bytes of log that trigger a snapshot.
    pub snapshot_after: usize,
    /// The share of locks that clients never release.
    pub abandon_percent: u64,
    /// Whether clients work briefly and wait long, so that only a server failure makes an acquire
    /// indeterminate.
    pub is_patient: bool,
    /// How long followers wait for the leader before they start an election.
    pub election_timeout: Duration,
    /// The faults and their start times.
    pub faults: Vec<(Duration, Fault)>,
    /// The time at which all faults end.
    pub calm_from: Duration,
    /// Whether leadership is transferred every second for the whole run.
    pub has_leader_churn: bool,
}

/// An injected fault or admin action. `lasts` is its duration.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Fault {
    /// Blocks traffic from one node to another, in that direction only. A limited link stalls.
    Cut { from: u64, to: u64, lasts: Duration },
    /// Partitions these nodes from the others.
    Partition { side: Vec<u64>, lasts: Duration },
    /// Blocks traffic between the clients and a node.
    BlockClients { node: u64, lasts: Duration },
    /// Adds latency from one node to another.
    SlowLink { from: u64, to: u64, by: Duration, lasts: Duration },
    /// Loses packets from one node to another. Each stalls its connection until it is retransmitted.
    Loss { from: u64, to: u64, percent: u64, lasts: Duration },
    /// Limits the bandwidth of every link between nodes.
    Throttle { bytes_per_second: u64, lasts: Duration },
    /// Adds this many bytes to the next log entries, as heavy load would.
    Burst { bytes: usize },
    /// The leader follows each of the next renewals with an expiry of the lease that it replaced (`XR-3`).
    StaleExpiries { count: u64 },
    /// The next write of a grant to a client blocks and then fails (`XA-5`).
    StallGrant { lasts: Duration },
    /// A process is killed, or its host loses its power.
    Crash { node: u64, has_power: bool, lasts: Duration },
    /// The host loses power during one of its next disk writes.
    CrashWriting { node: u64, writes: u64, lasts: Duration },
    /// A process shuts down gracefully.
    Shutdown { node: u64, lasts: Duration },
    /// A process is paused, as by `SIGSTOP`.
    Freeze { node: u64, lasts: Duration },
    /// Each sync takes a random time in this range.
    SlowDisk { node: u64, sync_time: RangeInclusive<Duration>, lasts: Duration },
    /// Disk writes fail for lack of space.
    FullDisk { node: u64, lasts: Duration },
    /// A process is killed, and the last synced changes of its log are unreadable until the fault ends.
    DamageLog { node: u64, changes: usize, lasts: Duration },
    /// The monotonic clock jumps forward, unless the node is serving as the leader.
    ClockJump { node: u64, by: Duration },
    /// The monotonic clock runs three times too fast. That may shorten leases on a leader, so the fault
    /// spares one, and the process is restarted when it campaigns or the fault ends. One node is affected at
    /// a time.
    FastClock { node: u64, lasts: Duration },
    /// The node's host has a defect for the rest of the run, so the other nodes must serve without it.
    Defect { node: u64, defect: Defect },
    /// Transfers leadership to a node.
    Transfer { to: u64 },
    /// Adds a node and promotes it to voter.
    AddVoter,
    /// Replaces a node with a new one.
    Replace { node: u64 },
}

/// A defect that blocks replication from a host but not its heartbeats.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Defect {
    /// New outgoing connections fail.
    NoNameResolution,
    /// An outgoing connection stalls at its first large write, as with a wrong MTU.
    DropsLargePackets,
    /// An outgoing connection is reset at its first large write.
    ResetsOnLargePackets,
}

impl Defect {
    pub const ALL: [Self; 3] = [Self::NoNameResolution, Self::DropsLargePackets, Self::ResetsOnLargePackets];

    /// Returns faults, starting at `at`, that give `node` this defect and make it a leader with large
    /// entries.
    #[must_use]
    pub fn on_leader(self, node: u64, at: Duration) -> [(Duration, Fault); 3] {
        [
            (at, Fault::Defect { node, defect: self }),
            (at, Fault::Transfer { to: node }),
            (at + Duration::from_secs(1), Fault::Burst { bytes: 10_000 }),
        ]
    }
}

impl Plan {
    /// Returns a fault-free plan for three nodes with the default election timeout.
    #[must_use]
    pub fn quiet(calm_from: Duration) -> Self {
        Self {
            seed: 0,
            nodes: 3,
            clients: 3,
            extended_clients: 0,
            forwarded_clients: 0,
            http_callers: 0,
            has_batches: false,
            watchers: 0,
            has_pollers: false,
            limits: Vec::new(),
            runs_once: false,
            jobs: Vec::new(),
            http_jobs: Vec::new(),
            loads: Vec::new(),
            keeps_order: false,
            keys: 8,
            jitter: Duration::from_millis(1),
            latency: Duration::ZERO,
            bytes_per_second: None,
            send_buffer: 16 << 10,
            sync_time: Duration::from_millis(1)..=Duration::from_millis(4),
            min_window: Leader::MIN_WINDOW,
            snapshot_after: 3000,
            abandon_percent: 0,
            is_patient: true,
            election_timeout: Duration::from_secs(1),
            faults: Vec::new(),
            calm_from,
            has_leader_churn: false,
        }
    }

    /// Like [`new`](Self::new), with HTTP callers in place of most clients.
    #[must_use]
    pub fn with_http(seed: u64) -> Self {
        Self { clients: 1, http_callers: 4, ..Self::new(seed) }
    }

    /// Like [`with_http`](Self::with_http), with more callers, which share batches.
    #[must_use]
    pub fn with_batches(seed: u64) -> Self {
        Self { http_callers: 6, has_batches: true, ..Self::with_http(seed) }
    }

    /// Like [`new`](Self::new), but all clients except one are forwarded.
    #[must_use]
    pub fn with_forwarding(seed: u64) -> Self {
        Self {
            clients: 5,
            extended_clients: 5,
            forwarded_clients: 4,
            http_callers: seed % 2,
            ..Self::new(seed)
        }
    }

    /// Like [`new`](Self::new), with mixed limits and watchers. One client uses the base protocol.
    #[must_use]
    pub fn with_sharing(seed: u64) -> Self {
        let plan = Self::new(seed);
        Self {
            clients: 6,
            extended_clients: 5,
            http_callers: seed % 3,
            keys: plan.keys.div_ceil(2),
            watchers: 2,
            has_pollers: true,
            limits: vec![1, 2, 3, 3, 5, u16::MAX, u16::MAX, u16::MAX],
            snapshot_after: 1500,
            ..plan
        }
    }

    /// Returns a plan in which readers and a few writers contend for one key, while one leader after another is
    /// killed, frozen, partitioned or replaced. No acquire may overtake a waiter.
    #[must_use]
    pub fn with_failovers(seed: u64) -> Self {
        let random = &mut Random::new(seed);
        let faults = (0..3).flat_map(|round| {
            let (node, lasts) = (random.between(1, 3), Duration::from_millis(random.between(2500, 4000)));
            let failure = random.pick(&[
                Fault::Crash { node, has_power: true, lasts },
                Fault::Freeze { node, lasts },
                Fault::Partition { side: vec![node], lasts },
            ]);
            let at = Duration::from_millis(3000 + 8000 * round + random.below(500));
            [(at, Fault::Transfer { to: node }), (at + Duration::from_secs(2), failure)]
        });
        Self {
            seed,
            clients: 8,
            extended_clients: 8,
            keys: 1,
            watchers: 2,
            has_pollers: true,
            limits: vec![1, 3, u16::MAX, u16::MAX, u16::MAX, u16::MAX],
            keeps_order: true,
            faults: faults.collect(),
            ..Self::quiet(Duration::from_secs(26))
        }
    }

    /// Generates a random plan from a seed.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        let random = &mut Random::new(seed);
        let nodes = random.pick(&[3, 3, 3, 3, 5, 1]);
        let calm_from = Duration::from_secs(random.between(10, 30));
        let has_leader_churn = random.chance(10);
        let jitter =
            Duration::from_millis(random.pick(if has_leader_churn { &[1, 10] } else { &[1, 10, 10, 60] }));
        let mut faults = Vec::new();
        if !has_leader_churn {
            // Vary the fault rate, from long quiet periods to many overlapping faults.
            let pause = random.pick(&[300, 1000, 3000]);
            let mut at = 1500 + random.below(2000);
            while Duration::from_millis(at) < calm_from {
                faults.push((Duration::from_millis(at), Fault::any(random, nodes)));
                at += 1 + random.below(2 * pause);
            }
        }
        if nodes > 1 && !has_leader_churn && random.chance(20) {
            faults.retain(|(at, _)| *at + Duration::from_secs(6) < calm_from);
            let at = calm_from - Duration::from_secs(2);
            faults.extend(random.pick(&Defect::ALL).on_leader(random.between(1, nodes), at));
        }
        let (latency, sync_time) = match random.below(10) {
            _ if has_leader_churn => (0, 4),
            0 => (100, 4),
            1 => (0, 450),
            2 => (40, 80),
            _ => (0, 4),
        };
        let sync_time = Duration::from_millis(sync_time);
        let mut plan = Self {
            seed,
            nodes,
            clients: random.between(2, 6),
            keys: random.between(1, 3),
            extended_clients: random.pick(&[0, 1, 2, 6]),
            jitter,
            // A network with high jitter needs a longer timeout.
            election_timeout: if jitter > Duration::from_millis(10) { 3 } else { 1 } * Duration::from_secs(1),
            faults,
            has_leader_churn,
            latency: Duration::from_millis(latency),
            sync_time: sync_time / 4..=sync_time,
            abandon_percent: 20,
            is_patient: false,
            bytes_per_second: random.pick(&[None, None, None, None, Some(50_000), Some(125_000)]),
            send_buffer: random.pick(&[4 << 10, 16 << 10, 256 << 10]),
            min_window: random.pick(&[1, 2, Leader::MIN_WINDOW, Leader::MIN_WINDOW]),
            ..Self::quiet(calm_from)
        };
        if nodes > 1 && !has_leader_churn && random.chance(20) {
            plan.begin_with_lossy_leader(random.pick(&[20, 30, 50]));
        }
        plan
    }

    /// Gives the first leader a lossy link. The followers observe a leader for ten election timeouts before they replace
    /// it, so the other faults are postponed until about then.
    fn begin_with_lossy_leader(&mut self, percent: u64) {
        let observation = 10 * self.election_timeout;
        for (at, _) in &mut self.faults {
            *at += observation;
        }
        self.calm_from += observation;
        let losses = Fault::lossy_node(1, self.nodes, percent, 2 * observation);
        self.faults.splice(..0, losses.map(|fault| (Duration::from_secs(1), fault)));
    }
}

impl Fault {
    /// Returns the faults with which `node` loses packets from the other initial members, of which there are `nodes`.
    pub fn lossy_node(node: u64, nodes: u64, percent: u64, lasts: Duration) -> impl Iterator<Item = Self> {
        let others = (1..=nodes).filter(move |&from| from != node);
        others.map(move |from| Self::Loss { from, to: node, percent, lasts })
    }

    fn any(random: &mut Random, nodes: u64) -> Self {
        let node = random.between(1, nodes);
        let from = random.between(1, nodes);
        let to = if from == node { node % nodes + 1 } else { node };
        let lasts = Duration::from_millis(random.pick(&[50, 500, 3000, 8000]) + random.below(2000));
        match random.below(29) {
            0..=1 => Self::Cut { from, to, lasts },
            2..=4 => {
                let side = (1..=nodes).filter(|_| random.chance(40)).collect();
                Self::Partition { side, lasts }
            }
            5 => Self::BlockClients { node, lasts },
            6 => Self::SlowLink { from, to, by: Duration::from_millis(random.between(20, 800)), lasts },
            7..=9 => Self::Crash { node, has_power: random.chance(50), lasts },
            10..=11 => Self::CrashWriting { node, writes: random.between(1, 6), lasts },
            12 => Self::Shutdown { node, lasts },
            13 => Self::Freeze { node, lasts },
            14 => {
                let longest = Duration::from_millis(random.between(50, 1500));
                Self::SlowDisk { node, sync_time: longest / 4..=longest, lasts }
            }
            15 => Self::FullDisk { node, lasts },
            16..=17 => Self::Transfer { to },
            18 => Self::AddVoter,
            19 => Self::Throttle { bytes_per_second: random.pick(&[20_000, 500_000]), lasts },
            20 => Self::Burst { bytes: random.pick(&[10_000, 100_000]) },
            21 => Self::Crash { node, has_power: true, lasts: Duration::from_millis(50) },
            22 => Self::StaleExpiries { count: 3 },
            23 => Self::StallGrant { lasts },
            24 => Self::DamageLog { node, changes: random.pick(&[1, 5, 50]), lasts },
            25 => Self::ClockJump { node, by: Duration::from_secs(random.pick(&[1, 10, 100])) },
            26..=27 => Self::FastClock { node, lasts },
            _ => Self::Replace { node },
        }
    }
}
