//! What watches showed: limits, their order, and the holds of definite failures.

use std::collections::{BTreeMap, HashMap};

use super::super::events::{CallResult, Event, Holder, View};
use super::{Breaches, Indexed, may_coexist};

pub(super) fn check(history: &Indexed<'_>, found: &mut Breaches) {
    let mut watches: BTreeMap<u64, Vec<(&Event, &View)>> = BTreeMap::new();
    let mut tokens: HashMap<u64, (&Event, Holder)> = HashMap::new();
    for event in history.events {
        let Event::View(view) = event else { continue };
        watches.entry(view.watch).or_default().push((event, view));
        check_view(history, event, view, found);
        for holder in &view.holders {
            let (first, known) = *tokens.entry(holder.token).or_insert((event, *holder));
            if known != *holder {
                found.add("watches showed different holds with one token", &[], &[first, event]);
            }
        }
    }
    for held in &history.held {
        if let Some(&(event, seen)) = tokens.get(&held.work.token)
            && (seen.call, seen.slot, seen.limit) != (held.call.id, held.work.slot, held.call.limit)
        {
            found.add(
                "a watch showed another label, slot or limit than the holder had",
                &[held.call],
                &[event],
            );
        }
    }
    for views in watches.values_mut() {
        views.sort_by_key(|(_, view)| view.ended);
        check_order(views, found);
    }
}

fn check_view(history: &Indexed<'_>, event: &Event, view: &View, found: &mut Breaches) {
    let places: Vec<(u16, u16)> = view.holders.iter().map(|holder| (holder.slot, holder.limit)).collect();
    if !may_coexist(&places) {
        found.add("a watch showed holders beyond the key's limit or in one slot", &[], &[event]);
    }
    let was_requested =
        |holder: &Holder| history.calls.get(&holder.call).is_some_and(|call| call.keys.contains(&view.key));
    if !view.holders.iter().all(was_requested) {
        found.add("a watch showed a hold that no call had requested", &[], &[event]);
    }
    for call in view.holders.iter().filter_map(|holder| history.calls.get(&holder.call)) {
        // A job can also fail after its grant.
        if call.result == CallResult::Refused && call.job.is_none() && call.ended < view.began {
            found.add("a request held the lock after its definite failure", &[call], &[event]);
        }
    }
    let holds = history.by_key.get(view.key.as_str()).into_iter().flatten();
    for held in holds.filter(|held| held.work.from < view.began) {
        let is_shown = view.holders.iter().any(|holder| holder.token == held.work.token);
        if view.ended < held.certain_until && !is_shown {
            found.add("a watch left out a current holder", &[held.call], &[event]);
        }
        let was_replaced = |holder: &Holder| {
            let places = [(holder.slot, holder.limit), (held.work.slot, held.call.limit)];
            holder.token < held.work.token && !may_coexist(&places)
        };
        if view.holders.iter().any(was_replaced) {
            found.add("a watch showed a hold that had ended before the watch began", &[held.call], &[event]);
            return;
        }
    }
}

/// A hold that a view has, and the one before it lacks, must be newer than all that the watch has shown.
fn check_order(views: &[(&Event, &View)], found: &mut Breaches) {
    let mut newest = 0;
    for (&(earlier_event, earlier), &(event, view)) in views.iter().zip(&views[1..]) {
        newest = earlier.holders.iter().map(|holder| holder.token).fold(newest, u64::max);
        if view.holders.iter().any(|holder| holder.token <= newest && !earlier.holders.contains(holder)) {
            found.add("a watch went back to an earlier state", &[], &[earlier_event, event]);
        }
    }
}
