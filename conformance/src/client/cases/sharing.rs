//! `SH`, `WA`: limits, slots and watches.

use std::time::Duration;

use super::super::harness::{ACQUIRE, Call, Harness, waiting_args};
use super::super::protocol;
use super::super::servers::Greeting;
use super::super::timeline::{Event, ExtendedFrame};
use crate::case::{Case, Stop, Verdict, expect_eq};
use crate::wire::extended::{Blocker, EXTENSION, Holder, KeyState, SHARING};

pub(super) const CASES: &[Case<Harness>] = &[
    Case::new(
        "client/sharing/limits",
        &["SH-10", "SH-11", "SH-12"],
        "The client selects bit 2. Every copy carries the limit, and the ticket has the granted slot.",
        limits,
    ),
    Case::new(
        "client/sharing/invalid-limit",
        &["SH-1", "SH-6"],
        "A limit out of range, with `shared`, or for a key set returns `invalid_limit` and is not sent.",
        invalid_limit,
    ),
    Case::new(
        "client/sharing/older-server",
        &["SH-10"],
        "If bit 2 is not offered, a limit or a watch returns `unsupported`, and no lock is taken instead.",
        older_server,
    ),
    Case::new("client/sharing/blocked", &["SH-13"], "`D` returns `timeout`, as `T` does.", blocked),
    Case::new(
        "client/sharing/watch-changes",
        &["WA-1", "WA-2"],
        "A watch queries with the latest version, and reports each new state once, including a free key.",
        watch_changes,
    ),
    Case::new(
        "client/sharing/watch-failures",
        &["WA-7"],
        "After `I`, a redirect or a lost connection, a watch repeats its query with the same version.",
        watch_failures,
    ),
    Case::new(
        "client/sharing/watch-stops",
        &["WA-6"],
        "Cancelling a watch sends `X` for its query, on the same connection.",
        watch_stops,
    ),
];

fn open(harness: &mut Harness) -> Verdict {
    harness.open_requiring("sharing", Greeting::Offer(EXTENSION | SHARING))?;
    harness.expect_selection(EXTENSION | SHARING)
}

fn limits(harness: &mut Harness) -> Verdict {
    open(harness)?;
    for (args, limit, slot) in [
        (waiting_args("a").limit(300), 300, 258_u16),
        (waiting_args("b").shared(), u16::MAX, 0),
        (waiting_args("c"), 1, 0),
    ] {
        let call = harness.acquire(&args)?;
        let first = harness.next_frame(ACQUIRE)?;
        expect_eq("the limit", &first.limit, &limit)?;
        harness.reply_to(&first, b'I', &[]);
        let copy = harness.next_frame(ACQUIRE)?;
        copy.expect_copy_of(&first)?;
        let token = harness.token();
        let grant = [&token.to_be_bytes()[..], &[0; 4], &slot.to_be_bytes()].concat();
        match limit {
            1 => harness.reply_to(&copy, b'A', &grant[..12]),
            _ => harness.reply_to(&copy, b'G', &grant),
        }
        expect_eq("the slot", &harness.expect_ticket(&call, token)?.answer.slot, &Some(slot))?;
    }
    Ok(())
}

/// Checks that an exclusive acquire works, and that no other acquire or query was sent.
fn expect_nothing_sent(harness: &mut Harness) -> Verdict {
    let (_, request, _) = harness.hold_extended(&waiting_args("sentinel"))?;
    expect_eq("the keys of the first acquire", &request.keys, &vec![b"sentinel".to_vec()])?;
    harness.expect_no_frame(b"AGO")
}

fn invalid_limit(harness: &mut Harness) -> Verdict {
    open(harness)?;
    let one = || waiting_args("k");
    let set = || waiting_args("").keys(["a", "b"]);
    for args in [one().limit(0), one().limit(65_536), one().limit(2).shared(), set().limit(2), set().shared()]
    {
        let call = harness.acquire(&args)?;
        harness.expect(&call, "invalid_limit")?;
    }
    expect_nothing_sent(harness)
}

fn older_server(harness: &mut Harness) -> Verdict {
    harness.open_requiring("sharing", Greeting::Offer(EXTENSION))?;
    harness.expect_selection(EXTENSION)?;
    for call in [harness.acquire(&waiting_args("k").limit(2))?, harness.watch("k")?] {
        harness.expect(&call, "unsupported")?;
    }
    expect_nothing_sent(harness)
}

fn holder(token: u64, slot: u16, label: &str) -> Holder {
    // Undefined flags must be ignored.
    Holder { token, slot, limit: 3, age_ms: 1500, flags: 0x81, label: label.into() }
}

