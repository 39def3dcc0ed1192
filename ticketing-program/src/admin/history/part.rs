//! One server's share of a history.

use std::time::SystemTime;

use serde::{Deserialize, Serialize};
use ticketing_host::server::history::{self as recorded, Ending, Span};
use ticketing_proto::id::Token;
use ticketing_proto::key::Key;

use super::{Blocker, Event, Search, millis, timestamp};
use crate::admin::view::{label_text, names, seconds};

/// The milliseconds that an election, or the interval between the entries of an idle leader, can take.
pub(super) const MAX_GAP: u64 = 5000;
/// The end of a period that lasts until now.
pub(super) const OPEN: u64 = u64::MAX;
/// The maximum size of the events in JSON. Escaped again, they still fit in a peer message.
const MAX_BYTES: usize = 3 << 20;

/// A start and an end, in milliseconds since the Unix epoch.
pub(super) type Period = (u64, u64);

/// Nodes send this to each other, so keep it compatible with the last release.
#[derive(Default, Serialize, Deserialize)]
pub(in crate::admin) struct Part {
    pub(super) events: Vec<Seen>,
    pub(super) has_more: bool,
    /// When the server saw all holds and jobs.
    pub(super) holds: Vec<Period>,
    /// When the server saw all waits.
    pub(super) waits: Vec<Period>,
    /// The busy keys, each with the time until which its events were dropped.
    pub(super) trimmed: Vec<(String, u64)>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Seen {
    pub(super) event: Event,
    /// In milliseconds since the Unix epoch.
    pub(super) end: u64,
    /// Whether the server was the leader then, whose times are the most precise.
    pub(super) as_leader: bool,
    /// The slot, which nodes send beside the event instead of in it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) slot: Option<u16>,
}

impl Part {
    /// Returns the matching events, or `None` if the server keeps none.
    pub(in crate::admin) fn read(history: &recorded::History, search: &Search) -> Option<Self> {
        let now = SystemTime::now();
        let is_match = |key: &Key| {
            key.as_str().starts_with(&search.prefix)
                && search.key.as_ref().is_none_or(|it| it == key.as_str())
        };
        let excerpt = history.read(now, is_match)?;
        let is_wanted = |event: &recorded::Event| {
            let is_lost = matches!(event.what.outcome, Ending::Expired | Ending::Broken);
            millis(event.end) >= search.since && (is_lost || !search.only_lost)
        };
        let wanted = excerpt.events.iter().filter(|event| is_wanted(event));
        let seen = wanted.map(|event| Seen {
            event: convert(event, history.break_reason(event)),
            end: millis(event.end),
            as_leader: excerpt.waits.iter().any(|span| span.contains(&event.end)),
            slot: event.slot(),
        });
        let mut events: Vec<Seen> = seen.collect();
        let exceeds_limit = search.keep_latest(&mut events, |seen| &seen.event);
        let exceeds_size = cut_to_size(&mut events);
        let trimmed = excerpt.trimmed.iter().map(|(key, until)| (key.as_str().to_owned(), millis(*until)));
        Some(Self {
            events,
            has_more: exceeds_limit || exceeds_size,
            holds: periods(&excerpt.holds, now),
            waits: periods(&excerpt.waits, now),
            trimmed: trimmed.filter(|&(_, until)| until >= search.since).collect(),
        })
    }
}

/// Drops the events beyond [`MAX_BYTES`], and returns whether there were any.
fn cut_to_size(events: &mut Vec<Seen>) -> bool {
    let mut bytes = 0;
    let first_beyond = events.iter().position(|seen| {
        bytes += serde_json::to_vec(seen).expect("plain structs serialize to JSON").len();
        bytes > MAX_BYTES
    });
    events.truncate(first_beyond.unwrap_or(usize::MAX));
    first_beyond.is_some()
}

/// Marks the current period as [`OPEN`], so that the clocks of two nodes need not agree on what is current.
fn periods(spans: &[Span], now: SystemTime) -> Vec<Period> {
    let period = |span: &Span| {
        let end = millis(*span.end());
        (millis(*span.start()), if end + MAX_GAP >= millis(now) { OPEN } else { end })
    };
    spans.iter().map(period).collect()
}

fn convert(event: &recorded::Event, break_reason: Option<String>) -> Event {
    let what = &event.what;
    Event {
        kind: what.outcome.kind().to_owned(),
        keys: names(&what.keys),
        label: label_text(Some(&what.label)),
        token: what.token.map(Token::value),
        started_at: what.is_start_known.then(|| timestamp(millis(event.start()))),
        ended_at: timestamp(millis(event.end)),
        seconds: seconds(what.duration),
        outcome: what.outcome.as_str().to_owned(),
        number: if let Ending::Succeeded(number) = what.outcome { Some(number) } else { None },
        reason: if let Ending::Failed(reason) = &what.outcome {
            label_text(Some(reason))
        } else {
            break_reason
        },
        blocker: (what.blocker.as_ref().filter(|_| what.outcome.kind() == "wait"))
            .map(|holder| Blocker { label: label_text(Some(&holder.label)), token: holder.token.value() }),
        slot: None,
    }
}
