//! `CR`: releases.

use std::time::{Duration, Instant};

use super::super::harness::{Ask, Call, Harness, secs};
use super::super::servers::Greeting;
use super::super::timeline::{Event, GivenBack};
use crate::case::{Case, Stop, Verdict};
use crate::wire::Reply;

pub(super) const CASES: &[Case<Harness>] = &[
    Case::new(
        "client/release/released",
        &["CR-2", "OP-5"],
        "An `R` reply is reported as `released`.",
        |harness| {
            let (release, given_back) = released(harness)?;
            harness.confirm(&given_back);
            harness.expect(&release, "released").map(drop)
        },
    ),
    Case::new(
        "client/release/not-held",
        &["CR-2", "OP-5"],
        "An `N` reply is reported as `not_held`.",
        |harness| {
            let (release, GivenBack { peer, token, key, .. }) = released(harness)?;
            harness.servers.reply(peer, &Reply::NotHeld { token, key });
            harness.expect(&release, "not_held").map(drop)
        },
    ),
    Case::new(
        "client/release/whole-token",
        &["FI-6", "TR-4"],
        "A token near the u64 maximum is returned and released without loss of precision.",
        whole_token,
    ),
    Case::new(
        "client/release/sent-again",
        &["CR-2", "CR-1"],
        "If its connection is lost before the reply, a release is resent on another connection.",
        sent_again,
    ),
    Case::new(
        "client/release/where-it-was-granted",
        &["CR-2"],
        "A release uses the connection that delivered the grant, if that connection is usable.",
        where_it_was_granted,
    ),
    Case::new(
        "client/release/over-another-too",
        &["CR-2"],
        "A release unanswered for 1 s is also sent on another connection. The first `R` completes it, and \
         a later reply is not an error.",
        over_another_too,
    ),
    Case::new(
        "client/release/unconfirmed",
        &["CR-1", "CR-2"],
        "An unanswered release returns `unconfirmed` after 5 s.",
        |harness| {
            let (release, _) = released(harness)?;
            let ending = harness.expect(&release, "unconfirmed")?;
            harness.on_time("unconfirmed", ending.at, release.at + secs(5))
        },
    )
    .slow(),
    Case::new(
        "client/release/time-includes-retries",
        &["CR-1"],
        "The 5 s release timeout includes reconnects and retries.",
        time_includes_retries,
    )
    .slow(),
    Case::new("client/release/dropped-ticket", &["CR-3"], "Dropping a ticket releases it.", |harness| {
        harness.open_ready()?;
        let (ticket, token) = harness.hold("k")?;
        harness.drop_ticket(&ticket)?;
        harness.given_back(token, "k").map(drop)
    }),
    Case::new(
        "client/release/dropped-ticket-is-sent-again",
        &["CR-3"],
        "The release of a dropped ticket is resent if its connection is lost.",
        |harness| {
            harness.open_ready()?;
            let (ticket, token) = harness.hold("k")?;
            harness.drop_ticket(&ticket)?;
            let first = harness.given_back(token, "k")?;
            harness.servers.close(first.peer);
            harness.given_back(token, "k").map(drop)
        },
    ),
    Case::new(
        "client/release/before-acquires",
        &["CR-4"],
        "Releases are sent before acquires, even before acquires that were queued earlier.",
        before_acquires,
    ),
    Case::new(
        "client/release/not-starved",
        &["CR-4", "CC-5"],
        "A release is sent even when the in-flight acquire limit is reached.",
        not_starved,
    ),
    Case::new(
        "client/release/512-places",
        &["CR-3"],
        "Up to 512 background releases may be pending. Further ones are discarded until a reply frees a \
         slot.",
        places,
    ),
];

/// The maximum number of pending background releases (`CR-3`).
const PLACES: usize = 512;

fn released(harness: &mut Harness) -> Result<(Call, GivenBack), Stop> {
    harness.open_ready()?;
    let (ticket, token) = harness.hold("k")?;
    let release = harness.release(&ticket)?;
    let given_back = harness.given_back(token, "k")?;
    Ok((release, given_back))
}

fn whole_token(harness: &mut Harness) -> Verdict {
    const TOKEN: u64 = u64::MAX - 1;
    harness.open_ready()?;
    let call = harness.acquire(&Ask::new("k").wait(secs(60)).lease(secs(120)))?;
    let asked = harness.asked_for("k")?;
    harness.grant_with(&asked, TOKEN);
    harness.expect_ticket(&call, TOKEN)?;
    harness.release(&call)?;
    harness.given_back(TOKEN, "k").map(drop)
}

fn sent_again(harness: &mut Harness) -> Verdict {
    let (release, first) = released(harness)?;
    harness.servers.close(first.peer);
    let again = harness.given_back(first.token, "k")?;
    harness.confirm(&again);
    harness.expect(&release, "released").map(drop)
}

