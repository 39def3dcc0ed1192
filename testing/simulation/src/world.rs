//! Runs a plan: steps each host in turn and injects the faults.

use std::collections::BTreeMap;
use std::time::Duration;

use ticketing_cluster::{Role, Status};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::balancer::{self, Balancer};
use super::caller::Steady;
use super::client::{Flood, Task, Watcher};
use super::disk::Disk;
use super::host::Host;
use super::job::Timeline;
use super::load::Kind;
use super::network::{CLIENTS, Net, STEP};
use super::node::{self, Process};
use super::operator::{MAX_NEW_NODES, Operator};
use super::oracle::{self, Oracle};
use super::plan::{Fault, Plan};
use super::random::{self, Random};
use super::tally::Tally;
use super::{caller, client};

/// The time after the faults end within which every client must finish and every lock must be free.
const COMPLETION_TIMEOUT: Duration = Duration::from_mins(4);
/// The interval between leadership transfers if [`Plan::has_leader_churn`] is set.
const CHURN_INTERVAL: Duration = Duration::from_secs(1);
/// How long the other nodes have to replace a leader with a defect, which may first show long after the
/// faults end. They get three election timeouts more: two for the proposal timeout, and one for the election.
const LEADER_REPLACEMENT_TIME: Duration = Duration::from_secs(7);

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Report {
    /// The first invariant violation.
    pub violation: Option<String>,
    pub tally: Tally,
    /// The timelines, keyed by client number or by index in [`Plan::jobs`]. Those of [`Plan::http_jobs`] come last.
    pub timelines: BTreeMap<u64, Timeline>,
    /// The leader of each term that committed an entry, and the time of its first commit.
    pub leaders: Vec<(Duration, u64)>,
    /// The last term that committed an entry. Failed elections count too, because each uses up a term.
    pub term: u64,
    /// The operations of [`Plan::loads`] that were confirmed in each second of the run.
    pub confirmed: Vec<u32>,
    /// How long each acquire of those loads over TCP took, whatever its outcome.
    pub latencies: Vec<Duration>,
    /// The number of failed acquires and lost holds of those loads, by cause.
    pub failures: BTreeMap<String, u32>,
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
    balancer: Balancer,
    disks: BTreeMap<u64, Disk>,
    running: BTreeMap<u64, Running>,
    /// Nodes whose process is down, and when it starts again.
    down: BTreeMap<u64, Duration>,
    /// The actions that end the active faults, and when each is due.
    recoveries: Vec<(Duration, Recovery)>,
    /// The number of active faults that block each link.
    cuts: BTreeMap<(u64, u64), u32>,
    operator: Operator,
    lag_when_calm: u64,
}

/// A node's running process.
struct Running {
    host: Host,
    process: Process,
    shutdown: Option<oneshot::Sender<()>>,
    frozen_until: Option<Duration>,
    /// The delay between the process's exit and its restart.
    restart_delay: Duration,
    has_fast_clock: bool,
}

