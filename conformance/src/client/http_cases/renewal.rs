//! `HR-1` to `HR-4`: validity, renewal and loss.

use std::time::{Duration, Instant};

use serde_json::json;

use super::super::harness::{HTTP_LEASE, Harness, RECOVERY, http_args, millis, secs};
use super::super::http::{Response, Route};
use crate::case::{Case, Level, Stop, Verdict, expect_eq};

pub(super) const CASES: &[Case<Harness>] = &[
    Case::new(
        "http/renewal/late-grant",
        &["HR-1"],
        "A delayed grant is valid for at most `waited` plus `valid_for` from when its copy was sent.",
        |harness| late_grant(harness, Level::Must),
    ),
    Case::new(
        "http/renewal/whole-grant",
        &["HR-1"],
        "The validity of a grant includes all of `waited` and `valid_for`.",
        |harness| late_grant(harness, Level::Should),
    )
    .should(),
    Case::new(
        "http/renewal/late-renewal",
        &["HR-1"],
        "A delayed renewal is valid for at most `waited` plus `valid_for` from when it was sent.",
        |harness| late_renewal(harness, Level::Must),
    ),
    Case::new(
        "http/renewal/whole-renewal",
        &["HR-1"],
        "The validity of a renewal includes all of `waited` and `valid_for`.",
        |harness| late_renewal(harness, Level::Should),
    )
    .should(),
    Case::new(
        "http/renewal/schedule",
        &["HR-2"],
        "The client renews whenever two thirds of the lease remain, with the key, token, request id and \
         lease.",
        schedule,
    )
    .should(),
    Case::new(
        "http/renewal/errors",
        &["HR-1", "HR-2"],
        "`busy`, `storage_failed`, a 401 and a proxy page neither end nor extend the validity, and the \
         client retries.",
        errors,
    ),
    Case::new(
        "http/renewal/frozen-node",
        &["HR-2", "HT-3"],
        "An unanswered renewal is repeated at the next address within 3 s.",
        frozen_node,
    )
    .should(),
    Case::new(
        "http/renewal/not-held",
        &["HR-3"],
        "After `not_held`, the client reports the loss immediately and stops renewing.",
        not_held,
    ),
    Case::new(
        "http/renewal/expiry",
        &["HR-3"],
        "The client reports the loss when the validity ends, although a renewal is pending. A late response \
         does not revive the ticket.",
        expiry,
    ),
    Case::new(
        "http/renewal/max-hold",
        &["HR-4"],
        "A ticket is lost at its maximum hold, however long its lease is.",
        max_hold,
    ),
];

fn late_grant(harness: &mut Harness, level: Level) -> Verdict {
    harness.open_http(1)?;
    let call = harness.acquire(&http_args("k"))?;
    let first = harness.next_http_for(&call, Route::Acquire)?;
    harness.sleep(secs(1));
    let repeated = Instant::now();
    harness.respond(&first, &first.still_waiting(29, None));
    let copy = harness.next_http_for(&call, Route::Acquire)?;
    // The server spends 1 s on the request, and the network delays the response by another.
    harness.sleep(secs(2));
    let token = harness.token();
    let id = &copy.body.request_id;
    let grant = json!({"token": token, "request_id": id, "waited": 1.0, "valid_for": 55.5});
    harness.respond(&copy, &Response::ok(&grant));
    harness.expect_ticket(&call, token)?;
    harness.expect_validity(level, &call, repeated + millis(56_500)..=copy.at + millis(56_500))
}

fn late_renewal(harness: &mut Harness, level: Level) -> Verdict {
    harness.open_http(1)?;
    let (ticket, acquire, _) = harness.hold_http(&http_args("k"), secs(39))?;
    let expiry = harness.reported_expiry(&ticket)?;
    let renewal = harness.next_http_for(&ticket, Route::Renew)?;
    let delay = millis(1200).min(expiry.saturating_duration_since(renewal.at) / 2);
    harness.sleep_until(renewal.at + delay);
    let waited = delay * 2 / 3;
    let response = json!({"waited": waited.as_secs_f64(), "valid_for": (secs(56) - waited).as_secs_f64()});
    harness.respond(&renewal, &Response::ok(&response));
    harness.await_validity_above(&ticket, secs(39))?;
    harness.expect_validity(level, &ticket, acquire.at + secs(56)..=renewal.at + secs(56))
}

