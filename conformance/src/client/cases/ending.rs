//! `CA-11` and `CC-6`: cancellation, closing the client, and the certainty of results.

use super::super::harness::{AcquireArgs, Call, CallResult, Harness, millis, secs};
use super::super::servers::Greeting;
use super::super::timeline::AcquireFrame;
use crate::case::{Case, Stop, Verdict, expect_eq};

pub(super) const CASES: &[Case<Harness>] = &[
    Case::new(
        "client/cancel/unsent",
        &["CA-11"],
        "An acquire that is cancelled before it was sent is never sent.",
        cancel_unsent,
    ),
    Case::new(
        "client/cancel/late-grant",
        &["CA-11", "CR-3"],
        "If a cancelled acquire is granted, the client releases the token immediately and keeps the \
         connection open.",
        cancelled_grant,
    ),
    Case::new(
        "client/cancel/overdue",
        &["CA-11", "CA-5"],
        "If a cancelled acquire is unanswered at its deadline, the client closes its connection.",
        cancelled_and_overdue,
    ),
    Case::new(
        "client/close/unsent",
        &["CC-6"],
        "Closing the client fails an unsent acquire with `closed`.",
        close_unsent,
    ),
    Case::new(
        "client/close/sent",
        &["CC-6", "CR-3"],
        "Closing the client fails a sent acquire with `indeterminate`, and a late grant is released.",
        close_sent,
    ),
    Case::new(
        "client/close/new-acquires",
        &["CC-6"],
        "An acquire after close is rejected locally with `closed`.",
        close_and_acquire,
    ),
    Case::new(
        "client/close/releases-go-on",
        &["CC-6"],
        "A ticket can still be released after close.",
        close_and_release,
    ),
    Case::new(
        "client/close/dropped-tickets",
        &["CC-6", "CR-3"],
        "A ticket dropped after close is released.",
        close_and_drop,
    ),
    Case::new(
        "client/close/ends-its-connections",
        &["CC-6"],
        "A closed client disconnects within 5 s.",
        close_ends_connections,
    ),
    Case::new(
        "client/close/later-releases",
        &["CC-6"],
        "A release more than 5 s after close returns `unconfirmed`.",
        close_and_release_late,
    )
    .should()
    .slow(),
    Case::new(
        "client/results/certain",
        &["CA-8", "CC-6", "CK-1"],
        "The client reports every result except `indeterminate` and `unconfirmed` as certain.",
        certain,
    )
    .should(),
    Case::new(
        "client/results/uncertain",
        &["CA-4", "CR-2"],
        "The client reports `indeterminate` and `unconfirmed` as uncertain.",
        uncertain,
    )
    .should()
    .slow(),
];

/// Opens a client and waits until the server receives an acquire.
fn sent(harness: &mut Harness) -> Result<(Call, AcquireFrame), Stop> {
    harness.open_ready()?;
    let call = harness.acquire(&AcquireArgs::new("k").wait(secs(60)).lease(secs(120)))?;
    let request = harness.next_acquire_of("k")?;
    Ok((call, request))
}

fn cancel_unsent(harness: &mut Harness) -> Verdict {
    harness.open(&[Greeting::Silence])?;
    let peer = harness.connected()?;
    let call = harness.acquire(&AcquireArgs::new("k").wait(secs(60)))?;
    harness.cancel(&call)?;
    harness.servers.greet(peer);
    harness.sentinel()?;
    // A cancellation may take effect after the shim's response.
    harness.expect_no_acquire("k").map_err(Stop::perhaps_late)
}

fn cancelled_grant(harness: &mut Harness) -> Verdict {
    let (call, request) = sent(harness)?;
    harness.cancel(&call)?;
    let token = harness.grant(&request);
    harness.next_release(token, "k")?;
    harness.sentinel()?;
    harness.expect_open(request.peer)
}

fn cancelled_and_overdue(harness: &mut Harness) -> Verdict {
    harness.open_ready()?;
    let call = harness.acquire(&AcquireArgs::new("k").wait(secs(2)))?;
    let request = harness.next_acquire_of("k")?;
    harness.cancel(&call)?;
    let eof_at = harness.wait_for_eof(request.peer)?;
    harness.on_time("the half-close", eof_at, call.at + secs(2))?;
    harness.sentinel()
}

fn close_unsent(harness: &mut Harness) -> Verdict {
    let peer = harness.open_single_connection()?;
    harness.sentinel()?;
    harness.servers.close(peer);
    harness.wait_for_eof(peer)?;
    let call = harness.acquire(&AcquireArgs::new("k").wait(secs(60)))?;
    let close = harness.close()?;
    let outcome = harness.expect(&call, "closed")?;
    harness.not_after("closed", outcome.at, close.at)
}