#[derive(Clone, Debug)]
enum Recovery {
    Heal(u64, u64),
    SpeedUp(u64, u64),
    EndLoss(u64, u64),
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
    let net = Net::new(random.split(), plan.jitter, plan.latency, plan.send_buffer);
    net.throttle(Duration::ZERO, plan.bytes_per_second);
    let disks: BTreeMap<_, _> =
        (1..=plan.nodes).map(|id| (id, Disk::new(random.split(), plan.sync_time.clone()))).collect();
    oracle::with(|oracle| {
        oracle.voters = disks.values().map(|disk| Box::new(disk.clone()) as _).collect();
        oracle.keeps_order = plan.keeps_order;
    });
    let mut world = World {
        plan: plan.clone(),
        now: Duration::ZERO,
        random,
        net,
        balancer: Balancer::default(),
        disks,
        running: BTreeMap::new(),
        down: (1..=plan.nodes).map(|node| (node, Duration::ZERO)).collect(),
        recoveries: Vec::new(),
        cuts: BTreeMap::new(),
        operator: Operator::new(plan.nodes),
        lag_when_calm: 0,
    };
    world.run();
    oracle::with(|oracle| {
        if let Err(violation) = ticketing_conformance::history::check(&oracle.history) {
            oracle.violation.get_or_insert_with(|| violation.to_string());
        }
        let mut confirmed = vec![0; world.now.as_secs() as usize + 1];
        oracle.confirmed.iter().for_each(|at| confirmed[at.as_secs() as usize] += 1);
        Report {
            violation: oracle.violation.take(),
            tally: oracle.tally,
            timelines: std::mem::take(&mut oracle.timelines),
            leaders: std::mem::take(&mut oracle.leaders),
            term: oracle.term,
            confirmed,
            latencies: std::mem::take(&mut oracle.latencies),
            failures: std::mem::take(&mut oracle.failures),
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
            addresses: (1..=self.plan.nodes + MAX_NEW_NODES).map(|id| node::addresses(id).client).collect(),
            balancer: self.balancer.clone(),
            home: None,
            nodes: self.plan.nodes,
            clients: self.plan.clients + self.plan.http_callers,
            extended_clients: self.plan.extended_clients,
            keys: self.plan.keys,
            limits: self.plan.limits.clone(),
            abandon_percent: self.plan.abandon_percent,
            is_patient: self.plan.is_patient,
            runs_once: self.plan.runs_once,
            calm_from: self.plan.calm_from + Duration::from_secs(1),
        };
        let count = if self.plan.jobs.is_empty() { self.plan.clients } else { self.plan.jobs.len() as u64 };
        let mut tasks: Vec<_> = (0..count)
            .map(|number| {
                let task = self.plan.jobs.get(number as usize).cloned().map_or(Task::Contend, Task::Job);
                let service = match number < self.plan.forwarded_clients {
                    true => service.through(self.plan.nodes - number % self.plan.nodes),
                    false => service.clone(),
                };
                let client = client::run(number, task, service, self.random.split());
                clients.inside(|runtime| runtime.spawn(client))
            })
            .collect();
        let batcher = self.plan.has_batches.then(|| {
            let (batcher, task) = caller::batcher(count, service.clone(), self.random.split());
            clients.inside(|runtime| drop(runtime.spawn(task)));
            batcher
        });
        for number in count..count + self.plan.http_callers {
            let caller = caller::run(number, service.clone(), self.random.split(), batcher.clone());
            tasks.push(clients.inside(|runtime| runtime.spawn(caller)));
        }
        for job in &self.plan.http_jobs {
            let caller =
                Steady { number: tasks.len() as u64, node: self.plan.nodes, service: service.clone() };
            tasks.push(clients.inside(|runtime| runtime.spawn(caller.run_job(job.clone()))));
        }
        let first_load = tasks.len() as u64;
        tasks.extend(self.start_loads(&clients, &service, first_load));
        self.start_watchers(&clients, &service, first_load + self.plan.loads.len() as u64);
        let mut faults = self.plan.faults.clone().into_iter().peekable();
        let mut is_calm = false;
        while oracle::with(|oracle| oracle.violation.is_none()) {
            while let Some((_, fault)) = faults.next_if(|(at, _)| *at <= self.now) {
                oracle::with(|oracle| oracle.note(self.now, format_args!("{fault:?}")));
                self.inject(fault);
            }
            if self.now >= self.plan.calm_from && !is_calm {
                is_calm = true;
                self.end_all_faults();
            }
            self.end_due_faults();
            self.start_nodes();
            self.operate();
            self.check_readiness();
            clients.run(self.now + STEP);
            self.now += STEP;
            clients.inside(|_| oracle::with(|oracle| oracle.check_watches(self.now)));
            self.run_nodes();
            self.net.transmit(self.now);
            if is_calm
                && tasks.iter().all(|task| task.is_finished())
                && oracle::with(|oracle| oracle.is_free() && oracle.are_watches_current())
            {
                break;
            }
            if self.now > self.plan.calm_from + COMPLETION_TIMEOUT {
                let busy = tasks.iter().filter(|task| !task.is_finished()).count();
                clients.inside(|_| {
                    oracle::with(|oracle| {
                        oracle.fail(format_args!(
                            "timed out with {busy} unfinished clients, or with locks still held"
                        ));
                    })
                });
            }
        }
    }

    /// Starts the loads, as clients from number `first` on. Returns the tasks that finish.
    fn start_loads(&mut self, clients: &Host, service: &client::Service, first: u64) -> Vec<JoinHandle<()>> {
        let mut tasks = Vec::new();
        for (number, load) in (first..).zip(self.plan.loads.clone()) {
            let caller = |node| Steady { number, node, service: service.clone() };
            let mut flood = |load, service| {
                client::run(number, Task::Flood(Flood::new(load)), service, self.random.split())
            };
            clients.inside(|runtime| match load.kind {
                Kind::HttpAcquires { node } => tasks.push(runtime.spawn(caller(node).run_acquires(load))),
                Kind::HttpRenewals { node } => tasks.push(runtime.spawn(caller(node).run_renewals(load))),
                Kind::HttpHolds { node } => tasks.push(runtime.spawn(caller(node).run_holds(load))),
                Kind::BaseAcquires | Kind::Renewals => {
                    runtime.spawn(flood(load, service.clone()));
                }
                Kind::ExtendedAcquires { through } | Kind::Holds { through } => {
                    runtime.spawn(flood(
                        load,
                        through.map_or_else(|| service.clone(), |node| service.through(node)),
                    ));
                }
            });
        }
        tasks
    }

    /// Starts the watchers and the pollers, as clients from number `first` on.
    fn start_watchers(&mut self, clients: &Host, service: &client::Service, first: u64) {
        let watchers = (0..self.plan.watchers).map(|_| (service.addresses.clone(), false));
        let polled = if self.plan.has_pollers { 1..self.plan.nodes + 1 } else { 0..0 };
        let pollers = polled.map(|id| (vec![node::addresses(id).client], true));
        for (number, (addresses, polls)) in (first..).zip(watchers.chain(pollers)) {
            let any = format!("key-{}", number % self.plan.keys);
            let key = self.plan.jobs.first().map_or(any, |job| job.key.to_owned());
            let service = client::Service { addresses, ..service.clone() };
            let client =
                client::run(number, Task::Watch(Watcher::new(key, polls)), service, self.random.split());
            clients.inside(|runtime| drop(runtime.spawn(client)));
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
                    running.host.resume(self.now - STEP);
                }
                None => {}
            }
            if running.has_fast_clock {
                running.host.jump(2 * STEP);
            }
            running.host.run(self.now);
            if self.disks[&id].has_failed() {
                self.crash(id, false, self.running[&id].restart_delay);
            } else if running.has_fast_clock && self.disks[&id].has_voted_for(id) {
                self.crash(id, true, self.running[&id].restart_delay);
            } else if let Some(result) = self.running[&id].process.exit_result() {
                oracle::with(|oracle| oracle.note(self.now, format_args!("node {id} exited: {result:?}")));
                self.crash(id, true, self.running[&id].restart_delay);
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
            let (shutdown, shutdown_requested) = oneshot::channel();
            let process = Process::default();
            let plan = self.plan.clone();
            let task =
                node::run(id, plan, disk, self.net.clone(), host.clock, shutdown_requested, process.clone());
            host.inside(|runtime| drop(runtime.spawn(task)));
            let restart_delay = Duration::from_millis(self.random.between(100, 2000));
            let running = Running {
                host,
                process,
                shutdown: Some(shutdown),
                frozen_until: None,
                restart_delay,
                has_fast_clock: false,
            };
            self.running.insert(id, running);
        }
    }