/// Uses four locks, so that a round-robin client is unlikely to pick the right connection every time.
fn where_it_was_granted(harness: &mut Harness) -> Verdict {
    harness.open(&[Greeting::Challenge])?;
    harness.responded()?;
    harness.responded()?;
    let mut held = Vec::new();
    for key in ["a", "b", "c", "d"] {
        let call = harness.acquire(&Ask::new(key).wait(secs(30)).lease(secs(60)))?;
        let asked = harness.asked_for(key)?;
        let token = harness.grant(&asked);
        harness.expect_ticket(&call, token)?;
        held.push((key, call, asked.peer, token));
    }
    // Release in an order that round-robin cannot match.
    held.swap(1, 2);
    for (key, call, peer, token) in held {
        let release = harness.release(&call)?;
        let given_back = harness.given_back(token, key)?;
        if given_back.peer != peer {
            return Err(Stop::failed(
                format!("the release over connection {}", given_back.peer.number),
                format!("over connection {}, which delivered the grant", peer.number),
            ));
        }
        harness.confirm(&given_back);
        harness.expect(&release, "released")?;
    }
    Ok(())
}

fn over_another_too(harness: &mut Harness) -> Verdict {
    harness.open(&[Greeting::Challenge])?;
    harness.responded()?;
    harness.responded()?;
    let (ticket, token) = harness.hold("k")?;
    let release = harness.release(&ticket)?;
    let silent = harness.given_back(token, "k")?;
    let other = harness.given_back(token, "k")?;
    if other.peer == silent.peer {
        return Err(Stop::failed(
            "the release twice over one connection",
            "a release over another connection",
        ));
    }
    harness.not_before("the release over another connection", other.at, release.at + secs(1))?;
    harness.by("the release over another connection", other.at, silent.at + secs(1))?;
    harness.confirm(&other);
    harness.expect(&release, "released")?;
    harness.servers.reply(silent.peer, &Reply::NotHeld { token, key: b"k".to_vec() });
    harness.sentinel()?;
    harness.still_open(silent.peer)
}

fn time_includes_retries(harness: &mut Harness) -> Verdict {
    let (release, first) = released(harness)?;
    harness.pass_until(release.at + secs(2));
    harness.servers.close(first.peer);
    let second = harness.given_back(first.token, "k")?;
    harness.pass_until(release.at + secs(4));
    harness.servers.close(second.peer);
    let ending = harness.expect(&release, "unconfirmed")?;
    harness.on_time("unconfirmed", ending.at, release.at + secs(5))
}

fn before_acquires(harness: &mut Harness) -> Verdict {
    let first = harness.open_narrow()?;
    let (ticket, token) = harness.hold("k")?;
    harness.servers.close(first);
    harness.ended(first)?;
    for key in ["a", "b", "c"] {
        harness.acquire(&Ask::new(key).wait(secs(60)))?;
    }
    harness.release(&ticket)?;
    harness.pass(secs(1));
    let next = harness.connected()?;
    harness.servers.greet(next);
    let (_, is_release) = harness.take("a request", |event| match event {
        Event::GivenBack(given_back) => Some(given_back.token == token),
        Event::Asked(_) => Some(false),
        _ => None,
    })?;
    if is_release { Ok(()) } else { Err(Stop::failed("an acquire sent first", "the release sent first")) }
}

fn not_starved(harness: &mut Harness) -> Verdict {
    harness.open_with(&[Greeting::Challenge], Some(1))?;
    harness.responded()?;
    let (ticket, token) = harness.hold("k")?;
    harness.acquire(&Ask::new("waits").wait(secs(60)))?;
    harness.asked_for("waits")?;
    let release = harness.release(&ticket)?;
    let given_back = harness.given_back(token, "k")?;
    harness.confirm(&given_back);
    harness.expect(&release, "released").map(drop)
}

fn places(harness: &mut Harness) -> Verdict {
    // Stay below the 5 s release timeout, after which the slots become free.
    const TIME: Duration = secs(4);
    harness.open_with(&[Greeting::Challenge], Some(2 * PLACES))?;
    harness.responded()?;
    let tickets = harness.hold_all("k", PLACES + 2)?;
    let start = Instant::now();
    harness.drop_all(&tickets[..=PLACES])?;
    let mut first = None;
    for (_, token, key) in &tickets[..PLACES] {
        first = Some(harness.given_back(*token, key)?);
    }
    harness.sentinel()?;
    harness.in_time(start, TIME)?;
    harness.never_given_back(tickets[PLACES].1)?;
    first.iter().for_each(|given_back| harness.confirm(given_back));
    harness.sentinel()?;
    harness.drop_all(&tickets[PLACES + 1..])?;
    harness.in_time(start, TIME)?;
    harness.given_back(tickets[PLACES + 1].1, &tickets[PLACES + 1].2)?;
    harness.never_given_back(tickets[PLACES].1)
}
