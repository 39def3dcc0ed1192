//! `CR`: releases.

use std::time::{Duration, Instant};

use super::super::harness::{AcquireArgs, Call, Harness, secs};
use super::super::servers::Greeting;
use super::super::timeline::{Event, ReleaseFrame};
use crate::case::{Case, Stop, Verdict};
use crate::wire::Reply;

pub(super) const CASES: &[Case<Harness>] = &[
    Case::new(
        "client/release/released",
        &["CR-2", "OP-5"],
        "An `R` reply is reported as `released`.",
        |harness| {
            let (release, release_frame) = released(harness)?;
            harness.reply_released(&release_frame);
            harness.expect(&release, "released").map(drop)
        },
    ),
    Case::new(
        "client/release/not-held",
        &["CR-2", "OP-5"],
        "An `N` reply is reported as `not_held`.",
        |harness| {
            let (release, ReleaseFrame { peer, token, key, .. }) = released(harness)?;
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
    )
    .should(),
    Case::new(
        "client/release/where-it-was-granted",
        &["CR-2"],
        "A release uses the connection that delivered the grant, if that connection is usable.",
        where_it_was_granted,
    )
    .should(),
    Case::new(
        "client/release/over-another-too",
        &["CR-2"],
        "A release unanswered for 1 s is also sent on another connection. The first `R` completes it, and \
         a later reply is not an error.",
        over_another_too,
    )
    .should(),
    Case::new(
        "client/release/unconfirmed",
        &["CR-1", "CR-2"],
        "An unanswered release returns `unconfirmed` after 5 s.",
        |harness| {
            let (release, _) = released(harness)?;
            let outcome = harness.expect(&release, "unconfirmed")?;
            harness.on_time("unconfirmed", outcome.at, release.at + secs(5))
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
        harness.next_release(token, "k").map(drop)
    }),
    Case::new(
        "client/release/dropped-ticket-is-sent-again",
        &["CR-3"],
        "The release of a dropped ticket is resent if its connection is lost.",
        |harness: &mut Harness| {
            harness.open_ready()?;
            let (ticket, token) = harness.hold("k")?;
            harness.drop_ticket(&ticket)?;
            let first = harness.next_release(token, "k")?;
            harness.servers.close(first.peer);
            harness.next_release(token, "k").map(drop)
        },
    )
    .should(),
    Case::new(
        "client/release/before-acquires",
        &["CR-4"],
        "Releases are sent before acquires, even before acquires that were queued earlier.",
        before_acquires,
    )
    .should(),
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
        background_release_limit,
    )
    .should(),
];

/// The maximum number of pending background releases (`CR-3`).
const MAX_BACKGROUND_RELEASES: usize = 512;

fn released(harness: &mut Harness) -> Result<(Call, ReleaseFrame), Stop> {
    harness.open_ready()?;
    let (ticket, token) = harness.hold("k")?;
    let release = harness.release(&ticket)?;
    let release_frame = harness.next_release(token, "k")?;
    Ok((release, release_frame))
}

fn whole_token(harness: &mut Harness) -> Verdict {
    const TOKEN: u64 = u64::MAX - 1;
    harness.open_ready()?;
    let call = harness.acquire(&AcquireArgs::new("k").wait(secs(60)).lease(secs(120)))?;
    let request = harness.next_acquire_of("k")?;
    harness.grant_with(&request, TOKEN);
    harness.expect_ticket(&call, TOKEN)?;
    harness.release(&call)?;
    harness.next_release(TOKEN, "k").map(drop)
}

fn sent_again(harness: &mut Harness) -> Verdict {
    let (release, first) = released(harness)?;
    harness.servers.close(first.peer);
    let again = harness.next_release(first.token, "k")?;
    harness.reply_released(&again);
    harness.expect(&release, "released").map(drop)
}

