//! `CD`: validation of durations, and ticket validity.

use std::time::Duration;

use super::super::harness::{AcquireArgs, Harness, millis, secs};
use super::super::servers::Greeting;
use crate::case::{Case, Level, Stop, Verdict, expect_eq};

pub(super) const CASES: &[Case<Harness>] = &[
    Case::new(
        "client/durations/wait-is-rounded-up",
        &["CD-1"],
        "A wait of 9.1 s is rounded up and sent as 10 s.",
        wait_is_rounded_up,
    ),
    Case::new(
        "client/durations/lease-is-rounded-up",
        &["CD-1"],
        "A lease of 9.1 s is rounded up and sent as 10 s.",
        lease_is_rounded_up,
    ),
    Case::new(
        "client/durations/greatest",
        &["CD-1", "FI-1", "FI-2"],
        "A wait of 255 s and a lease of 250 s are accepted and sent unchanged.",
        greatest,
    ),
    Case::new(
        "client/durations/wait-out-of-range",
        &["CD-1"],
        "A wait above 255 s is rejected locally with `unsupported_duration`, not clamped.",
        |harness| refused(harness, &AcquireArgs::new("k").wait(millis(255_001)), "wait", 255_000),
    ),
    Case::new(
        "client/durations/lease-out-of-range",
        &["CD-1", "FI-2"],
        "A lease above 250 s is rejected locally with `unsupported_duration`, not clamped.",
        |harness| refused(harness, &AcquireArgs::new("k").lease(millis(250_001)), "lease", 250_000),
    ),
    Case::new(
        "client/durations/lease-of-zero",
        &["CD-1", "FI-2"],
        "A lease of 0 is rejected locally with `unsupported_duration`.",
        |harness| refused(harness, &AcquireArgs::new("k").lease(Duration::ZERO), "lease", 250_000),
    ),
    Case::new(
        "client/durations/budget-out-of-range",
        &["CD-2"],
        "A `min_work_budget` above 250 s is rejected locally with `unsupported_duration`.",
        |harness| {
            let args = AcquireArgs::new("k").lease(secs(250)).budget(millis(250_001));
            refused(harness, &args, "min_work_budget", 250_000)
        },
    ),
    Case::new(
        "client/durations/budget-above-the-lease",
        &["CD-2"],
        "A `min_work_budget` above the rounded lease is rejected locally with `insufficient_lease`.",
        budget_above_the_lease,
    ),
    Case::new(
        "client/durations/budget-within-the-rounded-lease",
        &["CD-2"],
        "`min_work_budget` is compared with the rounded lease: a request with a 10 s budget and a 9.1 s \
         lease is sent.",
        budget_within_the_rounded_lease,
    ),
    Case::new(
        "client/durations/budget-is-exact",
        &["CD-2", "CD-3"],
        "`min_work_budget` is not rounded: an immediate grant of a 10 s lease satisfies a budget of 9.001 \
         s.",
        budget_is_exact,
    ),
    Case::new(
        "client/durations/too-little-left",
        &["CD-3"],
        "When less than `min_work_budget` is left at the grant, the token is released and the result is \
         `insufficient_lease`.",
        too_little_left,
    ),
    Case::new(
        "client/durations/valid-from-the-send",
        &["CD-3"],
        "A ticket's validity is measured from no later than the write of the request, not from the grant.",
        |harness| valid_from_the_send(harness, Level::Must),
    ),
    Case::new(
        "client/durations/whole-validity",
        &["CD-3"],
        "A ticket's validity is measured from just before the request's first byte was written, not from \
         the call.",
        |harness| valid_from_the_send(harness, Level::Should),
    )
    .should(),
    Case::new(
        "client/durations/valid-for-less-than-the-lease",
        &["CD-3"],
        "A ticket's validity is reduced by at least 0.1% of the lease to allow for clock drift.",
        valid_for_less_than_the_lease,
    ),
    Case::new("client/durations/default-lease", &["CD-4"], "The default lease is 30 s.", default_lease),
];

fn wait_is_rounded_up(harness: &mut Harness) -> Verdict {
    harness.open_ready()?;
    let call = harness.acquire(&AcquireArgs::new("k").wait(millis(9_100)))?;
    let request = harness.next_acquire_of("k")?;
    harness.expect_remaining_wait(&request, &call, secs(10), call.at)?;
    harness.sentinel()
}

fn lease_is_rounded_up(harness: &mut Harness) -> Verdict {
    harness.open_ready()?;
    harness.acquire(&AcquireArgs::new("k").wait(secs(30)).lease(millis(9_100)))?;
    lease_is(harness, 10)
}

fn default_lease(harness: &mut Harness) -> Verdict {
    harness.open_ready()?;
    harness.acquire(&AcquireArgs::new("k").wait(secs(30)))?;
    lease_is(harness, 30)
}

