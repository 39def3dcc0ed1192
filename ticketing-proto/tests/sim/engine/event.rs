//! What can be seen, one thing after the other.

use ticketing_proto::client::{AcquireError, Grant, Loss, Released};
use ticketing_proto::limits::Limits;
use ticketing_proto::lock::{Status, Usage};
use ticketing_proto::time::Instant;

use super::clock::Time;
use super::facts::{CallNo, LinkNo, ProcessNo};
use super::wire::{Frame, Key};

/// Why the server had its turn.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Cause {
    /// Time, or input: whatever is due has been done.
    Due,
    /// Room in a transport, a connection made, or the end of one.
    Other,
}

/// Why the server takes nothing more of a link.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Departure {
    /// The client's stream has ended.
    Ended,
    /// The server said its last word, or is about to.
    Told,
    /// The connection is no more.
    Gone,
}

/// Something that was seen. `process` and `link` say where.
#[derive(Debug)]
pub(crate) enum Event {
    /// A new life of the server, which knows nothing of the earlier ones.
    Started {
        limits: Limits,
        first_token: u64,
        last_token: u64,
    },
    /// The server's turn begins at this time.
    TurnBegins {
        now: Instant,
    },
    /// The server was told that a peer's stream has ended, or has ended the connection itself: whoever waits leaves.
    Departed {
        link: LinkNo,
        how: Departure,
    },
    /// A whole frame reached the server, and it must be executed.
    Received {
        link: LinkNo,
        process: ProcessNo,
        frame: Frame,
    },
    /// A frame was in what the server offered, for the first time.
    Shown {
        link: LinkNo,
        process: ProcessNo,
        frame: Frame,
    },
    /// A frame that was offered will not go out.
    Withdrawn {
        link: LinkNo,
        frame: Frame,
    },
    /// The transport has all of a frame.
    Delivered {
        link: LinkNo,
        frame: Frame,
    },
    /// The server's turn is over, and these are its counters, if they are looked at. `ended` is what waits to go out to peers whose streams have ended.
    TurnEnds {
        cause: Cause,
        usage: Option<Usage>,
        most_owed: usize,
        ended: Vec<(LinkNo, Frame)>,
    },
    /// A client handed the first byte of a frame out.
    Begun {
        link: LinkNo,
        process: ProcessNo,
        now: Instant,
        frame: Frame,
    },
    /// A whole frame reached a client.
    Heard {
        link: LinkNo,
        process: ProcessNo,
        now: Instant,
        frame: Frame,
    },
    /// An application asked for a lock.
    Called {
        #[expect(dead_code, reason = "traces show it")]
        call: CallNo,
    },
    /// The broker said that the call has an outcome.
    Ended {
        call: CallNo,
    },
    /// The application claimed it.
    /// With a ticket: until when the world may see it valid.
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
    /// A standalone lock table confirmed a renewal. `holder` held the key just before.
    HoldRenewed {
        token: u64,
        holder: Option<u64>,
    },
    /// The tokens that hold the keys of a valid ticket at the server.
    Inspected {
        call: CallNo,
        holders: Vec<Option<u64>>,
    },
    /// The application gave its ticket up.
    GaveUp {
        call: CallNo,
        now: Instant,
    },
    /// A release had this end. `resumed` is when the process last went on after a pause.
    ReleaseEnded {
        call: CallNo,
        now: Instant,
        called: Instant,
        resumed: Instant,
        outcome: Option<Released>,
    },
    /// Somebody has a set, at this time and for so long at least.
    SetHeld {
        token: u64,
        keys: Vec<Key>,
        time: Time,
        until: Time,
    },
    SetGaveUp {
        token: u64,
    },
    /// The process is no more, and nobody believes in its tickets.
    Died {
        process: ProcessNo,
    },
    /// A broker that was told to close says that nothing is left. `is_early`: not because its time was over (CC-6).
    Closed {
        process: ProcessNo,
        is_early: bool,
    },
    /// A client has done all that was due. `is_idle` says that whatever it had to send went out, and that it could: over
    /// the links that are `usable`.
    ClientTurnEnds {
        process: ProcessNo,
        now: Instant,
        is_idle: bool,
        is_extended: bool,
        usable: Vec<LinkNo>,
        outstanding: usize,
        /// What may still be under way: calls, and releases.
        calls: Vec<CallNo>,
        releases: usize,
    },
    /// Faults are over, all that was under way had its time, and every broker is closed. `used` are holds, waiters and
    /// acquires in flight, `left` connections, open ends of links, timers, and requests that brokers keep.
    Drained {
        used: [u64; 3],
        left: [usize; 4],
    },
}
