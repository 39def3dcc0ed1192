//! `CA-11` and `CC-6`: cancellation, closing the client, and the certainty of results.

use super::super::harness::{Ask, Call, Ending, Harness, millis, secs};
use super::super::servers::Greeting;
use super::super::timeline::Asked;
use crate::case::{Case, Stop, Verdict};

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
        "A closed client disconnects once it has nothing left to send.",
        close_ends_connections,
    ),
    Case::new(
        "client/close/later-releases",
        &["CC-6"],
        "A release more than 5 s after close returns `unconfirmed`.",
        close_and_release_late,
    )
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
fn sent(harness: &mut Harness) -> Result<(Call, Asked), Stop> {
    harness.open_ready()?;
    let call = harness.acquire(&Ask::new("k").wait(secs(60)).lease(secs(120)))?;
    let asked = harness.asked_for("k")?;
    Ok((call, asked))
}

fn cancel_unsent(harness: &mut Harness) -> Verdict {
    harness.open(&[Greeting::Silence])?;
    let peer = harness.connected()?;
    let call = harness.acquire(&Ask::new("k").wait(secs(60)))?;
    harness.cancel(&call)?;
    harness.servers.greet(peer);
    harness.sentinel()?;
    harness.never_asked("k")
}

fn cancelled_grant(harness: &mut Harness) -> Verdict {
    let (call, asked) = sent(harness)?;
    harness.cancel(&call)?;
    let token = harness.grant(&asked);
    harness.given_back(token, "k")?;
    harness.sentinel()?;
    harness.still_open(asked.peer)
}

fn cancelled_and_overdue(harness: &mut Harness) -> Verdict {
    harness.open_ready()?;
    let call = harness.acquire(&Ask::new("k").wait(secs(2)))?;
    let asked = harness.asked_for("k")?;
    harness.cancel(&call)?;
    let ended_at = harness.ended(asked.peer)?;
    harness.on_time("the half-close", ended_at, call.at + secs(2))?;
    harness.sentinel()
}

fn close_unsent(harness: &mut Harness) -> Verdict {
    let peer = harness.open_narrow()?;
    harness.sentinel()?;
    harness.servers.close(peer);
    harness.ended(peer)?;
    let call = harness.acquire(&Ask::new("k").wait(secs(60)))?;
    let close = harness.close()?;
    let ending = harness.expect(&call, "closed")?;
    harness.by("closed", ending.at, close.at)
}

fn close_sent(harness: &mut Harness) -> Verdict {
    let (call, asked) = sent(harness)?;
    let close = harness.close()?;
    let ending = harness.expect(&call, "indeterminate")?;
    harness.by("indeterminate", ending.at, close.at)?;
    let token = harness.grant(&asked);
    harness.given_back(token, "k").map(drop)
}

fn close_and_acquire(harness: &mut Harness) -> Verdict {
    harness.open_ready()?;
    let (ticket, token) = harness.hold("held")?;
    harness.close()?;
    let call = harness.acquire(&Ask::new("k").wait(secs(60)))?;
    harness.expect(&call, "closed")?;
    // Use the release as a sentinel, to show that no acquire was sent before it.
    harness.release(&ticket)?;
    harness.given_back(token, "held")?;
    harness.never_asked("k")
}

fn close_and_release(harness: &mut Harness) -> Verdict {
    harness.open_ready()?;
    let (ticket, token) = harness.hold("k")?;
    let close = harness.close()?;
    harness.pass_until(close.at + millis(1_500));
    let release = harness.release(&ticket)?;
    let given_back = harness.given_back(token, "k")?;
    harness.confirm(&given_back);
    harness.expect(&release, "released").map(drop)
}

fn close_and_drop(harness: &mut Harness) -> Verdict {
    harness.open_ready()?;
    let (ticket, token) = harness.hold("k")?;
    harness.close()?;
    harness.drop_ticket(&ticket)?;
    harness.given_back(token, "k").map(drop)
}

fn close_ends_connections(harness: &mut Harness) -> Verdict {
    harness.open(&[Greeting::Challenge])?;
    let peers = [harness.responded()?, harness.responded()?];
    harness.sentinel()?;
    let close = harness.close()?;
    for peer in peers {
        let ended_at = harness.ended(peer)?;
        harness.by("the disconnect", ended_at, close.at)?;
    }
    harness.expect(&close, "closed").map(drop)
}

fn close_and_release_late(harness: &mut Harness) -> Verdict {
    harness.open_ready()?;
    let (ticket, token) = harness.hold("k")?;
    let close = harness.close()?;
    // Add a margin, because the client received the command slightly after `close.at`.
    harness.pass_until(close.at + millis(6_500));
    let release = harness.release(&ticket)?;
    harness.expect(&release, "unconfirmed")?;
    harness.never_given_back(token)
}

fn certain(harness: &mut Harness) -> Verdict {
    harness.open_ready()?;
    let call = harness.acquire(&Ask::new("k").wait(secs(60)))?;
    let asked = harness.asked_for("k")?;
    harness.time_out(&asked);
    says(&harness.expect(&call, "timeout")?, true)?;
    let call = harness.acquire(&Ask::new("k").wait(secs(60)))?;
    let asked = harness.asked_for("k")?;
    harness.refuse(&asked);
    says(&harness.expect(&call, "busy")?, true)?;
    let call = harness.acquire(&Ask::new("").wait(secs(60)))?;
    says(&harness.expect(&call, "invalid_key")?, true)?;
    let call = harness.acquire(&Ask::new("k").wait(secs(256)))?;
    says(&harness.expect(&call, "unsupported_duration")?, true)?;
    let call = harness.acquire(&Ask::new("k").lease(secs(1)).budget(secs(2)))?;
    says(&harness.expect(&call, "insufficient_lease")?, true)?;
    harness.close()?;
    let call = harness.acquire(&Ask::new("k").wait(secs(60)))?;
    says(&harness.expect(&call, "closed")?, true)
}

fn uncertain(harness: &mut Harness) -> Verdict {
    harness.open_ready()?;
    let (ticket, token) = harness.hold("held")?;
    let release = harness.release(&ticket)?;
    harness.given_back(token, "held")?;
    let (call, asked) = {
        let call = harness.acquire(&Ask::new("k").wait(secs(60)))?;
        (call, harness.asked_for("k")?)
    };
    // If the release used the same connection, the client resends it, and it stays unanswered.
    harness.servers.close(asked.peer);
    says(&harness.expect(&call, "indeterminate")?, false)?;
    says(&harness.expect(&release, "unconfirmed")?, false)
}

fn says(ending: &Ending, certain: bool) -> Verdict {
    match ending.answer.certain {
        Some(said) if said == certain => Ok(()),
        said => Err(Stop::failed(
            format!("{} with certain: {said:?}", ending.answer.result),
            format!("certain: {certain}"),
        )),
    }
}
