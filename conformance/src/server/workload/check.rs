//! Checks that a correct server could have produced a history.
//!
//! A request takes effect between its send and its reply. Every rule compares such bounds, so delays can hide a
//! violation but cannot create one.

mod holds;
mod reads;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Instant;

use self::holds::{Hold, Index};
use super::record::{Action, Answer, Record, SHARED_COPY};
use crate::history::{self, Fault, Operation, Outcome};

/// Behavior that the specification forbids.
#[derive(Debug)]
pub(super) struct Violation<'a> {
    pub(super) what: &'static str,
    /// The rule and its clauses.
    pub(super) expected: &'static str,
    pub(super) evidence: Vec<&'a Record>,
}

type Checked<'a> = Result<(), Violation<'a>>;

fn violation<'a>(
    what: &'static str,
    expected: &'static str,
    evidence: impl IntoIterator<Item = &'a Record>,
) -> Checked<'a> {
    Err(Violation { what, expected, evidence: evidence.into_iter().collect() })
}

const TOKENS: &str = "each grant has a new token that is greater than all earlier ones (FI-6)";
const EXCLUSION: &str = "a hold excludes others until its release or the end of its lease (OP-2, OP-6, XR-1)";

/// Checks a history that is sorted by send time. `is_steady` means that one node served throughout.
pub(super) fn check(history: &[Record], is_steady: bool) -> Checked<'_> {
    let index = Index::new(history);
    check_finished(&index)?;
    index.holds.iter().try_for_each(check_hold)?;
    linearize(&index.holds)?;
    for key in index.keys() {
        let holds: Vec<&Hold<'_>> = index.holds_of(key).collect();
        check_limits(&holds)?;
        check_queue(&holds)?;
    }
    // A second grant often displaces the first hold, so the rules above get the chance to name that cause.
    index.holds.iter().try_for_each(check_duration)?;
    reads::check(history, &index)?;
    if is_steady { check_timeouts(history, &index) } else { Ok(()) }
}

/// Checks that no copy is granted after its request id was durably finished.
fn check_finished<'a>(index: &Index<'a>) -> Checked<'a> {
    let finishes = |record: &&&Record| match record.action {
        Action::Cancel => record.answer == Answer::Confirmed,
        Action::Acquire { attempt: SHARED_COPY, .. } => record.answer == Answer::TimedOut,
        _ => false,
    };
    for records in index.claims.values() {
        let Some(&finish) = records.iter().filter(finishes).min_by_key(|record| record.ended) else {
            continue;
        };
        if let Some(&grant) = records.iter().find(|it| it.ticket().is_some() && it.began > finish.ended) {
            let expected = "a definite failure is final (XA-3, XA-4)";
            return violation("an acquire was granted after it had failed", expected, [finish, grant]);
        }
    }
    Ok(())
}

/// Checks that the replies about one hold agree.
fn check_hold<'a>(hold: &Hold<'a>) -> Checked<'a> {
    if hold.token == 0 {
        return violation("a grant has the token 0", TOKENS, [hold.grant]);
    }
    let is_release = |it: &&&Record| matches!(it.action, Action::Release { .. });
    if let [&first, &second, ..] = hold.alive.iter().filter(is_release).collect::<Vec<_>>()[..] {
        return violation("a hold was released twice", "a release ends its hold (OP-5)", [first, second]);
    }
    let has_moved = |it: &&&Record| matches!(it.answer, Answer::Granted { slot, .. } if slot != hold.slot);
    if let Some(&copy) = hold.alive.iter().find(has_moved) {
        return violation("the slot of a hold changed", "a slot never changes (SH-4)", [hold.grant, copy]);
    }
    let Some(gone) = hold.gone else { return Ok(()) };
    if let Some(&alive) = hold.alive.iter().find(|alive| alive.began > gone.ended) {
        let expected = "a hold that has ended stays ended (OP-5, OP-6, XA-3, XR-1)";
        return violation("a hold was confirmed after it had ended", expected, [hold.grant, gone, alive]);
    }
    Ok(())
}

/// Checks that a hold lasted as long as the server had promised.
fn check_duration<'a>(hold: &Hold<'a>) -> Checked<'a> {
    if let Some(gone) = hold.gone
        && gone.ended < hold.certain_until
    {
        let expected = "a hold lasts until its release or the end of its lease (OP-6, XR-1, XR-2)";
        return violation("a hold ended early", expected, [hold.grant, hold.witness, gone]);
    }
    Ok(())
}