/// Uses four locks, so that a round-robin client is unlikely to pick the right connection every time.
fn where_it_was_granted(harness: &mut Harness) -> Verdict {
    harness.open(&[Greeting::Challenge])?;
    harness.responded()?;
    harness.responded()?;
    let mut held = Vec::new();
    for key in ["a", "b", "c", "d"] {
        let call = harness.acquire(&AcquireArgs::new(key).wait(secs(30)).lease(secs(60)))?;
        let request = harness.next_acquire_of(key)?;
        let token = harness.grant(&request);
        harness.expect_ticket(&call, token)?;
        held.push((key, call, request.peer, token));
    }
    // Release in an order that round-robin cannot match.
    held.swap(1, 2);
    for (key, call, peer, token) in held {
        let release = harness.release(&call)?;
        let release_frame = harness.next_release(token, key)?;
        if release_frame.peer != peer {
            return Err(Stop::failed(
                format!("the release over connection {}", release_frame.peer.number),
                format!("over connection {}, which delivered the grant", peer.number),
            ));
        }
        harness.reply_released(&release_frame);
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
    let silent = harness.next_release(token, "k")?;
    let other = harness.next_release(token, "k")?;
    if other.peer == silent.peer {
        return Err(Stop::failed(
            "the release twice over one connection",
            "a release over another connection",
        ));
    }
    harness.not_before("the release over another connection", other.at, release.at + secs(1))?;
    harness.not_after("the release over another connection", other.at, silent.at + secs(1))?;
    harness.reply_released(&other);
    harness.expect(&release, "released")?;
    harness.servers.reply(silent.peer, &Reply::NotHeld { token, key: b"k".to_vec() });
    harness.sentinel()?;
    harness.expect_open(silent.peer)
}

fn time_includes_retries(harness: &mut Harness) -> Verdict {
    let (release, first) = released(harness)?;
    harness.sleep_until(release.at + secs(2));
    harness.servers.close(first.peer);
    // A client that does not resend may give up now.
    let outcome = match harness.result_or_resend(&release, first.token)? {
        Ok(outcome) => outcome.one_of(&release, &["unconfirmed"])?,
        Err(second) => {
            harness.sleep_until(release.at + secs(4));
            harness.servers.close(second.peer);
            harness.expect(&release, "unconfirmed")?
        }
    };
    harness.not_after("unconfirmed", outcome.at, release.at + secs(5))
}

fn before_acquires(harness: &mut Harness) -> Verdict {
    let first = harness.open_single_connection()?;
    let (ticket, token) = harness.hold("k")?;
    harness.servers.close(first);
    harness.wait_for_eof(first)?;
    for key in ["a", "b", "c"] {
        harness.acquire(&AcquireArgs::new(key).wait(secs(60)))?;
    }
    harness.release(&ticket)?;
    harness.sleep(secs(1));
    let next = harness.connected()?;
    harness.servers.greet(next);
    let (_, is_release) = harness.take("a request", |event| match event {
        Event::Release(release_frame) => Some(release_frame.token == token),
        Event::Acquire(_) => Some(false),
        _ => None,
    })?;
    is_release.ok_or_else(|| Stop::late("an acquire sent first", "the release sent first"))
}

fn not_starved(harness: &mut Harness) -> Verdict {
    harness.open_with(&[Greeting::Challenge], Some(1))?;
    harness.responded()?;
    let (ticket, token) = harness.hold("k")?;
    harness.acquire(&AcquireArgs::new("waits").wait(secs(60)))?;
    harness.next_acquire_of("waits")?;
    let release = harness.release(&ticket)?;
    let release_frame = harness.next_release(token, "k")?;
    harness.reply_released(&release_frame);
    harness.expect(&release, "released").map(drop)
}

fn background_release_limit(harness: &mut Harness) -> Verdict {
    // Stay below the 5 s release timeout, after which the slots become free.
    const TIME: Duration = secs(4);
    harness.open_with(&[Greeting::Challenge], Some(2 * MAX_BACKGROUND_RELEASES))?;
    harness.responded()?;
    let tickets = harness.hold_all("k", MAX_BACKGROUND_RELEASES + 2)?;
    let start = Instant::now();
    harness.drop_all(&tickets[..=MAX_BACKGROUND_RELEASES])?;
    let mut first = None;
    for (_, token, key) in &tickets[..MAX_BACKGROUND_RELEASES] {
        first = Some(harness.next_release(*token, key)?);
    }
    harness.sentinel()?;
    harness.in_time(start, TIME)?;
    harness.expect_no_release(tickets[MAX_BACKGROUND_RELEASES].1)?;
    first.iter().for_each(|release_frame| harness.reply_released(release_frame));
    harness.sentinel()?;
    harness.drop_all(&tickets[MAX_BACKGROUND_RELEASES + 1..])?;
    harness.in_time(start, TIME)?;
    harness.next_release(tickets[MAX_BACKGROUND_RELEASES + 1].1, &tickets[MAX_BACKGROUND_RELEASES + 1].2)?;
    harness.in_time(start, TIME)?;
    harness.expect_no_release(tickets[MAX_BACKGROUND_RELEASES].1)
}