    /// Kills a node's process and schedules its restart.
    fn crash(&mut self, id: u64, has_power: bool, restart_delay: Duration) {
        let Some(running) = self.running.remove(&id) else { return };
        oracle::with(|oracle| {
            oracle.tally.crashes += 1;
            oracle.note(self.now, format_args!("node {id} is down"));
        });
        self.net.stop(id, self.now, has_power);
        drop(running);
        let is_unsynced = self.disks[&id].crash(has_power);
        oracle::with(|oracle| oracle.tally.unsynced_restarts += u64::from(is_unsynced));
        if !self.operator.removed().contains(&id) {
            self.down.insert(id, self.now + restart_delay);
        }
    }

    fn inject(&mut self, fault: Fault) {
        match fault {
            Fault::Cut { from, to, lasts } => self.cut(from, to, lasts),
            Fault::Partition { side, lasts } => {
                let others: Vec<u64> = self.disks.keys().copied().filter(|id| !side.contains(id)).collect();
                for (&here, &there) in
                    side.iter().flat_map(|here| others.iter().map(move |there| (here, there)))
                {
                    self.cut(here, there, lasts);
                    self.cut(there, here, lasts);
                }
            }
            Fault::BlockClients { node, lasts } => {
                self.cut(CLIENTS, node, lasts);
                self.cut(node, CLIENTS, lasts);
            }
            Fault::SlowLink { from, to, by, lasts } => {
                self.net.slow_down(from, to, by);
                self.recoveries.push((self.now + lasts, Recovery::SpeedUp(from, to)));
            }
            Fault::Loss { from, to, percent, lasts } => {
                self.net.set_loss(from, to, Some(percent));
                self.recoveries.push((self.now + lasts, Recovery::EndLoss(from, to)));
            }
            Fault::Throttle { bytes_per_second, lasts } => {
                self.net.throttle(self.now, Some(bytes_per_second));
                self.recoveries.push((self.now + lasts, Recovery::Unthrottle));
            }
            Fault::Burst { bytes } => oracle::with(|oracle| oracle.padding += bytes),
            Fault::StaleExpiries { count } => oracle::with(|oracle| oracle.stale_expiries += count),
            Fault::StallGrant { lasts } => oracle::with(|oracle| oracle.grant_stall = Some(lasts)),
            Fault::Crash { node, has_power, lasts } => self.crash(node, has_power, lasts),
            Fault::CrashWriting { node, writes, lasts } => {
                if let Some(running) = self.running.get_mut(&node) {
                    running.restart_delay = lasts;
                    self.disks[&node].fail_after(writes);
                }
            }
            Fault::Shutdown { node, lasts } => {
                if let Some(running) = self.running.get_mut(&node) {
                    running.restart_delay = lasts;
                    running.shutdown = None;
                }
            }
            Fault::Freeze { node, lasts } => {
                if let Some(running) = self.running.get_mut(&node) {
                    running.frozen_until = Some(self.now + lasts);
                }
            }
            Fault::SlowDisk { node, sync_time, lasts } => {
                self.disks[&node].set_sync_time(sync_time);
                self.recoveries.push((self.now + lasts, Recovery::FastDisk(node)));
            }
            Fault::FullDisk { node, lasts } => {
                self.disks[&node].set_full(true);
                self.recoveries.push((self.now + lasts, Recovery::EmptyDisk(node)));
            }
            Fault::DamageLog { node, changes, lasts } => {
                // After a power loss, the watermark is exact again only once the node has started.
                if self.active(node).is_some() {
                    self.crash(node, true, Duration::from_millis(100));
                    self.disks[&node].damage(changes);
                    self.recoveries.push((self.now + lasts, Recovery::RepairLog(node)));
                }
            }
            Fault::ClockJump { node, by } => {
                if let Some((running, Status { role: Role::Following { .. } | Role::NoLeader, .. })) =
                    self.active(node)
                {
                    running.host.jump(by);
                }
            }
            Fault::FastClock { node, lasts } => {
                let is_spared = self.disks[&node].has_voted_for(node)
                    || self.running.values().any(|running| running.has_fast_clock);
                if let Some((running, _)) = self.active(node).filter(|_| !is_spared) {
                    running.has_fast_clock = true;
                    self.recoveries.push((self.now + lasts, Recovery::FixClock(node)));
                }
            }
            Fault::Defect { node, defect } => {
                self.net.add_defect(node, defect);
                oracle::with(|oracle| {
                    oracle.slack += LEADER_REPLACEMENT_TIME + 3 * self.plan.election_timeout
                });
            }
            Fault::Transfer { to } => self.operator.request_transfer(to),
            Fault::AddVoter => self.add_node(None),
            Fault::Replace { node } => self.add_node(Some(node)),
        }
    }