fn close_sent(harness: &mut Harness) -> Verdict {
    let (call, request) = sent(harness)?;
    let close = harness.close()?;
    let outcome = harness.expect(&call, "indeterminate")?;
    harness.not_after("indeterminate", outcome.at, close.at)?;
    let token = harness.grant(&request);
    harness.next_release(token, "k").map(drop)
}

fn close_and_acquire(harness: &mut Harness) -> Verdict {
    harness.open_ready()?;
    let (ticket, token) = harness.hold("held")?;
    harness.close()?;
    let call = harness.acquire(&AcquireArgs::new("k").wait(secs(60)))?;
    harness.expect(&call, "closed")?;
    // Use the release as a sentinel, to show that no acquire was sent before it.
    harness.release(&ticket)?;
    harness.next_release(token, "held")?;
    harness.expect_no_acquire("k")
}

fn close_and_release(harness: &mut Harness) -> Verdict {
    harness.open_ready()?;
    let (ticket, token) = harness.hold("k")?;
    let close = harness.close()?;
    harness.sleep_until(close.at + millis(1_500));
    let release = harness.release(&ticket)?;
    let release_frame = harness.next_release(token, "k")?;
    harness.reply_released(&release_frame);
    harness.expect(&release, "released").map(drop)
}

fn close_and_drop(harness: &mut Harness) -> Verdict {
    harness.open_ready()?;
    let (ticket, token) = harness.hold("k")?;
    harness.close()?;
    harness.drop_ticket(&ticket)?;
    harness.next_release(token, "k").map(drop)
}

fn close_ends_connections(harness: &mut Harness) -> Verdict {
    let peers = harness.open_cluster(2)?;
    harness.sentinel()?;
    let close = harness.close()?;
    for peer in peers {
        let eof_at = harness.wait_for_eof(peer)?;
        harness.not_after("the disconnect", eof_at, close.at + secs(5))?;
    }
    harness.expect(&close, "closed").map(drop)
}

fn close_and_release_late(harness: &mut Harness) -> Verdict {
    harness.open_ready()?;
    let (ticket, token) = harness.hold("k")?;
    harness.close()?;
    // The result of a later command shows that the close has started.
    let invalid = harness.acquire(&AcquireArgs::new(""))?;
    harness.result_of(&invalid)?;
    harness.sleep(millis(6_500));
    let release = harness.release(&ticket)?;
    harness.expect(&release, "unconfirmed")?;
    harness.expect_no_release(token)
}

fn certain(harness: &mut Harness) -> Verdict {
    harness.open_ready()?;
    let call = harness.acquire(&AcquireArgs::new("k").wait(secs(60)))?;
    let request = harness.next_acquire_of("k")?;
    harness.reply_timed_out(&request);
    expect_certainty(&harness.expect(&call, "timeout")?, true)?;
    let call = harness.acquire(&AcquireArgs::new("k").wait(secs(60)))?;
    let request = harness.next_acquire_of("k")?;
    harness.reply_busy(&request);
    expect_certainty(&harness.expect(&call, "busy")?, true)?;
    let call = harness.acquire(&AcquireArgs::new("").wait(secs(60)))?;
    expect_certainty(&harness.expect(&call, "invalid_key")?, true)?;
    let call = harness.acquire(&AcquireArgs::new("k").wait(secs(256)))?;
    expect_certainty(&harness.expect(&call, "unsupported_duration")?, true)?;
    let call = harness.acquire(&AcquireArgs::new("k").lease(secs(1)).budget(secs(2)))?;
    expect_certainty(&harness.expect(&call, "insufficient_lease")?, true)?;
    harness.close()?;
    let call = harness.acquire(&AcquireArgs::new("k").wait(secs(60)))?;
    expect_certainty(&harness.expect(&call, "closed")?, true)
}

fn uncertain(harness: &mut Harness) -> Verdict {
    harness.open_ready()?;
    let (ticket, token) = harness.hold("held")?;
    let release = harness.release(&ticket)?;
    harness.next_release(token, "held")?;
    let (call, request) = {
        let call = harness.acquire(&AcquireArgs::new("k").wait(secs(60)))?;
        (call, harness.next_acquire_of("k")?)
    };
    // If the release used the same connection, the client resends it, and it stays unanswered.
    harness.servers.close(request.peer);
    expect_certainty(&harness.expect(&call, "indeterminate")?, false)?;
    expect_certainty(&harness.expect(&release, "unconfirmed")?, false)
}

fn expect_certainty(outcome: &CallResult, certain: bool) -> Verdict {
    expect_eq(&format!("`certain` of {}", outcome.answer.result), &outcome.answer.certain, &Some(certain))
}
