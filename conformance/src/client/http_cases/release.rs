//! `HR-5`: releases.

use std::time::Instant;

use serde_json::json;

use super::super::harness::{HTTP_LEASE, Harness, SHORT_VALIDITY, http_args, millis, secs};
use super::super::http::{Response, Route};
use crate::case::{Case, Verdict, expect_eq};

pub(super) const CASES: &[Case<Harness>] = &[
    Case::new(
        "http/release/results",
        &["HR-5"],
        "A release carries the key and the token, and returns `released` or `not_held`.",
        results,
    ),
    Case::new(
        "http/release/repeated",
        &["HR-5", "HT-2"],
        "A release is repeated after `busy` or a lost response. After the latter, `false` means `released`.",
        repeated,
    )
    .should(),
    Case::new(
        "http/release/frozen-node",
        &["HR-5", "HT-3"],
        "An unanswered release is repeated at the next address.",
        frozen_node,
    )
    .should(),
    Case::new(
        "http/release/stops-renewal",
        &["HR-5"],
        "After a release, the client neither renews nor reports a loss.",
        stops_renewal,
    ),
    Case::new(
        "http/release/unconfirmed",
        &["HR-5", "HT-3"],
        "If no node responds, a release returns `unconfirmed` within 5 s.",
        unconfirmed,
    )
    .slow(),
];

fn released(was_held: bool) -> Response {
    Response::ok(&json!({"released": was_held}))
}

fn results(harness: &mut Harness) -> Verdict {
    harness.open_http(1)?;
    for (was_held, result) in [(true, "released"), (false, "not_held")] {
        let (ticket, _, token) = harness.hold_http(&http_args("k"), HTTP_LEASE)?;
        let release = harness.release(&ticket)?;
        let request = harness.next_http_for(&release, Route::Release)?;
        expect_eq(
            "the key and token",
            &(request.body.keys(), request.body.token),
            &(vec!["k"], Some(token)),
        )?;
        harness.respond(&request, &released(was_held));
        harness.expect(&release, result)?;
    }
    Ok(())
}

fn repeated(harness: &mut Harness) -> Verdict {
    harness.open_http(2)?;
    for (is_lost, result) in [(false, "not_held"), (true, "released")] {
        let (ticket, ..) = harness.hold_http(&http_args("k"), HTTP_LEASE)?;
        let release = harness.release(&ticket)?;
        let first = harness.next_http_for(&release, Route::Release)?;
        match is_lost {
            true => harness.servers.close(first.peer),
            false => harness.respond(&first, &Response::error("busy")),
        }
        harness.respond(&harness.next_http_for(&release, Route::Release)?, &released(false));
        harness.expect(&release, result)?;
    }
    Ok(())
}

fn frozen_node(harness: &mut Harness) -> Verdict {
    harness.open_http(2)?;
    let (ticket, ..) = harness.hold_http(&http_args("k"), HTTP_LEASE)?;
    let release = harness.release(&ticket)?;
    let first = harness.next_http_for(&release, Route::Release)?;
    harness.next_http_for(&release, Route::Release)?.expect_other_node(&first)
}

fn stops_renewal(harness: &mut Harness) -> Verdict {
    harness.open_http(1)?;
    // A pending renewal may find the hold released, or it may fail and invite a retry.
    for code in ["not_held", "busy"] {
        let (ticket, ..) = harness.hold_http(&http_args(code), SHORT_VALIDITY)?;
        let renewal = harness.next_http_for(&ticket, Route::Renew)?;
        let release = harness.release(&ticket)?;
        let request = harness.next_http_for(&release, Route::Release)?;
        harness.not_after("the release", request.at, release.at)?;
        let responded = Instant::now();
        harness.respond(&renewal, &Response::error(code));
        harness.sleep(millis(200));
        harness.respond(&request, &released(true));
        harness.expect(&release, "released")?;
        harness.sleep(secs(1));
        harness.expect_no_result(&ticket, "lost")?;
        harness.expect_no_http(Route::Renew, responded)?;
    }
    Ok(())
}

fn unconfirmed(harness: &mut Harness) -> Verdict {
    harness.open_http(2)?;
    let (ticket, ..) = harness.hold_http(&http_args("k"), HTTP_LEASE)?;
    let release = harness.release(&ticket)?;
    let first = harness.next_http_for(&release, Route::Release)?;
    let outcome = harness.expect(&release, "unconfirmed")?;
    harness.not_after("the result", outcome.at, first.at + secs(5))
}
