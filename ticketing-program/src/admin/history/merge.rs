//! Merges the parts of a history, in which several nodes report the same holds and jobs.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::SystemTime;

use super::part::{MAX_GAP, OPEN, Part, Period, Seen};
use super::{Coverage, Event, History, Search, Trimmed, millis, timestamp};

/// A wait that another one continues within this many seconds has resumed.
const MAX_RESUMPTION: f64 = 30.0;

pub(in crate::admin) fn merge(parts: Vec<Part>, search: &Search, now: SystemTime) -> History {
    let coverage = coverage(&parts);
    // Before this time, some part is incomplete.
    let cut_parts = parts.iter().filter(|part| part.has_more && !search.only_lost);
    let cut = cut_parts.filter_map(|part| part.events.last()).map(|seen| seen.event.ended_at.clone()).max();
    let has_more = parts.iter().any(|part| part.has_more);
    let mut all: Vec<Seen> = parts.into_iter().flat_map(|part| part.events).collect();
    join_resumed_waits(&mut all);
    let mut events = distinct(all);
    events.retain(|event| cut.as_ref().is_none_or(|cut| *cut <= event.ended_at));
    let exceeds_limit = search.keep_latest(&mut events, |event| event);
    History { events, has_more: has_more || exceeds_limit, now: timestamp(millis(now)), coverage }
}

/// Makes one wait of the parts before and after a leader change or a reconnect, if its label identifies it.
fn join_resumed_waits(all: &mut Vec<Seen>) {
    let is_wait = |seen: &mut Seen| seen.event.kind == "wait" && seen.event.label.is_some();
    let mut waits: Vec<Seen> = all.extract_if(.., is_wait).collect();
    waits.sort_by_cached_key(|seen| (seen.event.keys.clone(), seen.event.label.clone(), seen.end));
    waits.dedup_by(|later, earlier| {
        let is_same = (&later.event.keys, &later.event.label) == (&earlier.event.keys, &earlier.event.label);
        let was_cut = ["interrupted", "disconnected"].contains(&earlier.event.outcome.as_str());
        let elapsed = (later.end - earlier.end.min(later.end)) as f64 / 1e3;
        let is_resumed = later.event.started_at.is_none() && elapsed - later.event.seconds <= MAX_RESUMPTION;
        let is_joined = is_same && was_cut && is_resumed;
        if is_joined {
            later.event.started_at = earlier.event.started_at.take();
            later.event.seconds = (1e3 * (earlier.event.seconds + elapsed)).round() / 1e3;
            later.event.blocker = later.event.blocker.take().or_else(|| earlier.event.blocker.take());
            std::mem::swap(later, earlier);
        }
        is_joined
    });
    all.append(&mut waits);
}

/// Keeps the most precise report of each event, with the details that only some nodes know.
fn distinct(mut all: Vec<Seen>) -> Vec<Event> {
    all.sort_by_key(|seen| Reverse((seen.event.started_at.is_some(), seen.as_leader)));
    let mut positions = BTreeMap::new();
    let mut events: Vec<Event> = Vec::new();
    for Seen { event, slot, .. } in all {
        let identity = match event.kind.as_str() {
            "hold" => Some((event.token, None)),
            "job" => Some((event.token, Some((event.keys.clone(), event.number)))),
            // Only one node sees a wait.
            _ => None,
        };
        let position = identity.map(|identity| *positions.entry(identity).or_insert(events.len()));
        match position.and_then(|position| events.get_mut(position)) {
            Some(known) => {
                known.slot = known.slot.or(slot);
                known.reason = known.reason.take().or(event.reason);
            }
            None => events.push(Event { slot, ..event }),
        }
    }
    // Events often end in the same millisecond. Read backwards, a job precedes its hold, and a hold the wait that
    // it blocked.
    events.sort_by_key(|event| Reverse((event.token.unwrap_or(u64::MAX), event.kind == "hold")));
    events
}

fn coverage(parts: &[Part]) -> Coverage {
    let holds = latest_period(parts.iter().flat_map(|part| &part.holds), 0);
    // No wait ends while there is no leader.
    let waits = latest_period(parts.iter().flat_map(|part| &part.waits), MAX_GAP);
    let mut trimmed = BTreeMap::new();
    for (key, until) in parts.iter().flat_map(|part| &part.trimmed) {
        let latest = trimmed.entry(key.clone()).or_insert(*until);
        *latest = (*until).max(*latest);
    }
    let trimmed = trimmed.into_iter().map(|(key, until)| Trimmed { key, known_since: timestamp(until) });
    Coverage {
        known_since: holds.map(|(start, _)| timestamp(start)),
        known_until: holds.filter(|&(_, end)| end != OPEN).map(|(_, end)| timestamp(end)),
        waits_known_since: waits.filter(|&(_, end)| end == OPEN).map(|(start, _)| timestamp(start)),
        trimmed: trimmed.collect(),
        warnings: Vec::new(),
    }
}

