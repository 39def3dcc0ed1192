//! `CA-1` to `CA-6`: the deadline of an acquire.

use std::time::{Duration, Instant};

use super::super::harness::{Ask, Harness, millis, secs};
use super::super::servers::Greeting;
use super::super::timeline::Peer;
use crate::case::{Case, Stop, Verdict};

pub(super) const CASES: &[Case<Harness>] = &[
    Case::new(
        "client/deadline/late-connection",
        &["CA-1", "CA-2"],
        "A slow connection does not restart the wait: the frame carries the remaining wait, rounded up.",
        late_connection,
    ),
    Case::new(
        "client/deadline/unsent",
        &["CA-4", "CA-1"],
        "An unsent request returns `timeout` at its deadline.",
        unsent,
    ),
    Case::new(
        "client/deadline/sent",
        &["CA-4"],
        "A request that may have been sent returns `indeterminate` at its deadline.",
        sent,
    ),
    Case::new(
        "client/deadline/closes-exactly-that-connection",
        &["CA-4", "CA-5"],
        "At a sent request's deadline, the client half-closes that request's connection and no other.",
        closes_exactly_that_connection,
    ),
    Case::new(
        "client/deadline/grant-while-closing",
        &["CA-5", "CR-3"],
        "A late grant that arrives on a draining connection is released over another connection.",
        grant_while_closing,
    ),
    Case::new(
        "client/deadline/others-while-closing",
        &["CA-5"],
        "Replies to other requests on a draining connection are still delivered.",
        others_while_closing,
    ),
    Case::new(
        "client/deadline/closing-is-bounded",
        &["CA-5"],
        "A connection drains for at most 2 s; unanswered acquires then return `indeterminate`.",
        closing_is_bounded,
    ),
    Case::new(
        "client/deadline/side-stays-open",
        &["TR-10", "TR-5"],
        "A client that waits for a lock keeps its side of the connection open.",
        side_stays_open,
    ),
    Case::new(
        "client/deadline/wait-of-zero",
        &["CA-6"],
        "A wait of 0 is sent as 0, even if connecting used 2 s of the 5 s transport deadline.",
        wait_of_zero,
    ),
    Case::new(
        "client/deadline/wait-of-zero-unsent",
        &["CA-6", "CA-4"],
        "An unsent acquire with wait 0 returns `timeout` after 5 s.",
        wait_of_zero_unsent,
    )
    .slow(),
    Case::new(
        "client/deadline/wait-of-zero-sent",
        &["CA-6", "CA-4"],
        "An unanswered acquire with wait 0 returns `indeterminate` after 5 s.",
        wait_of_zero_sent,
    )
    .slow(),
];

/// The suite must reply within this part of the 2 s drain period, leaving the rest for the client to read.
const READING: Duration = secs(1);

fn late_connection(harness: &mut Harness) -> Verdict {
    harness.open(&[Greeting::Silence])?;
    let peer = harness.connected()?;
    let call = harness.acquire(&Ask::new("k").wait(secs(10)))?;
    harness.pass(millis(3_500));
    let greeted_at = Instant::now();
    harness.servers.greet(peer);
    let asked = harness.asked_for("k")?;
    harness.wait_is_what_remained(&asked, &call, secs(10), greeted_at)?;
    let token = harness.grant(&asked);
    harness.expect_ticket(&call, token).map(drop)
}

fn unsent(harness: &mut Harness) -> Verdict {
    harness.open(&[Greeting::Silence])?;
    let peer = harness.connected()?;
    let call = harness.acquire(&Ask::new("k").wait(secs(2)))?;
    let ending = harness.expect(&call, "timeout")?;
    harness.on_time("timeout", ending.at, call.at + secs(2))?;
    harness.servers.greet(peer);
    harness.sentinel()
}

fn sent(harness: &mut Harness) -> Verdict {
    harness.open_ready()?;
    let call = harness.acquire(&Ask::new("k").wait(secs(2)).grace(secs(0)))?;
    harness.asked_for("k")?;
    let ending = harness.expect(&call, "indeterminate")?;
    harness.on_time("indeterminate", ending.at, call.at + secs(2))
}

