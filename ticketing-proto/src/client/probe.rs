//! Detects a frozen node that holds this client's acquires while another node is announced as the leader
//! (`CC-7`).
//!
//! Leader hints carry no Raft term and may be stale, and a healthy leader is silent while its waiters wait.
//! The client therefore requests a reply before it gives up on the connection.
//!
//! An extended connection is checked whenever it has unanswered requests (`XF-4`), and after the ping of
//! another connection has timed out.

use core::time::Duration;

use crate::time::Instant;

/// How long a suspect connection may be silent before it is probed. A node that has stepped down normally
/// redirects its waiters sooner.
const DELAY: Duration = Duration::from_millis(500);
/// How long the node has to reply to a probe.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The delay and timeout for the ping of an extended connection.
const PING_DELAY: Duration = Duration::from_secs(2);
const PING_TIMEOUT: Duration = Duration::from_secs(3);
/// The shortest ping timeout, however urgent a renewal is.
const MIN_PING_TIMEOUT: Duration = Duration::from_millis(250);

/// The liveness check of one connection.
#[derive(Default, Debug)]
pub(super) struct Probe {
    stage: Stage,
    frame: Frame,
    is_extended: bool,
    /// Whether the connection has been silent since the ping of another one timed out.
    is_doubted: bool,
    last_output: Option<Instant>,
    /// When the last extended reply arrived.
    pub(super) last_input: Option<Instant>,
}

#[derive(Clone, Copy, Default, Debug)]
enum Stage {
    #[default]
    Idle,
    Suspect {
        probe_at: Instant,
    },
    Probing {
        fail_at: Instant,
        timeout: Duration,
    },
}

/// The state of the probe request. At most one is outstanding.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
enum Frame {
    #[default]
    None,
    Queued,
    Sent,
}

impl Probe {
    pub(super) const fn set_extended(&mut self) {
        self.is_extended = true;
    }

    /// Pings an extended connection now, because a renewal must succeed within `left`. Half of that time is
    /// kept for a new connection.
    pub(super) fn hasten(&mut self, now: Instant, left: Duration) {
        let timeout = (left / 2).clamp(MIN_PING_TIMEOUT, PING_TIMEOUT);
        match self.stage {
            Stage::Idle => {}
            Stage::Probing { fail_at, .. } if fail_at <= now + timeout => {}
            Stage::Suspect { .. } | Stage::Probing { .. } => self.start(now, timeout),
        }
    }

    /// Pings an extended connection that may have died with another one. A running check keeps its deadline.
    pub(super) fn doubt(&mut self, now: Instant) {
        self.is_doubted = true;
        if let Stage::Idle = self.stage {
            self.start(now, PING_TIMEOUT);
        } else if self.frame == Frame::None {
            self.frame = Frame::Queued;
        }
    }

    pub(super) const fn is_doubted(&self) -> bool {
        self.is_doubted
    }

    fn start(&mut self, now: Instant, timeout: Duration) {
        self.stage = Stage::Probing { fail_at: now + timeout, timeout };
        if self.frame == Frame::None {
            self.frame = Frame::Queued;
        }
    }

    /// Starts the check of an extended connection. Only a reply cancels it, because a request that succeeds
    /// elsewhere says nothing about this connection.
    pub(super) fn expect_reply(&mut self, now: Instant) {
        if let Stage::Idle = self.stage {
            self.stage = Stage::Suspect { probe_at: now + PING_DELAY };
        }
    }

    pub(super) const fn note_output(&mut self, now: Instant) {
        self.last_output = Some(now);
    }

    /// Queues a ping if only the server has been sending. It would otherwise take this client for dead
    /// (`XF-5`).
    pub(super) fn keep_alive(&mut self, now: Instant) {
        if self.frame == Frame::None && self.last_output.is_some_and(|at| at + PING_DELAY <= now) {
            self.frame = Frame::Queued;
        }
    }

    /// Starts or cancels the check. A running check keeps its deadline.
    pub(super) fn set_suspect(&mut self, now: Instant, is_suspect: bool) {
        match (is_suspect, self.stage) {
            (false, _) => self.cancel(),
            (true, Stage::Idle) => self.stage = Stage::Suspect { probe_at: now + DELAY },
            (true, _) => {}
        }
    }

    pub(super) const fn cancel(&mut self) {
        self.is_doubted = false;
        self.stage = Stage::Idle;
    }

    pub(super) const fn deadline(&self) -> Option<Instant> {
        match self.stage {
            Stage::Idle => None,
            Stage::Suspect { probe_at: at } | Stage::Probing { fail_at: at, .. } => Some(at),
        }
    }

    /// Handles the expired deadline. Returns whether the node is unresponsive.
    pub(super) fn handle_timeout(&mut self, now: Instant) -> bool {
        if let Stage::Probing { .. } = self.stage {
            return true;
        }
        self.start(now, if self.is_extended { PING_TIMEOUT } else { TIMEOUT });
        false
    }

    pub(super) fn is_queued(&self) -> bool {
        self.frame == Frame::Queued
    }

    /// Restarts the timeout, so that a pause of this process before the send does not count against the node.
    pub(super) fn handle_sent(&mut self, now: Instant) {
        self.frame = Frame::Sent;
        if let Stage::Probing { fail_at, timeout } = &mut self.stage {
            *fail_at = now + *timeout;
        }
    }

    /// Consumes the reply to a probe. Returns whether one was expected.
    pub(super) fn handle_reply(&mut self) -> bool {
        core::mem::take(&mut self.frame) == Frame::Sent
    }
}
