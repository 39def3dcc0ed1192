use alloc::boxed::Box;
use core::time::Duration;

use super::codec::Reader;
use super::error::Failure;
use super::probe::Probe;
use super::sender::Sender;
use crate::id::ConnectionId;
use crate::time::Instant;
use crate::tls::Channel;
use crate::wire::extended::Features;

/// The backoff before the first reconnect (`CC-3`).
const MIN_BACKOFF: Duration = Duration::from_millis(100);
/// The maximum reconnect backoff (`CC-3`), before jitter.
pub(super) const MAX_BACKOFF: Duration = Duration::from_millis(3200);
/// The backoff before a reconnect that extended requests are waiting for, before jitter.
const URGENT_BACKOFF: Duration = Duration::from_millis(200);
/// A session that closes sooner than this counts as failed (`CC-3`).
pub(super) const STABLE_AFTER: Duration = Duration::from_secs(1);
/// The delay before a request's first retry after a redirect (`CC-2`).
const MIN_RETRY_DELAY: Duration = Duration::from_millis(10);
/// The maximum delay before such a retry.
const MAX_RETRY_DELAY: Duration = Duration::from_millis(100);

/// A connection slot, which persists across reconnects. Each connection that it makes is a *session*.
#[derive(Debug)]
pub(super) struct Link {
    /// The index of the session's address.
    pub(super) address: usize,
    pub(super) phase: Phase,
    /// The deadline that is registered in `Links::timers`.
    pub(super) timer: Option<Instant>,
    pub(super) sender: Sender,
    pub(super) channel: Channel,
    /// `None` without a connection, and while input is being decoded.
    pub(super) reader: Option<Box<Reader>>,
    /// The number of consecutive failed sessions.
    pub(super) failures: u32,
    /// Why the latest session closed. `None` until one closes, and while the link is usable. An
    /// authentication failure stays until the server accepts a later session.
    pub(super) failure: Option<Failure>,
    /// The last leader that the node announced in this session.
    pub(super) announced: Option<Box<str>>,
    /// Whether the latest leader hint is neither this node's address nor the leader it announced.
    pub(super) is_contradicted: bool,
    /// Whether the node's latest redirect named a leader.
    pub(super) was_moved: bool,
    /// Whether this session authenticated with a secret that has been replaced since.
    pub(super) has_old_secret: bool,
    pub(super) probe: Probe,
    /// Index of the next session's address.
    pub(super) next_address: usize,
    /// Whether this session negotiated the extension.
    pub(super) is_extended: bool,
    /// The features that this session negotiated.
    pub(super) features: Features,
    pub(super) renegotiation: Renegotiation,
    /// Whether this session selected forwarding.
    pub(super) is_forwarded: bool,
    /// When the current step of the handshake started, or was last checked for a stall.
    pub(super) step_started_at: Instant,
    /// When the transport connected.
    pub(super) connected_at: Instant,
    pub(super) stamp: u32,
    pub(super) role: Role,
    /// When the client decided to replace this session as soon as it is idle.
    pub(super) retired_at: Option<Instant>,
    /// When to reconnect if extended requests are waiting. `None` if an early retry would not help.
    pub(super) urgent_retry_at: Option<Instant>,
    /// Whether the link stays closed after this session, until it is resumed.
    pub(super) is_suspended: bool,
}

/// The node's role, as its extended replies have shown since the last leader change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Role {
    Unknown,
    Serving,
    NotServing,
}

/// When to replace an extended session that lacks a feature (`SH-10`).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Renegotiation {
    Never,
    WhenIdle,
    /// Immediately. The session's requests are resent on another connection.
    Now,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Phase {
    /// Backing off before a reconnect.
    Waiting { until: Instant },
    /// The adapter is connecting. `until` is the deadline of the whole handshake (`CC-4`).
    Connecting { id: ConnectionId, until: Instant },
    /// Connected, and waiting for the challenge.
    Greeting { id: ConnectionId, until: Instant },
    /// The challenge response is queued or sent, and requests may follow it (`AU-3`).
    Ready { id: ConnectionId, since: Instant },
    /// The write half is shut down, and in-flight replies are still read (`CA-5`).
    Draining { id: ConnectionId, until: Instant, failure: Failure, is_failed: bool },
    /// Only the final TLS record remains to be written: an alert or `close_notify`.
    Flushing { id: ConnectionId, until: Instant, failure: Failure, is_failed: bool },
    /// The client is closed, or the link is suspended.
    Stopped,
}

