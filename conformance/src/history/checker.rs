//! The history checker.

use std::collections::HashMap;
use std::fmt;

use super::{Operation, Outcome};

const SECOND: u64 = 1_000_000_000;

/// The summary of a valid history.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Summary {
    pub operations: usize,
    pub grants: usize,
}

/// Behaviour that a correct lock service cannot produce.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Violation {
    pub fault: Fault,
    /// The operations that demonstrate the violation, earliest first.
    pub evidence: Vec<Operation>,
}

/// The kind of a violation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    /// Two grants have the same token.
    DuplicateToken,
    /// A grant has a smaller token than one that completed before it was requested.
    TokenNotIncreasing,
    /// A key was granted while an earlier hold was neither released nor expired.
    OverlappingHolds,
    /// A hold ended before its lease expired, without a release.
    EndedEarly,
    /// Two non-overlapping releases both ended the same hold.
    ReleasedTwice,
    /// A release ended a hold that had not been granted.
    NeverGranted,
    /// An acquire timed out although the key cannot have been held during it.
    TimedOutOnFreeKey,
}

/// A grant and its earliest possible linearization point.
#[derive(Clone, Copy)]
struct LinearizedGrant<'a> {
    grant: &'a Operation,
    at: u64,
}

/// A hold's grant, and bounds on when it ended. `latest_end` is `u64::MAX` if unknown.
struct Hold<'a> {
    grant: LinearizedGrant<'a>,
    earliest_end: u64,
    latest_end: u64,
}

