//! `XA-6`, `XR`: validity, renewal and loss in the extended protocol.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use super::super::harness::{Harness, MARGIN, RECOVERY, millis, secs, waiting_args};
use super::super::timeline::Event;
use super::extension::{open, queued};
use crate::case::{Case, Level, Stop, Verdict, expect_eq};

pub(super) const CASES: &[Case<Harness>] = &[
    Case::new(
        "client/extension/queued-time",
        &["XA-6"],
        "A ticket is valid for at most the queued time plus the lease, from when its copy was sent.",
        |harness| queued_time(harness, Level::Must),
    ),
    Case::new(
        "client/extension/whole-queued-time",
        &["XA-6"],
        "A ticket's validity includes the whole queued time and lease.",
        |harness| queued_time(harness, Level::Should),
    )
    .should(),
    Case::new(
        "client/extension/renewal",
        &["XR-4", "XR-5"],
        "A renewal names the hold, is retried after `I`, and counts from when it was sent.",
        |harness| renewal(harness, Level::Must),
    )
    .slow(),
    Case::new(
        "client/extension/whole-renewal",
        &["XR-4"],
        "A renewed ticket's validity includes the whole lease.",
        |harness| renewal(harness, Level::Should),
    )
    .should()
    .slow(),
    Case::new(
        "client/extension/renewal-schedule",
        &["XR-5"],
        "The client renews after each third of the lease.",
        renewal_schedule,
    )
    .should()
    .slow(),
    Case::new(
        "client/extension/drift",
        &["XA-6", "XR-4"],
        "The validity of a grant and of a renewal is at least 0.1% less than the lease.",
        drift,
    )
    .slow(),
    Case::new(
        "client/extension/long-queue",
        &["XA-6"],
        "If the drift allowance exceeds a tenth of the lease, the client renews before it issues a ticket.",
        long_queue,
    ),
    Case::new(
        "client/extension/no-repeat",
        &["XO-1"],
        "An acquire, renewal or release is not repeated on a connection where it is unanswered.",
        no_repeat,
    )
    .slow(),
    Case::new(
        "client/extension/not-held",
        &["XR-4"],
        "After `N` for a renewal, the client reports the loss immediately.",
        not_held,
    ),
    Case::new(
        "client/extension/expiry",
        &["XR-4"],
        "Without a reply to its renewal, the client reports the loss when the validity ends. A late `K` \
         does not revive the ticket.",
        expiry,
    ),
    Case::new(
        "client/extension/max-hold",
        &["XR-5"],
        "Renewal stops at the maximum hold, and the loss of the ticket is reported.",
        max_hold,
    )
    .slow(),
    Case::new(
        "client/extension/max-hold-loss",
        &["XR-5"],
        "A ticket is lost at its maximum hold, however long its lease is.",
        max_hold_loss,
    )
    .should(),
];

fn queued_time(harness: &mut Harness, level: Level) -> Verdict {
    open(harness)?;
    let (call, request) = queued(harness, &waiting_args("k"))?;
    // The request is queued for 1.5 s, and the network delays the grant by another second.
    harness.sleep_until(request.at + millis(2500));
    harness.grant_extended(&call, &request, millis(1500))?;
    let validity = millis(61_500) * 999 / 1000;
    harness.expect_validity(level, &call, call.at + validity..=request.at + validity)
}

fn renewal(harness: &mut Harness, level: Level) -> Verdict {
    const LEASE: Duration = secs(12);
    open(harness)?;
    let (ticket, acquire, token) = harness.hold_extended(&waiting_args("k").lease(LEASE).auto_renew())?;
    let expiry = harness.reported_expiry(&ticket)?;
    let first = harness.next_renewal(LEASE)?;
    let second = if first.at + RECOVERY <= expiry {
        harness.reply_to(&first, b'I', &[]);
        harness.next_frame(b"K")?
    } else {
        first.clone()
    };
    for renewal in [&first, &second] {
        let fields = (renewal.request_id, renewal.token, renewal.lease, &renewal.keys);
        expect_eq(
            "the request id, token, lease and key",
            &fields,
            &(acquire.request_id, token, 12, &acquire.keys),
        )?;
    }
    harness.expect_validity(level, &ticket, ticket.at + LEASE..=acquire.at + LEASE)?;
    harness.sleep_until(second.at + millis(700).min(expiry.saturating_duration_since(second.at) / 2));
    let before = harness.remaining(&ticket)?;
    harness.reply_to(&second, b'K', &[]);
    harness.await_validity_above(&ticket, before)?;
    harness.expect_validity(level, &ticket, ticket.at + LEASE..=second.at + LEASE)?;
    // A client may count from its first attempt, which it sent shortly before that arrived.
    harness.expect_validity(level, &ticket, first.at + LEASE..=second.at + LEASE).map_err(Stop::perhaps_late)
}

fn renewal_schedule(harness: &mut Harness) -> Verdict {
    // A renewal at half of this lease is later than the default tolerance allows.
    const LEASE: Duration = secs(15);
    open(harness)?;
    let (ticket, mut previous, _) = harness.hold_extended(&waiting_args("k").lease(LEASE).auto_renew())?;
    for number in 1..=2 {
        let renewal = harness.next_frame(b"K")?;
        harness.not_before("the renewal", renewal.at + millis(100), ticket.at + LEASE / 3 * number)?;
        harness.not_after("the renewal", renewal.at, previous.at + LEASE / 3)?;
        harness.reply_to(&renewal, b'K', &[]);
        previous = renewal;
    }
    Ok(())
}

