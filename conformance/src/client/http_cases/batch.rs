//! `HB-1` to `HB-5`: batches. These cases are not run for a client that sends none.

use std::collections::BTreeSet;

use serde_json::json;

use super::super::harness::{Call, HTTP_LEASE, Harness, expect_position, http_args, millis};
use super::super::http::{Response, Route};
use super::super::timeline::HttpRequest;
use crate::case::{Case, Level, Stop, Verdict, expect_eq};

pub(super) const CASES: &[Case<Harness>] = &[
    Case::new(
        "http/batch/own-results",
        &["HB-1"],
        "Each operation of a batch gets its own result, and only the unfinished ones are repeated.",
        own_results,
    ),
    Case::new(
        "http/batch/lost",
        &["HB-2"],
        "After a lost or incomplete response, each operation is repeated with its request id, and is in doubt.",
        lost,
    ),
    Case::new(
        "http/batch/fallback-acquire",
        &["HB-3"],
        "After a 404, an acquire is repeated singly with its request id, and is in doubt. Later ones are not batched.",
        fallback_acquire,
    ),
    Case::new(
        "http/batch/fallback-release",
        &["HB-3"],
        "After a 404, a release is repeated singly, and `false` then means `released`.",
        fallback_release,
    ),
    Case::new(
        "http/batch/denied",
        &["HB-3"],
        "After a proxy's 403 for a batch, an acquire is repeated singly, and later ones are not batched.",
        denied,
    ),
    Case::new(
        "http/batch/unrouted",
        &["HB-3"],
        "Acquires succeed behind a proxy that answers every batch with 503, and the client stops batching.",
        unrouted,
    ),
    Case::new(
        "http/batch/lanes",
        &["HB-4"],
        "Renewals and releases neither share a batch with acquires, nor wait for an unanswered request.",
        lanes,
    )
    .should(),
    Case::new(
        "http/batch/call-order",
        &["HB-5"],
        "Acquires of one key reach the server in call order, and one that is cancelled before its turn is not sent.",
        call_order,
    ),
];

/// How many operations a case starts concurrently, so that some share a batch.
const COUNT: usize = 12;

fn open(harness: &mut Harness) -> Verdict {
    harness.open_http(1)?;
    harness.servers.show_first_copies(true);
    harness.servers.has_seen_batch().ok_or_else(|| Stop::not_run("the client sends no batches"))
}

fn next_copy(harness: &Harness, key: &str) -> Result<HttpRequest, Stop> {
    let what = format!("an acquire of {key:?}");
    harness.next_http_where(&what, |it| it.route == Route::Acquire && it.body.keys() == [key])
}

/// Starts an acquire of each of [`COUNT`] keys, and returns the calls with their unanswered first copies.
fn acquire_many(harness: &mut Harness, prefix: &str) -> Result<Vec<(Call, HttpRequest)>, Stop> {
    let keys: Vec<_> = (0..COUNT).map(|number| format!("{prefix}{number}")).collect();
    let calls = keys.iter().map(|key| harness.acquire(&http_args(key))).collect::<Result<Vec<_>, _>>()?;
    calls.into_iter().zip(keys).map(|(call, key)| Ok((call, next_copy(harness, &key)?))).collect()
}

/// Makes the client hold [`COUNT`] locks. Returns their calls and tokens.
fn hold_many(harness: &mut Harness) -> Result<Vec<(Call, u64)>, Stop> {
    let mut held = Vec::new();
    for (call, request) in acquire_many(harness, "held")? {
        let token = harness.token();
        harness.respond(&request, &request.grant(token, HTTP_LEASE));
        held.push((call, token));
    }
    held.into_iter().map(|(call, token)| harness.expect_ticket(&call, token).map(|_| (call, token))).collect()
}

/// Checks that the case has produced a batch of several operations.
fn expect_shared_batch<'a>(mut requests: impl Iterator<Item = &'a HttpRequest>) -> Verdict {
    match requests.any(|request| request.part.is_some_and(|part| part.index > 0)) {
        true => Ok(()),
        false => Err(Stop::disturbed("one operation in each request", "concurrent operations in one batch")),
    }
}

