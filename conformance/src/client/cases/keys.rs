//! `CK`: keys are checked before anything is sent.

use super::super::harness::{AcquireArgs, Harness, secs};
use crate::case::{Case, Verdict, expect_eq};

pub(super) const CASES: &[Case<Harness>] = &[
    Case::new(
        "client/keys/empty",
        &["CK-1"],
        "An empty key is rejected locally with `invalid_key` (`empty`).",
        |harness| refused(harness, "", "empty"),
    ),
    Case::new(
        "client/keys/too-long",
        &["CK-1", "FI-4"],
        "A 129-byte key is rejected locally with `invalid_key` (`too_long`), and the error reports its \
         length.",
        |harness| refused(harness, &"\u{d55c}".repeat(43), "too_long"),
    ),
    Case::new(
        "client/keys/space",
        &["CK-1"],
        "A key containing a space is rejected locally with `invalid_key` (`space`).",
        |harness| refused(harness, "a key", "space"),
    ),
    Case::new(
        "client/keys/lf",
        &["CK-1"],
        "A key containing LF is rejected locally with `invalid_key` (`lf`).",
        |harness| refused(harness, "key\n", "lf"),
    ),
    Case::new(
        "client/keys/cr",
        &["CK-1", "FI-5"],
        "A key containing CR is rejected locally with `invalid_key` (`cr`), although servers accept it.",
        |harness| refused(harness, "key\r", "cr"),
    ),
    Case::new(
        "client/keys/legal-ones-are-sent-as-they-are",
        &["CK-1", "FI-4", "TR-4"],
        "Valid keys of up to 128 bytes are sent without trimming, case folding or normalization.",
        legal_ones_are_sent_as_they_are,
    ),
];

fn refused(harness: &mut Harness, key: &str, rule: &str) -> Verdict {
    harness.open_ready()?;
    let call = harness.acquire(&AcquireArgs::new(key).wait(secs(30)))?;
    let answer = harness.expect(&call, "invalid_key")?.answer;
    expect_eq("`rule`", &answer.rule.as_deref(), &Some(rule))?;
    if rule == "too_long" {
        expect_eq("`bytes`", &answer.bytes, &Some(key.len() as u64))?;
    }
    harness.sentinel()?;
    harness.expect_no_acquire(key)
}

fn legal_ones_are_sent_as_they_are(harness: &mut Harness) -> Verdict {
    harness.open_ready()?;
    for key in [
        &*"x".repeat(128),
        "\u{d55c}",
        "A\u{308}a",
        "\u{feff}a\u{a0}",
        "tab\tand nul\0".replace(' ', "").as_str(),
    ] {
        harness.acquire(&AcquireArgs::new(key).wait(secs(30)))?;
        harness.next_acquire_of(key)?;
    }
    harness.sentinel()
}
