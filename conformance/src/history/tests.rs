//! Pairs of nearly identical histories, of which one is valid and the other is not.

use super::{Fault, Operation, Outcome, check};

const MILLI: u64 = 1_000_000;

/// Parses comma-separated `KEY BEGAN..ENDED OUTCOME` operations. Times are in milliseconds, and leases are 10
/// s.
fn history(text: &str) -> Vec<Operation> {
    let operation = |(client, line): (usize, &str)| {
        let mut words = line.split_whitespace();
        let key = words.next().unwrap().to_owned();
        let (began, ended) = words.next().unwrap().split_once("..").unwrap();
        let time = |text: &str| text.parse::<u64>().unwrap() * MILLI;
        let name = words.next().unwrap();
        let token = words.next().map_or(0, |token| token.parse().unwrap());
        let outcome = match name {
            "granted" => Outcome::Granted { lease: 10, token },
            "timed-out" => Outcome::TimedOut,
            "indeterminate" => Outcome::Indeterminate,
            "released" => Outcome::Released { token },
            "not-held" => Outcome::NotHeld { token },
            "unconfirmed" => Outcome::Unconfirmed { token },
            other => panic!("unknown outcome {other:?}"),
        };
        Operation { client: client as u64, key, began: time(began), ended: time(ended), outcome }
    };
    text.split(',').enumerate().map(operation).collect()
}

#[test]
fn valid_and_invalid_histories_are_distinguished() {
    let cases = [
        // A key becomes free at its release, or at the end of its lease minus 0.1%.
        (
            "k 0..9 granted 1, k 10..20 released 1, k 0..10 granted 2",
            "k 0..9 granted 1, k 10..20 released 1, k 0..9 granted 2",
            Fault::OverlappingHolds,
        ),
        (
            "k 5..9 granted 1, k 20..9995 granted 2",
            "k 5..9 granted 1, k 20..9994 granted 2",
            Fault::OverlappingHolds,
        ),
        (
            "k 0..9 granted 1, k 30..40 unconfirmed 1, k 20..30 granted 2",
            "k 0..9 granted 1, k 30..40 unconfirmed 1, k 20..29 granted 2",
            Fault::OverlappingHolds,
        ),
        // A successful release proves that the hold had not expired.
        (
            "k 0..9 granted 1, k 20000..20005 released 1, k 10..20000 granted 2",
            "k 0..9 granted 1, k 20000..20005 released 1, k 10..19999 granted 2",
            Fault::OverlappingHolds,
        ),
        // The third grant must follow the earliest possible grant and release of the second.
        (
            "k 0..9 granted 1, k 10..20 released 1, k 5..30 granted 2, k 0..30 released 2, k 0..10 granted 3",
            "k 0..9 granted 1, k 10..20 released 1, k 5..30 granted 2, k 0..30 released 2, k 0..9 granted 3",
            Fault::OverlappingHolds,
        ),
        // Tokens increase across all keys for acquires that do not overlap.
        (
            "a 10..20 granted 1, b 0..10 granted 2",
            "a 11..20 granted 1, b 0..10 granted 2",
            Fault::TokenNotIncreasing,
        ),
        (
            "k 0..9 granted 5, k 10..20 released 5, k 30..40 granted 6",
            "k 0..9 granted 5, k 10..20 released 5, k 30..40 granted 2",
            Fault::TokenNotIncreasing,
        ),
        ("a 0..9 granted 1, b 0..9 granted 2", "a 0..9 granted 1, b 0..9 granted 1", Fault::DuplicateToken),
        // An unconfirmed release may explain an early end.
        (
            "k 0..9 granted 1, k 10..30 unconfirmed 1, k 20..25 not-held 1",
            "k 0..9 granted 1, k 26..30 unconfirmed 1, k 20..25 not-held 1",
            Fault::EndedEarly,
        ),
        (
            "k 0..9 granted 1, k 10..9990 not-held 1",
            "k 0..9 granted 1, k 10..9989 not-held 1",
            Fault::EndedEarly,
        ),
        (
            "k 0..9 granted 1, k 10..20 released 1, k 20..30 released 1",
            "k 0..9 granted 1, k 10..20 released 1, k 21..30 released 1",
            Fault::ReleasedTwice,
        ),
        // An indeterminate acquire may explain the release of an unknown token.
        (
            "k 0..9 indeterminate, k 20..30 released 7",
            "j 0..9 indeterminate, k 20..30 released 7",
            Fault::NeverGranted,
        ),
        (
            "k 10..20 granted 1, k 0..10 released 1",
            "k 10..20 granted 1, k 0..9 released 1",
            Fault::NeverGranted,
        ),
        // A release ends only a hold of its own key.
        (
            "k 0..9 granted 1, k 10..20 unconfirmed 1, k 30..40 granted 2, j 0..9 not-held 1",
            "k 0..9 granted 1, j 10..20 unconfirmed 1, k 30..40 granted 2",
            Fault::OverlappingHolds,
        ),
        (
            "k 0..9 granted 1, k 10..20 released 1",
            "k 0..9 granted 1, j 10..20 released 1",
            Fault::NeverGranted,
        ),
        // An acquire cannot time out on a free key.
        (
            "k 0..9 granted 1, k 10..20000 not-held 1, k 20000..20005 timed-out",
            "k 0..9 granted 1, k 10..20000 not-held 1, k 20001..20005 timed-out",
            Fault::TimedOutOnFreeKey,
        ),
        (
            "k 0..9 granted 1, k 10..20 released 1, k 20..25 timed-out",
            "k 0..9 granted 1, k 10..20 released 1, k 21..25 timed-out",
            Fault::TimedOutOnFreeKey,
        ),
        (
            "k 5..9 granted 1, k 0..5 timed-out",
            "k 5..9 granted 1, k 0..4 timed-out",
            Fault::TimedOutOnFreeKey,
        ),
        (
            "k 5..9 indeterminate, k 90..95 timed-out",
            "k 96..99 indeterminate, k 90..95 timed-out",
            Fault::TimedOutOnFreeKey,
        ),
    ];
    for (right, wrong, fault) in cases {
        // The result must not depend on the order of the operations.
        let checked = |text| {
            let mut history = history(text);
            let forwards = check(&history);
            history.reverse();
            assert_eq!(
                check(&history).map_err(|found| found.fault),
                forwards.clone().map_err(|found| found.fault)
            );
            forwards
        };
        assert!(checked(right).is_ok(), "{right}\n{}", checked(right).unwrap_err());
        assert_eq!(checked(wrong).map_err(|found| found.fault), Err(fault), "{wrong}");
    }
}

#[test]
fn the_longest_lease_never_expires() {
    let mut history = history("k 1..9 granted 1, k 90000..90009 granted 2");
    history[0].outcome = Outcome::Granted { lease: u64::MAX, token: 1 };
    assert_eq!(check(&history).unwrap_err().fault, Fault::OverlappingHolds);
}
