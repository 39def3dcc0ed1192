//! `HT-1` to `HT-4`, `HT-7`: failed requests, timeouts and connections.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use serde_json::json;

use super::super::harness::{HTTP_LEASE, Harness, SHORT_VALIDITY, http_args, millis, secs};
use super::super::http::{Response, Route};
use super::super::protocol::ClientOptions;
use super::super::servers::Greeting;
use super::super::silent::RefusingAddress;
use super::super::timeline::HttpRequest;
use crate::case::{Case, Stop, Verdict, expect_eq};

pub(super) const CASES: &[Case<Harness>] = &[
    Case::new(
        "http/transport/lost-reply",
        &["HT-1", "HT-2", "HA-2"],
        "After a lost or truncated response, the client repeats the acquire at the next address with the \
         same request id.",
        lost_reply,
    ),
    Case::new(
        "http/transport/keeps-the-address",
        &["HT-2"],
        "A later request starts at the address that last responded.",
        keeps_the_address,
    )
    .should(),
    Case::new(
        "http/transport/proxy-pages",
        &["HT-1", "HT-2"],
        "Proxy pages, redirects and errors that are not definite make the client repeat the acquire.",
        proxy_pages,
    ),
    Case::new(
        "http/transport/duplicated-reply",
        &["HT-1"],
        "A duplicate of an earlier grant does not become the ticket of another acquire.",
        duplicated_reply,
    ),
    Case::new(
        "http/transport/unknown-fields",
        &["HT-1"],
        "The client accepts a chunked grant with unknown fields.",
        unknown_fields,
    ),
    Case::new(
        "http/transport/refused-address",
        &["HT-2", "HA-3"],
        "A try-lock succeeds although other addresses refuse connections.",
        refused_address,
    ),
    Case::new(
        "http/transport/backoff",
        &["HT-2"],
        "While its only address fails, the client pauses for 25 ms to 1 s between attempts.",
        backoff,
    )
    .should(),
    Case::new(
        "http/transport/frozen-node",
        &["HT-3"],
        "A long poll or a try-lock moves to the next address 2 to 3 s after its response was due.",
        frozen_node,
    )
    .should()
    .slow(),
    Case::new(
        "http/transport/many-polls",
        &["HT-4"],
        "Pending long polls delay neither each other nor a renewal or release.",
        many_polls,
    ),
    Case::new(
        "http/transport/exact-tokens",
        &["HT-7"],
        "Tokens above 2^53 and 2^63 are exact in the ticket, the renewal and the release.",
        exact_tokens,
    ),
];

fn lost_reply(harness: &mut Harness) -> Verdict {
    let truncate = |harness: &Harness, request: &HttpRequest| {
        let grant = request.grant(1, HTTP_LEASE).encode();
        harness.servers.send_text(request.peer, &grant[..grant.len() - 5], "a truncated grant");
        harness.servers.close(request.peer);
    };
    let losses: [fn(&Harness, &HttpRequest); 3] = [
        |harness, request| harness.servers.close(request.peer),
        |harness, request| harness.servers.reset(request.peer),
        truncate,
    ];
    harness.open_http(3)?;
    for lose in losses {
        let call = harness.acquire(&http_args("").keys(["a", "b"]).label("job"))?;
        let first = harness.next_http_for(&call, Route::Acquire)?;
        lose(harness, &first);
        let copy = harness.next_http_for(&call, Route::Acquire)?;
        copy.expect_copy_of(&first)?;
        copy.expect_other_node(&first)?;
        harness.grant_http(&call, &copy, HTTP_LEASE)?;
    }
    Ok(())
}

