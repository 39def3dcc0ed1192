//! The steps of a call, and the faults that can happen at each.

use std::fmt;
use std::time::Duration;

use super::super::harness::secs;
use Caller::{CancelsAfter, CancelsFirst, Drops, DropsFirst, GivesUpFirst, Releases, ReleasesFirst};
use Move::{
    Busy, Close, Deposed, Error, Fatal, Fault, Finished, Garbage, Moved, NotHeld, Outage, Page, Queue, Reset,
    Silence, Slow, Stale, Success, SuccessThenClose, Superseded, TimedOut, Truncated, Unknown,
};
use Op::{Acquire, Cancel, Release, Renew};

/// The lease of every scenario.
pub(super) const LEASE: Duration = secs(6);

/// The protocol between the client and the scripted servers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Dialect {
    Base,
    Extended,
    Http,
}

/// The type of a request. A withdrawal counts as a cancel.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Op {
    Acquire,
    Renew,
    Release,
    Cancel,
}

/// What the server does with a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Move {
    /// In a step, stands for the scenario's fault.
    Fault,
    Success,
    /// Succeeds, but the network delays the reply.
    Slow,
    /// Announces another leader, and then succeeds.
    Deposed,
    /// Queues an acquire. The next move decides it.
    Queue,
    /// Replies that the outcome is unknown.
    Unknown,
    /// Like `Unknown`, after a delay that limits the rate of retries.
    Outage,
    Silence,
    TimedOut,
    Busy,
    Finished,
    Superseded,
    Stale,
    NotHeld,
    Moved,
    /// Rejects the request with this reason.
    Error(&'static str),
    /// Sends a proxy's page with this status.
    Page(u16),
    Close,
    Reset,
    SuccessThenClose,
    /// Closes the connection before the last byte of a success.
    Truncated,
    /// Sends a connection error with this reason, and closes.
    Fatal(&'static str),
    /// Sends a malformed reply, and closes.
    Garbage,
}

impl fmt::Display for Move {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Fault => "a fault",
            Success => "a success",
            Slow => "a delayed success",
            Deposed => "a change of leader",
            Queue => "a place in the queue",
            Unknown | Outage => "an unknown outcome",
            Silence => "no reply",
            TimedOut => "a timeout",
            Busy => "the reply \"busy\"",
            Finished => "the reply \"finished\"",
            Superseded => "the reply \"superseded\"",
            Stale => "a stale stamp",
            NotHeld => "the reply \"not held\"",
            Moved => "a redirect",
            Error(reason) => return write!(f, "the error `{reason}`"),
            Page(status) => return write!(f, "a proxy's page with status {status}"),
            Close => "a closed connection",
            Reset => "a reset connection",
            SuccessThenClose => "a success and a closed connection",
            Truncated => "a truncated reply",
            Fatal(reason) => return write!(f, "the connection error `{reason}`"),
            Garbage => "a malformed reply",
        })
    }
}

/// What the client's caller does.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Caller {
    /// Keeps any ticket.
    Keeps,
    /// Releases the ticket as soon as it has one.
    Releases,
    /// Drops the ticket as soon as it has one.
    Drops,
    /// Releases the ticket while the request is pending. The fault follows.
    ReleasesFirst,
    /// Drops the ticket while the request is pending. The fault follows.
    DropsFirst,
    /// Cancels the acquire while the request is pending. The fault follows.
    CancelsFirst,
    /// Cancels the acquire after the fault.
    CancelsAfter,
    /// Lets the wait end while the request is pending. The fault follows the client's cancel.
    GivesUpFirst,
}

/// A point in the life of a lock at which a fault happens.
#[derive(Clone, Copy, Debug)]
pub(super) struct Step {
    pub(super) name: &'static str,
    /// The moves for successive requests of each op. An op's last move repeats, and the default is `Success`.
    pub(super) moves: &'static [(Op, Move)],
    pub(super) caller: Caller,
    pub(super) wait: Duration,
    pub(super) budget: Duration,
    pub(super) auto_renew: bool,
}

impl Step {
    const fn new(name: &'static str, moves: &'static [(Op, Move)]) -> Self {
        Self { name, moves, caller: Caller::Keeps, wait: secs(6), budget: Duration::ZERO, auto_renew: false }
    }