/// Returns the last period of the union, which bridges gaps of up to `max_gap`.
fn latest_period<'a>(periods: impl Iterator<Item = &'a Period>, max_gap: u64) -> Option<Period> {
    let mut periods: Vec<Period> = periods.copied().collect();
    periods.sort_unstable();
    periods.into_iter().reduce(|(start, end), next| match next.0 <= end.saturating_add(max_gap) {
        true => (start, end.max(next.1)),
        false => next,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(kind: &str, token: u64, end: u64, is_start_known: bool, as_leader: bool) -> Seen {
        let event = Event {
            kind: kind.to_owned(),
            keys: vec!["a".to_owned()],
            label: None,
            token: Some(token),
            started_at: is_start_known.then(|| timestamp(0)),
            ended_at: timestamp(end),
            seconds: 1.0,
            outcome: "released".to_owned(),
            number: None,
            reason: None,
            blocker: None,
            slot: None,
        };
        Seen { event, end, as_leader, slot: None }
    }

    fn merged(parts: Vec<Part>, limit: usize) -> History {
        merge(parts, &Search { limit, ..Search::default() }, SystemTime::UNIX_EPOCH)
    }

    fn ends(history: &History) -> Vec<&str> {
        history.events.iter().map(|event| &event.ended_at[20..23]).collect()
    }

    #[test]
    fn each_event_appears_once_with_its_most_precise_times() {
        let follower = vec![seen("hold", 1, 101, true, false), seen("hold", 2, 201, true, false)];
        let leader = vec![
            seen("hold", 1, 100, true, true),
            seen("hold", 2, 200, false, true),
            seen("wait", 2, 102, true, true),
            seen("job", 2, 199, true, true),
        ];
        let parts = [follower, leader].map(|events| Part { events, ..Part::default() });
        let history = merged(parts.into(), 10);
        assert_eq!(ends(&history), ["201", "199", "102", "100"]);
        assert!(!history.has_more);
    }

    #[test]
    fn a_wait_that_resumes_with_the_next_leader_is_one_event() {
        let wait = |end, is_start_known, outcome: &str, label: &str| {
            let mut wait = seen("wait", end, end, is_start_known, true);
            wait.event.outcome = outcome.to_owned();
            wait.event.label = Some(label.to_owned());
            Part { events: vec![wait], ..Part::default() }
        };
        let parts = vec![
            wait(1000, true, "interrupted", "deploy"),
            wait(3500, false, "granted", "deploy"),
            wait(3600, false, "granted", "other"),
        ];
        let [other, deploy]: [Event; 2] = merged(parts, 10).events.try_into().unwrap();
        assert_eq!(other.started_at, None);
        assert_eq!(
            (deploy.started_at, deploy.seconds, &*deploy.outcome),
            (Some(timestamp(0)), 3.5, "granted")
        );
    }

    #[test]
    fn a_slot_and_a_reason_come_from_any_node_that_knows_them() {
        let leader = seen("hold", 1, 100, true, true);
        let follower = Seen { slot: Some(2), ..seen("hold", 1, 101, true, false) };
        let mut breaker = seen("hold", 1, 102, false, true);
        breaker.event.reason = Some("host lost".to_owned());
        let parts = [leader, follower, breaker].map(|seen| Part { events: vec![seen], ..Part::default() });
        let history = merged(parts.into(), 10);
        assert_eq!(ends(&history), ["100"]);
        let event = &history.events[0];
        assert_eq!((event.slot, event.reason.as_deref()), (Some(2), Some("host lost")));
    }

    #[test]
    fn a_cut_part_hides_the_older_events_of_the_others() {
        let cut = Part { events: vec![seen("hold", 3, 300, true, false)], has_more: true, ..Part::default() };
        let whole = Part { events: vec![seen("wait", 1, 100, true, true)], ..Part::default() };
        let history = merged(vec![cut, whole], 10);
        assert_eq!(ends(&history), ["300"]);
        assert!(history.has_more);
    }

    #[test]
    fn nodes_cover_each_others_gaps() {
        let one =
            Part { holds: vec![(0, 50_000), (90_000, OPEN)], waits: vec![(0, 50_000)], ..Part::default() };
        let other = Part { holds: vec![(40_000, OPEN)], waits: vec![(52_000, OPEN)], ..Part::default() };
        let alone = coverage(std::slice::from_ref(&one));
        assert_eq!(alone.known_since, Some(timestamp(90_000)));
        assert_eq!(alone.waits_known_since, None);
        let both = coverage(&[one, other]);
        assert_eq!(both.known_since, Some(timestamp(0)));
        assert_eq!(both.waits_known_since, Some(timestamp(0)));
        assert_eq!(both.known_until, None);
    }
}