fn keeps_the_address(harness: &mut Harness) -> Verdict {
    harness.open_http(3)?;
    for _ in 0..3 {
        let call = harness.acquire(&http_args("k"))?;
        harness.servers.close(harness.next_http_for(&call, Route::Acquire)?.peer);
        let copy = harness.next_http_for(&call, Route::Acquire)?;
        harness.grant_http(&call, &copy, HTTP_LEASE)?;
        let release = harness.release(&call)?;
        let request = harness.next_http_for(&release, Route::Release)?;
        // After a delay, a request may have timed out there.
        expect_eq("the node of the next request", &request.peer.node, &copy.peer.node)
            .map_err(Stop::perhaps_late)?;
        harness.respond(&request, &request.routine_response());
        harness.expect(&release, "released")?;
    }
    Ok(())
}

fn proxy_pages(harness: &mut Harness) -> Verdict {
    harness.open_http(2)?;
    let unlisted = format!("http://{}/v1/acquire", harness.add_node(Greeting::Http)?);
    let pages = [200, 403, 404, 409, 429, 502, 504].map(Response::page);
    let others = [
        Response::page(307).with_header("Location", &unlisted),
        Response::ok(&json!({})),
        Response::ok(&json!({"code": 429, "message": "Too Many Requests"})).with_status(429),
        Response::error("unavailable"),
        Response::error("superseded"),
        Response::error_with("from_a_later_version", &json!({"definite": false})),
    ];
    for (number, failure) in pages.iter().chain(&others).enumerate() {
        let call = harness.acquire(&http_args(&format!("k{number}")))?;
        let first = harness.next_http_for(&call, Route::Acquire)?;
        harness.respond(&first, failure);
        let copy = harness.next_http_for(&call, Route::Acquire)?;
        copy.expect_copy_of(&first)?;
        if copy.peer.node == 2 {
            return Err(Stop::failed("a request to the address of a redirect", "only configured addresses"));
        }
        copy.expect_other_node(&first)?;
        harness.grant_http(&call, &copy, HTTP_LEASE)?;
    }
    Ok(())
}

fn duplicated_reply(harness: &mut Harness) -> Verdict {
    harness.open_http(1)?;
    let (_, earlier, token) = harness.hold_http(&http_args("a"), HTTP_LEASE)?;
    let call = harness.acquire(&http_args("b"))?;
    let first = harness.next_http_for(&call, Route::Acquire)?;
    harness.respond(&first, &earlier.grant(token, HTTP_LEASE));
    let copy = harness.next_http_for(&call, Route::Acquire)?;
    copy.expect_copy_of(&first)?;
    harness.grant_http(&call, &copy, HTTP_LEASE).map(drop)
}

fn unknown_fields(harness: &mut Harness) -> Verdict {
    harness.open_http(1)?;
    let call = harness.acquire(&http_args("k"))?;
    let request = harness.next_http_for(&call, Route::Acquire)?;
    let token = harness.token();
    let grant = Response::ok(&json!({
        "added": {"token": 1, "note": "\"token\":2 é", "list": [null, 1.5]},
        "request_id": request.body.request_id, "token": token, "valid_for": 60, "waited": 0,
    }));
    harness.servers.send_text(request.peer, &grant.encode_chunked(), format!("200 chunked {}", grant.body));
    let ticket = harness.expect_ticket(&call, token)?;
    expect_eq("the slot", &ticket.answer.slot, &Some(0))
}

fn refused_address(harness: &mut Harness) -> Verdict {
    let before = RefusingAddress::new()?;
    let after = RefusingAddress::new()?;
    let mut options = harness.http_nodes(1)?;
    options.addresses.insert(0, before.url());
    options.addresses.push(after.url());
    harness.open_http_as(options)?;
    let call = harness.acquire(&http_args("k").wait(Duration::ZERO))?;
    let request = harness.next_http_for(&call, Route::Acquire)?;
    expect_eq("the wait of a try-lock", &request.body.wait.unwrap_or(0), &0)?;
    harness.grant_http(&call, &request, HTTP_LEASE).map(drop)
}

