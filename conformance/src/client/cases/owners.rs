//! `CO`: owner allocation, and matching replies by every byte of the owner, key and token.

use std::collections::BTreeSet;

use super::super::harness::{Ask, Harness, secs, to};
use super::super::protocol::Setting;
use super::super::servers::Greeting;
use super::super::timeline::{Asked, Event};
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
        calls.push(harness.acquire(&Ask::new(key).wait(secs(60)).lease(secs(120)))?);
    }
    let asked = keys.iter().map(|key| harness.asked_for(key)).collect::<Result<Vec<_>, _>>()?;
    owners_are_distinct(&asked)?;
    for (call, asked) in calls.iter().zip(&asked).rev() {
        let token = harness.grant(asked);
        harness.expect_ticket(call, token)?;
    }
    Ok(())
}

fn owners_are_distinct<'a>(asked: impl IntoIterator<Item = &'a Asked>) -> Verdict {
    let mut owners = BTreeSet::from([0]);
    match asked.into_iter().find(|asked| !owners.insert(asked.owner)) {
        Some(asked) => {
            Err(Stop::failed(format!("duplicate or zero owner {}", asked.owner), "distinct nonzero owners"))
        }
        None => Ok(()),
    }
}

fn owners_are_not_used_again(harness: &mut Harness) -> Verdict {
    harness.open_ready()?;
    for key in ["a", "b", "c", "d", "e", "f"] {
        let call = harness.acquire(&Ask::new(key).wait(secs(60)))?;
        harness.asked_for(key)?;
        harness.cancel(&call)?;
    }
    harness.acquire(&Ask::new("last").wait(secs(60)))?;
    harness.asked_for("last")?;
    let asked = harness.seen(|event| match event {
        Event::Asked(asked) => Some(asked.clone()),
        _ => None,
    });
    owners_are_distinct(asked.iter().map(|(_, asked)| asked))?;
    harness.sentinel()
}

fn exhausted(harness: &mut Harness) -> Verdict {
    let address = harness.add_node(Greeting::Challenge)?;
    let first_owner = Some((u64::MAX - 1).to_string());
    harness.open_as(Setting { first_owner, ..to(vec![address]) })?;
    let (ticket, token) = harness.hold("a")?;
    harness.hold("b")?;
    let owners = harness.seen(|event| match event {
        Event::Asked(asked) => Some(asked.owner),
        _ => None,
    });
    let owners: Vec<_> = owners.into_iter().map(|(_, owner)| owner).collect();
    if owners != [u64::MAX - 1, u64::MAX] {
        return Err(Stop::failed(format!("the owners {owners:?}"), "first_owner and its successor"));
    }
    for key in ["c", "d"] {
        let call = harness.acquire(&Ask::new(key).wait(secs(30)))?;
        let ending = harness.expect(&call, "owners_exhausted")?;
        harness.by("owners_exhausted", ending.at, call.at)?;
    }
    // Use the release as a sentinel, to show that no acquire was sent before it.
    let release = harness.release(&ticket)?;
    let given_back = harness.given_back(token, "a")?;
    harness.confirm(&given_back);
    harness.expect(&release, "released")?;
    harness.never_asked("c")?;
    harness.never_asked("d")
}

/// Returns a key of the maximum length.
fn long_key() -> String {
    "x".repeat(128)
}

/// Returns near misses of the long key: with its first, middle or last byte changed, and one byte shorter.
fn like_the_long_key() -> Vec<String> {
    let with_another = |at| {
        let mut key = long_key();
        key.replace_range(at..=at, "y");
        key
    };
    vec![with_another(0), with_another(63), with_another(127), "x".repeat(127)]
}

/// Sends a grant that almost matches an acquire. Checks that the client releases the token and closes the
/// connection.
fn grant_fits_nothing(harness: &mut Harness, change: impl FnOnce(Asked) -> Asked) -> Verdict {
    let key = long_key();
    let call = harness.acquire(&Ask::new(&key).wait(secs(60)).lease(secs(120)))?;
    let asked = harness.asked_for(&key)?;
    let granted = change(asked.clone());
    let token = harness.grant(&granted);
    harness.given_back(token, &String::from_utf8_lossy(&granted.key))?;
    harness.ended(asked.peer)?;
    harness.expect(&call, "indeterminate").map(drop)
}

fn each_byte_of_the_owner(harness: &mut Harness) -> Verdict {
    // Each round closes a connection. With one node per round, no round waits for a reconnect.
    harness.open_cluster(8)?;
    for byte in 0..8 {
        grant_fits_nothing(harness, |asked| Asked { owner: asked.owner ^ 0x80 << (8 * byte), ..asked })?;
    }
    harness.sentinel()
}

fn each_byte_of_the_key(harness: &mut Harness) -> Verdict {
    let others = like_the_long_key();
    harness.open_cluster(others.len())?;
    for key in others {
        grant_fits_nothing(harness, |asked| Asked { key: key.into_bytes(), ..asked })?;
    }
    harness.sentinel()
}

fn each_byte_of_the_release(harness: &mut Harness) -> Verdict {
    let key = long_key();
    harness.open_cluster(4)?;
    for at in 0..8 {
        confirms_nothing(harness, |token| Reply::Released {
            token: token ^ 0x80 << (8 * at),
            key: key.clone().into(),
        })?;
    }
    for other in like_the_long_key() {
        confirms_nothing(harness, |token| Reply::Released { token, key: other.into_bytes() })?;
    }
    Ok(())
}

/// Answers a release with an `R` that almost matches, then with `N`, and expects `not_held`. The client may
/// close the connection after the `R` and resend the release.
fn confirms_nothing(harness: &mut Harness, wrong: impl FnOnce(u64) -> Reply) -> Verdict {
    let key = long_key();
    let (ticket, token) = harness.hold(&key)?;
    let release = harness.release(&ticket)?;
    let mut given_back = harness.given_back(token, &key)?;
    harness.servers.reply(given_back.peer, &wrong(token));
    loop {
        harness.servers.reply(given_back.peer, &Reply::NotHeld { token, key: key.clone().into_bytes() });
        match harness.ending_or_again(&release, token)? {
            Ok(ending) if ending.answer.result == "not_held" => return Ok(()),
            Ok(ending) => return Err(Stop::failed(ending.answer.result, "not_held")),
            Err(again) => given_back = again,
        }
    }
}
