//! A simulated client: the real `Broker` on simulated connections, and an application that takes locks or
//! watches a key.

mod advance;
mod flood;
mod scope;
mod watcher;

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
use std::task::Poll;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use ticketing_conformance::history::{Operation, Outcome};
use ticketing_proto::client::{
    AcquireError, AcquireId, Broker, BrokerConfig, Event, LockOptions, ReleaseId, Released,
};
use ticketing_proto::id::{ConnectionId, Token};
use ticketing_proto::key::Key;
use tokio::time::{sleep, timeout};

pub(crate) use self::flood::Flood;
pub(crate) use self::watcher::Watcher;
use super::balancer::Balancer;
use super::clock::Clock;
use super::job::{Job, Timeline};
use super::model::Share;
use super::network::{CLIENTS, Net};
use super::oracle;
use super::pipe::Pipe;
use super::random::Random;

/// The connect timeout for each address (`CC-4`).
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// A wait that is long enough for every other client to hold the lock first.
const LONG_WAIT: Duration = Duration::from_secs(200);
/// The number of distinct lease durations that each client cycles through.
pub(crate) const LEASES: u64 = 6;
/// The longest time that a random client keeps renewing.
const LONGEST_JOB: Duration = Duration::from_secs(12);
pub(crate) const SHORTEST_LEASE: u64 = 2;
/// The time within which a job's acquire reaches the leader.
const ORDER_MARGIN: Duration = Duration::from_millis(100);

/// The settings shared by all clients of a run.
#[derive(Clone)]
pub(crate) struct Service {
    pub(crate) net: Net,
    pub(crate) clock: Clock,
    /// All nodes, future ones included (`CL-19`).
    pub(crate) addresses: Vec<String>,
    pub(crate) balancer: Balancer,
    /// The node to which a forwarded client's only address leads while that node is ready.
    pub(crate) home: Option<u64>,
    /// The number of initial members.
    pub(crate) nodes: u64,
    /// The number of clients and HTTP callers.
    pub(crate) clients: u64,
    pub(crate) extended_clients: u64,
    pub(crate) keys: u64,
    pub(crate) limits: Vec<u16>,
    pub(crate) abandon_percent: u64,
    pub(crate) is_patient: bool,
    pub(crate) runs_once: bool,
    /// After this time no faults occur. Each client then acquires and releases one last lock, and exits.
    pub(crate) calm_from: Duration,
}

impl Service {
    /// Returns the settings of a client whose only address leads to node `home`.
    pub(crate) fn through(&self, home: u64) -> Self {
        Self { addresses: vec!["balancer:5225".to_owned()], home: Some(home), ..self.clone() }
    }

    pub(crate) fn pick_limit(&self, random: &mut Random) -> u16 {
        if self.limits.is_empty() { 1 } else { random.pick(&self.limits) }
    }
}

/// Returns the name of a key's slot in the history. Each slot is an exclusive lock (`SH-4`).
pub(crate) fn slot_name(key: &str, slot: u16) -> String {
    if slot == 0 { key.to_owned() } else { format!("{key}, slot {slot}") }
}

/// What a client does.
pub(crate) enum Task {
    /// Takes random locks.
    Contend,
    Job(Job),
    Watch(Watcher),
    Flood(Flood),
}

struct Client {
    number: u64,
    job: Option<Job>,
    is_extended: bool,
    /// Whether the current lock is renewed automatically.
    renews: bool,
    /// The limit and the slot of the current lock.
    limit: u16,
    slot: u16,
    service: Service,
    random: Random,
    broker: Broker,
    pipes: BTreeMap<ConnectionId, Pipe>,
    /// Connections that a [`Job::outage`] has broken.
    silenced: Vec<ConnectionId>,
    dialling: FuturesUnordered<BoxFuture<'static, (ConnectionId, io::Result<Pipe>)>>,
    acquires: u64,
    /// The client keeps its lock until this ends.
    advance: Option<advance::Advance>,
    state: State,
}