impl Phase {
    pub(super) const fn connection(self) -> Option<ConnectionId> {
        match self {
            Self::Waiting { .. } | Self::Stopped => None,
            Self::Connecting { id, .. }
            | Self::Greeting { id, .. }
            | Self::Ready { id, .. }
            | Self::Draining { id, .. }
            | Self::Flushing { id, .. } => Some(id),
        }
    }

    pub(super) const fn deadline(self) -> Option<Instant> {
        match self {
            Self::Waiting { until }
            | Self::Connecting { until, .. }
            | Self::Greeting { until, .. }
            | Self::Draining { until, .. }
            | Self::Flushing { until, .. } => Some(until),
            Self::Ready { .. } | Self::Stopped => None,
        }
    }
}

impl Link {
    pub(super) fn new(address: usize, now: Instant) -> Self {
        Self {
            address,
            phase: Phase::Waiting { until: now },
            timer: None,
            sender: Sender::new(now),
            channel: Channel::PLAIN,
            reader: None,
            failures: 0,
            failure: None,
            announced: None,
            is_contradicted: false,
            was_moved: false,
            has_old_secret: false,
            probe: Probe::default(),
            next_address: address,
            is_extended: false,
            features: Features::NONE,
            renegotiation: Renegotiation::Never,
            is_forwarded: false,
            step_started_at: now,
            connected_at: now,
            stamp: 0,
            role: Role::Unknown,
            retired_at: None,
            urgent_retry_at: None,
            is_suspended: false,
        }
    }

    /// Clears the state of the previous session.
    pub(super) fn reset(&mut self, now: Instant) {
        let Self { timer, failures, failure, was_moved, .. } = *self;
        *self = Self { timer, failures, failure, was_moved, ..Self::new(self.next_address, now) };
    }