    /// Returns a node and its status, if it has started and is not frozen.
    fn active(&mut self, id: u64) -> Option<(&mut Running, Status)> {
        let running = self.running.get_mut(&id).filter(|running| running.frozen_until.is_none())?;
        let node = running.process.node()?;
        let status = running.host.inside(|_| node.status())?;
        Some((running, status))
    }

    /// Runs the load balancer's checks, which see what `/readyz` reports.
    fn check_readiness(&mut self) {
        if !self.now.as_millis().is_multiple_of(balancer::CHECK_INTERVAL.as_millis()) {
            return;
        }
        for id in self.running.keys().copied().collect::<Vec<_>>() {
            if self.active(id).is_some_and(|(_, status)| status.is_ready) {
                self.balancer.note_ready(id, self.now);
            }
        }
    }

    fn add_node(&mut self, replaces: Option<u64>) {
        if let Some(new) = self.operator.request_join(replaces) {
            self.down.insert(new, self.now);
            oracle::with(|oracle| oracle.voters.clear());
        }
    }

    fn cut(&mut self, from: u64, to: u64, lasts: Duration) {
        *self.cuts.entry((from, to)).or_default() += 1;
        self.net.cut(from, to);
        self.recoveries.push((self.now + lasts, Recovery::Heal(from, to)));
    }

