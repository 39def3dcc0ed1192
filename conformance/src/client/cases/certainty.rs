//! `CA-3`, `CA-8`, `CA-9`, `CA-13`: definite and indeterminate results.

use super::super::harness::{Ask, Call, Harness, secs};
use super::super::servers::Greeting;
use super::super::timeline::Asked;
use crate::case::{Case, Stop, Verdict};
use crate::wire::{Message as _, Reply};

pub(super) const CASES: &[Case<Harness>] = &[
    Case::new(
        "client/certainty/granted",
        &["OP-1", "CA-8"],
        "An `A` before the deadline produces a ticket with the granted token.",
        granted,
    ),
    Case::new(
        "client/certainty/timed-out",
        &["CA-8", "OP-4"],
        "A `T` reply is reported as `timeout`.",
        |harness| {
            let (call, asked) = sent(harness)?;
            harness.time_out(&asked);
            harness.expect(&call, "timeout").map(drop)
        },
    ),
    Case::new("client/certainty/busy", &["CA-8", "OP-4"], "A `B` reply is reported as `busy`.", |harness| {
        let (call, asked) = sent(harness)?;
        harness.refuse(&asked);
        harness.expect(&call, "busy").map(drop)
    }),
    Case::new(
        "client/certainty/closed-after-the-send",
        &["CA-9", "CA-3"],
        "If the server closes the connection before replying, a sent acquire returns `indeterminate` and \
         is not resent.",
        |harness| {
            let (call, asked) = sent(harness)?;
            harness.servers.close(asked.peer);
            lost(harness, &call)
        },
    ),
    Case::new(
        "client/certainty/reset-after-the-send",
        &["CA-9", "CA-3"],
        "If the connection is reset before the reply, a sent acquire returns `indeterminate` and is not \
         resent.",
        |harness| {
            let (call, asked) = sent(harness)?;
            harness.servers.reset(asked.peer);
            lost(harness, &call)
        },
    ),
    Case::new(
        "client/certainty/never-sent-again-at-the-deadline",
        &["CA-3"],
        "A sent request is not resent at its deadline.",
        |harness| {
            harness.open_ready()?;
            let call = harness.acquire(&Ask::new("k").wait(secs(1)))?;
            harness.asked_for("k")?;
            harness.ending(&call)?;
            harness.sentinel()?;
            harness.never_asked("k")
        },
    ),
    Case::new(
        "client/certainty/answer-before-the-close",
        &["CA-9"],
        "The client uses a reply that arrived before the connection closed.",
        |harness| {
            let (call, asked) = sent(harness)?;
            let token = harness.grant(&asked);
            harness.servers.close(asked.peer);
            harness.expect_ticket(&call, token).map(drop)
        },
    ),
    Case::new(
        "client/certainty/half-an-answer",
        &["CA-9", "FR-7"],
        "If the connection closes before a grant's final LF, the acquire returns `indeterminate`.",
        |harness| {
            let (call, asked) = sent(harness)?;
            let grant = Reply::Acquired { token: harness.token(), owner: asked.owner, key: asked.key };
            let mut bytes = grant.encode();
            bytes.pop();
            harness.servers.say(asked.peer, &bytes, "a grant without its LF");
            harness.servers.close(asked.peer);
            harness.expect(&call, "indeterminate").map(drop)
        },
    ),
    Case::new(
        "client/certainty/unsent-goes-elsewhere",
        &["CA-3", "CA-1"],
        "When a node fails, the client routes an unsent request to another node.",
        unsent_goes_elsewhere,
    ),
    Case::new(
        "client/certainty/grant-to-an-unknown-owner",
        &["CA-13", "FR-10"],
        "A grant for an unknown owner is a protocol error: the client releases the token and closes the \
         connection.",
        |harness| {
            let (call, asked) = sent(harness)?;
            let token = harness.token();
            harness.grant_with(&Asked { owner: asked.owner ^ 0x5555, ..asked.clone() }, token);
            unasked(harness, &call, &asked, token, "k")
        },
    ),
    Case::new(
        "client/certainty/grant-of-another-key",
        &["CA-13", "FR-10"],
        "A grant for the wrong key is a protocol error: the client releases the token and closes the \
         connection.",
        |harness| {
            let (call, asked) = sent(harness)?;
            let token = harness.token();
            harness.grant_with(&Asked { key: b"another".to_vec(), ..asked.clone() }, token);
            unasked(harness, &call, &asked, token, "another")
        },
    ),
    Case::new(
        "client/certainty/unasked-grant-of-a-live-ticket",
        &["CA-13"],
        "If an unsolicited grant carries a live ticket's token, the client closes the connection without \
         releasing the ticket.",
        unasked_grant_of_a_live_ticket,
    ),
];

fn granted(harness: &mut Harness) -> Verdict {
    let (call, asked) = sent(harness)?;
    let token = harness.grant(&asked);
    harness.expect_ticket(&call, token).map(drop)
}

/// Opens a client and waits until the server receives an acquire with a long wait.
fn sent(harness: &mut Harness) -> Result<(Call, Asked), Stop> {
    harness.open_ready()?;
    let call = harness.acquire(&Ask::new("k").wait(secs(60)).lease(secs(120)))?;
    let asked = harness.asked_for("k")?;
    Ok((call, asked))
}

fn lost(harness: &mut Harness, call: &Call) -> Verdict {
    harness.expect(call, "indeterminate")?;
    harness.sentinel()?;
    harness.never_asked("k")
}

fn unasked(harness: &mut Harness, call: &Call, asked: &Asked, token: u64, key: &str) -> Verdict {
    harness.given_back(token, key)?;
    harness.ended(asked.peer)?;
    harness.expect(call, "indeterminate").map(drop)
}

fn unsent_goes_elsewhere(harness: &mut Harness) -> Verdict {
    harness.open(&[Greeting::Silence, Greeting::Silence])?;
    let (one, other) = (harness.connected()?, harness.connected()?);
    let call = harness.acquire(&Ask::new("k").wait(secs(60)).lease(secs(120)))?;
    harness.servers.close(one);
    harness.ended(one)?;
    harness.servers.greet(other);
    let asked = harness.asked_for("k")?;
    let token = harness.grant(&asked);
    harness.expect_ticket(&call, token).map(drop)
}

fn unasked_grant_of_a_live_ticket(harness: &mut Harness) -> Verdict {
    harness.open_ready()?;
    let (_, token) = harness.hold("held")?;
    harness.acquire(&Ask::new("k").wait(secs(60)))?;
    let asked = harness.asked_for("k")?;
    harness.grant_with(&Asked { owner: asked.owner ^ 0x5555, key: b"held".to_vec(), ..asked.clone() }, token);
    harness.ended(asked.peer)?;
    harness.sentinel()?;
    harness.never_given_back(token)
}
