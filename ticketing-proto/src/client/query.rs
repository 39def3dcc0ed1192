//! The state of one query for a key's holders (`WA-1`, `WA-2`).

use core::mem;
use core::time::Duration;

use crate::key::Key;
use crate::limits::whole_secs_up;
use crate::sharing::{KeyState, Version};
use crate::time::Instant;
use crate::wire::extended::Request;

/// The wait of each frame of an endless query. The end of a wait costs a cluster a commit, so it is long.
const ROUND: Duration = Duration::from_mins(5);
/// How long before the end of its wait a query accepts an unchanged reply. The server's clock may run faster.
const CLOCK_SLACK: Duration = Duration::from_millis(250);
/// How long an established watch tolerates nodes without sharing, such as one that is still replaying its log.
const UNSUPPORTED_GRACE: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    Single,
    /// Starts another round when its wait ends or no server answers.
    Endless,
    /// Has a fixed deadline, which only its first attempt may spend waiting for a change.
    Strict {
        is_sent: bool,
    },
}

#[derive(Debug)]
pub(super) struct Query {
    key: Key,
    known: Option<Version>,
    pub(super) wait_until: Instant,
    kind: Kind,
    /// Since when no connection has supported the query.
    unsupported_since: Option<Instant>,
}

impl Query {
    /// Creates a query that waits for a version other than `known`. An endless query needs no `wait`.
    pub(super) fn new(
        now: Instant,
        key: Key,
        known: Option<Version>,
        wait: Option<Duration>,
        kind: Kind,
    ) -> Self {
        let wait_until = if known.is_some() { now + wait.unwrap_or(ROUND) } else { now };
        Self { key, known, wait_until, kind, unsupported_since: None }
    }

    pub(super) const fn is_endless(&self) -> bool {
        matches!(self.kind, Kind::Endless)
    }

    pub(super) const fn is_strict(&self) -> bool {
        matches!(self.kind, Kind::Strict { .. })
    }

    /// Returns whether the query belongs to a watch, and so outlasts temporary refusals.
    pub(super) const fn is_watch(&self) -> bool {
        !matches!(self.kind, Kind::Single)
    }

    /// Records that a connection takes another frame of the query.
    pub(super) fn note_attempt(&mut self, now: Instant) {
        self.unsupported_since = None;
        if let Kind::Strict { is_sent } = &mut self.kind
            && mem::replace(is_sent, true)
        {
            self.wait_until = now;
        }
    }

    /// Records that no connection supports the query, and returns whether to keep trying.
    pub(super) fn outlasts_unsupported(&mut self, now: Instant) -> bool {
        let since = *self.unsupported_since.get_or_insert(now);
        self.is_watch() && self.known.is_some() && now < since + UNSUPPORTED_GRACE
    }

    /// Starts a new wait, if the query is endless.
    pub(super) fn next_round(&mut self, now: Instant) {
        if self.is_endless() {
            self.wait_until = if self.known.is_some() { now + ROUND } else { now };
        }
    }

    /// Returns whether a server may hold back its reply to a frame that is sent now.
    pub(super) fn is_waiting(&self, now: Instant) -> bool {
        now < self.wait_until
    }

    /// Returns whether `state` ends the query. A server may send an unchanged state early (`WA-2`).
    pub(super) fn is_answered_by(&self, now: Instant, state: &KeyState) -> bool {
        self.known != Some(state.version)
            || self.is_strict()
            || !self.is_endless() && !self.is_waiting(now + CLOCK_SLACK)
    }

    pub(super) fn frame(&self, now: Instant, id: u64) -> Request<'_> {
        let wait = u16::try_from(whole_secs_up(self.wait_until.saturating_since(now))).unwrap_or(u16::MAX);
        Request::Query { id, wait, key: self.key.as_key_ref(), version: self.known }
    }
}
