//! `HA-3` to `HA-9`: waiting, results and the work budget.

use std::time::{Duration, Instant};

use serde_json::json;

use super::super::harness::{HTTP_LEASE, Harness, expect_position, http_args, millis, secs};
use super::super::http::{Response, Route};
use super::super::protocol::ClientOptions;
use super::super::silent::RefusingAddress;
use super::super::timeline::HttpRequest;
use crate::case::{Case, Level, Stop, Verdict, expect_eq};

pub(super) const CASES: &[Case<Harness>] = &[
    Case::new(
        "http/acquire/long-poll",
        &["HA-3", "HA-4"],
        "After `still_waiting`, the next copy follows immediately, with the time left and no wrong \
         position.",
        |harness| long_poll(harness, Level::Must),
    ),
    Case::new("http/acquire/position", &["HA-4"], "Every copy carries the latest position.", |harness| {
        long_poll(harness, Level::Should)
    })
    .should(),
    Case::new(
        "http/acquire/collect-after-the-wait",
        &["HA-3", "HA-4"],
        "After `still_waiting` at the end of the wait, the client collects the grant with a wait of 0.",
        collect_after_the_wait,
    ),
    Case::new(
        "http/acquire/results",
        &["HA-9", "HT-1"],
        "Each definite error has its result, including an unknown code.",
        results,
    ),
    Case::new(
        "http/acquire/final-errors",
        &["HA-5"],
        "`locked`, `busy` and `storage_failed` are definite after a lost response, without a cancel.",
        final_errors,
    ),
    Case::new(
        "http/acquire/request-finished",
        &["HA-5"],
        "After `request_finished`, the client starts again with a new request id and no position.",
        request_finished,
    ),
    Case::new(
        "http/acquire/unreachable",
        &["HA-3", "HA-9"],
        "If every connection is refused, the result is `unavailable` after the wait.",
        unreachable,
    )
    .slow(),
    Case::new(
        "http/acquire/unavailable",
        &["HA-3", "HA-6"],
        "If every copy fails, the client cancels the acquire after the wait and returns `unavailable`.",
        |harness| give_up(harness, true),
    )
    .slow(),
    Case::new(
        "http/acquire/indeterminate",
        &["HA-6"],
        "If every copy and every cancel fails, the result is `indeterminate`.",
        |harness| give_up(harness, false),
    )
    .slow(),
    Case::new(
        "http/acquire/rejected-in-doubt",
        &["HA-6"],
        "A 401 after a lost response says nothing about the first copy. The result is `auth` only if a \
         cancel succeeds.",
        rejected_in_doubt,
    )
    .slow(),
    Case::new(
        "http/acquire/budget-restored",
        &["HA-8"],
        "A grant that has expired or is short of the work budget is renewed before it becomes a ticket.",
        budget_restored,
    ),
    Case::new(
        "http/acquire/insufficient-lease",
        &["HA-8"],
        "If a renewal does not restore the work budget, the client ends the hold and returns \
         `insufficient_lease`.",
        insufficient_lease,
    ),
];

fn long_poll(harness: &mut Harness, level: Level) -> Verdict {
    let options = harness.http_nodes(2)?;
    harness.open_http_as(ClientOptions { poll_ms: Some(1000), ..options })?;
    let call = harness.acquire(&http_args("k").label("job"))?;
    let first = harness.next_http_for(&call, Route::Acquire)?;
    expect_eq("`poll` and `position`", &(first.body.poll, &first.body.position), &(Some(1), &None))?;
    let mut request = first.clone();
    for (given, latest) in [(Some("first"), "first"), (None, "first"), (Some("second"), "second")] {
        harness.sleep_until(request.at + secs(1));
        let responded = Instant::now();
        let left = 30_u64.saturating_sub(call.at.elapsed().as_secs());
        harness.respond(&request, &request.still_waiting(left, given));
        request = harness.next_http_for(&call, Route::Acquire)?;
        harness.not_after("the next copy", request.at, responded)?;
        request.expect_copy_of(&first)?;
        expect_position(level, request.body.position.as_deref(), latest)?;
        harness.expect_http_wait(&request, &call, secs(30), responded)?;
    }
    harness.servers.close(request.peer);
    let request = harness.next_http_for(&call, Route::Acquire)?;
    expect_position(level, request.body.position.as_deref(), "second")?;
    harness.grant_http(&call, &request, HTTP_LEASE).map(drop)
}