/// Refuses the next copy of an acquire in doubt, and checks that the client cancels it before it gives up.
fn expect_doubt(harness: &Harness, call: &Call, first: &HttpRequest) -> Verdict {
    harness.serve(call, "auth", |request| match request.route {
        Route::Acquire => Response::error("forbidden"),
        _ => request.routine_response(),
    })?;
    let same_id =
        harness.http_requests().into_iter().filter(|it| it.body.request_id == first.body.request_id);
    let routes: Vec<_> = same_id.map(|request| request.route).collect();
    match routes[..] {
        [_, Route::Acquire, .., Route::Cancel] => Ok(()),
        _ => Err(Stop::failed(format!("{routes:?} with the request id"), "two acquires, and then a cancel")),
    }
}

fn own_results(harness: &mut Harness) -> Verdict {
    const CODES: [&str; 6] = ["ok", "locked", "unavailable", "invalid_field", "ok", "still_waiting"];
    open(harness)?;
    let acquires = acquire_many(harness, "k")?;
    expect_shared_batch(acquires.iter().map(|(_, request)| request))?;
    let script: Vec<_> = acquires.iter().zip(CODES.iter().cycle()).map(|it| (it, harness.token())).collect();
    for &(((_, request), &code), token) in &script {
        let response = match code {
            "ok" => request.grant(token, HTTP_LEASE),
            "still_waiting" => request.still_waiting(30, Some("position")),
            _ => Response::error(code),
        };
        harness.respond(request, &response);
    }
    for &(((_, first), &code), token) in script.iter().filter(|it| [CODES[2], CODES[5]].contains(it.0.1)) {
        let copy = next_copy(harness, first.body.keys()[0])?;
        copy.expect_copy_of(first)?;
        if code == "still_waiting" {
            expect_eq("whether the long poll is in a batch", &copy.part.is_some(), &false)?;
            expect_position(Level::Must, copy.body.position.as_deref(), "position")?;
        }
        harness.respond(&copy, &copy.grant(token, HTTP_LEASE));
    }
    script.into_iter().try_for_each(|(((call, _), &code), token)| match code {
        "locked" => harness.expect(call, "timeout").map(drop),
        "invalid_field" => harness.expect(call, "rejected").map(drop),
        _ => harness.expect_ticket(call, token).map(drop),
    })
}

fn lost(harness: &mut Harness) -> Verdict {
    open(harness)?;
    for (prefix, response) in [("closed", None), ("short", Some(Response::ok(&json!({"results": []}))))] {
        let acquires = acquire_many(harness, prefix)?;
        for (_, request) in &acquires {
            match &response {
                Some(response) => harness.respond(request, response),
                None => harness.servers.close(request.peer),
            }
        }
        acquires.iter().try_for_each(|(call, first)| expect_doubt(harness, call, first))?;
    }
    Ok(())
}

fn fallback_acquire(harness: &mut Harness) -> Verdict {
    open(harness)?;
    let call = harness.acquire(&http_args("a"))?;
    let first = next_copy(harness, "a")?;
    harness.respond(&first, &Response::error("not_found"));
    expect_doubt(harness, &call, &first)?;
    harness.hold_http(&http_args("b"), HTTP_LEASE)?;
    match harness.http_requests().iter().find(|it| it.at > first.at && it.part.is_some()) {
        Some(request) => Err(Stop::failed(&request.text, "single requests after the 404")),
        None => Ok(()),
    }
}

fn fallback_release(harness: &mut Harness) -> Verdict {
    open(harness)?;
    let held = hold_many(harness)?;
    let calls = held.iter().map(|(ticket, _)| harness.release(ticket)).collect::<Result<Vec<_>, _>>()?;
    let requests = held.iter().map(|_| harness.next_http(Route::Release)).collect::<Result<Vec<_>, _>>()?;
    expect_shared_batch(requests.iter())?;
    for request in &requests {
        let response =
            request.part.map_or_else(|| request.routine_response(), |_| Response::error("not_found"));
        harness.respond(request, &response);
    }
    let script = |request: &HttpRequest| match request.part {
        Some(_) => Response::error("not_found"),
        None => Response::ok(&json!({"released": false})),
    };
    calls.iter().try_for_each(|call| harness.serve(call, "released", script).map(drop))
}

