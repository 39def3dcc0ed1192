//! Limits, slots, tokens, fencing, and the promises of a single call.

use super::super::events::{Call, CallResult, Event};
use super::super::{Operation, Outcome};
use super::{Breaches, Held, Indexed, REACTION, SECOND, may_coexist, nanos};

/// How much longer than its wait a call without work may take. It covers a cancel and a job's retries.
const BEYOND_WAIT: u64 = 60 * SECOND;
/// A lease that outlasts every history, for holds whose renewals are not recorded.
const ENDLESS: u64 = 1 << 30;

pub(super) fn check(history: &Indexed<'_>, found: &mut Breaches) {
    linearize(history, found);
    for holds in history.by_key.values() {
        check_limits(holds, found);
    }
    for call in history.calls.values() {
        check_call(history, call, found);
    }
    for event in history.events {
        if let Event::RejectedWrite(write) = event
            && let Some(held) = history.calls.get(&write.call).and_then(|call| history.hold_of(call))
            && write.at.saturating_add(REACTION) < held.certain_until
        {
            found.add(
                "the resource had seen a higher token than that of a current holder",
                &[held.call],
                &[event],
            );
        }
    }
}

/// Applies the checker of plain operations, with each slot as a key.
fn linearize(history: &Indexed<'_>, found: &mut Breaches) {
    let operations = |&Held { call, work, certain_until }: &Held<'_>| {
        let key = format!("{} {}", call.keys[0], work.slot);
        let operation =
            |began, ended, outcome| Operation { client: call.id, key: key.clone(), began, ended, outcome };
        let released = if certain_until > work.from { certain_until } else { call.began };
        [
            operation(call.began, work.from, Outcome::Granted { lease: ENDLESS, token: work.token }),
            operation(released, released, Outcome::Unconfirmed { token: work.token }),
        ]
    };
    let operations: Vec<Operation> = history.held.iter().flat_map(operations).collect();
    if let Err(violation) = super::super::check(&operations) {
        let calls: Vec<&Call> = violation.evidence.iter().map(|it| history.calls[&it.client]).collect();
        found.add(violation.fault.as_str(), &calls, &[]);
    }
}

fn check_limits(holds: &[Held<'_>], found: &mut Breaches) {
    let mut certain: Vec<&Held<'_>> =
        holds.iter().filter(|held| held.certain_until > held.work.from).collect();
    certain.sort_by_key(|held| held.work.from);
    let mut working: Vec<&Held<'_>> = Vec::new();
    for held in certain {
        working.retain(|earlier| earlier.certain_until > held.work.from);
        working.push(held);
        let places: Vec<(u16, u16)> = working.iter().map(|held| (held.work.slot, held.call.limit)).collect();
        if !may_coexist(&places) {
            let calls: Vec<&Call> = working.iter().map(|held| held.call).collect();
            found.add(
                "work overlapped beyond the key's limit or in one slot, without a recorded pause",
                &calls,
                &[],
            );
            working = vec![held];
        }
    }
}

fn check_call(history: &Indexed<'_>, call: &Call, found: &mut Breaches) {
    if call.result == CallResult::Error {
        found.add("a call ended in a way that no guarantee allows", &[call], &[]);
    }
    let Some(work) = call.work else {
        if matches!(call.result, CallResult::Ok | CallResult::Failed) {
            found.add("a call reported the result of work that never started", &[call], &[]);
        }
        if history.running(call.client, call.began, call.ended) > nanos(call.wait).saturating_add(BEYOND_WAIT)
        {
            found.add("a call took far longer than its wait", &[call], &[]);
        }
        return;
    };
    if call.result != CallResult::Killed && work.until > call.ended {
        found.add("work continued after its call had returned", &[call], &[]);
    }
    if call.result == CallResult::Ok && !work.has_succeeded {
        found.add("a call succeeded, although its work had not", &[call], &[]);
    }
    let denies_work = [CallResult::Refused, CallResult::Late, CallResult::AlreadyDone, CallResult::NotRun];
    if denies_work.contains(&call.result) {
        found.add("a call denied that its work had started", &[call], &[]);
    }
    if let Some(broken) = history.breaks.get(&work.token)
        && let Some(confirmed) = broken.ended
        && history.running(call.client, confirmed, work.until) > nanos(call.lease).saturating_add(REACTION)
    {
        found.add("work outlived a break by more than its lease", &[call], &[&Event::Break(*broken)]);
    }
}
