//! `CO`: owner allocation, and matching replies by every byte of the owner, key and token.

use std::collections::BTreeSet;

use super::super::harness::{AcquireArgs, Harness, options_for, secs};
use super::super::protocol::ClientOptions;
use super::super::servers::Greeting;
use super::super::timeline::{AcquireFrame, Event};
use crate::case::{Case, Stop, Verdict};
use crate::wire::Reply;

pub(super) const CASES: &[Case<Harness>] = &[
    Case::new(
        "client/owners/distinct",
        &["CO-1", "FI-3", "TR-6"],
        "In-flight owners are nonzero and unique across connections, and each reply is matched to its \
         request.",
        distinct_owners,
    ),
    Case::new(
        "client/owners/not-used-again",
        &["CO-1", "CA-11"],
        "The owner of a cancelled acquire is not reused while a reply may still arrive.",
        owners_are_not_used_again,
    ),
    Case::new(
        "client/owners/exhausted",
        &["CO-1"],
        "After the maximum owner is used, acquires are rejected locally with `owners_exhausted`.",
        exhausted,
    ),
    Case::new(
        "client/owners/each-byte-counts",
        &["CA-13", "FI-3", "TR-4"],
        "A grant does not match a request if any byte of the owner differs.",
        each_byte_of_the_owner,
    ),
    Case::new(
        "client/keys/each-byte-counts",
        &["CA-13", "FI-4", "TR-4"],
        "A grant does not match a request if the key differs in length or in any byte.",
        each_byte_of_the_key,
    ),
    Case::new(
        "client/release/each-byte-counts",
        &["CR-2", "FI-6", "FI-4", "TR-4"],
        "An `R` does not confirm a release if any byte of the token or key differs.",
        each_byte_of_the_release,
    ),
];

fn distinct_owners(harness: &mut Harness) -> Verdict {
    harness.open_ready()?;
    let keys: Vec<_> = (0..16).map(|number| format!("k{number}")).collect();
    let mut calls = Vec::new();
    for key in &keys {
        calls.push(harness.acquire(&AcquireArgs::new(key).wait(secs(60)).lease(secs(120)))?);
    }
    let request = keys.iter().map(|key| harness.next_acquire_of(key)).collect::<Result<Vec<_>, _>>()?;
    owners_are_distinct(&request)?;
    for (call, request) in calls.iter().zip(&request).rev() {
        let token = harness.grant(request);
        harness.expect_ticket(call, token)?;
    }
    Ok(())
}

fn owners_are_distinct<'a>(request: impl IntoIterator<Item = &'a AcquireFrame>) -> Verdict {
    let mut owners = BTreeSet::from([0]);
    match request.into_iter().find(|request| !owners.insert(request.owner)) {
        Some(request) => {
            Err(Stop::failed(format!("duplicate or zero owner {}", request.owner), "distinct nonzero owners"))
        }
        None => Ok(()),
    }
}

fn owners_are_not_used_again(harness: &mut Harness) -> Verdict {
    harness.open_ready()?;
    for key in ["a", "b", "c", "d", "e", "f"] {
        let call = harness.acquire(&AcquireArgs::new(key).wait(secs(60)))?;
        harness.next_acquire_of(key)?;
        harness.cancel(&call)?;
    }
    harness.acquire(&AcquireArgs::new("last").wait(secs(60)))?;
    harness.next_acquire_of("last")?;
    let request = harness.seen(|event| match event {
        Event::Acquire(request) => Some(request.clone()),
        _ => None,
    });
    owners_are_distinct(request.iter().map(|(_, request)| request))?;
    harness.sentinel()
}

