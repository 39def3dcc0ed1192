//! `CA-1` to `CA-6`: the deadline of an acquire.

use std::time::{Duration, Instant};

use super::super::harness::{AcquireArgs, Harness, millis, secs};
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
    )
    .should(),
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
const DRAIN_BUDGET: Duration = secs(1);

fn late_connection(harness: &mut Harness) -> Verdict {
    harness.open(&[Greeting::Silence])?;
    harness.connected()?;
    let call = harness.acquire(&AcquireArgs::new("k").wait(secs(10)))?;
    harness.sleep(millis(3_500));
    let greeted_at = Instant::now();
    harness.greet_oldest_open()?;
    let request = harness.next_acquire_of("k")?;
    harness.expect_remaining_wait(&request, &call, secs(10), greeted_at)?;
    let token = harness.grant(&request);
    harness.expect_ticket(&call, token).map(drop)
}

fn unsent(harness: &mut Harness) -> Verdict {
    harness.open(&[Greeting::Silence])?;
    harness.connected()?;
    let call = harness.acquire(&AcquireArgs::new("k").wait(secs(3)))?;
    let outcome = harness.expect(&call, "timeout")?;
    harness.on_time("timeout", outcome.at, call.at + secs(3))?;
    harness.greet_oldest_open()?;
    harness.sentinel()
}

fn sent(harness: &mut Harness) -> Verdict {
    harness.open_ready()?;
    let call = harness.acquire(&AcquireArgs::new("k").wait(secs(2)).grace(secs(0)))?;
    harness.next_acquire_of("k")?;
    let outcome = harness.expect(&call, "indeterminate")?;
    harness.on_time("indeterminate", outcome.at, call.at + secs(2))
}

fn closes_exactly_that_connection(harness: &mut Harness) -> Verdict {
    let peers = harness.open_cluster(2)?;
    let call = harness.acquire(&AcquireArgs::new("k").wait(secs(2)).grace(secs(0)))?;
    let overdue = harness.next_acquire_of("k")?.peer;
    let eof_at = harness.wait_for_eof(overdue)?;
    harness.on_time("the half-close", eof_at, call.at + secs(2))?;
    harness.sentinel()?;
    // Allow time to observe a close of the other connection.
    harness.sleep(secs(1));
    peers.into_iter().filter(|&peer| peer != overdue).try_for_each(|peer| harness.expect_open(peer))
}

fn grant_while_closing(harness: &mut Harness) -> Verdict {
    harness.open_ready()?;
    let call = harness.acquire(&AcquireArgs::new("k").wait(secs(1)))?;
    let request = harness.next_acquire_of("k")?;
    let eof_at = harness.wait_for_eof(request.peer)?;
    let token = harness.grant(&request);
    harness.in_time(eof_at, DRAIN_BUDGET)?;
    harness.expect(&call, "indeterminate")?;
    let release_frame = harness.next_release(token, "k")?;
    match release_frame.peer == request.peer {
        true => Err(Stop::failed(
            "a release over the half-closed connection",
            "a release over another connection",
        )),
        false => Ok(()),
    }
}

/// Sends two acquires on one connection: one that passes its deadline, and one with a long wait.
fn overdue_and_other(harness: &mut Harness) -> Result<(Overdue, super::super::harness::Call), Stop> {
    let peer = harness.open_single_connection()?;
    let overdue = harness.acquire(&AcquireArgs::new("overdue").wait(secs(1)))?;
    harness.next_acquire_of("overdue")?;
    let other = harness.acquire(&AcquireArgs::new("other").wait(secs(40)).lease(secs(60)))?;
    let request = harness.next_acquire_of("other")?;
    harness.expect(&overdue, "indeterminate")?;
    let eof_at = harness.wait_for_eof(peer)?;
    Ok((Overdue { peer, eof_at, request }, other))
}

struct Overdue {
    peer: Peer,
    eof_at: Instant,
    request: super::super::timeline::AcquireFrame,
}

fn others_while_closing(harness: &mut Harness) -> Verdict {
    let (overdue, other) = overdue_and_other(harness)?;
    let token = harness.grant(&overdue.request);
    harness.servers.close(overdue.peer);
    harness.in_time(overdue.eof_at, DRAIN_BUDGET)?;
    harness.expect_ticket(&other, token).map(drop)
}

fn closing_is_bounded(harness: &mut Harness) -> Verdict {
    let (overdue, other) = overdue_and_other(harness)?;
    let outcome = harness.expect(&other, "indeterminate")?;
    harness.not_after("indeterminate", outcome.at, overdue.eof_at + secs(2))
}

fn side_stays_open(harness: &mut Harness) -> Verdict {
    harness.open_ready()?;
    let call = harness.acquire(&AcquireArgs::new("k").wait(secs(20)))?;
    let request = harness.next_acquire_of("k")?;
    harness.sleep(secs(3));
    harness.expect_open(request.peer)?;
    let token = harness.grant(&request);
    harness.expect_ticket(&call, token).map(drop)
}

fn wait_of_zero(harness: &mut Harness) -> Verdict {
    harness.open(&[Greeting::Silence])?;
    harness.connected()?;
    let call = harness.acquire(&AcquireArgs::new("k").wait(secs(0)))?;
    harness.sleep(millis(2_500));
    harness.greet_oldest_open()?;
    let request = harness.next_acquire_of("k")?;
    if request.wait != 0 {
        return Err(Stop::failed(format!("wait {} s in the frame", request.wait), "0 s"));
    }
    let token = harness.grant(&request);
    harness.expect_ticket(&call, token).map(drop)
}

fn wait_of_zero_unsent(harness: &mut Harness) -> Verdict {
    harness.open(&[Greeting::Silence])?;
    harness.connected()?;
    let call = harness.acquire(&AcquireArgs::new("k").wait(secs(0)))?;
    let outcome = harness.expect(&call, "timeout")?;
    harness.on_time("timeout", outcome.at, call.at + secs(5))?;
    harness.greet_oldest_open()?;
    harness.sentinel()
}

fn wait_of_zero_sent(harness: &mut Harness) -> Verdict {
    harness.open_ready()?;
    let call = harness.acquire(&AcquireArgs::new("k").wait(secs(0)).grace(secs(0)))?;
    harness.next_acquire_of("k")?;
    let outcome = harness.expect(&call, "indeterminate")?;
    harness.on_time("indeterminate", outcome.at, call.at + secs(5))
}
