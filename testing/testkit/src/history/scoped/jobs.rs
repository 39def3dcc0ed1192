//! Checkpoints: a recorded number stays recorded, does not run again, and has run.

use std::collections::{BTreeMap, HashMap};

use super::super::events::{Call, CallResult, Event, Job};
use super::{Breaches, Indexed};

/// Proof that a key's number was at least `number` by the time `at`.
struct Record<'a> {
    number: u64,
    at: u64,
    event: &'a Event,
}

pub(super) fn check(history: &Indexed<'_>, found: &mut Breaches) {
    let mut by_key: BTreeMap<&str, Vec<&Event>> = BTreeMap::new();
    for event in history.events {
        match event {
            Event::Call(call) if call.job.is_some() => by_key.entry(&call.keys[0]).or_default().push(event),
            Event::Listing(listing) => by_key.entry(&listing.key).or_default().push(event),
            _ => {}
        }
    }
    for (key, events) in by_key {
        let records = rising_records(&events);
        check_finality(&events, &records, found);
        check_origin(&events, &records, found);
        check_runs(history, key, found);
    }
}

/// Returns the records that raise the known number, in order of time.
fn rising_records<'a>(events: &[&'a Event]) -> Vec<Record<'a>> {
    let record = |&event: &&'a Event| match event {
        Event::Listing(listing) => Some(Record { number: listing.number, at: listing.ended, event }),
        Event::Call(Call {
            job: Some(job), result: CallResult::Ok | CallResult::AlreadyDone, ended, ..
        }) => Some(Record { number: job.number, at: *ended, event }),
        _ => None,
    };
    let mut records: Vec<Record<'a>> = events.iter().filter_map(record).filter(|it| it.number > 0).collect();
    records.sort_by_key(|record| record.at);
    records.dedup_by(|later, earlier| later.number <= earlier.number);
    records
}

fn check_finality(events: &[&Event], records: &[Record<'_>], found: &mut Breaches) {
    for &event in events {
        let began = event.span().0;
        let Some(known) = records[..records.partition_point(|record| record.at < began)].last() else {
            continue;
        };
        match event {
            Event::Listing(listing) if listing.number < known.number => {
                found.add("a recorded number was forgotten", &[], &[known.event, event]);
            }
            Event::Call(Call { job: Some(job), work: Some(_), .. }) if job.number <= known.number => {
                found.add("a job ran although its number was recorded", &[], &[known.event, event]);
            }
            _ => {}
        }
    }
}

fn check_origin(events: &[&Event], records: &[Record<'_>], found: &mut Breaches) {
    for record in records {
        let explains = |event: &&Event| match event {
            Event::Call(Call { job: Some(job), .. }) if job.number < record.number => false,
            Event::Call(Call { job: Some(Job { at_most_once: true, .. }), began, .. }) => *began < record.at,
            Event::Call(call) => call.work.is_some_and(|work| work.has_succeeded && work.until < record.at),
            _ => false,
        };
        if !events.iter().any(explains) {
            found.add("a number was recorded before its job had succeeded", &[], &[record.event]);
        }
    }
}

/// Compares runs in the order of their tokens, which also orders calls that overlap.
fn check_runs(history: &Indexed<'_>, key: &str, found: &mut Breaches) {
    let mut started: HashMap<u64, &Call> = HashMap::new();
    let mut highest: Option<(u64, &Call)> = None;
    for held in history.by_key.get(key).into_iter().flatten() {
        let call = held.call;
        let Some(job) = call.job else { continue };
        if let Some(first) = started.insert(job.number, call).filter(|_| job.at_most_once) {
            found.add("an at-most-once job started twice", &[first, call], &[]);
        }
        match highest {
            Some((number, earlier)) if job.number <= number => {
                found.add("a job ran again after its success", &[earlier, call], &[]);
            }
            _ if call.result == CallResult::Ok => highest = Some((job.number, call)),
            _ => {}
        }
    }
}
