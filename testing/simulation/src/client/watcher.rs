//! The application of a client that queries a key.

use std::time::Duration;

use ticketing_proto::client::{Broker, CallId};
use ticketing_proto::sharing::{Holder, Version};

use crate::clock::Clock;
use crate::model::Share;
use crate::oracle;

/// The time of the first query, by which a cluster has usually bootstrapped.
const START: Duration = Duration::from_millis(1500);
/// The interval between a poller's queries, and the pause after an error.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(crate) struct Watcher {
    key: String,
    /// Whether the client replaces its query at intervals, instead of waiting for a change.
    polls: bool,
    known: Option<Version>,
    /// The current query, and the latest entry that was committed when it started.
    query: Option<(CallId, u64)>,
    pub(super) next_query: Option<Duration>,
}

impl Watcher {
    pub(crate) const fn new(key: String, polls: bool) -> Self {
        Self { key, polls, known: None, query: None, next_query: Some(START) }
    }

    /// Starts the next query if it is due.
    pub(super) fn act(&mut self, number: u64, broker: &mut Broker, clock: Clock) {
        if self.next_query.take_if(|at| *at <= clock.time()).is_none() {
            return;
        }
        if let Some((id, _)) = self.query {
            broker.forget_call(clock.now(), id);
        }
        if self.polls {
            self.next_query = Some(clock.time() + POLL_INTERVAL);
        } else if self.known.is_none() {
            oracle::with(|oracle| oracle.watched(number, &self.key, None));
        }
        let id = broker.query_change(clock.now(), &self.key, self.known);
        self.query = Some((id, oracle::with(|oracle| oracle.start_query())));
    }

    pub(super) fn claim(&mut self, number: u64, id: CallId, broker: &mut Broker, clock: Clock) {
        let Some((_, since)) = self.query.take_if(|query| query.0 == id) else { return };
        let result = broker.claim_query(id).expect("the query has ended");
        oracle::with(|oracle| oracle.note(clock.time(), format_args!("watcher {number}: {result:?}")));
        let Ok(state) = result else {
            self.next_query = Some(clock.time() + POLL_INTERVAL);
            return;
        };
        let share = |it: &Holder| Share { token: it.token.value(), slot: it.slot, limit: it.limit.get() };
        let seen: Vec<Share> = state.holders.iter().map(share).collect();
        oracle::with(|oracle| oracle.queried(number, &self.key, since, &seen));
        if !self.polls {
            oracle::with(|oracle| oracle.watched(number, &self.key, Some(seen)));
            (self.known, self.next_query) = (Some(state.version), Some(clock.time()));
        }
    }
}