    const fn caller(self, caller: Caller) -> Self {
        Self { caller, ..self }
    }

    const fn wait(self, wait: u64) -> Self {
        Self { wait: secs(wait), ..self }
    }

    /// Sets a work budget that a `Slow` grant does not leave.
    const fn tight_budget(self) -> Self {
        Self { budget: secs(5), ..self }
    }

    const fn auto_renew(self) -> Self {
        Self { auto_renew: true, ..self }
    }

    /// Returns the move for a request of `op` that follows `count` others.
    pub(super) fn move_for(&self, op: Op, count: usize) -> Move {
        let moves = self.moves.iter().filter(|(other, _)| *other == op).take(count.saturating_add(1));
        moves.last().map_or(Success, |&(_, next)| next)
    }

    /// Returns the faults of this kind that `dialect` has at this step.
    pub(super) fn faults(&self, dialect: Dialect, kind: Kind) -> Vec<Move> {
        let (op, _) = self.moves.iter().find(|(_, next)| *next == Fault).expect("every step has a fault");
        // An HTTP shim cannot drop a ticket.
        if dialect == Dialect::Http && matches!(self.caller, Drops | DropsFirst) {
            return Vec::new();
        }
        match kind {
            Kind::Replies => replies(dialect, *op),
            Kind::Disconnects => disconnects(dialect),
        }
    }
}

const REFUSED: Move = Error("forbidden");

pub(super) const BASE: &[Step] = &[
    Step::new("an acquire", &[(Acquire, Fault), (Acquire, Success)]).wait(3),
    Step::new("a try", &[(Acquire, Fault), (Acquire, Success)]).wait(0),
    Step::new("a redirected acquire", &[(Acquire, Moved), (Acquire, Fault), (Acquire, Success)]).wait(3),
    Step::new("a cancelled acquire", &[(Acquire, Fault), (Acquire, Success)]).caller(CancelsFirst),
    Step::new("the release of a short grant", &[(Acquire, Slow), (Release, Fault), (Release, Success)])
        .tight_budget(),
    Step::new("a release", &[(Release, Fault), (Release, Success)]).caller(Releases),
    Step::new("a release, before an outage", &[(Release, Fault), (Release, Silence)]).caller(Releases),
    Step::new("a resent release", &[(Release, Close), (Release, Fault), (Release, Silence)]).caller(Releases),
    Step::new("the release of a dropped ticket", &[(Release, Fault), (Release, Success)]).caller(Drops),
    Step::new("the acquire of a dropped ticket", &[(Acquire, Fault), (Acquire, Success)]).caller(Drops),
];

pub(super) const ACQUIRE: &[Step] = &[
    Step::new("the first copy", &[(Acquire, Fault), (Acquire, Success)]),
    Step::new("a queued copy", &[(Acquire, Queue), (Acquire, Fault), (Acquire, Success)]),
    Step::new("a resumed copy", &[(Acquire, Unknown), (Acquire, Fault), (Acquire, Success)]),
    Step::new("a try, before an outage", &[(Acquire, Fault), (Acquire, Outage)]).wait(0),
    Step::new("the first copy, before a refusal", &[(Acquire, Fault), (Acquire, REFUSED), (Cancel, Outage)])
        .wait(2),
    Step::new(
        "a resumed copy, before an outage",
        &[(Acquire, Unknown), (Acquire, Fault), (Acquire, Outage), (Cancel, Outage)],
    )
    .wait(1),
    Step::new("a cancelled copy", &[(Acquire, Fault), (Acquire, Outage)]).caller(CancelsFirst),
    Step::new("a copy, before a cancellation", &[(Acquire, Fault), (Acquire, Outage)]).caller(CancelsAfter),
    Step::new("an overdue copy", &[(Acquire, Queue), (Acquire, Fault), (Acquire, Outage), (Cancel, Outage)])
        .caller(GivesUpFirst)
        .wait(1),
    Step::new("a cancel", &[(Acquire, Unknown), (Acquire, REFUSED), (Cancel, Fault), (Cancel, Outage)]),
    Step::new(
        "the copy after a short grant",
        &[(Acquire, Slow), (Acquire, Fault), (Acquire, Outage), (Renew, Outage)],
    )
    .tight_budget()
    .wait(3),
    Step::new(
        "the renewal of a short grant",
        &[(Acquire, Slow), (Acquire, Outage), (Renew, Fault), (Renew, Outage)],
    )
    .tight_budget()
    .wait(3),
];

