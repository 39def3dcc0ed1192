//! `HA-6`, `HA-7`, `HA-10`: cancellation at each step of an acquire.

use std::time::Instant;

use super::super::harness::{Call, HTTP_LEASE, Harness, http_args, millis, secs};
use super::super::http::{Response, Route};
use super::super::timeline::HttpRequest;
use crate::case::{Case, Stop, Verdict, expect_eq};

pub(super) const CASES: &[Case<Harness>] = &[
    Case::new(
        "http/cancel/immediately",
        &["HA-7"],
        "If an acquire is cancelled as it starts, either nothing is sent or a cancel follows.",
        immediately,
    ),
    Case::new(
        "http/cancel/while-waiting",
        &["HA-6", "HA-7"],
        "Cancelling a long poll sends a cancel immediately, which is repeated at the next address if it \
         fails.",
        while_waiting,
    ),
    Case::new(
        "http/cancel/between-copies",
        &["HA-6", "HA-7"],
        "Cancelling after `still_waiting` or during a pause sends a cancel and no further copy.",
        between_copies,
    ),
    Case::new(
        "http/cancel/during-the-grant",
        &["HA-7"],
        "If an acquire is cancelled while its grant is in transit, the client ends the hold.",
        during_the_grant,
    ),
    Case::new(
        "http/cancel/during-the-first-renewal",
        &["HA-7", "HA-8"],
        "If an acquire is cancelled while its grant is renewed for the work budget, the client ends the \
         hold.",
        during_the_first_renewal,
    ),
    Case::new(
        "http/cancel/after-the-ticket",
        &["HA-7"],
        "Cancelling a completed acquire neither ends the hold nor stops its renewal.",
        after_the_ticket,
    ),
    Case::new(
        "http/cancel/close",
        &["HA-10"],
        "Closing cancels a pending acquire and waits for the response. That acquire and later ones return \
         `closed`.",
        close,
    ),
];

/// Waits for the cancel of `acquire`.
fn next_cancel(harness: &Harness, acquire: &HttpRequest) -> Result<HttpRequest, Stop> {
    harness.next_http_where("a cancel with the acquire's request id", |request| {
        request.route == Route::Cancel && request.body.request_id == acquire.body.request_id
    })
}

fn immediately(harness: &mut Harness) -> Verdict {
    harness.open_http(1)?;
    // The delays let the cancellation fall before, during and after the send.
    for delay in [0, 0, 0, 1, 2, 4, 8, 50, 200] {
        let call = harness.acquire(&http_args("k"))?;
        harness.sleep(millis(delay));
        harness.cancel(&call)?;
    }
    harness.http_sentinel()?;
    let requests = harness.http_requests();
    let mut sent = requests.iter().filter(|request| request.body.keys() == ["k"]);
    sent.try_for_each(|acquire| next_cancel(harness, acquire).map(drop))
}

fn while_waiting(harness: &mut Harness) -> Verdict {
    harness.open_http(2)?;
    let call = harness.acquire(&http_args("k"))?;
    let acquire = harness.next_http_for(&call, Route::Acquire)?;
    let cancelled = Instant::now();
    harness.cancel(&call)?;
    let first = next_cancel(harness, &acquire)?;
    harness.not_after("the cancel", first.at, cancelled)?;
    harness.servers.close(first.peer);
    let second = next_cancel(harness, &acquire)?;
    second.expect_other_node(&first)?;
    harness.respond(&second, &Response::error("unavailable"));
    next_cancel(harness, &acquire).map(drop)
}