fn exhausted(harness: &mut Harness) -> Verdict {
    let address = harness.add_node(Greeting::Challenge)?;
    let first_owner = Some((u64::MAX - 1).to_string());
    harness.open_as(ClientOptions { first_owner, ..options_for(vec![address]) })?;
    let (ticket, token) = harness.hold("a")?;
    harness.hold("b")?;
    let owners = harness.seen(|event| match event {
        Event::Acquire(request) => Some(request.owner),
        _ => None,
    });
    let owners: Vec<_> = owners.into_iter().map(|(_, owner)| owner).collect();
    if owners != [u64::MAX - 1, u64::MAX] {
        return Err(Stop::failed(format!("the owners {owners:?}"), "first_owner and its successor"));
    }
    for key in ["c", "d"] {
        let call = harness.acquire(&AcquireArgs::new(key).wait(secs(30)))?;
        let outcome = harness.expect(&call, "owners_exhausted")?;
        harness.not_after("owners_exhausted", outcome.at, call.at)?;
    }
    // Use the release as a sentinel, to show that no acquire was sent before it.
    let release = harness.release(&ticket)?;
    let release_frame = harness.next_release(token, "a")?;
    harness.reply_released(&release_frame);
    harness.expect(&release, "released")?;
    harness.expect_no_acquire("c")?;
    harness.expect_no_acquire("d")
}

/// Returns a key of the maximum length.
fn long_key() -> String {
    "x".repeat(128)
}

/// Returns near misses of the long key: with its first, middle or last byte changed, and one byte shorter.
fn near_miss_keys() -> Vec<String> {
    let with_another = |at| {
        let mut key = long_key();
        key.replace_range(at..=at, "y");
        key
    };
    vec![with_another(0), with_another(63), with_another(127), "x".repeat(127)]
}

/// Sends a grant that almost matches an acquire. Checks that the client releases the token and closes the
/// connection.
fn expect_unmatched_grant(
    harness: &mut Harness,
    change: impl FnOnce(AcquireFrame) -> AcquireFrame,
) -> Verdict {
    let key = long_key();
    let call = harness.acquire(&AcquireArgs::new(&key).wait(secs(60)).lease(secs(120)))?;
    let request = harness.next_acquire_of(&key)?;
    let granted = change(request.clone());
    let token = harness.grant(&granted);
    harness.next_release(token, &String::from_utf8_lossy(&granted.key))?;
    harness.wait_for_eof(request.peer)?;
    harness.expect(&call, "indeterminate").map(drop)
}

fn each_byte_of_the_owner(harness: &mut Harness) -> Verdict {
    // Each round closes a connection. With one node per round, no round waits for a reconnect.
    harness.open_cluster(8)?;
    for byte in 0..8 {
        expect_unmatched_grant(harness, |request| AcquireFrame {
            owner: request.owner ^ 0x80 << (8 * byte),
            ..request
        })?;
    }
    harness.sentinel()
}

fn each_byte_of_the_key(harness: &mut Harness) -> Verdict {
    let others = near_miss_keys();
    harness.open_cluster(others.len())?;
    for key in others {
        expect_unmatched_grant(harness, |request| AcquireFrame { key: key.into_bytes(), ..request })?;
    }
    harness.sentinel()
}

fn each_byte_of_the_release(harness: &mut Harness) -> Verdict {
    let key = long_key();
    harness.open_cluster(4)?;
    for at in 0..8 {
        expect_unmatched_release_reply(harness, |token| Reply::Released {
            token: token ^ 0x80 << (8 * at),
            key: key.clone().into(),
        })?;
    }
    for other in near_miss_keys() {
        expect_unmatched_release_reply(harness, |token| Reply::Released { token, key: other.into_bytes() })?;
    }
    Ok(())
}

/// Answers a release with an `R` that almost matches, then with `N`. The client may close the connection after
/// the `R`, and may then resend the release.
fn expect_unmatched_release_reply(harness: &mut Harness, wrong: impl FnOnce(u64) -> Reply) -> Verdict {
    let key = long_key();
    let (ticket, token) = harness.hold(&key)?;
    let release = harness.release(&ticket)?;
    let mut release_frame = harness.next_release(token, &key)?;
    harness.servers.reply(release_frame.peer, &wrong(token));
    loop {
        harness.servers.reply(release_frame.peer, &Reply::NotHeld { token, key: key.clone().into_bytes() });
        match harness.result_or_resend(&release, token)? {
            Ok(outcome) if matches!(&*outcome.answer.result, "not_held" | "unconfirmed") => return Ok(()),
            Ok(outcome) => return Err(Stop::failed(outcome.answer.result, "not_held or unconfirmed")),
            Err(again) => release_frame = again,
        }
    }
}