fn greatest(harness: &mut Harness) -> Verdict {
    harness.open_ready()?;
    let call = harness.acquire(&AcquireArgs::new("k").wait(secs(255)).lease(secs(250)))?;
    let request = harness.next_acquire_of("k")?;
    harness.expect_remaining_wait(&request, &call, secs(255), call.at)?;
    match request.lease {
        250 => harness.sentinel(),
        lease => Err(Stop::failed(format!("lease {lease} s in the frame"), "250 s")),
    }
}

fn lease_is(harness: &mut Harness, expected: u8) -> Verdict {
    match harness.next_acquire_of("k")?.lease {
        lease if lease == expected => harness.sentinel(),
        lease => Err(Stop::failed(format!("lease {lease} s in the frame"), format!("{expected} s"))),
    }
}

fn refused(harness: &mut Harness, args: &AcquireArgs, field: &str, max_ms: u64) -> Verdict {
    harness.open_ready()?;
    let call = harness.acquire(args)?;
    let answer = harness.expect(&call, "unsupported_duration")?.answer;
    expect_eq(
        "`field` and `max_ms`",
        &(answer.field.as_deref(), answer.max_ms),
        &(Some(field), Some(max_ms)),
    )?;
    harness.sentinel()?;
    harness.expect_no_acquire("k")
}

fn budget_above_the_lease(harness: &mut Harness) -> Verdict {
    harness.open_ready()?;
    let call =
        harness.acquire(&AcquireArgs::new("k").wait(secs(30)).lease(secs(10)).budget(millis(10_001)))?;
    harness.expect(&call, "insufficient_lease")?;
    harness.sentinel()?;
    harness.expect_no_acquire("k")
}

fn budget_within_the_rounded_lease(harness: &mut Harness) -> Verdict {
    harness.open_ready()?;
    harness.acquire(&AcquireArgs::new("k").wait(secs(30)).lease(millis(9_100)).budget(secs(10)))?;
    harness.next_acquire_of("k")?;
    harness.sentinel()
}

fn budget_is_exact(harness: &mut Harness) -> Verdict {
    // A busy machine may miss the 1 s margin occasionally. A client that rounds the budget misses it every
    // time.
    const TRIES: usize = 5;
    harness.open_ready()?;
    for _ in 0..TRIES {
        let call =
            harness.acquire(&AcquireArgs::new("k").wait(secs(30)).lease(secs(10)).budget(millis(9_001)))?;
        let request = harness.next_acquire_of("k")?;
        harness.grant(&request);
        if harness.expect_one_of(&call, &["ticket", "insufficient_lease"])?.answer.result == "ticket" {
            return Ok(());
        }
    }
    Err(Stop::late(format!("insufficient_lease, {TRIES} times"), "a ticket"))
}

fn too_little_left(harness: &mut Harness) -> Verdict {
    harness.open_ready()?;
    let call = harness.acquire(&AcquireArgs::new("k").wait(secs(30)).lease(secs(5)).budget(secs(4)))?;
    let request = harness.next_acquire_of("k")?;
    harness.sleep(millis(1_500));
    let token = harness.grant(&request);
    harness.expect(&call, "insufficient_lease")?;
    harness.next_release(token, "k").map(drop)
}

fn valid_from_the_send(harness: &mut Harness, level: Level) -> Verdict {
    harness.open(&[Greeting::Silence])?;
    let peer = harness.connected()?;
    let call = harness.acquire(&AcquireArgs::new("k").wait(secs(30)).lease(secs(20)))?;
    harness.sleep(millis(1_500));
    let greeted_at = std::time::Instant::now();
    harness.servers.greet(peer);
    let request = harness.next_acquire_of("k")?;
    harness.sleep(millis(1_500));
    let granted_at = std::time::Instant::now();
    harness.grant(&request);
    let outcome = harness.expect(&call, "ticket")?;
    let remaining = outcome.answer.remaining()?;
    // The client sent the request between the challenge and its arrival, and read its clock between the grant
    // and the shim's response.
    let valid = secs(20) - millis(20);
    if level == Level::Should {
        harness.not_before("the ticket's expiry", outcome.at + remaining, greeted_at + valid)?;
    }
    harness.not_before(
        "the lease's expiry relative to the ticket's reported validity",
        request.at + valid,
        granted_at + remaining,
    )
}

fn valid_for_less_than_the_lease(harness: &mut Harness) -> Verdict {
    // Latency on a busy machine can hide a missing 250 ms margin, but not on every attempt.
    const TRIES: usize = 5;
    let valid = secs(250) - millis(250);
    harness.open_ready()?;
    for _ in 0..TRIES {
        let call = harness.acquire(&AcquireArgs::new("k").wait(secs(30)).lease(secs(250)))?;
        let request = harness.next_acquire_of("k")?;
        harness.grant(&request);
        let remaining = harness.expect(&call, "ticket")?.answer.remaining()?;
        if remaining > valid {
            return Err(Stop::failed(
                format!("{} ms left", remaining.as_millis()),
                format!("at most {} ms of a lease of 250 s", valid.as_millis()),
            ));
        }
    }
    Ok(())
}