/// Checks that the grants can be placed in token order, with each slot of a key as an exclusive lock.
fn linearize<'a>(holds: &[Hold<'a>]) -> Checked<'a> {
    let Some(start) = holds.iter().map(|hold| hold.requested).min() else { return Ok(()) };
    let nanos = |at: Instant| at.saturating_duration_since(start).as_nanos() as u64;
    let operations = |(hold, client): (&Hold<'_>, u64)| {
        let key = format!("{} {}", hold.grant.claim.keys[0].escape_ascii(), hold.slot);
        let operation = |began, ended, outcome| Operation { client, key: key.clone(), began, ended, outcome };
        // The checker knows no renewals, so the hold gets an endless lease and a release that may take effect.
        let granted = Outcome::Granted { lease: u64::MAX, token: hold.token };
        let end = nanos(hold.certain_until);
        [
            operation(nanos(hold.requested), nanos(hold.grant.ended), granted),
            operation(end, end, Outcome::Unconfirmed { token: hold.token }),
        ]
    };
    let operations: Vec<Operation> = holds.iter().zip(0..).flat_map(operations).collect();
    let Err(found) = history::check(&operations) else { return Ok(()) };
    let involved = found.evidence.iter().map(|operation| &holds[operation.client as usize]);
    let expected = if found.fault == Fault::OverlappingHolds { EXCLUSION } else { TOKENS };
    violation(found.fault.as_str(), expected, involved.map(|hold| hold.grant))
}

/// Checks each grant of a key against the earlier holds that certainly outlasted it.
fn check_limits<'a>(holds: &[&Hold<'a>]) -> Checked<'a> {
    const LIMITS: &str =
        "a key's holds have distinct slots, and exceed none of their limits (SH-2, SH-4, XA-8)";
    for (count, &hold) in holds.iter().enumerate() {
        let earlier = holds[..count].iter().copied().filter(|other| other.certain_until > hold.grant.ended);
        let together: Vec<&Hold<'_>> = earlier.chain([hold]).collect();
        let limit = together.iter().map(|it| it.grant.claim.limit).min().unwrap_or(1);
        let evidence = together.iter().map(|it| it.grant);
        if together.len() > usize::from(limit) {
            return violation("a key was granted beyond its limit", LIMITS, evidence);
        }
        let sharing_the_slot = together.iter().filter(|other| other.slot == hold.slot).count();
        if hold.slot >= hold.grant.claim.limit || sharing_the_slot > 1 {
            return violation("a grant has a slot that is taken or not below its limit", LIMITS, evidence);
        }
    }
    Ok(())
}

/// Checks that no acquire of a key was granted before one that was already queued.
fn check_queue<'a>(holds: &[&Hold<'a>]) -> Checked<'a> {
    let mut latest: Option<&Hold<'_>> = None;
    for &hold in holds {
        if let Some(newcomer) = latest
            && hold.is_granted_to_its_copy
            && hold.grant.queued.is_some_and(|queued| queued < newcomer.requested)
        {
            let expected = "a new acquire never overtakes a queued one (OP-9, SH-2)";
            return violation("a later acquire overtook a waiter", expected, [hold.grant, newcomer.grant]);
        }
        if latest.is_none_or(|latest| latest.requested < hold.requested) {
            latest = Some(hold);
        }
    }
    Ok(())
}

/// Checks that other acquires explain each timeout. A hold that survived a definite failure or a confirmed
/// release explains nothing.
fn check_timeouts<'a>(history: &'a [Record], index: &Index<'a>) -> Checked<'a> {
    // The acquires that may have held each key or waited for it, and until when.
    let mut blockers: BTreeMap<&[u8], Vec<(&Record, Option<Instant>)>> = BTreeMap::new();
    let held = index.holds.iter().map(|hold| (hold.grant, hold.gone.map(|gone| gone.ended)));
    let failed = history.iter().filter(|record| match record.action {
        Action::Acquire { wait: 0, .. } if record.answer == Answer::TimedOut => false,
        Action::Acquire { .. } => record.ticket().is_none(),
        _ => false,
    });
    for (record, until) in held.chain(failed.map(|record| (record, Some(record.ended)))) {
        record.claim.keys.iter().for_each(|key| blockers.entry(key).or_default().push((record, until)));
    }
    for timeout in history.iter().filter(|record| record.answer == Answer::TimedOut) {
        let may_block = |&&(other, until): &&(&Record, Option<Instant>)| {
            // A mere waiter blocks only readers, unless it is a set and reserves the key.
            let is_harmless =
                other.answer == Answer::TimedOut && other.claim.keys.len() == 1 && timeout.claim.limit == 1;
            other.began <= timeout.ended
                && until.is_none_or(|until| until >= timeout.began)
                && other.claim.id != timeout.claim.id
                && !is_harmless
        };
        let may_be_full = |key: &Vec<u8>| {
            let others = blockers.get(&key[..]).into_iter().flatten().filter(may_block);
            let limits: Vec<u16> = others.map(|(other, _)| other.claim.limit).collect();
            limits.iter().chain([&timeout.claim.limit]).any(|&limit| limits.len() >= usize::from(limit))
        };
        if !timeout.claim.keys.iter().any(may_be_full) {
            let expected =
                "a free key is granted, and a failed or released acquire holds nothing (OP-1, OP-4, OP-5)";
            return violation("an acquire timed out on a free key", expected, [timeout]);
        }
    }
    Ok(())
}
