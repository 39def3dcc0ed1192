//! Runs a plan: steps each host in turn and injects the faults.

use std::collections::BTreeMap;
use std::time::Duration;

use ticketing_cluster::Role;
use tokio::sync::oneshot;

use super::client;
use super::disk::Disk;
use super::host::Host;
use super::job::Timeline;
use super::node::{self, Process};
use super::operator::{NEWCOMERS, Operator};
use super::oracle::{self, Oracle};
use super::plan::{Fault, Plan};
use super::random::{self, Random};
use super::tally::Tally;
use super::wires::{CLIENTS, Net, STEP};

/// The time after the faults end within which every client must finish and every lock must be free.
const TO_THE_END: Duration = Duration::from_secs(240);
/// The interval between leadership transfers if [`Plan::is_restless`] is set.
const RESTLESS: Duration = Duration::from_secs(1);
/// How long the other nodes have to replace a leader with a defect, which may first show long after the faults end.
const TO_REPLACE_LEADER: Duration = Duration::from_secs(10);

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Report {
    /// The first invariant violation.
    pub violation: Option<String>,
    pub tally: Tally,
    /// By client, or by index in [`Plan::jobs`].
    pub timelines: BTreeMap<u64, Timeline>,
    /// A hash of all events, which is equal for identical runs.
    pub trace: u64,
    /// The longest time that a hold outlived its lease.
    pub longest_overrun: Duration,
    /// How many entries the slowest node had yet to apply when the faults ended.
    pub lag_when_calm: u64,
    /// Bytes that other nodes sent to each node.
    pub bytes_sent_to: BTreeMap<u64, u64>,
}

struct World {
    plan: Plan,
    now: Duration,
    random: Random,
    net: Net,
    disks: BTreeMap<u64, Disk>,
    running: BTreeMap<u64, Running>,
    /// Nodes whose process is down, and when it starts again.
    down: BTreeMap<u64, Duration>,
    /// The actions that end the active faults, and when each is due.
    ends: Vec<(Duration, End)>,
    /// The number of active faults that block each link.
    cuts: BTreeMap<(u64, u64), u32>,
    operator: Operator,
    lag_when_calm: u64,
}

/// A node's running process.
struct Running {
    host: Host,
    process: Process,
    leave: Option<oneshot::Sender<()>>,
    frozen_until: Option<Duration>,
    /// The delay between the process's exit and its restart.
    back_after: Duration,
    has_fast_clock: bool,
}

#[derive(Clone, Debug)]
enum End {
    Mend(u64, u64),
    SpeedUp(u64, u64),
    Unthrottle,
    FastDisk(u64),
    EmptyDisk(u64),
    RepairLog(u64),
    FixClock(u64),
}

/// Runs a plan to completion. Prints every event if `is_traced` is set.
#[must_use]
pub fn run(plan: &Plan, is_traced: bool) -> Report {
    let mut random = Random::new(plan.seed ^ 0x5eed);
    random::seed(random.split());
    Oracle::start(is_traced, 4 * (2 * plan.latency + *plan.sync_time.end()));
    let net = Net::new(random.split(), plan.jitter, plan.latency);
    let disks: BTreeMap<_, _> =
        (1..=plan.nodes).map(|id| (id, Disk::new(random.split(), plan.sync_time.clone()))).collect();
    oracle::with(|oracle| {
        oracle.voters = disks.values().cloned().collect();
        oracle.keeps_order = plan.keeps_order;
    });
    let mut world = World {
        plan: plan.clone(),
        now: Duration::ZERO,
        random,
        net,
        disks,
        running: BTreeMap::new(),
        down: (1..=plan.nodes).map(|node| (node, Duration::ZERO)).collect(),
        ends: Vec::new(),
        cuts: BTreeMap::new(),
        operator: Operator::new(plan.nodes),
        lag_when_calm: 0,
    };
    world.run();
    oracle::with(|oracle| {
        if let Err(violation) = crate::history::judge(&oracle.history) {
            oracle.violation.get_or_insert_with(|| violation.to_string());
        }
        Report {
            violation: oracle.violation.take(),
            tally: oracle.tally,
            timelines: std::mem::take(&mut oracle.timelines),
            trace: oracle.trace,
            longest_overrun: oracle.longest_overrun,
            lag_when_calm: world.lag_when_calm,
            bytes_sent_to: world.net.bytes_sent_to(),
        }
    })
}