fn backoff(harness: &mut Harness) -> Verdict {
    harness.open_http(1)?;
    let call = harness.acquire(&http_args("k"))?;
    let mut request = harness.next_http_for(&call, Route::Acquire)?;
    let until = request.at + secs(3);
    while request.at < until {
        let failed = Instant::now();
        harness.respond(&request, &Response::page(502));
        request = harness.next_http_for(&call, Route::Acquire)?;
        harness.not_after("the next attempt", request.at, failed + secs(1))?;
        // Some timers fire slightly early.
        let pause = request.at.saturating_duration_since(failed);
        if pause < millis(20) {
            return Err(Stop::failed(format!("a pause of {} ms", pause.as_millis()), "at least 25 ms"));
        }
    }
    harness.grant_http(&call, &request, HTTP_LEASE).map(drop)
}

fn frozen_node(harness: &mut Harness) -> Verdict {
    let options = harness.http_nodes(3)?;
    harness.open_http_as(ClientOptions { poll_ms: Some(1000), ..options })?;
    for (key, wait, due) in [("polled", secs(30), secs(1)), ("tried", Duration::ZERO, Duration::ZERO)] {
        let call = harness.acquire(&http_args(key).wait(wait))?;
        let first = harness.next_http_for(&call, Route::Acquire)?;
        let copy = harness.next_http_for(&call, Route::Acquire)?;
        harness.not_before("the repeat", copy.at, call.at + due + secs(2))?;
        harness.not_after("the repeat", copy.at, first.at + due + secs(3))?;
        copy.expect_copy_of(&first)?;
        copy.expect_other_node(&first)?;
        harness.grant_http(&call, &copy, HTTP_LEASE)?;
    }
    Ok(())
}

fn many_polls(harness: &mut Harness) -> Verdict {
    // More than the default pool of common HTTP libraries.
    const POLLS: usize = 70;
    let options = harness.http_nodes(1)?;
    harness.open_http_as(ClientOptions { poll_ms: Some(20_000), ..options })?;
    let (ticket, ..) = harness.hold_http(&http_args("held"), SHORT_VALIDITY)?;
    for number in 0..POLLS {
        harness.acquire(&http_args(&format!("k{number}")).wait(secs(120)))?;
    }
    let mut pending = BTreeSet::new();
    while pending.len() < POLLS {
        let request =
            harness.next_http_where("all long polls concurrently", |it| it.route == Route::Acquire)?;
        pending.insert(request.body.keys().concat());
    }
    // The first renewal may have been sent before the polls, so its response makes another one due.
    // Even a client that renews late sends both before the polls time out.
    for valid_until in [ticket.at + secs(18), ticket.at + HTTP_LEASE] {
        let renewal = harness.next_http_for(&ticket, Route::Renew)?;
        harness.respond(&renewal, &Response::renewed(valid_until.saturating_duration_since(renewal.at)));
    }
    let release = harness.release(&ticket)?;
    harness.serve(&release, "released", HttpRequest::routine_response)?;
    match ticket.at.elapsed() < secs(20) {
        true => Ok(()),
        false => Err(Stop::late("requests that arrived after the polls timed out", "concurrent requests")),
    }
}

fn exact_tokens(harness: &mut Harness) -> Verdict {
    harness.open_http(1)?;
    for token in [(1 << 53) + 1, (1 << 63) + 1, u64::MAX] {
        let call = harness.acquire(&http_args("k"))?;
        let request = harness.next_http_for(&call, Route::Acquire)?;
        harness.respond(&request, &request.grant(token, SHORT_VALIDITY));
        harness.expect_ticket(&call, token)?;
        let renewal = harness.next_http_for(&call, Route::Renew)?;
        expect_eq("the token of the renewal", &renewal.body.token, &Some(token))?;
        harness.respond(&renewal, &renewal.routine_response());
        let release = harness.release(&call)?;
        let request = harness.next_http_for(&release, Route::Release)?;
        expect_eq("the token of the release", &request.body.token, &Some(token))?;
        harness.respond(&request, &request.routine_response());
        harness.expect(&release, "released")?;
    }
    Ok(())
}