fn drift(harness: &mut Harness) -> Verdict {
    // The shortest lease whose allowance is clearly more than rounding.
    const LEASE: Duration = secs(36);
    open(harness)?;
    let (renewed, ..) = harness.hold_extended(&waiting_args("a").lease(LEASE).auto_renew())?;
    let (ticket, acquire, _) = harness.hold_extended(&waiting_args("b").lease(secs(250)))?;
    harness.expect_valid_at_most(&ticket, acquire.at + millis(249_750))?;
    let renewal = harness.next_renewal(LEASE)?;
    // A client that renews early must have used enough of its validity for the extension to show.
    harness.sleep_until(renewed.at + LEASE / 4);
    harness.reply_to(&renewal, b'K', &[]);
    harness.await_validity_above(&renewed, LEASE * 3 / 4)?;
    harness.expect_valid_at_most(&renewed, renewal.at + millis(999) * renewal.lease.into())
}

fn long_queue(harness: &mut Harness) -> Verdict {
    const LEASE: Duration = secs(10);
    open(harness)?;
    let (call, request) = queued(harness, &waiting_args("k").lease(LEASE).auto_renew())?;
    let token = harness.token();
    let grant = |queued_ms: u32| [&token.to_be_bytes()[..], &queued_ms.to_be_bytes()].concat();
    // The case cannot wait that long. A client that distrusts the queued time passes too.
    harness.reply_to(&request, b'A', &grant(2_000_000));
    let (_, renewal) = harness.take("a renewal or a ticket", |event| match event {
        Event::Extended(frame) if b"KA".contains(&frame.op) => Some(Ok(frame.clone())),
        Event::Completed(answer) if answer.id == call.id => Some(Err(answer.clone())),
        _ => None,
    })?;
    match renewal {
        Ok(renewal) if renewal.op == b'K' => harness.reply_to(&renewal, b'K', &[]),
        Ok(copy) => harness.reply_to(&copy, b'A', &grant(0)),
        Err(answer) if answer.remaining()? <= LEASE => return Ok(()),
        Err(_) => return Err(Stop::failed("a ticket that relies on the queued time", "a renewal first")),
    }
    harness.expect_ticket(&call, token).map(drop)
}

fn no_repeat(harness: &mut Harness) -> Verdict {
    open(harness)?;
    harness.hold_extended(&waiting_args("renewed").lease(secs(6)).auto_renew())?;
    let (ticket, ..) = harness.hold_extended(&waiting_args("released"))?;
    harness.release(&ticket)?;
    harness.acquire(&waiting_args("waiting"))?;
    harness.next_frame(b"K")?;
    harness.sleep(millis(2500));
    let requests = harness.seen(|event| match event {
        Event::Extended(frame) if frame.op != b'A' || frame.keys == [b"waiting"] => {
            Some((frame.peer, frame.op, frame.token))
        }
        _ => None,
    });
    let mut sent = HashSet::new();
    match requests.into_iter().find(|(_, request)| !sent.insert(*request)) {
        Some((_, (peer, op, _))) => {
            Err(Stop::failed(format!("`{}` twice at {peer}", char::from(op)), "no repeat"))
        }
        None => Ok(()),
    }
}

fn not_held(harness: &mut Harness) -> Verdict {
    open(harness)?;
    let (ticket, ..) = harness.hold_extended(&waiting_args("k").lease(secs(6)).auto_renew())?;
    let renewal = harness.next_frame(b"K")?;
    let replied = Instant::now();
    harness.reply_to(&renewal, b'N', &[]);
    harness.expect_loss(&ticket, "not_held", replied..=replied)
}

fn expiry(harness: &mut Harness) -> Verdict {
    const LEASE: Duration = secs(3);
    open(harness)?;
    let (ticket, acquire, _) = harness.hold_extended(&waiting_args("k").lease(LEASE).auto_renew())?;
    let reported = harness.reported_expiry(&ticket)?;
    let renewal = harness.next_frame(b"K")?;
    harness.expect_loss(&ticket, "expired", reported..=acquire.at + LEASE)?;
    harness.reply_to(&renewal, b'K', &[]);
    harness.sleep(millis(300));
    expect_eq("the validity after a late reply", &harness.remaining(&ticket)?, &Duration::ZERO)
}

fn max_hold(harness: &mut Harness) -> Verdict {
    const MAX_HOLD: Duration = secs(4);
    open(harness)?;
    let args = waiting_args("k").lease(secs(3)).auto_renew().max_hold(MAX_HOLD);
    let (ticket, acquire, _) = harness.hold_extended(&args)?;
    let issued = Instant::now();
    loop {
        let (at, renewal) = harness.take("a renewal or a loss", |event| match event {
            Event::Extended(frame) if frame.op == b'K' => Some(Some(frame.clone())),
            Event::Completed(answer) if answer.id == ticket.id && answer.result == "lost" => Some(None),
            _ => None,
        })?;
        let Some(renewal) = renewal else {
            // After a delay, the lease may expire first.
            return harness
                .not_before("the loss", at + MARGIN, acquire.at + MAX_HOLD)
                .map_err(Stop::perhaps_late);
        };
        harness.not_after("a renewal", at, issued + MAX_HOLD)?;
        harness.reply_to(&renewal, b'K', &[]);
    }
}

fn max_hold_loss(harness: &mut Harness) -> Verdict {
    const MAX_HOLD: Duration = secs(2);
    open(harness)?;
    let (ticket, acquire, _) = harness.hold_extended(&waiting_args("k").auto_renew().max_hold(MAX_HOLD))?;
    let issued = Instant::now();
    harness.expect_loss(&ticket, "max_hold", acquire.at + MAX_HOLD..=issued + MAX_HOLD)
}
