//! The simulated hosts and links, and the event queue.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::time::Duration;

use ticketing_proto::client::{AcquireId, Broker, BrokerConfig, CallId, ReleaseId};
use ticketing_proto::id::{ConnectionId, Owner, Token};
use ticketing_proto::limits::Limits;
use ticketing_proto::lock::{Checkpoints, TokenRange};
use ticketing_proto::server::{Hub, ServerConfig};
use ticketing_proto::time::Instant;
use ticketing_proto::tls::{ClientTls, ServerTls};
use ticketing_proto::wire::auth::Secret;
use ticketing_test_support::random::Random;

use super::clock::{Clock, Time};
use super::extended::is_extended;
use super::facts::{CallNo, Cause, Event, LinkNo, ProcessNo};
use super::link::{Link, Remote};
use super::locks::{Cluster, ServerLocks};
use super::marks::mark;
use super::oracle::{Oracle, Watch};
use super::plan::{AcquirePlan, Action, ClientSetting, Impostor, Network, Setting};
use super::scopes::ScopedCall;
use super::sets::SetUser;
use crate::scopes::{Ledger, Run};

/// The maximum number of turns at one instant. More indicates a busy loop.
const MAX_TURNS: usize = 10_000;
/// The size of each server incarnation's token range.
const TOKENS_PER_INCARNATION: u64 = 1 << 20;

pub(super) type Server = ticketing_proto::server::Server<ServerLocks>;

/// The protocol and deployment variant of a run.
#[derive(Clone, Default)]
pub(crate) struct Transport {
    /// Whether the server is a cluster node that repeatedly gains and loses leadership.
    pub(crate) is_clustered: bool,
    /// The server offers the extension, and most clients use it.
    pub(crate) is_extended: bool,
    pub(crate) server: Option<ServerTls>,
    pub(crate) client: Option<ClientTls>,
}

/// A scheduled event.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Wake {
    /// Input arrives at the server. `Down` is the same for the client.
    Up(LinkNo),
    Down(LinkNo),
    /// The client's transport may be writable again. `DownRoom` is the same for the server.
    UpRoom(LinkNo),
    DownRoom(LinkNo),
    Connected(ProcessNo, ConnectionId),
    Accept(LinkNo),
    /// One end of a link sees a reset.
    Lost {
        link: LinkNo,
        is_server: bool,
    },
    Act(usize),
    Claim(CallNo),
    Cancel(CallNo),
    Dispose(CallNo),
    Renew(CallNo),
    Advance(CallNo),
    Pause {
        client: usize,
        span: Duration,
    },
    /// A standalone server's write of checkpoints ends.
    Sync,
    /// The client sees a reset, and the server does not.
    Vanish(LinkNo),
    StartClient(usize),
    StartServer,
    /// A multi-key holder finishes its work.
    SetEnds(usize),
    SetLeaves(usize),
    /// The first pending log entry commits.
    Commit,
    Lead,
    StepDown,
}

/// A client's host and process.
pub(super) struct Client {
    pub(super) setting: ClientSetting,
    pub(super) clock: Clock,
    pub(super) process: ProcessNo,
    pub(super) broker: Option<Broker>,
    /// The next timeout of the broker or a scoped call.
    pub(super) due: Option<Time>,
    /// Whether the client has run since it was last reported to the oracle.
    pub(super) is_touched: bool,
    pub(super) links: Vec<LinkNo>,
    pub(super) connecting: BTreeSet<ConnectionId>,
    pub(super) calls: BTreeMap<AcquireId, CallNo>,
    /// The calls that may still be in flight.
    pub(super) recent_calls: Vec<CallNo>,
    pub(super) recent_releases: Vec<Instant>,
    pub(super) releases: BTreeMap<ReleaseId, (CallNo, Instant)>,
    /// The call and the number of each unanswered advance, and whether it reports a failure.
    pub(super) advances: BTreeMap<CallId, (CallNo, u64, bool)>,
    /// The unfinished scoped calls, by number.
    pub(super) runs: BTreeMap<usize, Run>,
    pub(super) resumed: Instant,
    pub(super) paused_until: Time,
    pub(super) reads_paused_until: Time,
    pub(super) slow: (Time, Duration),
    pub(super) hangs_until: Time,
    pub(super) impostor: Option<(Impostor, Time)>,
    /// The deadline of a close in progress.
    pub(super) closes_by: Option<Instant>,
    /// The delay from the end of a close to the start of the next process.
    pub(super) back_after: Option<Duration>,
}

