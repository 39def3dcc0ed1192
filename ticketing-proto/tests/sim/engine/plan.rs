//! What a seed stands for: who is there, what they want, and what goes wrong.

use std::time::Duration;

use ticketing_proto::limits::Limits;

use super::clock::Time;
use super::extended::ExtendedPlan;
use super::generator::Generator;
use super::wire::Key;
use super::world::Transport;

pub(crate) const LEAST_CLIENTS: usize = 20;
pub(crate) const LEAST_OPERATIONS: usize = 200;
pub(crate) const LEAST_FAULTS: usize = 10;

/// A whole run, but for what the links do with single bytes; that follows from the seed, too.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) seed: u64,
    pub(crate) setting: Setting,
    /// In the order of their times.
    pub(crate) actions: Vec<(Time, Action)>,
}

#[derive(Clone, Debug)]
pub(crate) struct Setting {
    pub(crate) clients: Vec<ClientSetting>,
    pub(crate) limits: Limits,
    pub(crate) weather: Weather,
    /// By how many parts in a million the server's clock is fast.
    pub(crate) server_ppm: i64,
    /// When nothing new begins any more, and faults are over.
    pub(crate) end: Time,
}

impl Setting {
    /// So many clients like any other, and a server, whose clocks agree.
    pub(crate) fn plain(clients: usize, weather: Weather) -> Self {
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
            weather,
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

/// How links treat their bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Weather {
    /// Each piece takes between none and all of it.
    pub(crate) delay: Duration,
    /// The most bytes on their way in one direction.
    pub(crate) capacity: usize,
    /// In percent: whether a write takes only a part, and a read comes in pieces.
    pub(crate) splits: u64,
}

pub(crate) const CALM: Weather = Weather { delay: Duration::ZERO, capacity: 1 << 20, splits: 0 };

#[derive(Clone, Debug)]
pub(crate) enum Action {
    Acquire(AcquirePlan),
    Set(SetPlan),
    /// The application closes its broker, and makes another one after a while.
    Close {
        client: usize,
        back_after: Duration,
    },
    /// The process dies, and another one starts after a while.
    Crash {
        client: usize,
        back_after: Duration,
    },
    Fault(Fault),
}

/// The life of one acquire, from the call to the end of the ticket.
#[derive(Clone, Debug)]
pub(crate) struct AcquirePlan {
    pub(crate) client: usize,
    pub(crate) key: String,
    pub(crate) wait: Duration,
    pub(crate) lease: Duration,
    pub(crate) budget: Duration,
    pub(crate) grace: Duration,
    pub(crate) is_try: bool,
    /// How long the caller takes to come for the outcome.
    pub(crate) claims_after: Duration,
    pub(crate) cancels_after: Option<Duration>,
    pub(crate) works_for: Duration,
    pub(crate) ending: Ending,
    pub(crate) extended: Option<Box<ExtendedPlan>>,
}

/// The life of one acquire of several keys, which comes from within the server.
#[derive(Clone, Debug)]
pub(crate) struct SetPlan {
    /// In order.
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
    /// First all but the last key, which is refused, then all.
    ReleaseInParts,
    Leak,
}

/// What becomes of a ticket.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Ending {
    Release,
    ReleaseTwice,
    /// The caller does not wait for the outcome of the release.
    ReleaseAndForget,
    Drop,
    /// Kept until long after its lease, then released.
    Overstay,
    Leak,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Fault {
    /// Nothing arrives in one direction for a while.
    Stall {
        client: usize,
        link: u64,
        is_up: bool,
        span: Duration,
    },
    /// The server's end of a link takes what comes and does nothing with it for a while, and answers nothing; the
    /// client's other links serve.
    HalfDead {
        client: usize,
        link: u64,
        span: Duration,
    },
    /// A client's links become slow.
    Slow {
        client: usize,
        delay: Duration,
        span: Duration,
    },
    /// A link takes only so many bytes at once from now on.
    Narrow {
        client: usize,
        link: u64,
        capacity: usize,
    },
    /// Both ends hear of it at once, and what was under way is lost.
    Cut {
        client: usize,
        link: u64,
    },
    /// What was under way arrives, a reset behind it.
    ResetAfterData {
        client: usize,
        link: u64,
    },
    /// One end hears of a reset now, the other one later, and what was under way is lost.
    HalfOpen {
        client: usize,
        link: u64,
        is_server_first: bool,
        span: Duration,
    },
    /// One end sees the other one's stream end, which knows nothing of it.
    HalfClose {
        client: usize,
        link: u64,
        is_up: bool,
    },
    /// Bytes go out, or not, and then the write fails before it was reported.
    FailWrite {
        client: usize,
        link: u64,
        arrives: bool,
        is_lost: bool,
    },
    /// The process stands still; its host does not.
    Pause {
        client: usize,
        span: Duration,
    },
    /// The host sleeps: nothing arrives, and its clock goes on.
    Suspend {
        client: usize,
        span: Duration,
    },
    /// The client sends, but reads nothing.
    StopReading {
        client: usize,
        span: Duration,
    },
    /// The server's process dies, and a new one starts after a while.
    KillServer {
        down: Duration,
        loses_data: bool,
    },
    /// The server shuts down in good order, and a new one starts after a while.
    ShutServerDown {
        down: Duration,
    },
    PauseServer {
        span: Duration,
    },
    /// The server's host sleeps, and its clock stands still.
    SuspendServer {
        span: Duration,
    },
    /// Connects are refused for a while.
    Refuse {
        span: Duration,
    },
    /// Connects lead nowhere for a while.
    Hang {
        client: usize,
        span: Duration,
    },
    /// A client's connects reach somebody else for a while.
    Impostor {
        client: usize,
        kind: Impostor,
        span: Duration,
    },
}

/// Somebody else at the server's address.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Impostor {
    /// Accepts, and says nothing.
    Silent,
    /// Its challenge is none.
    Stranger,
    /// Refuses every response.
    Refuser,
    /// Refuses every request by itself.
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

    /// How long it lasts.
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
            Self::Impostor { kind: Impostor::Stranger, .. } => "impostor: stranger",
            Self::Impostor { kind: Impostor::Refuser, .. } => "impostor: refuser",
            Self::Impostor { kind: Impostor::Rejecter, .. } => "impostor: rejecter",
        }
    }
}

impl Plan {
    pub(crate) fn new(seed: u64) -> Self {
        Generator::new(seed).plan()
    }

    /// Returns the plan of a seed, with extended acquires if the transport has them.
    pub(crate) fn over(seed: u64, transport: &Transport) -> Self {
        let mut plan = Self::new(seed);
        if transport.is_extended {
            plan.extend();
        }
        plan
    }

    /// The same without all actions but those with these numbers.
    pub(crate) fn only(&self, kept: &[usize]) -> Self {
        Self { actions: kept.iter().map(|&action| self.actions[action].clone()).collect(), ..self.clone() }
    }
}