impl World {
    fn run(&mut self) {
        let clients = Host::start(CLIENTS, self.now, &self.net, &mut self.random);
        let service = client::Service {
            net: self.net.clone(),
            clock: clients.clock,
            addresses: (1..=self.plan.nodes + NEWCOMERS).map(|id| node::addresses(id).client).collect(),
            clients: self.plan.clients,
            extended_clients: self.plan.extended_clients,
            keys: self.plan.keys,
            abandon_percent: self.plan.abandon_percent,
            is_patient: self.plan.is_patient,
            calm_from: self.plan.calm_from + Duration::from_secs(1),
        };
        let count = if self.plan.jobs.is_empty() { self.plan.clients } else { self.plan.jobs.len() as u64 };
        let tasks: Vec<_> = (0..count)
            .map(|number| {
                let job = self.plan.jobs.get(number as usize).cloned();
                let client = client::run(number, job, service.clone(), self.random.split());
                clients.inside(|runtime| runtime.spawn(client))
            })
            .collect();
        let mut faults = self.plan.faults.clone().into_iter().peekable();
        let mut is_calm = false;
        while oracle::with(|oracle| oracle.violation.is_none()) {
            while let Some((_, fault)) = faults.next_if(|(at, _)| *at <= self.now) {
                oracle::with(|oracle| oracle.note(self.now, format_args!("{fault:?}")));
                self.begin(fault);
            }
            if self.now >= self.plan.calm_from && !is_calm {
                is_calm = true;
                self.calm_down();
            }
            self.end_faults();
            self.start_nodes();
            self.operate();
            clients.run(self.now + STEP);
            self.now += STEP;
            self.run_nodes();
            if is_calm
                && tasks.iter().all(|task| task.is_finished())
                && oracle::with(|oracle| oracle.is_free())
            {
                break;
            }
            if self.now > self.plan.calm_from + TO_THE_END {
                let busy = tasks.iter().filter(|task| !task.is_finished()).count();
                clients.inside(|_| {
                    oracle::with(|oracle| {
                        oracle.fail(format_args!(
                            "in the end {busy} clients are not served, or locks are held"
                        ));
                    })
                });
            }
        }
    }

    /// Runs each node for one step, which brings it level with the clients' host.
    fn run_nodes(&mut self) {
        for id in self.running.keys().copied().collect::<Vec<_>>() {
            let Some(running) = self.running.get_mut(&id) else { continue };
            match running.frozen_until {
                Some(until) if until > self.now => continue,
                Some(_) => {
                    running.frozen_until = None;
                    running.host.thaw(self.now - STEP);
                }
                None => {}
            }
            if running.has_fast_clock {
                running.host.jump(2 * STEP);
            }
            running.host.run(self.now);
            if self.disks[&id].has_failed() {
                self.crash(id, false, self.running[&id].back_after);
            } else if running.has_fast_clock && self.disks[&id].has_voted_for(id) {
                self.crash(id, true, self.running[&id].back_after);
            } else if let Some(how) = self.running[&id].process.ended() {
                oracle::with(|oracle| oracle.note(self.now, format_args!("node {id} has ended: {how:?}")));
                self.crash(id, true, self.running[&id].back_after);
            }
        }
        for &id in self.down.keys() {
            self.net.refuse(id, self.now);
        }
    }

    fn start_nodes(&mut self) {
        let due = self.down.iter().filter(|&(_, &at)| at <= self.now).map(|(&id, _)| id);
        for id in due.collect::<Vec<_>>() {
            self.down.remove(&id);
            let random = &mut self.random;
            let disk = self
                .disks
                .entry(id)
                .or_insert_with(|| Disk::new(random.split(), self.plan.sync_time.clone()))
                .clone();
            let host = Host::start(id, self.now, &self.net, &mut self.random);
            let (leave, leaves) = oneshot::channel();
            let process = Process::default();
            let plan = self.plan.clone();
            let life = node::live(id, plan, disk, self.net.clone(), host.clock, leaves, process.clone());
            host.inside(|runtime| drop(runtime.spawn(life)));
            let back_after = Duration::from_millis(self.random.between(100, 2000));
            let running = Running {
                host,
                process,
                leave: Some(leave),
                frozen_until: None,
                back_after,
                has_fast_clock: false,
            };
            self.running.insert(id, running);
        }
    }