pub(super) const RENEWAL: &[Step] = &[
    // The longest step starts first.
    Step::new("the third renewal", &[(Renew, Success), (Renew, Success), (Renew, Fault), (Renew, Outage)])
        .auto_renew(),
    Step::new("the first renewal", &[(Renew, Fault), (Renew, Success)]).auto_renew(),
    Step::new("the first renewal, before an outage", &[(Renew, Fault), (Renew, Outage)]).auto_renew(),
    Step::new("the second renewal", &[(Renew, Success), (Renew, Fault), (Renew, Outage)]).auto_renew(),
    Step::new("a repeated renewal", &[(Renew, Unknown), (Renew, Fault), (Renew, Outage)]).auto_renew(),
    Step::new("the renewal of a released ticket", &[(Renew, Fault), (Renew, Success), (Release, Outage)])
        .caller(ReleasesFirst)
        .auto_renew(),
    Step::new("the renewal of a dropped ticket", &[(Renew, Fault), (Renew, Success), (Release, Outage)])
        .caller(DropsFirst)
        .auto_renew(),
];

pub(super) const RELEASE: &[Step] = &[
    Step::new("a release", &[(Release, Fault), (Release, Success)]).caller(Releases).auto_renew(),
    Step::new("a release, before an outage", &[(Release, Fault), (Release, Outage)])
        .caller(Releases)
        .auto_renew(),
    Step::new("a repeated release", &[(Release, Unknown), (Release, Fault), (Release, Outage)])
        .caller(Releases)
        .auto_renew(),
    Step::new("the release of a dropped ticket", &[(Release, Fault), (Release, Outage)])
        .caller(Drops)
        .auto_renew(),
    Step::new("the acquire of a dropped ticket", &[(Acquire, Fault), (Acquire, Success)])
        .caller(Drops)
        .auto_renew(),
];

/// The faults of one case. Those that end a connection also affect other requests, so they run separately.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    Replies,
    Disconnects,
}

fn replies(dialect: Dialect, op: Op) -> Vec<Move> {
    let common: &[Move] = match dialect {
        Dialect::Base => &[Silence],
        // A connection that answers pings loses no request (`XO-1`), so there is no `Silence`.
        Dialect::Extended => &[
            Deposed,
            Unknown,
            Moved,
            Error("not_active"),
            Error("no_leader"),
            Error("storage_failed"),
            Error("throttled"),
            REFUSED,
            Error("from_a_later_version"),
        ],
        Dialect::Http => &[
            Silence,
            Unknown,
            Busy,
            Error("storage_failed"),
            REFUSED,
            Error("from_a_later_version"),
            Page(200),
            Page(409),
            Page(502),
        ],
    };
    let own: &[Move] = match (dialect, op) {
        (Dialect::Base, Acquire) => &[TimedOut, Busy],
        (Dialect::Extended, Acquire) => {
            &[TimedOut, Busy, Finished, Superseded, Stale, Error("too_many_connections")]
        }
        (Dialect::Http, Acquire) => &[TimedOut, Finished, Superseded],
        (Dialect::Extended, Renew) => &[NotHeld, Busy],
        (_, Renew | Release) => &[NotHeld],
        (_, Cancel) => &[],
    };
    [&[Success, Slow], common, own].concat()
}

fn disconnects(dialect: Dialect) -> Vec<Move> {
    let own: &[Move] = match dialect {
        Dialect::Base => &[Moved, Fatal("not_active"), Fatal("no_leader"), Fatal("line_too_long")],
        Dialect::Extended => &[Fatal("not_active"), Fatal("bad_request")],
        Dialect::Http => &[],
    };
    [&[Close, Reset, SuccessThenClose, Truncated, Garbage], own].concat()
}
