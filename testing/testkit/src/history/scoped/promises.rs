//! Progress, renewal, release and arrival order, in the periods for which they are promised.

use std::collections::HashMap;

use super::super::events::{Call, CallResult, Event, Promise, Terms};
use super::{Breaches, Held, Indexed, SECOND, nanos};

/// A request has reached its queue once its client has run for this long.
const ARRIVAL: u64 = 3 * SECOND;
/// A client that was paused for this share of its lease may lose the hold.
const PAUSED_DIVISOR: u64 = 4;

pub(super) fn check(history: &Indexed<'_>, found: &mut Breaches) {
    let uncontended = uncontended(history);
    for event in history.events {
        let Event::Promise(promise) = event else { continue };
        match promise.terms {
            Terms::Grants { within } => check_grants(history, promise, nanos(within), found),
            Terms::Renewal { min_lease } => check_renewal(history, promise, min_lease, found),
            Terms::Order {} => check_order(history, promise, found),
            Terms::FreeKeys { min_wait } => check_free_keys(history, promise, min_wait, &uncontended, found),
            Terms::Answers { within } => check_answers(history, promise, within, found),
            Terms::Release { within } => check_release(history, promise, nanos(within), found),
        }
    }
}

fn covers(promise: &Promise, held: &Held<'_>) -> bool {
    promise.client.is_none_or(|client| client == held.call.client)
}

/// Returns whether the promise covers the whole call.
fn contains(promise: &Promise, call: &Call) -> bool {
    let is_for_client = promise.client.is_none_or(|client| client == call.client);
    is_for_client && promise.began <= call.began && call.ended <= promise.ended
}

/// Returns the calls whose keys no other call uses.
fn uncontended<'a>(history: &Indexed<'a>) -> Vec<&'a Call> {
    let mut uses: HashMap<&str, usize> = HashMap::new();
    for key in history.calls.values().flat_map(|call| &call.keys) {
        *uses.entry(key).or_default() += 1;
    }
    let is_alone = |call: &&Call| call.keys.iter().all(|key| uses[key.as_str()] == 1);
    history.calls.values().copied().filter(is_alone).collect()
}

fn check_grants(history: &Indexed<'_>, promise: &Promise, within: u64, found: &mut Breaches) {
    let starts = history.held.iter().filter(|held| covers(promise, held)).map(|held| held.work.from);
    let mut times: Vec<u64> = starts.filter(|at| (promise.began..promise.ended).contains(at)).collect();
    times.extend([promise.began, promise.ended]);
    times.sort_unstable();
    for (&began, &ended) in times.iter().zip(&times[1..]) {
        let length = promise.client.map_or(ended - began, |client| history.running(client, began, ended));
        let allows_gap = |event: &Event| match event {
            Event::SlowLink(link) => {
                link.began < ended && began < link.ended && length <= nanos(link.grants_within)
            }
            _ => false,
        };
        if length > within && !history.events.iter().any(allows_gap) {
            let gap = Event::Promise(Promise { began, ended, ..*promise });
            found.add("no grant came within the stated time, although a quorum was healthy", &[], &[&gap]);
        }
    }
}

fn check_renewal(history: &Indexed<'_>, promise: &Promise, min_lease: f64, found: &mut Breaches) {
    for held in
        history.held.iter().filter(|held| covers(promise, held) && held.call.result == CallResult::Lost)
    {
        let Held { call, work, .. } = held;
        let lease = nanos(call.lease);
        // A renewal in the last lease would have kept the hold.
        let from = work.until.saturating_sub(lease).max(call.began);
        // Work that is frozen and then killed was last seen long before the loss.
        let is_promised = call.lease >= min_lease && promise.began <= from && call.ended <= promise.ended;
        let was_paused = history.paused(call.client, from, work.until) > lease / PAUSED_DIVISOR;
        if is_promised && !was_paused && !history.breaks.contains_key(&work.token) {
            found.add("a holder lost its lock, although it could have renewed it", &[call], &[]);
        }
    }
}

fn check_order(history: &Indexed<'_>, promise: &Promise, found: &mut Breaches) {
    for holds in history.by_key.values() {
        let is_inside = |held: &&Held<'_>| {
            covers(promise, held) && promise.began <= held.call.began && held.work.from <= promise.ended
        };
        let inside: Vec<&Held<'_>> = holds.iter().filter(is_inside).collect();
        for (at, served) in inside.iter().enumerate() {
            let was_queued = |later: &&&Held<'_>| {
                history.running(later.call.client, later.call.began, served.call.began) > ARRIVAL
            };
            if let Some(overtaken) = inside[at + 1..].iter().find(was_queued) {
                found.add("a waiter was overtaken by a later one", &[overtaken.call, served.call], &[]);
            }
        }
    }
}

fn check_free_keys(
    history: &Indexed<'_>,
    promise: &Promise,
    min_wait: f64,
    uncontended: &[&Call],
    found: &mut Breaches,
) {
    for call in uncontended.iter().filter(|call| contains(promise, call) && call.wait >= min_wait) {
        let has_failed = matches!(call.result, CallResult::Refused | CallResult::Indeterminate);
        let was_paused =
            history.paused(call.client, call.began, call.ended) > nanos(call.wait) / PAUSED_DIVISOR;
        if has_failed && !was_paused {
            found.add("a call did not get a free key, although a quorum was healthy", &[call], &[]);
        }
    }
}

fn check_answers(history: &Indexed<'_>, promise: &Promise, within: f64, found: &mut Breaches) {
    for call in history.calls.values().filter(|call| contains(promise, call)) {
        let answered = call.work.map_or(call.ended, |work| work.from);
        if history.running(call.client, call.began, answered) > nanos(call.wait + within) {
            found.add("a call took longer than its wait, although no fault was active", &[call], &[]);
        }
        let Some(cancelled) = call.cancelled else { continue };
        if cancelled < answered && history.running(call.client, cancelled, answered) > nanos(within) {
            found.add("a call kept waiting after its cancellation", &[call], &[]);
        }
        if let Some(work) = call.work
            && history.running(call.client, cancelled.max(work.from), work.until) > nanos(within)
        {
            found.add("work continued after its cancellation", &[call], &[]);
        }
    }
}

fn check_release(history: &Indexed<'_>, promise: &Promise, within: u64, found: &mut Breaches) {
    let ends_inside = |held: &&Held<'_>| promise.began <= held.work.until && held.call.ended <= promise.ended;
    for held in history.held.iter().filter(|held| covers(promise, held)).filter(ends_inside) {
        if let Some(broken) = history.breaks.get(&held.work.token)
            && broken.ended.is_some_and(|confirmed| confirmed < held.work.until)
            && held.call.result == CallResult::Ok
        {
            let evidence = Event::Break(*broken);
            found.add(
                "a call succeeded, although its hold was broken during the work",
                &[held.call],
                &[&evidence],
            );
        }
    }
    for event in history.events {
        let Event::View(view) = event else { continue };
        if !(promise.began..promise.ended).contains(&view.began) {
            continue;
        }
        for call in view.holders.iter().filter_map(|holder| history.calls.get(&holder.call)) {
            if contains(promise, call) && history.running(call.client, call.ended, view.began) > within {
                found.add(
                    "a lock stayed held after its call, although no fault was active",
                    &[call],
                    &[event],
                );
            }
        }
    }
}