/// Acquires `key` through a proxy that answers batches with `status`. Returns how many batches the client sent.
fn acquire_behind_proxy(harness: &mut Harness, key: &str, status: u16) -> Result<usize, Stop> {
    let call = harness.acquire(&http_args(key))?;
    let token = harness.token();
    let mut batches = 0;
    harness.serve(&call, "ticket", |request| match (request.part, request.route) {
        (Some(_), _) => {
            batches += 1;
            Response::page(status)
        }
        (None, Route::Acquire) => request.grant(token, HTTP_LEASE),
        (None, _) => request.routine_response(),
    })?;
    let copies = harness.http_requests().into_iter().filter(|it| it.body.keys() == [key]);
    let ids: BTreeSet<_> = copies.filter_map(|copy| copy.body.request_id.clone()).collect();
    expect_eq("the number of request ids", &ids.len(), &1)?;
    Ok(batches)
}

fn denied(harness: &mut Harness) -> Verdict {
    open(harness)?;
    expect_eq("the batches for the first acquire", &acquire_behind_proxy(harness, "a", 403)?, &1)?;
    expect_eq("the batches after the 403", &acquire_behind_proxy(harness, "b", 403)?, &0)
}

fn unrouted(harness: &mut Harness) -> Verdict {
    open(harness)?;
    acquire_behind_proxy(harness, "a", 503)?;
    acquire_behind_proxy(harness, "b", 503)?;
    expect_eq("the batches after the refusal", &acquire_behind_proxy(harness, "c", 503)?, &0)
}

fn lanes(harness: &mut Harness) -> Verdict {
    open(harness)?;
    let (ticket, ..) = harness.hold_http(&http_args("renewed"), HTTP_LEASE * 2 / 3 + millis(1500))?;
    let held = hold_many(harness)?;
    for (number, (ticket, _)) in held.iter().enumerate() {
        harness.acquire(&http_args(&format!("k{number}")))?;
        harness.release(ticket)?;
    }
    // The node has frozen. A request that waited for an earlier one would follow its timeout, which is 2 s or more.
    let first = harness.next_http(Route::Release)?;
    for (_, token) in held.iter().filter(|(_, token)| first.body.token != Some(*token)) {
        let release = harness.next_http_where("a release", |it| it.body.token == Some(*token))?;
        if release.at > first.at + millis(1900) {
            return Err(Stop::late("a release after an earlier one timed out", "concurrent requests"));
        }
    }
    let renewal = harness.next_http_for(&ticket, Route::Renew)?;
    harness.not_after("the renewal", renewal.at, ticket.at + millis(1500))?;
    let batches = |is_acquire| -> BTreeSet<_> {
        let requests =
            harness.http_requests().into_iter().filter(|it| (it.route == Route::Acquire) == is_acquire);
        requests.filter_map(|request| Some(request.part?.batch)).collect()
    };
    match batches(true).is_disjoint(&batches(false)) {
        true => Ok(()),
        false => Err(Stop::failed("a renewal or release in a batch with acquires", "separate batches")),
    }
}

fn call_order(harness: &mut Harness) -> Verdict {
    open(harness)?;
    harness.acquire(&http_args("k").label("first"))?;
    let first = next_copy(harness, "k")?;
    // The pauses fix the call order, even if the shim starts each command on a new thread.
    for label in ["second", "cancelled", "third"] {
        let call = harness.acquire(&http_args("k").label(label))?;
        harness.sleep(millis(250));
        if label == "cancelled" {
            harness.cancel(&call)?;
        }
    }
    harness.in_time(first.at, millis(1800))?;
    harness.expect_no_http(Route::Acquire, first.at)?;
    harness.respond(&first, &first.still_waiting(30, Some("position")));
    for label in ["second", "third"] {
        let next = harness
            .next_http_where("a batched acquire", |it| it.part.is_some() && it.body.keys() == ["k"])?;
        expect_eq("the next acquire", &next.body.label.as_str(), &label)?;
        harness.respond(&next, &next.still_waiting(30, Some("position")));
    }
    harness.expect_no_http(Route::Cancel, first.at)
}
