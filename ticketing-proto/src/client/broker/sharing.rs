//! The part of the [`Broker`] API for slots and queries.

use core::time::Duration;

use super::Broker;
use crate::client::calls::Answer;
use crate::client::query::{Kind, Query};
use crate::client::{CallError, CallId, Event};
use crate::id::Token;
use crate::key::{Key, KeyRef};
use crate::limits::{DurationField, MAX_LONG_WAIT, UnsupportedDuration};
use crate::sharing::{KeyState, Version};
use crate::time::Instant;

impl Broker {
    /// Returns the slot of a ticket (`SH-4`), or `None` if the ticket has ended. An exclusive lock has slot 0.
    #[must_use]
    pub fn slot(&self, key: &Key, token: Token) -> Option<u16> {
        Some(self.state.tickets.find(key, token)?.1.renewal.map_or(0, |renewal| renewal.slot))
    }

    /// Starts a query for the holders of `key` (`WA-1`). Requires the sharing feature.
    ///
    /// With a `known` version, the query ends as soon as the holders differ from it, or unchanged after `wait`:
    /// up to 65,535 s, rounded up to whole seconds (`WA-2`). Without one, `wait` is ignored. The query follows
    /// leader changes, and its result is at least as recent as this call (`WA-3`).
    ///
    /// [`Event::QueryEnded`] follows at most 5 s after the wait, or after 5 s without a connection. The caller
    /// must later call [`claim_query`](Self::claim_query), or [`forget_call`](Self::forget_call), which stops
    /// the query.
    pub fn query(&mut self, now: Instant, key: &str, known: Option<Version>, wait: Duration) -> CallId {
        self.begin_query(now, key, known, Some(wait), None)
    }

    /// Like [`query`](Self::query), but has no timeout and never ends with the `known` version. It outlasts
    /// outages and a busy server.
    ///
    /// To watch a key, start with `None`, and pass the version of each result to the next call.
    pub fn query_change(&mut self, now: Instant, key: &str, known: Option<Version>) -> CallId {
        self.begin_query(now, key, known, None, None)
    }

    /// Like [`query`](Self::query), but outlasts outages and a busy server until `timeout`, and then fails with
    /// [`CallError::Stale`]. A retry does not wait for a change.
    #[doc(hidden)]
    pub fn query_within(
        &mut self,
        now: Instant,
        key: &str,
        known: Option<Version>,
        wait: Duration,
        timeout: Duration,
    ) -> CallId {
        self.begin_query(now, key, known, Some(wait), Some(timeout))
    }

    /// Takes the result of a query. Returns `None` if it is pending or was claimed.
    pub fn claim_query(&mut self, id: CallId) -> Option<Result<KeyState, CallError>> {
        self.state.results.claim(id, |answer| match answer {
            Answer::State(state) => Some(*state),
            _ => None,
        })
    }

    fn begin_query(
        &mut self,
        now: Instant,
        key: &str,
        known: Option<Version>,
        wait: Option<Duration>,
        timeout: Option<Duration>,
    ) -> CallId {
        self.call(now, Event::QueryEnded, |now, state| {
            let key = KeyRef::for_client(key)?.to_key();
            if let Some(given) = wait.filter(|&wait| wait > MAX_LONG_WAIT) {
                return Err(UnsupportedDuration { field: DurationField::LongWait, given }.into());
            }
            if let Some(error) = state.links.wrong_service() {
                return Err(CallError::WrongService(error));
            }
            let kind = match (wait, timeout) {
                (None, _) => Kind::Endless,
                (Some(_), None) => Kind::Single,
                (Some(_), Some(_)) => Kind::Strict { is_sent: false },
            };
            Ok(state.calls.begin_query(now, Query::new(now, key, known, wait, kind), timeout))
        })
    }
}