/// The server's host and process.
pub(super) struct ServerHost {
    pub(super) clock: Clock,
    pub(super) server: Option<Server>,
    pub(super) due: Option<Time>,
    pub(super) links: BTreeMap<ConnectionId, LinkNo>,
    /// Links whose output is waiting for capacity.
    pub(super) blocked: BTreeSet<LinkNo>,
    pub(super) paused_until: Time,
    pub(super) suspended_until: Time,
    pub(super) refuses_until: Time,
    /// The delay from the end of a shutdown to the start of the next process.
    pub(super) back_after: Option<Duration>,
    pub(super) incarnations: u64,
    /// The records of checkpoints that are being written.
    pub(super) unsynced: Option<Vec<u8>>,
}

pub(crate) struct World {
    pub(crate) now: Time,
    pub(crate) oracle: Oracle,
    pub(crate) network: Network,
    pub(super) transport: Transport,
    pub(super) limits: Limits,
    pub(super) host: ServerHost,
    pub(super) cluster: Option<Cluster>,
    /// The synced checkpoints of a standalone server.
    pub(super) disk: Checkpoints,
    /// The time after which no new action starts.
    pub(super) end: Time,
    pub(super) clients: Vec<Client>,
    /// The client index of each process.
    pub(super) processes: Vec<usize>,
    pub(super) links: Vec<Link>,
    pub(super) sets: Vec<SetUser>,
    /// The multi-key grants of the current server turn.
    pub(super) held_sets: Vec<Event>,
    pub(super) actions: Vec<(Time, Action)>,
    /// The script of each call that an action started.
    pub(super) scripts: BTreeMap<CallNo, AcquirePlan>,
    pub(super) scoped_calls: Vec<ScopedCall>,
    pub(super) ledger: Ledger,
    pub(super) tally: BTreeMap<&'static str, u64>,
    pub(super) pending_faults: usize,
    /// The end of the last fault injected so far.
    pub(super) faults_end: Time,
    pub(super) random: Random,
    seed: u64,
    wakes: BinaryHeap<Reverse<(Time, u64, Wake)>>,
    wake_count: u64,
}

fn secret() -> Secret {
    Secret::new(*b"correct horse battery staple")
}

impl Transport {
    pub(crate) const fn is_tls(&self) -> bool {
        self.server.is_some()
    }
}

impl World {
    pub(crate) fn new(seed: u64, setting: &Setting, transport: Transport, watch: Watch) -> Self {
        let sees_wire = !transport.is_tls() && !transport.is_extended;
        let clock = Clock { origin: Duration::from_secs(77), ppm: setting.server_ppm, slept: Duration::ZERO };
        let mut world = Self {
            now: Time::ZERO,
            oracle: Oracle::new(sees_wire, !transport.is_clustered, watch),
            cluster: transport.is_clustered.then(|| Cluster::new(seed)),
            disk: Checkpoints::default(),
            end: setting.end,
            network: setting.network,
            transport,
            limits: setting.limits,
            host: ServerHost {
                clock,
                server: None,
                due: None,
                links: BTreeMap::new(),
                blocked: BTreeSet::new(),
                paused_until: Time::ZERO,
                suspended_until: Time::ZERO,
                refuses_until: Time::ZERO,
                back_after: None,
                incarnations: 0,
                unsynced: None,
            },
            clients: Vec::new(),
            processes: Vec::new(),
            links: Vec::new(),
            sets: Vec::new(),
            held_sets: Vec::new(),
            actions: Vec::new(),
            scripts: BTreeMap::new(),
            scoped_calls: Vec::new(),
            ledger: Ledger::default(),
            tally: BTreeMap::new(),
            pending_faults: 0,
            faults_end: Time::ZERO,
            random: Random::stream(seed, 1),
            seed,
            wakes: BinaryHeap::new(),
            wake_count: 0,
        };
        world.start_server();
        for setting in &setting.clients {
            world.add_client(setting.clone());
        }
        world
    }

    /// Schedules each action at its time.
    pub(crate) fn schedule(&mut self, actions: &[(Time, Action)]) {
        self.actions = actions.to_vec();
        self.pending_faults = actions.iter().filter(|(_, action)| matches!(action, Action::Fault(_))).count();
        for (number, &(at, _)) in actions.iter().enumerate() {
            self.wake_at(at, Wake::Act(number));
        }
    }