    fn end_due_faults(&mut self) {
        let now = self.now;
        let due: Vec<_> = self.recoveries.extract_if(.., |(at, _)| *at <= now).collect();
        for (_, recovery) in due {
            match recovery {
                Recovery::Heal(from, to) => {
                    let cuts = self.cuts.entry((from, to)).or_default();
                    *cuts -= 1;
                    if *cuts == 0 {
                        self.net.heal(from, to, now);
                    }
                }
                Recovery::SpeedUp(from, to) => self.net.slow_down(from, to, Duration::ZERO),
                Recovery::EndLoss(from, to) => self.net.set_loss(from, to, None),
                Recovery::Unthrottle => self.net.throttle(now, self.plan.bytes_per_second),
                Recovery::FastDisk(node) => self.disks[&node].set_sync_time(self.plan.sync_time.clone()),
                Recovery::EmptyDisk(node) => self.disks[&node].set_full(false),
                Recovery::RepairLog(node) => self.disks[&node].repair(),
                Recovery::FixClock(node) => {
                    if self.running.get(&node).is_some_and(|running| running.has_fast_clock) {
                        self.crash(node, true, Duration::ZERO);
                    }
                }
            }
        }
    }

    /// Ends all faults.
    fn end_all_faults(&mut self) {
        let now = self.now;
        self.recoveries.iter_mut().for_each(|(at, _)| *at = now);
        self.down.values_mut().for_each(|at| *at = now);
        self.disks.values().for_each(Disk::cancel_power_failure);
        self.operator.cancel_transfers();
        for running in self.running.values_mut() {
            running.frozen_until = running.frozen_until.map(|_| now);
            running.restart_delay = Duration::ZERO;
        }
        oracle::with(|oracle| {
            oracle.note(now, format_args!("all faults end"));
            oracle.calm_since = Some(now);
            oracle.grant_stall = None;
            self.lag_when_calm = oracle.lag();
        });
    }

    /// Advances the operator's actions.
    fn operate(&mut self) {
        if self.plan.has_leader_churn && self.now.as_millis().is_multiple_of(CHURN_INTERVAL.as_millis()) {
            let to = self.random.between(1, self.plan.nodes);
            self.operator.request_transfer(to);
        }
        if !self.operator.is_busy() {
            return;
        }
        let is_active =
            |running: &&mut Running| running.process.node().is_some() && running.frozen_until.is_none();
        if let Some(running) = self.running.values_mut().find(is_active)
            && let Some(node) = running.process.node()
        {
            let operator = &mut self.operator;
            running.host.inside(|runtime| operator.act(runtime, node));
        }
        for removed in self.operator.removed().to_vec() {
            self.crash(removed, true, Duration::ZERO);
        }
    }
}
