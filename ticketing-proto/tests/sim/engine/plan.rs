//! The plan of a run: its hosts, workload and faults.

use std::time::Duration;

use ticketing_proto::limits::Limits;

use super::clock::Time;
use super::extended::ExtendedPlan;
use super::generator::Generator;
use super::scopes::ScopePlan;
use super::wire::Key;
use super::world::Transport;

pub(crate) const MIN_CLIENTS: usize = 20;
pub(crate) const MIN_OPERATIONS: usize = 200;
pub(crate) const MIN_FAULTS: usize = 10;

/// A complete run, except for per-link delays and fragmentation, which are also derived from the seed.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) seed: u64,
    pub(crate) setting: Setting,
    /// Sorted by time.
    pub(crate) actions: Vec<(Time, Action)>,
}

#[derive(Clone, Debug)]
pub(crate) struct Setting {
    pub(crate) clients: Vec<ClientSetting>,
    pub(crate) limits: Limits,
    pub(crate) network: Network,
    /// The drift of the server's clock in parts per million.
    pub(crate) server_ppm: i64,
    /// The time after which no new action starts.
    pub(crate) end: Time,
}

impl Setting {
    /// Returns a setting with identical clients and no clock drift.
    pub(crate) fn plain(clients: usize, network: Network) -> Self {
        let client = ClientSetting {
            ppm: 0,
            origin: Duration::from_secs(1000),
            max_in_flight: 1024,
            first_owner: 1,
            knows_secret: true,
        };
        Self {
            clients: vec![client; clients],
            limits: Limits::default(),
            network,
            server_ppm: 0,
            end: Time::ZERO,
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct ClientSetting {
    pub(crate) ppm: i64,
    pub(crate) origin: Duration,
    pub(crate) max_in_flight: usize,
    pub(crate) first_owner: u64,
    pub(crate) knows_secret: bool,
}

/// The delay, capacity and fragmentation of every link.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Network {
    /// The maximum delay of each piece.
    pub(crate) delay: Duration,
    /// The maximum number of bytes in transit per direction.
    pub(crate) capacity: usize,
    /// The probability, in percent, of a partial write or a fragmented read.
    pub(crate) splits: u64,
}

pub(crate) const IDEAL: Network = Network { delay: Duration::ZERO, capacity: 1 << 20, splits: 0 };

#[derive(Clone, Debug)]
pub(crate) enum Action {
    Acquire(AcquirePlan),
    Scope(Box<ScopePlan>),
    Set(SetPlan),
    /// The application closes its broker, and creates another after `back_after`.
    Close {
        client: usize,
        back_after: Duration,
    },
    /// The process crashes, and restarts after `back_after`.
    Crash {
        client: usize,
        back_after: Duration,
    },
    Fault(Fault),
}

/// The script of one acquire, from the call to the disposal of its ticket.
#[derive(Clone, Debug)]
pub(crate) struct AcquirePlan {
    pub(crate) client: usize,
    pub(crate) key: String,
    pub(crate) wait: Duration,
    pub(crate) lease: Duration,
    pub(crate) budget: Duration,
    pub(crate) grace: Duration,
    pub(crate) is_try: bool,
    /// The delay before the caller claims the outcome.
    pub(crate) claims_after: Duration,
    pub(crate) cancels_after: Option<Duration>,
    pub(crate) works_for: Duration,
    pub(crate) ending: Ending,
    pub(crate) extended: Option<Box<ExtendedPlan>>,
}

/// The script of one multi-key acquire, issued inside the server process.
#[derive(Clone, Debug)]
pub(crate) struct SetPlan {
    /// Sorted.
    pub(crate) keys: Vec<Key>,
    pub(crate) wait: u8,
    pub(crate) lease: u8,
    pub(crate) leaves_after: Option<Duration>,
    pub(crate) works_for: Duration,
    pub(crate) ending: SetEnding,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SetEnding {
    Release,
    /// Releases all but the last key, which must be refused, and then all keys.
    ReleaseInParts,
    Leak,
}

/// How the application disposes of a ticket.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Ending {
    Release,
    ReleaseTwice,
    /// The caller does not wait for the outcome of the release.
    ReleaseAndForget,
    Drop,
    /// The caller releases the ticket only after it has expired.
    Overstay,
    Leak,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Fault {
    /// Delays all delivery in one direction.
    Stall {
        client: usize,
        link: u64,
        is_up: bool,
        span: Duration,
    },
    /// Stalls one link in both directions, while the client's other links keep working.
    HalfDead {
        client: usize,
        link: u64,
        span: Duration,
    },
    /// Adds latency to all of a client's links.
    Slow {
        client: usize,
        delay: Duration,
        span: Duration,
    },
    /// Reduces a link's capacity.
    Narrow {
        client: usize,
        link: u64,
        capacity: usize,
    },
    /// Resets both ends immediately, and drops the bytes in transit.
    Cut {
        client: usize,
        link: u64,
    },
    /// Resets both ends after the bytes in transit have arrived.
    ResetAfterData {
        client: usize,
        link: u64,
    },
    /// Resets one end immediately and the other after `span`, and drops the bytes in transit.
    HalfOpen {
        client: usize,
        link: u64,
        is_server_first: bool,
        span: Duration,
    },
    /// Delivers an EOF to one end without the other end knowing.
    HalfClose {
        client: usize,
        link: u64,
        is_up: bool,
    },
    /// Fails the client's next write, whose bytes may still arrive.
    FailWrite {
        client: usize,
        link: u64,
        arrives: bool,
        is_lost: bool,
    },
    /// Pauses a client process while its host keeps running.
    Pause {
        client: usize,
        span: Duration,
    },
    /// Suspends a client's host. Nothing is delivered, but its clock advances.
    Suspend {
        client: usize,
        span: Duration,
    },
    /// Stops a client from reading while it continues to write.
    StopReading {
        client: usize,
        span: Duration,
    },
    /// Kills the server, and restarts it after `down`.
    KillServer {
        down: Duration,
        loses_data: bool,
    },
    /// Shuts the server down gracefully, and restarts it after `down`.
    ShutServerDown {
        down: Duration,
    },
    PauseServer {
        span: Duration,
    },
    /// Suspends the server's host and stops its clock.
    SuspendServer {
        span: Duration,
    },
    /// Refuses new connections.
    Refuse {
        span: Duration,
    },
    /// Makes a client's connection attempts hang.
    Hang {
        client: usize,
        span: Duration,
    },
    /// Routes a client's connections to an impostor.
    Impostor {
        client: usize,
        kind: Impostor,
        span: Duration,
    },
}

/// A different service at the server's address.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Impostor {
    /// Accepts the connection and sends nothing.
    Silent,
    /// Sends the greeting of another protocol.
    WrongProtocol,
    /// Rejects every handshake with `auth_failed`.
    Refuser,
    /// Rejects every acquire with `bad_lease`.
    Rejecter,
}

impl Fault {
    pub(crate) const KINDS: [&str; 22] = [
        "cut",
        "fail a write",
        "half-close",
        "half-dead",
        "half-open",
        "hang connects",
        "impostor: refuser",
        "impostor: rejecter",
        "impostor: silent",
        "impostor: stranger",
        "kill the server",
        "narrow",
        "pause",
        "pause the server",
        "refuse connects",
        "reset after data",
        "shut the server down",
        "slow",
        "stall",
        "stop reading",
        "suspend",
        "suspend the server",
    ];

    /// Returns the fault's duration.
    pub(crate) const fn span(&self) -> Duration {
        match *self {
            Self::Stall { span, .. }
            | Self::HalfDead { span, .. }
            | Self::Slow { span, .. }
            | Self::HalfOpen { span, .. }
            | Self::Pause { span, .. }
            | Self::Suspend { span, .. }
            | Self::StopReading { span, .. }
            | Self::PauseServer { span }
            | Self::SuspendServer { span }
            | Self::Refuse { span }
            | Self::Hang { span, .. }
            | Self::Impostor { span, .. }
            | Self::KillServer { down: span, .. }
            | Self::ShutServerDown { down: span } => span,
            _ => Duration::ZERO,
        }
    }

    pub(crate) const fn kind(&self) -> &'static str {
        match self {
            Self::Stall { .. } => "stall",
            Self::HalfDead { .. } => "half-dead",
            Self::Slow { .. } => "slow",
            Self::Narrow { .. } => "narrow",
            Self::Cut { .. } => "cut",
            Self::ResetAfterData { .. } => "reset after data",
            Self::HalfOpen { .. } => "half-open",
            Self::HalfClose { .. } => "half-close",
            Self::FailWrite { .. } => "fail a write",
            Self::Pause { .. } => "pause",
            Self::Suspend { .. } => "suspend",
            Self::StopReading { .. } => "stop reading",
            Self::KillServer { .. } => "kill the server",
            Self::ShutServerDown { .. } => "shut the server down",
            Self::PauseServer { .. } => "pause the server",
            Self::SuspendServer { .. } => "suspend the server",
            Self::Refuse { .. } => "refuse connects",
            Self::Hang { .. } => "hang connects",
            Self::Impostor { kind: Impostor::Silent, .. } => "impostor: silent",
            Self::Impostor { kind: Impostor::WrongProtocol, .. } => "impostor: stranger",
            Self::Impostor { kind: Impostor::Refuser, .. } => "impostor: refuser",
            Self::Impostor { kind: Impostor::Rejecter, .. } => "impostor: rejecter",
        }
    }
}

impl Plan {
    pub(crate) fn new(seed: u64) -> Self {
        Generator::new(seed).plan()
    }

    /// Returns the plan of a seed, with extended acquires and scoped calls if the transport has them.
    pub(crate) fn over(seed: u64, transport: &Transport) -> Self {
        let mut plan = Self::new(seed);
        if transport.is_extended {
            plan.extend();
            plan.add_scopes();
        }
        plan
    }

    /// Returns a copy with only the actions at the indices in `kept`.
    pub(crate) fn only(&self, kept: &[usize]) -> Self {
        Self { actions: kept.iter().map(|&action| self.actions[action].clone()).collect(), ..self.clone() }
    }
}