/// The state of the application.
enum State {
    Pausing { until: Duration },
    Acquiring { id: AcquireId, acquire: usize, key: String, lease: u64, began: Duration, is_last: bool },
    Holding { key: Key, token: u64, until: Duration, releases: bool, is_last: bool },
    Releasing { key: Key, token: u64, began: Duration, is_last: bool },
    Scoped(Box<scope::ScopedCall>),
    Watching(Watcher),
    Flooding(Flood),
    Done,
}

/// Runs a client until it has finished with its last lock. A watcher or a flood runs forever.
pub(crate) async fn run(number: u64, task: Task, service: Service, mut random: Random) {
    let grace = random.pick(&[0, 1000, 1000]);
    // An extended flood has the default of an application, which is not a strict deadline.
    let is_application = matches!(&task, Task::Flood(flood) if flood.is_extended());
    let config = BrokerConfig {
        response_grace: Duration::from_millis(if is_application { 1000 } else { grace }),
        ..BrokerConfig::new(service.addresses.iter().map(|address| &**address), random.next())
    };
    let is_extended = match &task {
        Task::Contend => number < service.extended_clients,
        Task::Flood(flood) => flood.is_extended(),
        Task::Job(_) | Task::Watch(_) => true,
    };
    let broker = match is_extended {
        true => Broker::with_extension(service.clock.now(), config, [(); 32].map(|()| random.next() as u8)),
        false => Broker::new(service.clock.now(), config),
    };
    let until = Duration::from_millis(random.below(3000));
    let (state, job) = match task {
        Task::Contend => (State::Pausing { until }, None),
        Task::Job(job) => (State::Pausing { until: job.starts }, Some(job)),
        Task::Watch(watcher) => (State::Watching(watcher), None),
        Task::Flood(flood) => (State::Flooding(flood), None),
    };
    let mut client = Client {
        number,
        job,
        is_extended,
        renews: false,
        limit: 1,
        slot: 0,
        service,
        random,
        broker: broker.expect("the addresses are valid"),
        pipes: BTreeMap::new(),
        silenced: Vec::new(),
        dialling: FuturesUnordered::new(),
        acquires: 0,
        advance: None,
        state,
    };
    client.run().await;
    oracle::with(|oracle| oracle.tally.resumes += client.broker.stats().resumes);
}

impl Client {
    async fn run(&mut self) {
        let mut buffer = [0; 4096];
        loop {
            self.act();
            self.drain_broker();
            if matches!(self.state, State::Done) {
                return;
            }
            let Self { broker, pipes, dialling, service, state, advance, .. } = self;
            let core = service.clock.now();
            let acts = match state {
                _ if advance.is_some() => None,
                State::Pausing { until } | State::Holding { until, .. } => Some(*until),
                State::Watching(watcher) => watcher.next_query,
                State::Flooding(flood) => flood.next_step(service.calm_from),
                _ => None,
            };
            let acts = acts.map(|at| at.saturating_sub(service.clock.time()) + Duration::from_micros(1));
            let scope_due = if let State::Scoped(call) = state { call.run.poll_timeout() } else { None };
            let due = broker
                .poll_timeout()
                .into_iter()
                .chain(scope_due)
                .min()
                .map(|due| due.saturating_since(core));
            let next = acts.into_iter().chain(due).min().unwrap_or(LONG_WAIT);
            tokio::select! {
                biased;
                (id, read) = poll_fn(|cx| {
                    let read = |(&id, pipe): (&ConnectionId, &Pipe)| match pipe.poll_read(cx, &mut buffer) {
                        Poll::Ready(read) => Some((id, read)),
                        Poll::Pending => None,
                    };
                    pipes.iter().find_map(read).map_or(Poll::Pending, Poll::Ready)
                }) => self.handle_read(id, read, &buffer),
                Some((id, dialled)) = dialling.next() => self.connected(id, dialled),
                () = sleep(next) => {
                    let now = self.service.clock.now();
                    if self.broker.poll_timeout().is_some_and(|due| due <= now) {
                        self.broker.handle_timeout(now);
                    }
                }
            }
        }
    }