    pub(super) fn must_renegotiate(&self) -> bool {
        match self.renegotiation {
            Renegotiation::Never => false,
            Renegotiation::WhenIdle => self.is_idle(),
            Renegotiation::Now => self.is_ready(),
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.is_ready() && !self.sender.has_requests()
    }

    /// Returns the time since the handshake, if this is a usable base connection.
    pub(super) const fn base_age(&self, now: Instant) -> Option<Duration> {
        match self.phase {
            Phase::Ready { since, .. } if !self.is_extended => Some(now.saturating_since(since)),
            _ => None,
        }
    }

    /// Returns whether neither its own replies nor another node's hint rule the node out as the leader.
    pub(super) fn may_serve(&self) -> bool {
        self.role != Role::NotServing && !self.is_contradicted
    }

    pub(super) const fn is_ready(&self) -> bool {
        matches!(self.phase, Phase::Ready { .. })
    }

    /// Returns whether the link has just connected, and has no challenge yet. A later close may be the timeout of a
    /// server that expects TLS or HTTP.
    pub(super) fn is_newly_connected(&self, now: Instant) -> bool {
        matches!(self.phase, Phase::Greeting { .. })
            && !self.is_forwarded
            && now < self.connected_at + STABLE_AFTER
    }

    /// Returns the deadline of the handshake if no node has sent a challenge yet.
    pub(super) const fn unanswered_until(&self) -> Option<Instant> {
        match self.phase {
            Phase::Connecting { until, .. } | Phase::Greeting { until, .. } if !self.is_forwarded => {
                Some(until)
            }
            _ => None,
        }
    }

    pub(super) fn wants_probe(&self) -> bool {
        self.probe.is_queued() && self.is_ready()
    }

    /// Returns whether a handshake is in progress and the previous session did not fail. Such a link is worth
    /// waiting for.
    pub(super) const fn is_connecting(&self) -> bool {
        self.failures == 0 && matches!(self.phase, Phase::Connecting { .. } | Phase::Greeting { .. })
    }

    /// Returns whether the server refused the secret, and no later session is ready.
    pub(super) fn is_refused(&self) -> bool {
        self.failure == Some(Failure::Auth) && !self.is_ready()
    }

    /// Returns whether the session counts as failed if it closes now with `failure` (`CC-3`).
    pub(super) fn counts_as_failed(&self, now: Instant, failure: Failure) -> bool {
        match (failure, self.phase) {
            // A follower that cannot forward must not be reconnected in a loop.
            (Failure::Auth, _) | (Failure::Redirected, Phase::Greeting { .. }) => true,
            (Failure::Redirected | Failure::Overdue | Failure::Replaced, _) => false,
            (_, Phase::Ready { since, .. }) => now.saturating_since(since) < STABLE_AFTER,
            (_, Phase::Draining { is_failed, .. } | Phase::Flushing { is_failed, .. }) => is_failed,
            _ => true,
        }
    }

    /// Returns the reconnect backoff after `failure`. `jitter` is in `0..1024` and adds up to 50%.
    pub(super) fn backoff(&self, failure: Failure, jitter: u32) -> Duration {
        let pause = match failure {
            Failure::Overdue | Failure::PingTimeout | Failure::Stalled => return Duration::ZERO,
            Failure::Auth | Failure::WrongService(_) => MAX_BACKOFF,
            _ => MIN_BACKOFF.saturating_mul(1 << self.failures.saturating_sub(1).min(5)).min(MAX_BACKOFF),
        };
        pause + pause.saturating_mul(jitter) / 2048
    }
}

/// Returns the shortened backoff for urgent reconnects, unless the failure points to a configuration error.
pub(super) fn urgent_backoff(failure: Failure, jitter: u32) -> Option<Duration> {
    (!failure.is_persistent()).then(|| URGENT_BACKOFF + URGENT_BACKOFF.saturating_mul(jitter) / 2048)
}

/// Returns the delay before retrying a redirected request: 10 ms, doubling with each retry up to 100 ms
/// (`CC-2`).
pub(super) fn retry_delay(retries: u32) -> Duration {
    MIN_RETRY_DELAY.saturating_mul(1 << retries.min(4)).min(MAX_RETRY_DELAY)
}

/// A SplitMix64 generator for reconnect jitter.
#[derive(Clone, Debug)]
pub(super) struct Jitter(u64);

impl Jitter {
    pub(super) const fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// Returns a number in `0..1024`.
    pub(super) const fn next(&mut self) -> u32 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed >> 54) as u32
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_from_100_ms_to_3_2_s_and_jitter_only_adds() {
        let mut link = Link::new(0, Instant::ORIGIN);
        let mut pauses = alloc::vec::Vec::new();
        for failures in 1..=8 {
            link.failures = failures;
            pauses.push(link.backoff(Failure::Lost, 0).as_millis());
        }
        assert_eq!(pauses, [100, 200, 400, 800, 1600, 3200, 3200, 3200]);
        assert!(link.backoff(Failure::Lost, 1023) < Duration::from_millis(4800));
        link.failures = 1;
        assert_eq!(link.backoff(Failure::Auth, 0), MAX_BACKOFF);
        assert_eq!(link.backoff(Failure::Redirected, 0), MIN_BACKOFF);
        assert_eq!(link.backoff(Failure::Overdue, 1023), Duration::ZERO);
    }

    #[test]
    fn retries_pause_for_10_to_100_ms() {
        let pauses = core::array::from_fn(|retries| retry_delay(retries as u32).as_millis());
        assert_eq!(pauses, [10, 20, 40, 80, 100, 100]);
    }

    #[test]
    fn jitter_is_deterministic_and_spread_out() {
        let numbers = |seed| {
            let mut jitter = Jitter::new(seed);
            core::array::from_fn::<u32, 64, _>(|_| jitter.next())
        };
        assert_eq!(numbers(1), numbers(1));
        assert_ne!(numbers(1), numbers(2));
        let below_half = numbers(3).iter().filter(|&&number| number < 512).count();
        assert!((16..48).contains(&below_half));
        assert!(numbers(4).iter().all(|&number| number < 1024));
    }
}