fn collect_after_the_wait(harness: &mut Harness) -> Verdict {
    harness.open_http(1)?;
    let call = harness.acquire(&http_args("k").wait(secs(1)))?;
    let first = harness.next_http_for(&call, Route::Acquire)?;
    harness.sleep_until(first.at + millis(1200));
    harness.respond(&first, &first.still_waiting(0, Some("position")));
    let copy = harness.next_http_for(&call, Route::Acquire)?;
    copy.expect_copy_of(&first)?;
    expect_eq("the wait", &copy.body.wait.unwrap_or(0), &0)?;
    harness.grant_http(&call, &copy, HTTP_LEASE).map(drop)
}

/// Returns a script that fails acquires with `code` and lets other requests succeed.
fn acquires_get(code: &str) -> impl Fn(&HttpRequest) -> Response {
    move |request| match request.route {
        Route::Acquire => Response::error(code),
        _ => request.routine_response(),
    }
}

fn results(harness: &mut Harness) -> Verdict {
    // A 401 is immediately final only while the secret has never worked, so nothing may precede it (`HT-5`).
    let options = harness.http_nodes(1)?;
    harness.open_as(options)?;
    harness.servers.show_first_copies(true);
    let call = harness.acquire(&http_args("unauthorized"))?;
    let first = harness.next_http_for(&call, Route::Acquire)?;
    harness.respond(&first, &Response::error("unauthorized"));
    let outcome = harness.serve(&call, "auth", acquires_get("unauthorized"))?;
    harness.not_after("auth", outcome.at, first.at)?;
    harness.servers.show_first_copies(false);

    let call = harness.acquire(&http_args("k").wait(Duration::ZERO))?;
    let blocker =
        json!({"key": "k", "holders": 1, "waiting": 0, "label": "a", "age": 1.5, "reserved": false});
    harness.serve(&call, "timeout", |_| Response::error_with("locked", &json!({"blocker": blocker})))?;
    for (code, result) in [
        ("busy", "busy"),
        ("storage_failed", "unavailable"),
        ("forbidden", "auth"),
        ("unsupported", "unsupported"),
        ("unknown_field", "unsupported"),
        ("invalid_field", "rejected"),
        ("request_mismatch", "rejected"),
        ("from_a_later_version", "rejected"),
    ] {
        let call = harness.acquire(&http_args(code))?;
        let outcome = harness.serve(&call, result, acquires_get(code))?;
        harness.not_after(result, outcome.at, call.at)?;
    }
    Ok(())
}

fn final_errors(harness: &mut Harness) -> Verdict {
    harness.open_http(2)?;
    for (code, result) in [("locked", "timeout"), ("busy", "busy"), ("storage_failed", "unavailable")] {
        let call = harness.acquire(&http_args(code).wait(Duration::ZERO))?;
        harness.servers.close(harness.next_http_for(&call, Route::Acquire)?.peer);
        harness.serve(&call, result, |request| match request.route {
            Route::Acquire => Response::error(code),
            _ => Response::error("unavailable"),
        })?;
    }
    Ok(())
}

fn request_finished(harness: &mut Harness) -> Verdict {
    harness.open_http(1)?;
    let call = harness.acquire(&http_args("k"))?;
    let first = harness.next_http_for(&call, Route::Acquire)?;
    harness.respond(&first, &first.still_waiting(30, Some("position")));
    harness.respond(&harness.next_http_for(&call, Route::Acquire)?, &Response::error("request_finished"));
    let fresh = harness.next_http_for(&call, Route::Acquire)?;
    if fresh.body.request_id == first.body.request_id {
        return Err(Stop::failed("a copy with the finished request id", "a new request id"));
    }
    expect_eq("the position", &fresh.body.position, &None)?;
    harness.grant_http(&call, &fresh, HTTP_LEASE).map(drop)
}