fn schedule(harness: &mut Harness) -> Verdict {
    harness.open_http(1)?;
    // Each response leaves 1 s more than two thirds of the lease.
    let valid_for = HTTP_LEASE * 2 / 3 + secs(1);
    let (ticket, acquire, token) = harness.hold_http(&http_args("").keys(["a", "b"]), valid_for)?;
    let mut previous = acquire.clone();
    for number in 1..=3 {
        let renewal = harness.next_http_for(&ticket, Route::Renew)?;
        harness.not_before("the renewal", renewal.at, ticket.at + millis(700) * number)?;
        harness.not_after("the renewal", renewal.at, previous.at + secs(1))?;
        let body = &renewal.body;
        expect_eq(
            "the token, request id and lease of the renewal",
            &(body.token, &body.request_id, body.lease),
            &(Some(token), &acquire.body.request_id, Some(HTTP_LEASE.as_secs())),
        )?;
        if !matches!(body.keys()[..], ["a" | "b"] | ["a", "b"]) {
            return Err(Stop::failed(format!("a renewal of {:?}", body.keys()), "a key of the set"));
        }
        harness.respond(&renewal, &Response::renewed(valid_for));
        previous = renewal;
    }
    Ok(())
}

fn errors(harness: &mut Harness) -> Verdict {
    harness.open_http(2)?;
    let (ticket, acquire, _) = harness.hold_http(&http_args("k"), secs(39))?;
    let reported = harness.reported_expiry(&ticket)?;
    let errors = ["busy", "storage_failed", "unauthorized"].map(Response::error);
    let mut renewal = harness.next_http_for(&ticket, Route::Renew)?;
    for error in errors.iter().chain(&[Response::page(200), Response::page(409)]) {
        if reported < renewal.at + RECOVERY {
            break;
        }
        harness.respond(&renewal, error);
        renewal = harness.next_http_for(&ticket, Route::Renew)?;
        harness.expect_valid_until(&ticket, reported..=acquire.at + secs(39))?;
    }
    harness.respond(&renewal, &renewal.routine_response());
    harness.await_validity_above(&ticket, secs(39))
}

fn frozen_node(harness: &mut Harness) -> Verdict {
    harness.open_http(2)?;
    let (ticket, ..) = harness.hold_http(&http_args("k"), secs(39))?;
    let first = harness.next_http_for(&ticket, Route::Renew)?;
    let second = harness.next_http_for(&ticket, Route::Renew)?;
    harness.not_after("the repeat", second.at, first.at + secs(3))?;
    second.expect_other_node(&first)?;
    harness.respond(&second, &second.routine_response());
    harness.await_validity_above(&ticket, secs(39))
}

fn not_held(harness: &mut Harness) -> Verdict {
    harness.open_http(1)?;
    let (ticket, ..) = harness.hold_http(&http_args("k"), secs(40))?;
    let renewal = harness.next_http_for(&ticket, Route::Renew)?;
    let responded = Instant::now();
    harness.respond(&renewal, &Response::error("not_held"));
    harness.expect_loss(&ticket, "not_held", responded..=responded)?;
    harness.sleep(millis(1100));
    harness.expect_no_http(Route::Renew, responded)
}

fn expiry(harness: &mut Harness) -> Verdict {
    // Shorter than the timeout of the renewal, so that only a timer can report the loss in time.
    const VALID_FOR: Duration = millis(1500);
    harness.open_http(1)?;
    let (ticket, acquire, _) = harness.hold_http(&http_args("k"), VALID_FOR)?;
    let reported = harness.reported_expiry(&ticket)?;
    let renewal = harness.next_http_for(&ticket, Route::Renew)?;
    harness.expect_loss(&ticket, "expired", reported..=acquire.at + VALID_FOR)?;
    let responded = Instant::now();
    harness.respond(&renewal, &Response::renewed(secs(39)));
    harness.sleep(millis(1100));
    expect_eq("the validity after a late response", &harness.remaining(&ticket)?, &Duration::ZERO)?;
    harness.expect_no_http(Route::Renew, responded)
}

fn max_hold(harness: &mut Harness) -> Verdict {
    const MAX_HOLD: Duration = secs(2);
    harness.open_http(1)?;
    let call = harness.acquire(&http_args("k").max_hold(MAX_HOLD))?;
    let acquire = harness.next_http_for(&call, Route::Acquire)?;
    // The time spent waiting does not count.
    harness.sleep(secs(1));
    let granted = Instant::now();
    let token = harness.token();
    let grant = json!({"token": token, "request_id": acquire.body.request_id, "waited": 1, "valid_for": 60});
    harness.respond(&acquire, &Response::ok(&grant));
    let issued = harness.expect_ticket(&call, token)?.at;
    harness.expect_valid_until(&call, granted + MAX_HOLD..=issued + MAX_HOLD)?;
    harness.expect_loss(&call, "max_hold", granted + MAX_HOLD..=issued + MAX_HOLD)
}