    /// Processes events until `end` or the first violation.
    pub(crate) fn run_until(&mut self, end: Time) {
        while self.oracle.violation.is_none() {
            let Some(at) = self.next().filter(|&at| at <= end) else {
                // `end` is in the past if it is the time of an overdue event.
                self.now = self.now.max(end);
                return;
            };
            self.now = self.now.max(at);
            self.step();
        }
    }

    /// Returns the time of the next event.
    pub(crate) fn next(&self) -> Option<Time> {
        let wake = self.wakes.peek().map(|&Reverse((at, ..))| at);
        let clients = self.clients.iter().filter_map(|client| Some(client.due?.max(client.paused_until)));
        let server = self.host.due.map(|due| due.max(self.host.paused_until));
        wake.into_iter().chain(server).chain(clients).min()
    }

    /// Handles everything that is due: input first, then deadlines (CA-7).
    fn step(&mut self) {
        let mut turns = 0;
        while let Some(&Reverse((at, _, wake))) = self.wakes.peek()
            && at <= self.now
            && self.oracle.violation.is_none()
        {
            self.wakes.pop();
            self.wake(wake);
            turns += 1;
            if turns > MAX_TURNS {
                return self.oracle.fail(self.now, "input does not end".into());
            }
        }
        let mut turns = 0;
        while self.host.due.is_some_and(|due| due <= self.now)
            && self.host.paused_until <= self.now
            && self.oracle.violation.is_none()
        {
            self.serve(Cause::Due, Vec::new(), Server::handle_timeout);
            turns += 1;
            if turns > MAX_TURNS {
                return self.oracle.fail(self.now, "the server's timeout stays due".into());
            }
        }
        for client in 0..self.clients.len() {
            self.handle_timeouts(client);
        }
    }

    fn wake(&mut self, wake: Wake) {
        match wake {
            Wake::Up(link) => self.deliver_up(link),
            Wake::Down(link) => self.deliver_down(link),
            Wake::UpRoom(link) => self.room_up(link),
            Wake::DownRoom(link) => self.room_down(link),
            Wake::Connected(process, connection) => self.connected(process, connection),
            Wake::Accept(link) => self.accept(link),
            Wake::Lost { link, is_server } => self.lose_end(link, is_server),
            Wake::Act(action) => self.act(action),
            Wake::Claim(call) => self.claim_if_completed(call),
            Wake::Cancel(call) => self.cancel_if_unclaimed(call),
            Wake::Dispose(call) => self.dispose(call),
            Wake::Renew(call) => self.renew(call),
            Wake::Advance(call) => self.advance(call),
            Wake::Pause { client, span } => _ = self.pause(client, span),
            Wake::Sync => self.end_sync(),
            Wake::Vanish(link) => {
                self.links[link].up.kill();
                self.lose_end(link, false);
            }
            Wake::StartClient(client) => self.start_client(client),
            Wake::StartServer => self.start_server(),
            Wake::SetEnds(user) => self.end_set(user),
            Wake::SetLeaves(user) => self.leave_set(user),
            Wake::Commit => self.commit(),
            Wake::Lead => self.lead(false),
            Wake::StepDown => self.step_down(),
        }
    }

    pub(super) fn wake_at(&mut self, at: Time, wake: Wake) {
        self.wake_count += 1;
        self.wakes.push(Reverse((at, self.wake_count, wake)));
    }

    pub(super) fn see(&mut self, event: &Event) {
        if let Some(mark) = mark(&self.oracle.facts, event) {
            self.count(mark);
        }
        self.oracle.see(self.now, event);
        self.check_scopes(event);
    }

    pub(crate) fn count(&mut self, what: &'static str) {
        *self.tally.entry(what).or_default() += 1;
    }