fn unreachable(harness: &mut Harness) -> Verdict {
    let refusing = RefusingAddress::new()?;
    let options = harness.http_nodes(0)?;
    harness.open_as(ClientOptions { addresses: vec![refusing.url()], ..options })?;
    let call = harness.acquire(&http_args("k").wait(secs(1)))?;
    let outcome = harness.expect(&call, "unavailable")?;
    harness.not_before("the result", outcome.at, call.at + secs(1))?;
    // Allow for the start of the HTTP stack, which no earlier request has used.
    harness.not_after("the result", outcome.at, call.at + secs(1 + 5 + 2))
}

fn give_up(harness: &mut Harness, is_cancel_confirmed: bool) -> Verdict {
    harness.open_http(2)?;
    let call = harness.acquire(&http_args("k").wait(secs(1)))?;
    let first = harness.next_http_for(&call, Route::Acquire)?;
    harness.respond(&first, &Response::error("unavailable"));
    let outcome = match is_cancel_confirmed {
        true => harness.serve(&call, "unavailable", acquires_get("unavailable")),
        false => harness.serve(&call, "indeterminate", |_| Response::page(504)),
    }?;
    let cancel = harness.http_requests().into_iter().find(|request| request.route == Route::Cancel);
    let cancel = cancel.ok_or_else(|| Stop::failed("a result without a cancel", "a cancel first"))?;
    expect_eq("the request id of the cancel", &cancel.body.request_id, &first.body.request_id)?;
    harness.not_before("the cancel", cancel.at, call.at + secs(1))?;
    harness.not_after("the cancel", cancel.at, first.at + secs(1 + 5))?;
    harness.not_after("the result", outcome.at, cancel.at + secs(5))
}

fn rejected_in_doubt(harness: &mut Harness) -> Verdict {
    harness.open_http(2)?;
    let call = harness.acquire(&http_args("a"))?;
    harness.servers.close(harness.next_http_for(&call, Route::Acquire)?.peer);
    harness.serve(&call, "auth", acquires_get("unauthorized"))?;
    let call = harness.acquire(&http_args("b"))?;
    harness.servers.close(harness.next_http_for(&call, Route::Acquire)?.peer);
    harness.serve(&call, "indeterminate", |_| Response::error("unauthorized")).map(drop)
}

fn budget_restored(harness: &mut Harness) -> Verdict {
    harness.open_http(1)?;
    for (key, budget, valid_for) in [("short", secs(50), secs(45)), ("expired", secs(0), secs(0))] {
        let call = harness.acquire(&http_args(key).budget(budget))?;
        let request = harness.next_http_for(&call, Route::Acquire)?;
        let token = harness.token();
        harness.respond(&request, &request.grant(token, valid_for));
        let renewal = harness.next_http_for(&call, Route::Renew)?;
        harness.respond(&renewal, &renewal.routine_response());
        let remaining = harness.expect_ticket(&call, token)?.answer.remaining()?;
        if remaining < secs(50) {
            return Err(Stop::failed(format!("a ticket valid for {remaining:?}"), "the renewed validity"));
        }
    }
    Ok(())
}

fn insufficient_lease(harness: &mut Harness) -> Verdict {
    harness.open_http(1)?;
    let call = harness.acquire(&http_args("k").budget(secs(50)))?;
    let request = harness.next_http_for(&call, Route::Acquire)?;
    let token = harness.token();
    harness.respond(&request, &request.grant(token, secs(45)));
    harness.serve(&call, "insufficient_lease", |request| match request.route {
        Route::Renew => Response::renewed(secs(45)),
        _ => request.routine_response(),
    })?;
    match harness.http_requests().iter().any(|other| other.ends(&request, token)) {
        true => Ok(()),
        false => Err(Stop::failed("a result while the lock is held", "a release or a cancel first")),
    }
}