/// Checks that a correct lock service could have produced `history`, in O(n log n) time.
///
/// # Errors
/// Returns the first violation found.
pub fn check(history: &[Operation]) -> Result<Summary, Violation> {
    let mut releases: HashMap<(&str, u64), Vec<&Operation>> = HashMap::new();
    let mut grants = Vec::new();
    // The earliest indeterminate acquire of each key. From then on, the key may have an unobserved hold.
    let mut unknown: HashMap<&str, &Operation> = HashMap::new();
    for operation in history {
        match operation.outcome {
            Outcome::Granted { lease, token } => grants.push((token, lease, operation)),
            Outcome::Released { token } | Outcome::NotHeld { token } | Outcome::Unconfirmed { token } => {
                releases.entry((&operation.key, token)).or_default().push(operation);
            }
            Outcome::Indeterminate => {
                let first = unknown.entry(&operation.key).or_insert(operation);
                if operation.began < first.began {
                    *first = operation;
                }
            }
            Outcome::TimedOut | Outcome::Refused => {}
        }
    }
    grants.sort_unstable_by_key(|&(token, ..)| token);

    let mut holds: HashMap<&str, Vec<Hold<'_>>> = HashMap::new();
    let mut last: Option<(u64, LinearizedGrant<'_>)> = None;
    for &(token, lease, grant) in &grants {
        if let Some((_, last)) = last.filter(|&(last, _)| last == token) {
            return violation(Fault::DuplicateToken, [last.grant, grant]);
        }
        let of_key = holds.entry(&grant.key).or_default();
        let after = last.map_or(0, |(_, last)| last.at);
        let free = of_key.last().map_or(0, |hold| hold.earliest_end);
        if let Some(hold) = of_key.last().filter(|_| free > grant.ended) {
            // The hold with the smaller token was requested later.
            if hold.grant.grant.began > grant.ended {
                return violation(Fault::TokenNotIncreasing, [grant, hold.grant.grant]);
            }
            return violation(Fault::OverlappingHolds, [hold.grant.grant, grant]);
        }
        if let Some((_, last)) = last.filter(|_| after > grant.ended) {
            return violation(Fault::TokenNotIncreasing, [grant, last.grant]);
        }
        let placed = LinearizedGrant { grant, at: grant.began.max(after).max(free) };
        let hold = hold(placed, lease, &releases.remove(&(&grant.key, token)).unwrap_or_default())?;
        if let Some(before) = of_key.last_mut() {
            before.latest_end = before.latest_end.min(grant.ended);
        }
        of_key.push(hold);
        last = Some((token, placed));
    }

    // The remaining releases have tokens of no observed grant.
    for release in releases.into_values().flatten() {
        let may_be_held = unknown.get(&*release.key).is_some_and(|unknown| unknown.began <= release.ended);
        if matches!(release.outcome, Outcome::Released { .. }) && !may_be_held {
            return violation(Fault::NeverGranted, [release]);
        }
    }
    for late in history.iter().filter(|operation| operation.outcome == Outcome::TimedOut) {
        let may_be_held = unknown.get(&*late.key).is_some_and(|unknown| unknown.began <= late.ended);
        let of_key = holds.get(&*late.key).map_or_default(Vec::as_slice);
        // A key's holds do not overlap, so only the last one that began by then matters.
        let begun = of_key.partition_point(|hold| hold.grant.at <= late.ended);
        let is_held = begun > 0 && of_key[begun - 1].latest_end >= late.began;
        if !may_be_held && !is_held {
            return violation(Fault::TimedOutOnFreeKey, [late]);
        }
    }
    Ok(Summary { operations: history.len(), grants: grants.len() })
}

/// Bounds the end of a hold using all releases of its token.
fn hold<'a>(grant: LinearizedGrant<'a>, lease: u64, releases: &[&Operation]) -> Result<Hold<'a>, Violation> {
    let is_confirmed = |release: &&&Operation| matches!(release.outcome, Outcome::Released { .. });
    let at = |release: &Operation| release.began.max(grant.at);
    let (earliest_end, latest_end) =
        match releases.iter().filter(is_confirmed).min_by_key(|first| first.ended) {
            Some(first) => {
                if let Some(second) =
                    releases.iter().filter(is_confirmed).find(|second| second.began > first.ended)
                {
                    return violation(Fault::ReleasedTwice, [*first, *second]);
                }
                if first.ended < grant.at {
                    return violation(Fault::NeverGranted, [*first, grant.grant]);
                }
                (at(first), first.ended)
            }
            None => {
                // Allow for 0.1% of clock drift between hosts (`CD-3`).
                let expiry = grant.at.saturating_add(lease.saturating_mul(SECOND - SECOND / 1000));
                let unconfirmed =
                    releases.iter().filter(|release| matches!(release.outcome, Outcome::Unconfirmed { .. }));
                (unconfirmed.map(|release| at(release)).fold(expiry, u64::min), u64::MAX)
            }
        };
    let not_held = releases.iter().filter(|release| matches!(release.outcome, Outcome::NotHeld { .. }));
    match not_held.min_by_key(|first| first.ended) {
        Some(first) if first.ended < earliest_end => violation(Fault::EndedEarly, [grant.grant, *first]),
        Some(first) => Ok(Hold { grant, earliest_end, latest_end: latest_end.min(first.ended) }),
        None => Ok(Hold { grant, earliest_end, latest_end }),
    }
}

fn violation<T, const N: usize>(fault: Fault, evidence: [&Operation; N]) -> Result<T, Violation> {
    Err(Violation { fault, evidence: evidence.into_iter().cloned().collect() })
}

impl Fault {
    /// Describes the fault.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::DuplicateToken => "two grants have the same token",
            Self::TokenNotIncreasing => "a grant has a smaller token than an earlier grant",
            Self::OverlappingHolds => "a key was granted while it was held",
            Self::EndedEarly => "a hold ended before its lease expired, without a release",
            Self::ReleasedTwice => "a hold was released twice",
            Self::NeverGranted => "a hold was released before it was granted",
            Self::TimedOutOnFreeKey => "an acquire timed out on a free key",
        }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.fault.as_str())?;
        for operation in &self.evidence {
            let Operation { client, key, began, ended, outcome } = operation;
            let [began, ended] = [began, ended].map(|&at| at as f64 / SECOND as f64);
            write!(f, "\n  {began:.6} s to {ended:.6} s, client {client}, key {key:?}: {outcome:?}")?;
        }
        Ok(())
    }
}
