//! Checks what queries and advances report. The holds that a query lists also bound their lifetimes.

use super::holds::Index;
use super::{Checked, violation};
use crate::server::workload::record::{Action, Answer, Record};
use crate::wire::extended::{Holder, KeyState};

pub(super) fn check<'a>(history: &'a [Record], index: &Index<'a>) -> Checked<'a> {
    let mut states: Vec<(&Record, &KeyState)> = Vec::new();
    for record in history {
        if let Answer::Holders(state) = &record.answer {
            state.holders.iter().try_for_each(|holder| check_holder(record, holder, index))?;
            check_version(record, state, &states)?;
            states.push((record, state));
        }
    }
    let is_advance = |record: &&Record| matches!(record.action, Action::Advance { .. });
    let advances: Vec<&Record> = history.iter().filter(is_advance).collect();
    advances.iter().try_for_each(|advance| check_checkpoint(advance, &advances))
}

fn check_holder<'a>(query: &'a Record, holder: &Holder, index: &Index<'a>) -> Checked<'a> {
    let key = &query.claim.keys[0];
    if let Some(hold) = index.holds_of(key).find(|hold| hold.token == holder.token) {
        let claim = &hold.grant.claim;
        if holder.slot == hold.slot && holder.limit == claim.limit && holder.label == claim.label {
            return Ok(());
        }
        let expected = "a hold keeps its slot, limit and label (SH-4, XA-8, WA-1)";
        return violation("a query describes a hold wrongly", expected, [hold.grant, query]);
    }
    // No client received this token, so the hold needs an acquire that had not definitely failed.
    let may_hold = |record: &&Record| {
        let is_open = match record.answer {
            Answer::Unknown(_) => true,
            Answer::Finished | Answer::Busy => record.ended >= query.began,
            _ => false,
        };
        is_open && matches!(record.action, Action::Acquire { .. }) && record.began <= query.ended
    };
    let is_cancelled = |record: &&Record| {
        record.action == Action::Cancel && record.answer == Answer::Confirmed && record.ended < query.began
    };
    let is_candidate = |records: &&Vec<&Record>| {
        records[0].claim.label == holder.label && records[0].claim.keys.contains(key)
    };
    let candidates: Vec<_> = index.claims.values().filter(is_candidate).collect();
    if candidates.iter().any(|records| records.iter().any(may_hold) && !records.iter().any(is_cancelled)) {
        return Ok(());
    }
    let acquire = candidates.first().filter(|_| !holder.label.is_empty()).map(|records| records[0]);
    let expected = "a definite failure leaves no hold (OP-4, RD-1, XF-2, XA-4)";
    violation("a query lists a hold that no acquire explains", expected, acquire.into_iter().chain([query]))
}

fn check_version<'a>(
    query: &'a Record,
    state: &KeyState,
    earlier: &[(&'a Record, &KeyState)],
) -> Checked<'a> {
    let has_same_holds = |other: &KeyState| {
        other.holders.iter().map(|it| it.token).eq(state.holders.iter().map(|it| it.token))
    };
    let contradicts = |(other, other_state): &&(&Record, &KeyState)| {
        (other_state.version == state.version) != has_same_holds(other_state)
            && other.claim.keys[0] == query.claim.keys[0]
    };
    let Some(&(other, _)) = earlier.iter().find(contradicts) else { return Ok(()) };
    let expected = "two versions are equal if and only if the key had the same holds (WA-5)";
    violation("the versions of two queries contradict their holders", expected, [other, query])
}

/// Checks that a checkpoint never falls, and that an advance stored it.
fn check_checkpoint<'a>(advance: &'a Record, advances: &[&'a Record]) -> Checked<'a> {
    const EXPECTED: &str =
        "a checkpoint is the highest number that a holder has stored (CP-1, CP-2, CP-3, CP-4)";
    let Answer::Checkpoint { number, token, time, label } = &advance.answer else { return Ok(()) };
    let of_key = || advances.iter().copied().filter(|other| other.claim.keys == advance.claim.keys);
    let is_higher = |other: &&Record| {
        matches!(other.answer, Answer::Checkpoint { number: it, .. } if it > *number)
            && other.ended < advance.began
    };
    if let Some(higher) = of_key().rfind(is_higher) {
        return violation("a checkpoint fell", EXPECTED, [higher, advance]);
    }
    if matches!(advance.action, Action::Advance { number: sent, .. } if sent > *number) {
        return violation("an advance did not raise its checkpoint", EXPECTED, [advance]);
    }
    let has_stored = |other: &Record| {
        other.action == Action::Advance { token: *token, number: *number }
            && matches!(other.answer, Answer::Checkpoint { .. } | Answer::Unknown(_))
            && other.claim.label == *label
    };
    if time == number && (*number == 0 || of_key().any(has_stored)) {
        return Ok(());
    }
    violation("a checkpoint has fields that no advance stored", EXPECTED, [advance])
}