    /// Kills a node's process and schedules its restart.
    fn crash(&mut self, id: u64, has_power: bool, back_after: Duration) {
        let Some(running) = self.running.remove(&id) else { return };
        oracle::with(|oracle| {
            oracle.tally.crashes += 1;
            oracle.note(self.now, format_args!("node {id} is down"));
        });
        self.net.stop(id, self.now, has_power);
        drop(running);
        let is_unsynced = self.disks[&id].crash(has_power);
        oracle::with(|oracle| oracle.tally.unsynced_restarts += u64::from(is_unsynced));
        if !self.operator.gone().contains(&id) {
            self.down.insert(id, self.now + back_after);
        }
    }

    fn begin(&mut self, fault: Fault) {
        match fault {
            Fault::Cut { from, to, lasts } => self.cut(from, to, lasts),
            Fault::Part { side, lasts } => {
                let others: Vec<u64> = self.disks.keys().copied().filter(|id| !side.contains(id)).collect();
                for (&here, &there) in
                    side.iter().flat_map(|here| others.iter().map(move |there| (here, there)))
                {
                    self.cut(here, there, lasts);
                    self.cut(there, here, lasts);
                }
            }
            Fault::Hide { node, lasts } => {
                self.cut(CLIENTS, node, lasts);
                self.cut(node, CLIENTS, lasts);
            }
            Fault::SlowLink { from, to, by, lasts } => {
                self.net.slow_down(from, to, by);
                self.ends.push((self.now + lasts, End::SpeedUp(from, to)));
            }
            Fault::Throttle { bytes_per_second, lasts } => {
                self.net.throttle(Some(bytes_per_second));
                self.ends.push((self.now + lasts, End::Unthrottle));
            }
            Fault::Burst { bytes } => oracle::with(|oracle| oracle.padding += bytes),
            Fault::StaleExpiries { count } => oracle::with(|oracle| oracle.stale_expiries += count),
            Fault::StallGrant { lasts } => oracle::with(|oracle| oracle.grant_stall = Some(lasts)),
            Fault::Crash { node, has_power, lasts } => self.crash(node, has_power, lasts),
            Fault::CrashWriting { node, writes, lasts } => {
                if let Some(running) = self.running.get_mut(&node) {
                    running.back_after = lasts;
                    self.disks[&node].fail_after(writes);
                }
            }
            Fault::Leave { node, lasts } => {
                if let Some(running) = self.running.get_mut(&node) {
                    running.back_after = lasts;
                    running.leave = None;
                }
            }
            Fault::Freeze { node, lasts } => {
                if let Some(running) = self.running.get_mut(&node) {
                    running.frozen_until = Some(self.now + lasts);
                }
            }
            Fault::SlowDisk { node, sync_time, lasts } => {
                self.disks[&node].set_sync_time(sync_time / 4..=sync_time);
                self.ends.push((self.now + lasts, End::FastDisk(node)));
            }
            Fault::FullDisk { node, lasts } => {
                self.disks[&node].set_full(true);
                self.ends.push((self.now + lasts, End::EmptyDisk(node)));
            }
            Fault::DamageLog { node, changes, lasts } => {
                // After a power loss, the watermark is exact again only once the node has started.
                if self.active(node).is_some() {
                    self.crash(node, true, Duration::from_millis(100));
                    self.disks[&node].damage(changes);
                    self.ends.push((self.now + lasts, End::RepairLog(node)));
                }
            }
            Fault::ClockJump { node, by } => {
                if let Some((running, Role::Following { .. } | Role::NoLeader)) = self.active(node) {
                    running.host.jump(by);
                }
            }
            Fault::FastClock { node, lasts } => {
                let is_spared = self.disks[&node].has_voted_for(node)
                    || self.running.values().any(|running| running.has_fast_clock);
                if let Some((running, _)) = self.active(node).filter(|_| !is_spared) {
                    running.has_fast_clock = true;
                    self.ends.push((self.now + lasts, End::FixClock(node)));
                }
            }
            Fault::Defect { node, defect } => {
                self.net.add_defect(node, defect);
                oracle::with(|oracle| oracle.slack += TO_REPLACE_LEADER);
            }
            Fault::Transfer { to } => self.operator.wants_leader(to),
            Fault::Grow => self.add_newcomer(None),
            Fault::Replace { node } => self.add_newcomer(Some(node)),
        }
    }