fn blocked(harness: &mut Harness) -> Verdict {
    open(harness)?;
    for (holds, flags, holder) in [(3, 0, Some(holder(7, 1, "job"))), (0, 1, None)] {
        let call = harness.acquire(&waiting_args("k").wait(Duration::ZERO))?;
        let blocker = Blocker { key: b"k".to_vec(), holds, waiters: 2, flags, holder };
        harness.reply_to(&harness.next_frame(ACQUIRE)?, b'D', &blocker.encode());
        harness.expect(&call, "timeout")?;
    }
    Ok(())
}

fn state(version: u8, holders: &[Holder], waiters: u32) -> KeyState {
    let holds = holders.len() as u16;
    KeyState { version: [version; 16], holds, waiters, needs: Vec::new(), holders: holders.to_vec() }
}

/// Replies to a query, and checks that the watch reports the state.
fn report(harness: &Harness, watch: &Call, query: &ExtendedFrame, state: &KeyState) -> Verdict {
    harness.reply_to(query, b'O', &state.encode());
    let holders = state.holders.iter().map(|holder| protocol::Holder {
        token: Some(holder.token),
        slot: holder.slot,
        limit: holder.limit,
        label: String::from_utf8_lossy(&holder.label).into_owned(),
    });
    harness.expect_holders(watch, &holders.collect::<Vec<_>>(), state.waiters)
}

/// Starts a watch, and reports a free key with version 9.
fn start(harness: &mut Harness) -> Result<Call, Stop> {
    open(harness)?;
    let watch = harness.watch("k")?;
    let query = harness.next_frame(b"O")?;
    expect_eq("the key and the version", &(&query.keys[0][..], query.version), &(b"k", None))?;
    report(harness, &watch, &query, &state(9, &[], 0)).map(|()| watch)
}

/// Waits for the next query, and checks that it waits for a change from `version`.
fn next_query(harness: &Harness, version: u8) -> Result<ExtendedFrame, Stop> {
    let mut query = harness.next_frame(b"O")?;
    // A client may repeat the first query if its reply is late (`WA-7`).
    if query.version.is_none() && query.wait == 0 {
        query = harness.next_frame(b"O")?;
    }
    let got = (query.version, query.wait > 0);
    expect_eq("the version, and whether the query waits", &got, &(Some([version; 16]), true)).map(|()| query)
}

fn watch_changes(harness: &mut Harness) -> Verdict {
    let watch = start(harness)?;
    // Versions are opaque, so a later one need not sort higher.
    let held = state(5, &[holder(u64::MAX - 2, 1, "10.0.0.1:80 é"), holder(u64::MAX - 1, 0, "")], 70_000);
    let held = KeyState { needs: vec![b"other".to_vec()], ..held };
    report(harness, &watch, &next_query(harness, 9)?, &held)?;
    harness.reply_to(&next_query(harness, 5)?, b'O', &held.encode());
    report(harness, &watch, &next_query(harness, 5)?, &state(0, &[], 0))?;
    next_query(harness, 0).map(drop)
}

fn watch_failures(harness: &mut Harness) -> Verdict {
    let watch = start(harness)?;
    harness.reply_to(&next_query(harness, 9)?, b'I', &[]);
    harness.reply_to(&next_query(harness, 9)?, b'M', harness.servers.address(0).as_bytes());
    harness.reply_to(&next_query(harness, 9)?, b'E', b"no_leader");
    harness.servers.close(next_query(harness, 9)?.peer);
    report(harness, &watch, &next_query(harness, 9)?, &state(1, &[holder(7, 0, "leader")], 0))
}

fn watch_stops(harness: &mut Harness) -> Verdict {
    let watch = start(harness)?;
    let query = next_query(harness, 9)?;
    harness.cancel(&watch)?;
    let first_queries = harness.seen(|event| match event {
        Event::Extended(frame) if frame.op == b'O' && frame.version.is_none() => Some((frame.peer, frame.id)),
        _ => None,
    });
    let mut stop = harness.next_frame(b"X")?;
    // A client that has repeated the first query may also stop the unanswered copy.
    let target = (stop.peer, stop.target);
    if target != (query.peer, query.id) && first_queries.iter().any(|(_, first)| *first == target) {
        stop = harness.next_frame(b"X")?;
    }
    expect_eq("the connection and id of the query", &(stop.peer, stop.target), &(query.peer, query.id))?;
    harness.reply_to(&query, b'T', &[]);
    harness.reply_to(&stop, b'C', &[1]);
    expect_nothing_sent(harness)?;
    harness.expect_no_result(&watch, "holders")
}
