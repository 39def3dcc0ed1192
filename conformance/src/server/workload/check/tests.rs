//! Pairs of nearly identical histories, of which one is valid and the other is not.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::check;
use crate::server::workload::record::{Action, Answer, Claim, Record, SHARED_COPY};
use crate::wire::extended::{Holder, KeyState};

/// Parses comma-separated `CLAIM BEGAN..ENDED REQUEST = ANSWER` records. Times are in milliseconds.
///
/// Claims 1 to 3 are exclusive, 4 to 6 have limit 2, and 7 is a set. All have the same key and a 10 s lease.
fn history(text: &str) -> Vec<Record> {
    let start = Instant::now();
    let time = |text: &str| start + Duration::from_millis(text.parse().unwrap());
    let record = |line: &str| {
        let (request, reply) = line.split_once('=').unwrap();
        let request: Vec<&str> = request.split_whitespace().collect();
        let times: Vec<&str> = request[1].split("..").collect();
        Record {
            client: 1,
            claim: claim(request[0].parse().unwrap()),
            action: action(&request[2..]),
            began: time(times[0]),
            queued: (times.len() == 3).then(|| time(times[1])),
            ended: time(times[times.len() - 1]),
            answer: answer(&reply.split_whitespace().collect::<Vec<_>>()),
        }
    };
    let mut records: Vec<Record> = text.split(',').map(record).collect();
    records.sort_by_key(|record| record.began);
    records
}

fn claim(id: u64) -> Arc<Claim> {
    let keys = if id == 7 { vec![b"j".to_vec(), b"k".to_vec()] } else { vec![b"k".to_vec()] };
    let limit = if (4..=6).contains(&id) { 2 } else { 1 };
    Arc::new(Claim { id, request_id: [1; 16], keys, limit, lease: 10, label: id.to_string().into_bytes() })
}

fn numbers(words: &[&str]) -> Vec<u64> {
    words[1..].iter().map(|word| word.parse().unwrap()).collect()
}

fn action(words: &[&str]) -> Action {
    match (words[0], &numbers(words)[..]) {
        ("acquire", []) => Action::Acquire { wait: 0, attempt: 0 },
        ("shared-copy", []) => Action::Acquire { wait: 0, attempt: SHARED_COPY },
        ("release", &[token]) => Action::Release { token },
        ("renew", &[token]) => Action::Renew { token, lease: 10 },
        ("advance", &[token, number]) => Action::Advance { token, number },
        ("cancel", []) => Action::Cancel,
        ("query", []) => Action::Query,
        other => panic!("unknown request {other:?}"),
    }
}

fn answer(words: &[&str]) -> Answer {
    let label = |claim: u64| claim.to_string().into_bytes();
    match (words[0], &numbers(words)[..]) {
        ("token", &[token]) => Answer::Granted { token, slot: 0, queued_ms: 0 },
        ("token", &[token, slot]) => Answer::Granted { token, slot: slot as u16, queued_ms: 0 },
        ("timeout", []) => Answer::TimedOut,
        ("finished", []) => Answer::Finished,
        ("ok", []) => Answer::Confirmed,
        ("not-held", []) => Answer::NotHeld,
        ("moved", []) => Answer::NotServed(String::new()),
        ("unknown", []) => Answer::Unknown(""),
        ("number", &[number, token, claim]) => {
            Answer::Checkpoint { number, token, time: number, label: label(claim) }
        }
        ("free", []) => Answer::Holders(KeyState::default()),
        ("holder", &[token, claim, version]) => {
            let holders = vec![Holder { token, limit: 1, label: label(claim), ..Holder::default() }];
            Answer::Holders(KeyState {
                version: [version as u8; 16],
                holds: 1,
                holders,
                ..KeyState::default()
            })
        }
        other => panic!("unknown answer {other:?}"),
    }
}