fn between_copies(harness: &mut Harness) -> Verdict {
    harness.open_http(1)?;
    for is_failure in [false, true] {
        let key = if is_failure { "paused" } else { "polled" };
        let is_copy = |request: &HttpRequest| request.body.keys() == [key];
        let call = harness.acquire(&http_args(key))?;
        let first = harness.next_http_where("an acquire", is_copy)?;
        let response = if is_failure { Response::page(502) } else { first.still_waiting(30, None) };
        harness.respond(&first, &response);
        harness.respond(&harness.next_http_where("another copy", is_copy)?, &response);
        harness.cancel(&call)?;
        let cancel = next_cancel(harness, &first)?;
        harness.respond(&cancel, &cancel.routine_response());
        // One copy may have raced with the cancellation. Its response must not cause another.
        harness.sleep(millis(300));
        let answered = Instant::now();
        for copy in harness.http_requests().iter().filter(|it| is_copy(it)).skip(2) {
            harness.respond(copy, &response);
        }
        harness.sleep(millis(1100));
        harness.expect_no_http(Route::Acquire, answered)?;
    }
    Ok(())
}

/// Checks that the client releases or cancels a granted acquire, and issues no ticket for it.
fn expect_hold_ends(harness: &mut Harness, call: &Call, acquire: &HttpRequest, token: u64) -> Verdict {
    let end = harness.next_http_where("a release or a cancel", |request| request.ends(acquire, token))?;
    harness.respond(&end, &end.routine_response());
    harness.http_sentinel()?;
    harness.expect_no_result(call, "ticket")
}

fn during_the_grant(harness: &mut Harness) -> Verdict {
    harness.open_http(1)?;
    let call = harness.acquire(&http_args("k"))?;
    let acquire = harness.next_http_for(&call, Route::Acquire)?;
    let token = harness.token();
    let grant = acquire.grant(token, HTTP_LEASE).encode();
    let (start, end) = grant.split_at(grant.len() - 5);
    harness.servers.send_text(acquire.peer, start, format!("most of a grant with token {token}"));
    harness.sleep(millis(200));
    harness.cancel(&call)?;
    harness.sleep(millis(200));
    harness.servers.send_text(acquire.peer, end, "the rest of the grant");
    expect_hold_ends(harness, &call, &acquire, token)
}

fn during_the_first_renewal(harness: &mut Harness) -> Verdict {
    harness.open_http(1)?;
    let call = harness.acquire(&http_args("k").budget(secs(50)))?;
    let acquire = harness.next_http_for(&call, Route::Acquire)?;
    let token = harness.token();
    harness.respond(&acquire, &acquire.grant(token, secs(45)));
    let renewal = harness.next_http_for(&call, Route::Renew)?;
    harness.cancel(&call)?;
    harness.sleep(millis(200));
    harness.respond(&renewal, &renewal.routine_response());
    expect_hold_ends(harness, &call, &acquire, token)
}

fn after_the_ticket(harness: &mut Harness) -> Verdict {
    harness.open_http(1)?;
    let (ticket, acquire, token) = harness.hold_http(&http_args("k"), secs(41))?;
    harness.cancel(&ticket)?;
    let next = harness.next_http_within(secs(41), "a renewal", |request| request.route != Route::Acquire)?;
    expect_eq("the next request", &next.route, &Route::Renew)?;
    harness.respond(&next, &next.routine_response());
    harness.await_validity_above(&ticket, secs(41))?;
    match harness.http_requests().into_iter().find(|request| request.ends(&acquire, token)) {
        Some(request) => Err(Stop::failed(&request.text, "no release and no cancel")),
        None => Ok(()),
    }
}

fn close(harness: &mut Harness) -> Verdict {
    harness.open_http(1)?;
    let pending = harness.acquire(&http_args("a"))?;
    let acquire = harness.next_http_for(&pending, Route::Acquire)?;
    let close = harness.close()?;
    let cancel = next_cancel(harness, &acquire)?;
    harness.sleep(millis(300));
    harness.expect_no_result(&close, "closed")?;
    harness.respond(&cancel, &cancel.routine_response());
    harness.expect(&close, "closed")?;
    harness.expect(&pending, "closed")?;
    let later = harness.acquire(&http_args("b"))?;
    harness.serve(&later, "closed", HttpRequest::routine_response)?;
    harness.expect_no_http(Route::Acquire, close.at)
}