    fn handle_read(&mut self, id: ConnectionId, read: io::Result<usize>, buffer: &[u8]) {
        let now = self.service.clock.now();
        match read {
            Ok(0) => self.broker.handle_eof(now, id),
            Ok(_) if self.silenced.contains(&id) => return,
            Ok(len) => return self.broker.handle_data(now, id, &buffer[..len]),
            Err(_) => self.broker.handle_disconnected(now, id),
        }
        self.pipes.remove(&id);
    }

    fn connected(&mut self, id: ConnectionId, dialled: io::Result<Pipe>) {
        let now = self.service.clock.now();
        match dialled {
            Ok(pipe) => {
                self.pipes.insert(id, pipe);
                self.broker.handle_connected(now, id);
            }
            Err(_) => self.broker.handle_disconnected(now, id),
        }
    }

    /// Drains the broker's events and output.
    fn drain_broker(&mut self) {
        loop {
            let mut made_progress = self.drain_events();
            // A scope can make a request without any progress, and that request can cause events.
            if self.drive_scope() || self.drain_events() {
                continue;
            }
            let (now, mut batch) = (self.service.clock.now(), Vec::new());
            for (&id, pipe) in &self.pipes {
                while self.broker.poll_transmit(now, id, &mut batch) {
                    made_progress = true;
                    if self.job.as_ref().is_some_and(|job| job.outage.contains(&self.service.clock.time())) {
                        self.silenced.push(id);
                    }
                    let is_written = self.silenced.contains(&id) || pipe.write(&batch).is_ok();
                    self.broker.handle_transmitted(now, id, if is_written { batch.len() } else { 0 });
                    batch.clear();
                    if !is_written {
                        self.broker.handle_write_failed(now, id);
                        break;
                    }
                }
            }
            if !made_progress {
                return;
            }
        }
    }

