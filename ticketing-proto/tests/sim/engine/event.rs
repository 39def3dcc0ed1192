//! The events that the oracle observes.

use ticketing_proto::checkpoint::Checkpoint;
use ticketing_proto::client::{AcquireError, Grant, Loss, Released};
use ticketing_proto::limits::Limits;
use ticketing_proto::lock::{Status, Usage};
use ticketing_proto::time::Instant;

use super::clock::Time;
use super::facts::{CallNo, LinkNo, ProcessNo};
use super::wire::{Frame, Key};

/// The trigger of a server turn.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Cause {
    /// A timeout or input. The server has handled all due deadlines.
    Due,
    /// A transport became writable, or a connection opened or closed.
    Other,
}

/// The reason why the server stopped reading from a link.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Departure {
    /// The client's stream reached EOF.
    Ended,
    /// The server has sent, or is about to send, its final frame.
    Notified,
    /// The connection is closed.
    Gone,
}

/// An observation for the oracle.
#[derive(Debug)]
pub(crate) enum Event {
    /// A new server process started.
    Started {
        limits: Limits,
        first_token: u64,
        last_token: u64,
    },
    /// A server turn began at `now`.
    TurnBegins {
        now: Instant,
    },
    /// The server saw EOF on a link or closed it, which removes the link's waiters.
    Departed {
        link: LinkNo,
        how: Departure,
    },
    /// The server received a complete frame that it must execute.
    Received {
        link: LinkNo,
        process: ProcessNo,
        frame: Frame,
    },
    /// The server offered a frame to its transport for the first time.
    Shown {
        link: LinkNo,
        process: ProcessNo,
        frame: Frame,
    },
    /// The server withdrew a frame that it had offered.
    Withdrawn {
        link: LinkNo,
        frame: Frame,
    },
    /// The transport accepted a frame's last byte.
    Delivered {
        link: LinkNo,
        frame: Frame,
    },
    /// A server turn ended. `usage` is `None` if counters are hidden. `ended` is the output still queued for
    /// peers that have sent EOF.
    TurnEnds {
        cause: Cause,
        usage: Option<Usage>,
        max_buffered: usize,
        ended: Vec<(LinkNo, Frame)>,
    },
    /// A client wrote the first byte of a frame.
    Begun {
        link: LinkNo,
        process: ProcessNo,
        now: Instant,
        frame: Frame,
    },
    /// A client received a complete frame.
    ClientReceived {
        link: LinkNo,
        process: ProcessNo,
        now: Instant,
        frame: Frame,
    },
    /// An application started an acquire.
    Called {
        #[expect(dead_code, reason = "shown in traces")]
        call: CallNo,
    },
    /// The broker reported that the call has an outcome.
    Ended {
        call: CallNo,
    },
    /// The application claimed an outcome. For a ticket, `valid_until` is its expiry in true time.
    Claimed {
        call: CallNo,
        now: Instant,
        time: Time,
        outcome: Result<Grant, AcquireError>,
        valid_until: Option<Time>,
    },
    Cancelled {
        call: CallNo,
        now: Instant,
    },
    /// The broker extended a ticket's validity.
    Renewed {
        call: CallNo,
        time: Time,
        valid_until: Time,
    },
    /// The broker reported a ticket as lost. `resumed` is the end of the process's last pause.
    Lost {
        call: CallNo,
        time: Time,
        resumed: Time,
        reason: Loss,
    },
    /// The lock table produced a result for a copy of an acquire.
    Executed {
        call: CallNo,
        status: Status,
    },
    /// A standalone lock table confirmed a renewal. `holders` held the key just before.
    HoldRenewed {
        token: u64,
        holders: Vec<u64>,
    },
    /// A standalone lock table executed an advance. `holders` held the key just before.
    HoldAdvanced {
        token: u64,
        holders: Vec<u64>,
    },
    /// The application started an advance.
    Advancing {
        call: CallNo,
    },
    /// The application received a checkpoint, while `durable` was committed or on the disk.
    Advanced {
        call: CallNo,
        asked: u64,
        checkpoint: Checkpoint,
        durable: Option<Checkpoint>,
    },
    /// Like `Advanced`, for the report that the work of the number `asked` has failed.
    FailureReported {
        call: CallNo,
        token: ticketing_proto::id::Token,
        asked: u64,
        checkpoint: Checkpoint,
        durable: Option<Checkpoint>,
    },
    /// The tokens that hold each key of a valid ticket at the server.
    Inspected {
        call: CallNo,
        holders: Vec<Vec<u64>>,
    },
    /// The application released or dropped its ticket.
    GaveUp {
        call: CallNo,
        now: Instant,
    },
    /// A release completed. `resumed` is the end of the process's last pause.
    ReleaseEnded {
        call: CallNo,
        now: Instant,
        called: Instant,
        resumed: Instant,
        outcome: Option<Released>,
    },
    /// A multi-key hold was granted. It is valid at least from `time` to `until`.
    SetHeld {
        token: u64,
        keys: Vec<Key>,
        time: Time,
        until: Time,
    },
    SetGaveUp {
        token: u64,
    },
    /// A client process exited, so its tickets are no longer in use.
    Died {
        process: ProcessNo,
    },
    /// A broker finished closing. `is_early` means that it did so before its close timeout (CC-6).
    Closed {
        process: ProcessNo,
        is_early: bool,
    },
    /// A client has handled everything that was due. `is_idle` means that it has `usable` links and has
    /// flushed all its output on them.
    ClientTurnEnds {
        process: ProcessNo,
        now: Instant,
        is_idle: bool,
        is_extended: bool,
        usable: Vec<LinkNo>,
        outstanding: usize,
        /// The calls that may still be in flight. `releases` counts the same for releases.
        calls: Vec<CallNo>,
        releases: usize,
    },
    /// The run is over and every broker is closed. `used` counts holds, waiters and in-flight acquires.
    /// `left` counts connections, open link ends, timers and the brokers' outstanding requests.
    Drained {
        used: [u64; 3],
        left: [usize; 4],
    },
}
