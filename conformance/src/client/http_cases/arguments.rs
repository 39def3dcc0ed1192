//! `HA-1`, `HA-2`: the arguments of an acquire.

use std::time::Duration;

use serde_json::json;

use super::super::harness::{AcquireArgs, HTTP_LEASE, Harness, http_args, millis, secs};
use super::super::http::{Response, Route};
use crate::case::{Case, Stop, Verdict, expect_eq};
use crate::show::Show as _;

pub(super) const CASES: &[Case<Harness>] = &[
    Case::new(
        "http/arguments/invalid",
        &["HA-1"],
        "An acquire with an invalid key, key set, label, duration or limit returns `invalid` and is not \
         sent.",
        invalid,
    ),
    Case::new(
        "http/arguments/zero",
        &["HA-1"],
        "A lease, limit or maximum hold of 0 returns `invalid` and is not sent.",
        zero,
    ),
    Case::new(
        "http/arguments/largest",
        &["HA-1", "HA-2", "HA-4"],
        "The largest valid arguments are sent unchanged, fractions round up, and each acquire has a new \
         request id.",
        largest,
    ),
    Case::new(
        "http/arguments/random-ids",
        &["HA-2"],
        "Two clients do not use the same request id.",
        random_ids,
    ),
    Case::new(
        "http/arguments/limits",
        &["HA-2", "HA-9"],
        "Every copy carries the limit or `shared`, and the ticket has the granted slot.",
        limits,
    ),
];

fn numbered_keys(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("k{number:02}")).collect()
}

fn invalid(harness: &mut Harness) -> Verdict {
    // 65 characters, but 129 bytes.
    let too_long = format!("{}x", "é".repeat(64));
    let keys = ["", "a b", "a\rb", "a\nb", &too_long].map(http_args);
    let others = [
        http_args("").keys(numbered_keys(0)),
        http_args("").keys(numbered_keys(17)),
        http_args("").keys(["a", "b c"]),
        http_args("k").label(&too_long),
        http_args("k").wait(millis(65_535_001)),
        http_args("k").lease(millis(250_001)),
        http_args("k").budget(HTTP_LEASE + millis(1)),
        http_args("k").budget(secs(2)).max_hold(secs(1)),
        http_args("k").limit(65_536),
        http_args("k").limit(2).shared(),
        http_args("").keys(["a", "b"]).limit(2),
        http_args("").keys(["a", "b"]).shared(),
    ];
    expect_invalid(harness, &[&keys[..], &others].concat())
}

fn zero(harness: &mut Harness) -> Verdict {
    let args = || http_args("k");
    expect_invalid(harness, &[args().lease(Duration::ZERO), args().limit(0), args().max_hold(Duration::ZERO)])
}

fn expect_invalid(harness: &mut Harness, acquires: &[AcquireArgs]) -> Verdict {
    harness.open_http(1)?;
    for args in acquires {
        let call = harness.acquire(args)?;
        harness.serve(&call, "invalid", |_| Response::error("invalid_field"))?;
    }
    harness.http_sentinel()?;
    match harness.http_requests().iter().find(|request| request.body.keys() != ["sentinel"]) {
        Some(request) => Err(Stop::failed(&request.text, "no request")),
        None => Ok(()),
    }
}

fn largest(harness: &mut Harness) -> Verdict {
    harness.open_http(1)?;
    // 128 bytes that need escaping in JSON.
    let text = format!("\"\\\t/{}", "\u{1f512}".repeat(31));
    let args = http_args(&text).label(&text).wait(secs(65_535)).lease(secs(250));
    let (call, first, _) = harness.hold_http(&args, secs(250))?;
    let body = &first.body;
    expect_eq("the key and the label", &(body.keys(), &body.label), &(vec![&*text], &text))?;
    expect_eq("the lease", &body.lease, &Some(250))?;
    harness.expect_http_wait(&first, &call, secs(65_535), call.at)?;
    expect_eq("`limit` and `shared` of an exclusive acquire", &(body.limit, body.shared), &(None, None))?;
    if !body.poll.is_some_and(|poll| (1..=20).contains(&poll)) {
        return Err(Stop::failed(format!("a `poll` of {}", body.poll.show()), "1 to 20 s"));
    }

    let keys = numbered_keys(16);
    let args = http_args("").keys(&keys).wait(millis(9001)).lease(millis(59_001));
    let (call, second, _) = harness.hold_http(&args, HTTP_LEASE)?;
    expect_eq("the keys", &second.body.keys(), &keys.iter().map(String::as_str).collect())?;
    expect_eq("the lease", &second.body.lease, &Some(60))?;
    harness.expect_http_wait(&second, &call, secs(10), call.at)?;
    match (&body.request_id, &second.body.request_id) {
        (Some(first), Some(second)) if first != second => Ok(()),
        ids => {
            Err(Stop::failed(format!("the request ids {}", ids.show()), "a new request id for each acquire"))
        }
    }
}

fn random_ids(harness: &mut Harness) -> Verdict {
    let mut other = harness.sibling();
    harness.open_http(1)?;
    other.open_http(1)?;
    let first_id =
        |harness: &Harness| harness.http_requests().first().and_then(|it| it.body.request_id.clone());
    match first_id(harness) == first_id(&other) {
        true => Err(Stop::failed("the same request id from two clients", "a random request id")),
        false => Ok(()),
    }
}

fn limits(harness: &mut Harness) -> Verdict {
    harness.open_http(2)?;
    for (args, limit, slot) in [(http_args("a").limit(5), 5, 3), (http_args("b").shared(), 65_535, 65_534)] {
        let call = harness.acquire(&args)?;
        let first = harness.next_http_for(&call, Route::Acquire)?;
        let sent = match (first.body.limit, first.body.shared) {
            (None, Some(true)) => Some(65_535),
            (limit, None | Some(false)) => limit,
            (Some(_), Some(true)) => return Err(Stop::failed("both `limit` and `shared`", "one of them")),
        };
        expect_eq("the limit", &sent, &Some(limit))?;
        harness.respond(&first, &first.still_waiting(30, None));
        let copy = harness.next_http_for(&call, Route::Acquire)?;
        copy.expect_copy_of(&first)?;
        let token = harness.token();
        let id = &copy.body.request_id;
        let grant = json!({"token": token, "slot": slot, "request_id": id, "waited": 0, "valid_for": 60});
        harness.respond(&copy, &Response::ok(&grant));
        expect_eq("the slot", &harness.expect_ticket(&call, token)?.answer.slot, &Some(slot))?;
    }
    Ok(())
}