fn closes_exactly_that_connection(harness: &mut Harness) -> Verdict {
    harness.open(&[Greeting::Challenge])?;
    let peers = [harness.responded()?, harness.responded()?];
    let call = harness.acquire(&Ask::new("k").wait(secs(2)).grace(secs(0)))?;
    let overdue = harness.asked_for("k")?.peer;
    let ended_at = harness.ended(overdue)?;
    harness.on_time("the half-close", ended_at, call.at + secs(2))?;
    harness.sentinel()?;
    // Allow time to observe a close of the other connection.
    harness.pass(secs(1));
    peers.into_iter().filter(|&peer| peer != overdue).try_for_each(|peer| harness.still_open(peer))
}

fn grant_while_closing(harness: &mut Harness) -> Verdict {
    harness.open_ready()?;
    let call = harness.acquire(&Ask::new("k").wait(secs(1)))?;
    let asked = harness.asked_for("k")?;
    let ended_at = harness.ended(asked.peer)?;
    let token = harness.grant(&asked);
    harness.in_time(ended_at, READING)?;
    harness.expect(&call, "indeterminate")?;
    let given_back = harness.given_back(token, "k")?;
    match given_back.peer == asked.peer {
        true => Err(Stop::failed(
            "a release over the half-closed connection",
            "a release over another connection",
        )),
        false => Ok(()),
    }
}

/// Sends two acquires on one connection: one that passes its deadline, and one with a long wait.
fn overdue_and_other(harness: &mut Harness) -> Result<(Overdue, super::super::harness::Call), Stop> {
    let peer = harness.open_narrow()?;
    let overdue = harness.acquire(&Ask::new("overdue").wait(secs(1)))?;
    harness.asked_for("overdue")?;
    let other = harness.acquire(&Ask::new("other").wait(secs(40)).lease(secs(60)))?;
    let asked = harness.asked_for("other")?;
    harness.expect(&overdue, "indeterminate")?;
    let ended_at = harness.ended(peer)?;
    Ok((Overdue { peer, ended_at, asked }, other))
}

struct Overdue {
    peer: Peer,
    ended_at: Instant,
    asked: super::super::timeline::Asked,
}

fn others_while_closing(harness: &mut Harness) -> Verdict {
    let (overdue, other) = overdue_and_other(harness)?;
    let token = harness.grant(&overdue.asked);
    harness.servers.close(overdue.peer);
    harness.in_time(overdue.ended_at, READING)?;
    harness.expect_ticket(&other, token).map(drop)
}

fn closing_is_bounded(harness: &mut Harness) -> Verdict {
    let (overdue, other) = overdue_and_other(harness)?;
    let ending = harness.expect(&other, "indeterminate")?;
    harness.by("indeterminate", ending.at, overdue.ended_at + secs(2))
}

fn side_stays_open(harness: &mut Harness) -> Verdict {
    harness.open_ready()?;
    let call = harness.acquire(&Ask::new("k").wait(secs(20)))?;
    let asked = harness.asked_for("k")?;
    harness.pass(secs(3));
    harness.still_open(asked.peer)?;
    let token = harness.grant(&asked);
    harness.expect_ticket(&call, token).map(drop)
}

fn wait_of_zero(harness: &mut Harness) -> Verdict {
    harness.open(&[Greeting::Silence])?;
    let peer = harness.connected()?;
    let call = harness.acquire(&Ask::new("k").wait(secs(0)))?;
    harness.pass(secs(2));
    harness.servers.greet(peer);
    let asked = harness.asked_for("k")?;
    if asked.wait != 0 {
        return Err(Stop::failed(format!("wait {} s in the frame", asked.wait), "0 s"));
    }
    let token = harness.grant(&asked);
    harness.expect_ticket(&call, token).map(drop)
}

fn wait_of_zero_unsent(harness: &mut Harness) -> Verdict {
    harness.open(&[Greeting::Silence])?;
    let peer = harness.connected()?;
    let call = harness.acquire(&Ask::new("k").wait(secs(0)))?;
    let ending = harness.expect(&call, "timeout")?;
    harness.on_time("timeout", ending.at, call.at + secs(5))?;
    harness.servers.greet(peer);
    harness.sentinel()
}

fn wait_of_zero_sent(harness: &mut Harness) -> Verdict {
    harness.open_ready()?;
    let call = harness.acquire(&Ask::new("k").wait(secs(0)).grace(secs(0)))?;
    harness.asked_for("k")?;
    let ending = harness.expect(&call, "indeterminate")?;
    harness.on_time("indeterminate", ending.at, call.at + secs(5))
}