/// Each history has a `[valid|invalid]` choice, and the violation that the second alternative causes.
const PAIRS: &[(&str, &str)] = &[
    ("1 0..5 acquire = token [1|0]", "token 0"),
    ("4 0..5 acquire = token 1, 5 0..5 acquire = token [2|1] 1", "same token"),
    ("4 0..5 acquire = token 2, 5 [5|6]..9 acquire = token 1 1", "smaller token"),
    ("1 0..5 acquire = token 1, 2 9..[9990|9980] acquire = token 2", "while it was held"),
    (
        "1 0..5 acquire = token 1, 1 9..9 release 1 = [unknown|moved], 2 9..20 acquire = token 2",
        "while it was held",
    ),
    (
        "1 0..5 acquire = token 1, 1 5000..5005 renew 1 = [unknown|ok], 2 9..12000 acquire = token 2",
        "while it was held",
    ),
    ("1 0..5 acquire = token 1, 1 9..9 cancel = ok, 7 6..[9|8] acquire = token 2", "beyond its limit"),
    (
        "4 0..5 acquire = token 1, 5 0..5 acquire = token 2 1, 4 9..9 release 1 = ok, 1 6..[9990|9] acquire = token 3",
        "beyond its limit",
    ),
    ("4 0..5 acquire = token 1 [1|2]", "not below its limit"),
    ("4 0..5 acquire = token 1 1, 4 6..9 acquire = token 1 [1|0]", "slot of a hold changed"),
    ("1 0..5 acquire = token 1, 1 6..9 release 1 = ok, 1 6..9 release 1 = [not-held|ok]", "released twice"),
    ("1 0..5 acquire = token 1, 1 6..9 cancel = ok, 1 [9|10]..20 renew 1 = ok", "after it had ended"),
    ("1 0..5 acquire = token 1, 1 6..[9990|9980] renew 1 = not-held", "ended early"),
    ("1 0..5 acquire = token 1, 2 [4|6]..9 query = free", "ended early"),
    ("1 0..5 cancel = ok, 1 6..9 acquire = [finished|token 1]", "after it had failed"),
    (
        "2 0..1 acquire = token 1, 1 0..5 shared-copy = timeout, 1 6..9999 acquire = [finished|token 2]",
        "had failed",
    ),
    (
        "1 0..5..30 acquire = token 2, 2 [5|6]..9 acquire = token 1, 2 10..20 release 1 = ok",
        "overtook a waiter",
    ),
    ("1 0..5 acquire = token 1, 1 6..9 release 1 = ok, 2 [9|10]..20 acquire = timeout", "on a free key"),
    ("1 0..5 acquire = token 1, 2 6..9 query = holder 1 [1|2] 1", "describes a hold wrongly"),
    ("1 0..5 acquire = [unknown|moved], 2 6..9 query = holder 1 1 1", "no acquire explains"),
    ("1 0..1 acquire = unknown, 1 2..5 cancel = ok, 2 [5|6]..9 query = holder 1 1 1", "no acquire explains"),
    ("1 0..5 acquire = token 1, 2 6..7 query = holder 1 1 1, 2 8..9 query = holder 1 1 [1|2]", "versions"),
    (
        "1 0..5 advance 1 7 = number 7 1 1, 1 0..5 advance 1 8 = number 8 1 1, 2 [5|6]..9 advance 2 0 = number 7 1 1",
        "fell",
    ),
    ("1 0..5 advance 1 7 = number 7 1 1, 2 6..9 advance 2 [6|8] = number 7 1 1", "did not raise"),
    ("1 0..5 advance 1 7 = [unknown|not-held], 2 6..9 advance 2 0 = number 7 1 1", "no advance stored"),
];

#[test]
fn valid_and_invalid_histories_are_distinguished() {
    for (text, expected) in PAIRS {
        let [before, valid, invalid, after] = text.split(['[', '|', ']']).collect::<Vec<_>>()[..] else {
            panic!("no choice in {text}");
        };
        let found = |choice| check(&history(&[before, choice, after].concat()), true).err().map(|it| it.what);
        assert_eq!(found(valid), None, "{text}");
        assert!(found(invalid).is_some_and(|what| what.contains(expected)), "{text}: {:?}", found(invalid));
    }
}

#[test]
fn grant_that_displaces_a_hold_is_reported_with_both_grants() {
    for (rival, expected) in [("2", "while it was held"), ("7", "beyond its limit")] {
        let text = format!(
            "1 0..5 acquire = token 1, {rival} 6..9 acquire = token 2, 1 10..20 release 1 = not-held"
        );
        let history = history(&text);
        let violation = check(&history, true).unwrap_err();
        assert!(violation.what.contains(expected), "{}", violation.what);
        let tokens: Vec<_> =
            violation.evidence.iter().filter_map(|record| Some(record.ticket()?.token)).collect();
        assert!(tokens.contains(&1) && tokens.contains(&2), "{tokens:?}");
    }
}

/// A deposed leader may time out an acquire on what it last knew.
#[test]
fn timeouts_are_not_checked_under_faults() {
    let history = history("1 0..5 acquire = timeout");
    assert!(check(&history, true).is_err());
    assert!(check(&history, false).is_ok());
}