    pub(super) fn start_server(&mut self) {
        if self.host.server.is_some() {
            return;
        }
        if self.host.paused_until > self.now {
            return self.wake_at(self.host.paused_until, Wake::StartServer);
        }
        // Incarnations use disjoint, unordered token ranges (FI-7, FI-8).
        let incarnation = (self.host.incarnations * 619 + self.seed % 1000) % 1000 + 1;
        self.host.incarnations += 1;
        let (first, last) = match &self.cluster {
            // A cluster has one counter across all incarnations (CL-1).
            Some(cluster) => (cluster.next_token(), u64::MAX),
            None => (incarnation * TOKENS_PER_INCARNATION, (incarnation + 1) * TOKENS_PER_INCARNATION - 1),
        };
        let token = |value| Token::new(value).expect("not 0");
        let config = ServerConfig {
            secret: secret(),
            limits: self.limits,
            tokens: TokenRange { next: token(first), last: token(last) },
            hash_seed: [self.seed, incarnation],
            tls: self.transport.server.clone(),
        };
        let now = self.server_now();
        let locks = ServerLocks::new(now, config.table(), self.cluster.is_none().then_some(&self.disk));
        self.host.unsynced = None;
        let mut hub = Hub::with_locks(now, config, locks).expect("good limits");
        hub.offer_extension(self.transport.is_extended);
        self.host.server = Some(Server::with_hub(hub));
        self.host.back_after = None;
        self.see(&Event::Started { limits: self.limits, first_token: first, last_token: last });
        self.lead(true);
    }

    pub(super) fn server_now(&self) -> Instant {
        self.host.clock.read(self.now)
    }

    pub(crate) fn client_now(&self, client: usize) -> Instant {
        self.clients[client].clock.read(self.now)
    }

    fn add_client(&mut self, setting: ClientSetting) {
        let clock = Clock { origin: setting.origin, ppm: setting.ppm, slept: Duration::ZERO };
        self.clients.push(Client {
            setting,
            clock,
            process: 0,
            broker: None,
            due: None,
            is_touched: false,
            links: Vec::new(),
            connecting: BTreeSet::new(),
            calls: BTreeMap::new(),
            recent_calls: Vec::new(),
            recent_releases: Vec::new(),
            releases: BTreeMap::new(),
            advances: BTreeMap::new(),
            runs: BTreeMap::new(),
            resumed: Instant::ORIGIN,
            paused_until: Time::ZERO,
            reads_paused_until: Time::ZERO,
            slow: (Time::ZERO, Duration::ZERO),
            hangs_until: Time::ZERO,
            impostor: None,
            closes_by: None,
            back_after: None,
        });
        self.start_client(self.clients.len() - 1);
    }

    pub(super) fn start_client(&mut self, client: usize) {
        let now = self.client_now(client);
        let process = self.processes.len();
        self.processes.push(client);
        let host = &mut self.clients[client];
        let ClientSetting { max_in_flight, first_owner, knows_secret, .. } = host.setting;
        let config = BrokerConfig {
            secret: if knows_secret { secret() } else { Secret::default() },
            tls: self.transport.client.clone(),
            max_in_flight,
            first_owner: Owner::new(first_owner).expect("not 0"),
            ..BrokerConfig::new(["server:5225"], self.seed ^ process as u64)
        };
        host.process = process;
        let broker = if self.transport.is_extended && is_extended(client) {
            let mut seed = [0; 32];
            seed[..8].copy_from_slice(&(process as u64).to_be_bytes());
            Broker::with_extension(now, config, seed)
        } else {
            Broker::new(now, config)
        };
        host.broker = Some(broker.expect("a good configuration"));
        host.resumed = now;
        self.client_turn(client);
    }

    /// Returns the arrival time of a piece sent now.
    pub(super) fn arrival(&mut self, link: LinkNo) -> Time {
        let Link { client, random, .. } = &mut self.links[link];
        let (until, slow) = self.clients[*client].slow;
        let most = self.network.delay + if self.now < until { slow } else { Duration::ZERO };
        self.now + Duration::from_nanos(random.below(most.as_nanos() as u64 + 1))
    }

    pub(super) fn add_link(&mut self, client: usize, connection: ConnectionId, remote: Remote) -> LinkNo {
        let number = self.links.len();
        let process = self.clients[client].process;
        // A link's random stream depends only on its own client, so other clients do not affect it.
        let opened = self.links.iter().filter(|link| link.client == client).count();
        let random = Random::stream(self.seed, ((client as u64 + 1) << 32) + opened as u64);
        let capacity = self.network.capacity;
        self.links.push(Link::new(client, process, connection, remote, capacity, random));
        self.clients[client].links.push(number);
        number
    }
}

/// Returns the length of the next read or write: all of `len`, one byte, or a random part.
pub(super) fn piece_len(random: &mut Random, splits: u64, len: usize) -> usize {
    if len <= 1 || !random.chance(splits) {
        return len;
    }
    if random.chance(30) { 1 } else { random.between(1, len as u64) as usize }
}
