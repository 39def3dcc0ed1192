//! `CA-7` and `CA-12`: replies after the deadline.

use super::super::harness::{AcquireArgs, Harness, millis, secs};
use super::super::servers::Greeting;
use crate::case::{Case, Verdict};

pub(super) const CASES: &[Case<Harness>] = &[
    Case::new(
        "client/grace/timeout-is-certain",
        &["CA-12", "CA-8"],
        "With `response_grace`, a sent acquire waits past its deadline for a reply, and reports a `T` as \
         `timeout`.",
        timeout_is_certain,
    ),
    Case::new(
        "client/grace/grant-is-late",
        &["CA-7", "CA-12", "CR-3"],
        "A grant after the deadline returns `indeterminate`, even within the grace period. The client \
         releases that token and keeps the connection open.",
        |harness| grant_is_late(harness, &AcquireArgs::new("k").wait(secs(1)).lease(secs(60)).grace(secs(9))),
    ),
    Case::new(
        "client/grace/late-grant-with-too-little-left",
        &["CA-7"],
        "A grant after the deadline returns `indeterminate` even if its remaining lease is also \
         insufficient.",
        |harness| {
            grant_is_late(
                harness,
                &AcquireArgs::new("k").wait(secs(1)).lease(secs(2)).budget(secs(2)).grace(secs(9)),
            )
        },
    ),
    Case::new(
        "client/grace/ends",
        &["CA-12", "CA-4"],
        "An unanswered acquire returns `indeterminate` when the grace period expires, not earlier, and its \
         connection is closed.",
        ends,
    ),
    Case::new(
        "client/grace/is-not-for-unsent",
        &["CA-12", "CA-4"],
        "`response_grace` does not apply to an unsent acquire, which returns `timeout` at its deadline.",
        is_not_for_unsent,
    ),
    Case::new(
        "client/grace/out-of-range",
        &["CA-12"],
        "A `response_grace` above 10 s is rejected locally.",
        out_of_range,
    )
    .should(),
];

fn timeout_is_certain(harness: &mut Harness) -> Verdict {
    harness.open_ready()?;
    let call = harness.acquire(&AcquireArgs::new("k").wait(secs(1)).grace(secs(9)))?;
    let request = harness.next_acquire_of("k")?;
    harness.sleep_until(call.at + millis(3_500));
    harness.reply_timed_out(&request);
    harness.expect(&call, "timeout").map(drop)
}

fn grant_is_late(harness: &mut Harness, args: &AcquireArgs) -> Verdict {
    harness.open_ready()?;
    let call = harness.acquire(args)?;
    let request = harness.next_acquire_of("k")?;
    // The call started before its request arrived.
    harness.sleep_until(request.at + millis(3_500));
    let token = harness.grant(&request);
    harness.expect(&call, "indeterminate")?;
    let release_frame = harness.next_release(token, "k")?;
    harness.reply_released(&release_frame);
    harness.sentinel()?;
    harness.expect_open(request.peer)
}

fn ends(harness: &mut Harness) -> Verdict {
    harness.open_ready()?;
    let call = harness.acquire(&AcquireArgs::new("k").wait(secs(1)).grace(secs(3)))?;
    let request = harness.next_acquire_of("k")?;
    let outcome = harness.expect(&call, "indeterminate")?;
    harness.on_time("indeterminate", outcome.at, call.at + secs(4))?;
    harness.wait_for_eof(request.peer).map(drop)
}

fn is_not_for_unsent(harness: &mut Harness) -> Verdict {
    harness.open(&[Greeting::Silence])?;
    let peer = harness.connected()?;
    let call = harness.acquire(&AcquireArgs::new("k").wait(secs(1)).grace(secs(8)))?;
    let outcome = harness.expect(&call, "timeout")?;
    harness.on_time("timeout", outcome.at, call.at + secs(1))?;
    harness.servers.greet(peer);
    harness.sentinel()
}

fn out_of_range(harness: &mut Harness) -> Verdict {
    harness.open_ready()?;
    let call = harness.acquire(&AcquireArgs::new("k").wait(secs(30)).grace(millis(10_001)))?;
    harness.expect(&call, "unsupported_duration")?;
    harness.sentinel()?;
    harness.expect_no_acquire("k")
}
