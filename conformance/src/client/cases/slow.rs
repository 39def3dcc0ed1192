//! Cases that take a minute, to test long waits, leases and idle periods.

use std::time::Duration;

use super::super::harness::{AcquireArgs, Harness, millis, secs};
use super::super::timeline::Event;
use crate::case::{Case, Stop, Verdict};

/// Long enough to trigger any 60 s timeout.
const LONG: Duration = secs(65);

pub(super) const CASES: &[Case<Harness>] = &[
    Case::new(
        "client/slow/quiet-connections",
        &["TR-5", "CC-1"],
        "The client keeps and reuses connections that are idle for more than a minute.",
        quiet_connections,
    )
    .long(),
    Case::new(
        "client/slow/longest-wait-and-lease",
        &["CA-1", "CA-4", "CD-3"],
        "An acquire with a 255 s wait is still pending after a minute, and its ticket is valid for the \
         remainder of its 250 s lease.",
        longest_wait_and_lease,
    )
    .long(),
];

fn quiet_connections(harness: &mut Harness) -> Verdict {
    harness.open_cluster(2)?;
    harness.sleep(LONG);
    harness.sentinel()?;
    let connections = harness.seen(|event| matches!(event, Event::Responded { .. }).then_some(())).len();
    match connections {
        2 => Ok(()),
        _ => Err(Stop::failed(format!("{connections} connections"), "only the original two connections")),
    }
}

fn longest_wait_and_lease(harness: &mut Harness) -> Verdict {
    harness.open_ready()?;
    let call = harness.acquire(&AcquireArgs::new("k").wait(secs(255)).lease(secs(250)))?;
    let request = harness.next_acquire_of("k")?;
    harness.sleep(LONG);
    harness.expect_open(request.peer)?;
    let token = harness.grant(&request);
    let outcome = harness.expect_ticket(&call, token)?;
    let remaining = Duration::from_millis(outcome.answer.remaining_ms.unwrap_or_default());
    // The lease counts from the send, which happened between the call and the request's arrival.
    let ends = outcome.at + remaining;
    let valid = secs(250) - millis(250);
    harness.not_before("the ticket's expiry", ends, call.at + valid)?;
    harness.not_after("the ticket's expiry", ends, request.at + valid)
}