    /// Handles the broker's events, and returns whether there were any.
    fn drain_events(&mut self) -> bool {
        let mut had_any = false;
        while let Some(event) = self.broker.poll_event() {
            had_any = true;
            self.handle(event);
        }
        had_any
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Connect { connection, address } => {
                let Service { net, addresses, balancer, home, .. } = self.service.clone();
                let address = home.map_or_else(|| addresses[address].clone(), |home| balancer.resolve(home));
                self.dialling.push(Box::pin(async move {
                    let dialled = timeout(CONNECT_TIMEOUT, Pipe::connect(&net, CLIENTS, &address)).await;
                    (connection, dialled.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())))
                }));
            }
            Event::ShutdownWrite { connection } => drop(self.pipes.get(&connection).map(Pipe::shut_down)),
            Event::Disconnect { connection, .. } => drop(self.pipes.remove(&connection)),
            _ if matches!(self.state, State::Scoped(_)) => self.handle_scope_event(event),
            Event::AcquireEnded(id) => match &mut self.state {
                State::Flooding(flood) => flood.claim(self.number, id, &mut self.broker, self.service.clock),
                _ => self.claim(id),
            },
            Event::RenewEnded(id) if matches!(self.state, State::Flooding(_)) => {
                if let Some(Ok(_)) = self.broker.claim_renew(id) {
                    oracle::with(|oracle| oracle.confirmed.push(self.service.clock.time()));
                }
            }
            Event::ReleaseEnded(id) => self.claim_release(id),
            Event::AdvanceEnded(id) => self.claim_advance(id),
            Event::QueryEnded(id) => {
                if let State::Watching(watcher) = &mut self.state {
                    watcher.claim(self.number, id, &mut self.broker, self.service.clock);
                }
            }
            Event::Renewed { token, valid_until, .. } if self.holds(token) => {
                let clock = self.service.clock;
                oracle::with(|oracle| oracle.renewed(token.value(), clock.time_of_core(valid_until)));
                self.timeline(|timeline| timeline.renewed.push(clock.time()));
            }
            Event::Lost { .. } if matches!(self.state, State::Flooding(_)) => {
                oracle::with(|oracle| oracle.count_failure(&"lost"));
            }
            Event::Lost { token, .. } if self.holds(token) => {
                let time = self.service.clock.time();
                self.timeline(|timeline| timeline.lost = Some(time));
                if let State::Holding { until, .. } = &mut self.state {
                    *until = time;
                }
            }
            _ => {}
        }
    }

    /// Takes the application's next step if it is due.
    fn act(&mut self) {
        let time = self.service.clock.time();
        match &mut self.state {
            State::Watching(watcher) => watcher.act(self.number, &mut self.broker, self.service.clock),
            State::Flooding(flood) => flood.act(self.number, &mut self.broker, &self.service),
            &mut State::Acquiring { id, acquire, .. } if self.broker.position(id).is_some() => {
                oracle::with(|oracle| oracle.queued(acquire, time));
            }
            _ => {}
        }
        match std::mem::replace(&mut self.state, State::Done) {
            State::Pausing { until } if until <= time => self.acquire(time),
            State::Holding { key, token, until, releases, is_last }
                if until <= time && self.advance.is_none() =>
            {
                oracle::with(|oracle| oracle.drop_ticket(token));
                let of = Token::new(token).expect("no token is 0");
                if releases {
                    self.broker.release(self.service.clock.now(), &key, of);
                    self.state = State::Releasing { key, token, began: time, is_last };
                } else {
                    self.broker.detach(self.service.clock.now(), &key, of);
                    self.pause(is_last);
                }
            }
            state => self.state = state,
        }
    }

    fn holds(&self, held: Token) -> bool {
        matches!(self.state, State::Holding { token, .. } if token == held.value())
    }

    fn timeline(&self, update: impl FnOnce(&mut Timeline)) {
        oracle::with(|oracle| update(oracle.timelines.entry(self.number).or_default()));
    }

    /// Decides whether to release a lock that is valid for `left`, and how long to use it.
    fn plan_hold(&mut self, left: Duration, is_last: bool) -> (bool, Duration) {
        if let Some(job) = &self.job {
            return (job.releases, job.lasts);
        }
        let releases = is_last || !self.random.chance(self.service.abandon_percent);
        let left = if self.renews { LONGEST_JOB } else { left }.as_micros() as u64;
        let is_short = is_last || self.service.is_patient || self.random.chance(70);
        let most = if is_short { left.min(300_000) } else { left };
        (releases, Duration::from_micros(if releases { self.random.below(most + 1) } else { left }))
    }

    fn pause(&mut self, is_last: bool) {
        let until = self.service.clock.time() + Duration::from_millis(self.random.below(500));
        self.state = if is_last { State::Done } else { State::Pausing { until } };
    }

    fn acquire(&mut self, time: Duration) {
        let is_last = self.job.is_some() || time >= self.service.calm_from;
        if self.service.runs_once && self.is_extended && !is_last && self.random.chance(60) {
            return self.start_scope(time);
        }
        let (key, lease) = match &self.job {
            Some(job) => (job.key.to_owned(), job.lease),
            None => (
                format!("key-{}", self.random.below(self.service.keys)),
                SHORTEST_LEASE + self.number + self.acquires % LEASES * self.service.clients,
            ),
        };
        self.acquires += 1;
        let wait = Duration::from_secs(self.random.pick(&[0, 1, 3, 10, 30]));
        // A long wait can leave too little of a short lease. The service is not at fault then.
        let acquire = oracle::with(|oracle| oracle.start_acquire(self.number, &key, lease as u16));
        let options = LockOptions::new(Duration::from_millis(self.random.below(1500)))
            .wait(if is_last || self.service.is_patient { LONG_WAIT } else { wait })
            .lease(Duration::from_secs(lease))
            .label_if_supported(acquire.to_string());
        self.renews = self.job.is_some() || (self.is_extended && !is_last && self.random.chance(60));
        let options = if self.renews { options.auto_renew() } else { options };
        self.limit = match &self.job {
            Some(job) => {
                oracle::with(|oracle| oracle.queued(acquire, time + ORDER_MARGIN));
                job.limit
            }
            None if self.is_extended => self.service.pick_limit(&mut self.random),
            None => 1,
        };
        let options = if self.limit > 1 { options.limit(self.limit.into()) } else { options };
        let started = self.broker.acquire_with(self.service.clock.now(), &[&key], &options);
        (self.slot, self.state) = (
            0,
            State::Acquiring {
                id: started.expect("the options are valid"),
                acquire,
                key,
                lease,
                began: time,
                is_last,
            },
        );
    }

    fn claim(&mut self, ended: AcquireId) {
        let now = self.service.clock.now();
        let Some(outcome) = self.broker.claim(now, ended) else { return };
        let State::Acquiring { acquire, key, lease, began, is_last, .. } =
            std::mem::replace(&mut self.state, State::Done)
        else {
            return;
        };
        let time = self.service.clock.time();
        oracle::with(|oracle| oracle.note(time, format_args!("client {}: {key}: {outcome:?}", self.number)));
        match outcome {
            Ok(grant) => {
                let (token, valid_until) =
                    (grant.token.value(), self.service.clock.time_of_core(grant.valid_until));
                self.slot = self.broker.slot(&grant.key, grant.token).unwrap_or_default();
                self.record(&key, began, Outcome::Granted { lease, token });
                let share = Share { token, slot: self.slot, limit: self.limit };
                oracle::with(|oracle| oracle.ticket(self.number, &key, share, valid_until));
                self.timeline(|timeline| (timeline.granted, timeline.slot) = (Some(time), share.slot));
                let (releases, used) = self.plan_hold(valid_until.saturating_sub(time), is_last);
                let until = time + used;
                self.state = State::Holding { key: grant.key, token, until, releases, is_last };
                self.start_advance();
            }
            // The history needs the slot, which only a ticket has.
            Err(AcquireError::InsufficientLease { granted: Some(_), .. }) if self.limit > 1 => {
                self.pause(is_last)
            }
            Err(AcquireError::InsufficientLease { granted: Some(token), .. }) => {
                let token = token.value();
                self.record(&key, began, Outcome::Granted { lease, token });
                self.record(&key, time, Outcome::Unconfirmed { token });
                self.pause(is_last);
            }
            Err(AcquireError::Indeterminate) => {
                oracle::with(|oracle| oracle.tally.unknown += 1);
                self.record(&key, began, Outcome::Indeterminate);
                // Try again: the run must show that every client eventually gets a lock.
                self.pause(false);
            }
            Err(error) => {
                oracle::with(|oracle| oracle.refused(acquire, error.to_string()));
                self.record(&key, began, Outcome::Refused);
                // A member that failed during the bootstrap delays the extension until it is back (`XN-4`).
                let is_last = is_last && !matches!(error, AcquireError::Unsupported);
                // The backlog of an earlier burst can delay a commit beyond the lease that it grants.
                let was_granted = oracle::with(|oracle| oracle.was_granted(acquire));
                let is_last = is_last && !(was_granted && matches!(error, AcquireError::Busy));
                if is_last {
                    let number = self.number;
                    oracle::with(|oracle| {
                        oracle.fail(format_args!(
                            "client {number} gets no lock after the faults have ended: {error}"
                        ))
                    });
                }
                self.pause(is_last);
            }
        }
    }

    fn claim_release(&mut self, ended: ReleaseId) {
        let Some(outcome) = self.broker.claim_release(ended) else { return };
        let State::Releasing { key, token, began, is_last } = std::mem::replace(&mut self.state, State::Done)
        else {
            return;
        };
        let time = self.service.clock.time();
        let outcome = match outcome {
            Ok(Released::Released) => Outcome::Released { token },
            Ok(Released::NotHeld) => Outcome::NotHeld { token },
            // An earlier attempt may have released the hold.
            Ok(Released::Over) | Err(_) => Outcome::Unconfirmed { token },
        };
        oracle::with(|oracle| oracle.note(time, format_args!("client {}: {outcome:?}", self.number)));
        self.record(key.as_str(), began, outcome);
        self.pause(is_last);
    }

    fn record(&self, key: &str, began: Duration, outcome: Outcome) {
        let [began, ended] = [began, self.service.clock.time()].map(|at| at.as_nanos() as u64);
        let operation =
            Operation { client: self.number, key: slot_name(key, self.slot), began, ended, outcome };
        oracle::with(|oracle| oracle.history.push(operation));
    }
}