    /// Returns a node and its role, if it has started and is not frozen.
    fn active(&mut self, id: u64) -> Option<(&mut Running, Role)> {
        let running = self.running.get_mut(&id).filter(|running| running.frozen_until.is_none())?;
        let node = running.process.node()?;
        let role = running.host.inside(|_| node.status())?.role;
        Some((running, role))
    }

    fn add_newcomer(&mut self, replaces: Option<u64>) {
        if let Some(new) = self.operator.wants_newcomer(replaces) {
            self.down.insert(new, self.now);
            oracle::with(|oracle| oracle.voters.clear());
        }
    }

    fn cut(&mut self, from: u64, to: u64, lasts: Duration) {
        *self.cuts.entry((from, to)).or_default() += 1;
        self.net.cut(from, to);
        self.ends.push((self.now + lasts, End::Mend(from, to)));
    }

    fn end_faults(&mut self) {
        let now = self.now;
        let due: Vec<_> = self.ends.extract_if(.., |(at, _)| *at <= now).collect();
        for (_, end) in due {
            match end {
                End::Mend(from, to) => {
                    let cuts = self.cuts.entry((from, to)).or_default();
                    *cuts -= 1;
                    if *cuts == 0 {
                        self.net.mend(from, to, now);
                    }
                }
                End::SpeedUp(from, to) => self.net.slow_down(from, to, Duration::ZERO),
                End::Unthrottle => self.net.throttle(None),
                End::FastDisk(node) => self.disks[&node].set_sync_time(self.plan.sync_time.clone()),
                End::EmptyDisk(node) => self.disks[&node].set_full(false),
                End::RepairLog(node) => self.disks[&node].repair(),
                End::FixClock(node) => {
                    if self.running.get(&node).is_some_and(|running| running.has_fast_clock) {
                        self.crash(node, true, Duration::ZERO);
                    }
                }
            }
        }
    }

    /// Ends all faults.
    fn calm_down(&mut self) {
        let now = self.now;
        self.ends.iter_mut().for_each(|(at, _)| *at = now);
        self.down.values_mut().for_each(|at| *at = now);
        self.disks.values().for_each(Disk::spare);
        self.operator.forget_leaders();
        for running in self.running.values_mut() {
            running.frozen_until = running.frozen_until.map(|_| now);
            running.back_after = Duration::ZERO;
        }
        oracle::with(|oracle| {
            oracle.note(now, format_args!("nothing fails from now on"));
            oracle.calm_since = Some(now);
            oracle.grant_stall = None;
            self.lag_when_calm = oracle.lag();
        });
    }

    /// Advances the operator's actions.
    fn operate(&mut self) {
        if self.plan.is_restless && self.now.as_millis().is_multiple_of(RESTLESS.as_millis()) {
            let to = self.random.between(1, self.plan.nodes);
            self.operator.wants_leader(to);
        }
        if !self.operator.is_busy() {
            return;
        }
        let is_there =
            |running: &&mut Running| running.process.node().is_some() && running.frozen_until.is_none();
        if let Some(running) = self.running.values_mut().find(is_there)
            && let Some(node) = running.process.node()
        {
            let operator = &mut self.operator;
            running.host.inside(|runtime| operator.act(runtime, node));
        }
        for gone in self.operator.gone().to_vec() {
            self.crash(gone, true, Duration::ZERO);
        }
    }
}
