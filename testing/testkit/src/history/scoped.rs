//! Checks the [events](super::events) of a history against the guarantees of the service.

mod holds;
mod jobs;
mod promises;
#[cfg(test)]
mod tests;
mod views;

use std::collections::{BTreeMap, HashMap};
use std::fmt;

use super::events::{Break, Call, CallResult, Event, Pause, Work};

const SECOND: u64 = 1_000_000_000;
/// The running time that a client gets after a pause, to notice its signal and stop its work.
const REACTION: u64 = SECOND / 4;

/// A broken guarantee.
#[derive(Clone, PartialEq, Debug)]
pub struct Breach {
    /// What happened, in a sentence without a full stop.
    pub what: &'static str,
    pub evidence: Vec<Event>,
}

impl Breach {
    /// Returns when the breach became certain.
    #[must_use]
    pub fn time(&self) -> u64 {
        self.evidence.iter().map(|event| event.span().1).max().unwrap_or_default()
    }
}

impl fmt::Display for Breach {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, at {:.1} s", self.what, self.time() as f64 / SECOND as f64)?;
        for event in &self.evidence {
            write!(f, "\n  {}", serde_json::to_string(event).map_err(|_| fmt::Error)?)?;
        }
        Ok(())
    }
}

/// Returns the breaches in `events`, earliest first.
#[must_use]
pub fn check_events(events: &[Event]) -> Vec<Breach> {
    let history = Indexed::new(events);
    let mut found = Breaches::default();
    holds::check(&history, &mut found);
    views::check(&history, &mut found);
    jobs::check(&history, &mut found);
    promises::check(&history, &mut found);
    found.0.sort_by_key(Breach::time);
    found.0
}

#[derive(Default)]
struct Breaches(Vec<Breach>);

impl Breaches {
    fn add(&mut self, what: &'static str, calls: &[&Call], other: &[&Event]) {
        let calls = calls.iter().map(|&call| Event::Call(call.clone()));
        self.0.push(Breach { what, evidence: calls.chain(other.iter().copied().cloned()).collect() });
    }
}

/// A call whose work started.
#[derive(Clone, Copy)]
struct Held<'a> {
    call: &'a Call,
    work: Work,
    /// The hold must have lasted from the start of the work until this time, if that is later.
    certain_until: u64,
}

struct Indexed<'a> {
    events: &'a [Event],
    calls: BTreeMap<u64, &'a Call>,
    /// By ascending token.
    held: Vec<Held<'a>>,
    /// The same, for each key.
    by_key: BTreeMap<&'a str, Vec<Held<'a>>>,
    /// Each client's pauses, in order and without overlaps.
    pauses: HashMap<u64, Vec<(u64, u64)>>,
    /// The first attempt and the first confirmation, by token.
    breaks: HashMap<u64, Break>,
}

impl<'a> Indexed<'a> {
    fn new(events: &'a [Event]) -> Self {
        let mut history = Self {
            events,
            calls: BTreeMap::new(),
            held: Vec::new(),
            by_key: BTreeMap::new(),
            pauses: HashMap::new(),
            breaks: HashMap::new(),
        };
        for event in events {
            match event {
                Event::Call(call) => _ = history.calls.insert(call.id, call),
                Event::Break(broken) => {
                    let first = history.breaks.entry(broken.token).or_insert(*broken);
                    first.began = first.began.min(broken.began);
                    first.ended = first.ended.into_iter().chain(broken.ended).min();
                }
                Event::Pause(Pause { client, began, ended }) => {
                    history.pauses.entry(*client).or_default().push((*began, *ended));
                }
                _ => {}
            }
        }
        history.pauses.values_mut().for_each(merge);
        let held = history.calls.values().filter_map(|call| history.hold_of(call));
        history.held = held.collect();
        history.held.sort_by_key(|held| held.work.token);
        for held in &history.held {
            for key in &held.call.keys {
                history.by_key.entry(key).or_default().push(*held);
            }
        }
        history
    }

    fn hold_of(&self, call: &'a Call) -> Option<Held<'a>> {
        let work = call.work?;
        // A success vouches for the whole work, whatever the pauses.
        let until =
            if call.result == CallResult::Ok { work.until } else { self.unexcused(call.client, work.until) };
        let broken = self.breaks.get(&work.token).map_or(u64::MAX, |broken| broken.began);
        Some(Held { call, work, certain_until: until.min(broken) })
    }

    /// Returns the latest time at which a signal would have let work stop before `until`.
    fn unexcused(&self, client: u64, until: u64) -> u64 {
        let mut left = REACTION;
        let mut reached = until;
        let pauses = self.pauses_of(client);
        let earlier = &pauses[..pauses.partition_point(|&(began, _)| began < until)];
        for &(began, ended) in earlier.iter().rev() {
            let Some(rest) = left.checked_sub(reached.saturating_sub(ended)) else { break };
            left = rest;
            reached = began;
        }
        // Without a pause, the grace has to suffice.
        if reached == until { until } else { reached.saturating_sub(left) }
    }

    /// Returns for how long a client was paused between two times.
    fn paused(&self, client: u64, from: u64, until: u64) -> u64 {
        let pauses = self.pauses_of(client);
        let later = &pauses[pauses.partition_point(|&(_, ended)| ended <= from)..];
        let inside = later.iter().take_while(|&&(began, _)| began < until);
        inside.map(|&(began, ended)| ended.min(until).saturating_sub(began.max(from))).sum()
    }

    /// Returns for how long a client ran between two times.
    fn running(&self, client: u64, from: u64, until: u64) -> u64 {
        until.saturating_sub(from) - self.paused(client, from, until)
    }

    fn pauses_of(&self, client: u64) -> &[(u64, u64)] {
        self.pauses.get(&client).map_or_default(Vec::as_slice)
    }
}

/// Sorts periods, and joins those that overlap.
fn merge(periods: &mut Vec<(u64, u64)>) {
    periods.sort_unstable();
    periods.dedup_by(|next, earlier| {
        let overlaps = next.0 <= earlier.1;
        if overlaps {
            earlier.1 = earlier.1.max(next.1);
        }
        overlaps
    });
}

fn nanos(seconds: f64) -> u64 {
    (seconds * SECOND as f64) as u64
}

/// Returns whether holds with these slots and limits may coexist.
fn may_coexist(holds: &[(u16, u16)]) -> bool {
    let has_own_slot =
        |(at, &(slot, _)): (usize, &(u16, u16))| holds[..at].iter().all(|other| other.0 != slot);
    let fits = |&(slot, limit): &(u16, u16)| slot < limit && holds.len() <= usize::from(limit);
    holds.iter().enumerate().all(has_own_slot) && holds.iter().all(fits)
}
