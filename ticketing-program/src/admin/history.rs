//! The history of notable holds, waits and jobs, as `GET /api/history` returns it.
//!
//! Every node of a cluster keeps its own, and only a leader sees waits. The queried node therefore merges the
//! parts of all members. That also works without a leader.

mod merge;
mod part;

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};
use ticketing_host::calendar::utc_millis;
use ticketing_host::server::history::KEPT_LOST;

pub(super) use self::merge::merge;
pub(super) use self::part::Part;
use super::schema::{EndedHold, EndedHolds};

/// The most events in one response.
pub(super) const MAX_EVENTS: usize = 10_000;

/// The response to `GET /api/history`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct History {
    /// The matching events, by descending end time.
    pub events: Vec<Event>,
    /// Whether older events were left out of this response.
    pub has_more: bool,
    /// The current time, by the queried server's clock.
    pub now: String,
    /// The periods that `events` covers.
    #[serde(flatten)]
    pub coverage: Coverage,
}

/// How far back a history is complete.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Coverage {
    /// All holds and jobs that ended after this time are known. `None` if nothing is.
    pub known_since: Option<String>,
    /// The end of that period, if it is in the past because no queried node is in contact with a leader.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub known_until: Option<String>,
    /// Like `known_since`, for waits.
    pub waits_known_since: Option<String>,
    /// The busy keys that lost later events.
    pub trimmed: Vec<Trimmed>,
    /// A message for each node whose part is missing.
    pub warnings: Vec<String>,
}

/// A key with more events than the buffer keeps.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Trimmed {
    /// The key.
    pub key: String,
    /// Its events are known since this time.
    pub known_since: String,
}

/// A hold, wait or job that has ended.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Event {
    /// `hold`, `wait` or `job`.
    pub kind: String,
    /// The keys.
    pub keys: Vec<String>,
    /// The client's label. It is arbitrary text, so escape it for display.
    pub label: Option<String>,
    /// The fencing token of the hold, or of the grant that ended the wait.
    pub token: Option<u64>,
    /// The start, if it is known.
    pub started_at: Option<String>,
    /// The end.
    pub ended_at: String,
    /// The duration. It is a lower bound if the start is unknown.
    pub seconds: f64,
    /// How it ended.
    pub outcome: String,
    /// The number that a job recorded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub number: Option<u64>,
    /// Why a job failed, or why an operator broke a hold. It is arbitrary text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The hold that a wait was queued behind.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub blocker: Option<Blocker>,
    /// The slot of a hold with a limit above 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slot: Option<u16>,
}

/// The hold that a wait was queued behind.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Blocker {
    /// The holder's label.
    pub label: Option<String>,
    /// The hold's fencing token.
    pub token: u64,
}

/// Selects events. Nodes send it to each other, so keep it compatible with the last release.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Search {
    pub(super) key: Option<String>,
    pub(super) prefix: String,
    /// The earliest end, in milliseconds since the Unix epoch.
    pub(super) since: u64,
    /// Selects only expiries and breaks. `limit` then applies to each of the two.
    pub(super) only_lost: bool,
    pub(super) limit: usize,
}

impl Search {
    /// Keeps the latest events within the limit, in descending order. Returns whether it dropped any.
    fn keep_latest<T>(&self, events: &mut Vec<T>, event: impl Fn(&T) -> &Event) -> bool {
        events.sort_by(|one, other| event(other).ended_at.cmp(&event(one).ended_at));
        let total = events.len();
        let mut counts = [0; 2];
        events.retain(|it| {
            let count = &mut counts[usize::from(self.only_lost && event(it).outcome == "broken")];
            *count += 1;
            *count <= self.limit
        });
        events.len() < total
    }
}

/// Returns the search of `GET /api/recent`.
pub(super) fn lost() -> Search {
    Search { only_lost: true, limit: KEPT_LOST, ..Search::default() }
}

/// Converts the result of the search [`lost`].
pub(super) fn lost_holds(history: History) -> EndedHolds {
    let events = history.events;
    let last_of = |cause| events.iter().filter(|event| event.outcome == cause).nth(KEPT_LOST - 1);
    let cuts = ["expired", "broken"].into_iter().filter_map(last_of).map(|event| event.ended_at.clone());
    let Coverage { known_since, known_until, mut warnings, .. } = history.coverage;
    let known_since = known_since.map(|since| cuts.fold(since, String::max));
    warnings.extend(known_until.map(|until| format!("nothing is known after {until}")));
    let ended = events.into_iter().map(|event| EndedHold {
        keys: event.keys,
        token: event.token.unwrap_or_default(),
        label: event.label,
        cause: event.outcome,
        // This response has whole seconds.
        ended_at: format!("{}Z", event.ended_at.split('.').next().unwrap_or_default()),
        held_seconds: event.seconds,
    });
    EndedHolds { ended: ended.collect(), known_since, warnings }
}

/// Returns the milliseconds since the Unix epoch.
pub(super) fn millis(time: SystemTime) -> u64 {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

fn timestamp(millis: u64) -> String {
    utc_millis(UNIX_EPOCH + Duration::from_millis(millis))
}
