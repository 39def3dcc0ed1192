//! `XN`, `XF`, `XA`: negotiation, frames and acquires of the extended protocol.

use std::time::{Duration, Instant};

use super::super::harness::{
    ACQUIRE, AcquireArgs, Call, Harness, expect_position, millis, secs, waiting_args,
};
use super::super::servers::Greeting;
use super::super::timeline::ExtendedFrame;
use crate::case::{Case, Level, Stop, Verdict, expect_eq};
use crate::wire::extended::EXTENSION;
use crate::wire::v3::Frame;

pub(super) const CASES: &[Case<Harness>] = &[
    Case::new(
        "client/extension/negotiation",
        &["XN-2", "XN-4", "XF-1", "XA-1", "XA-8"],
        "The client selects bit 0 and no unknown bit. An acquire has sorted keys, its label and a new \
         request id.",
        negotiation,
    ),
    Case::new(
        "client/extension/base-server",
        &["XN-3"],
        "Against a base server, a key set or automatic renewal returns `unsupported` and takes no lock.",
        base_server,
    ),
    Case::new(
        "client/extension/resume",
        &["XA-2", "XA-3", "XA-7"],
        "After a lost connection or `I`, the client sends a later copy with the same request id, the \
         remaining wait and no wrong position.",
        |harness| resume(harness, Level::Must),
    ),
    Case::new(
        "client/extension/position",
        &["XA-7"],
        "After a lost connection or `I`, a later copy presents the position.",
        |harness| resume(harness, Level::Should),
    )
    .should(),
    Case::new(
        "client/extension/frozen-connection",
        &["XF-4"],
        "If a ping gets no reply, the client resumes its acquire on another connection.",
        frozen_connection,
    )
    .slow(),
    Case::new(
        "client/extension/ping-timeout",
        &["XF-4", "XO-1"],
        "A waiter stays on a connection that answers pings, and leaves it within 5 s once it does not.",
        ping_timeout,
    )
    .should()
    .slow(),
    Case::new(
        "client/extension/stale-stamp",
        &["XA-4", "XF-5"],
        "After `S`, the client resends the acquire with that connection's new stamp.",
        |harness| stale_stamp(harness, Level::Must),
    ),
    Case::new(
        "client/extension/position-after-a-stale-stamp",
        &["XA-7"],
        "After `S` for a queued copy, the next copy presents the position.",
        |harness| stale_stamp(harness, Level::Should),
    )
    .should(),
    Case::new(
        "client/extension/finished",
        &["XA-2"],
        "After `F`, a client that still waits uses a new request id.",
        finished,
    ),
    Case::new(
        "client/extension/cancel",
        &["XA-3", "XA-5"],
        "Cancelling sends `W` or `C` for a single copy, and `C` if an earlier copy is unanswered.",
        cancel,
    ),
    Case::new(
        "client/extension/give-up",
        &["XA-3", "XA-4"],
        "When the wait of a resumed acquire ends, the result is `timeout` if the cancel is confirmed, and \
         `indeterminate` otherwise.",
        give_up,
    )
    .slow(),
    Case::new(
        "client/extension/results",
        &["XF-2", "XA-4"],
        "`T` returns `timeout`, `B` returns `busy`, and an `E` with an unknown reason is a rejection. The \
         connection stays open.",
        results,
    ),
    Case::new(
        "client/extension/frames",
        &["XF-1", "RD-3"],
        "Replies are matched by id, in any order and however they are split. An `L` answers no request.",
        frames,
    ),
    Case::new(
        "client/extension/moved",
        &["XF-2", "CC-2"],
        "After `M`, the next copy goes to the named leader.",
        moved,
    ),
    Case::new(
        "client/extension/random-ids",
        &["XA-1"],
        "Two clients do not use the same request id.",
        random_ids,
    ),
    Case::new(
        "client/extension/close",
        &["XA-3", "XA-4", "CC-6"],
        "Closing the client cancels a queued acquire, which is `indeterminate` without a reply.",
        close,
    )
    .slow(),
    Case::new(
        "client/extension/short-wait",
        &["XA-3"],
        "After `I`, a short wait lasts for up to 5 s. Late copies have a wait of 0.",
        short_wait,
    )
    .should(),
    Case::new(
        "client/extension/silent-server",
        &["XA-3", "CA-1"],
        "Without a reply, the client gives up a short wait within its grace period, and returns `indeterminate`.",
        silent_server,
    ),
    Case::new(
        "client/extension/long-wait",
        &["XA-9"],
        "A wait may be 65,535 s with automatic renewal, and 255 s without.",
        long_wait,
    )
    .should(),
    Case::new(
        "client/extension/upgraded-server",
        &["XN-3"],
        "A call that needs the extension first replaces a base connection that is older than 1 s.",
        upgraded_server,
    )
    .should(),
];

const POSITION: [u8; 16] = *b"opaque\nposition\0";

/// Opens a client and waits for its first handshake, so that no timed step includes the connection.
pub(super) fn open(harness: &mut Harness) -> Verdict {
    harness.open_requiring("extension", Greeting::Offer(EXTENSION))?;
    harness.expect_selection(EXTENSION)
}

fn negotiation(harness: &mut Harness) -> Verdict {
    const RESERVED: u16 = 0xf00;
    harness.open_requiring("extension", Greeting::Offer(EXTENSION | RESERVED))?;
    harness.expect_selection(EXTENSION)?;
    let (ticket, set, token) =
        harness.hold_extended(&waiting_args("").keys(["é", "b", "a"]).label("job é"))?;
    expect_eq("the keys", &set.keys, &["a", "b", "é"].map(Vec::from).to_vec())?;
    let fields = (char::from(set.op), set.stamp, set.attempt, set.lease, &set.label[..]);
    expect_eq("the op, stamp, attempt, lease and label", &fields, &('A', 0, 0, 60, "job é".as_bytes()))?;
    let (_, next, _) = harness.hold_extended(&waiting_args("k"))?;
    if [next.request_id, [0; 16]].contains(&set.request_id) {
        return Err(Stop::failed("a request id that is 0 or was used before", "a new random request id"));
    }
    let release = harness.release(&ticket)?;
    let request = harness.next_frame(b"R")?;
    let named = (request.token, set.keys.contains(&request.keys[0]));
    expect_eq("the released token, and whether its key is in the set", &named, &(token, true))?;
    harness.reply_to(&request, b'R', &[]);
    harness.expect(&release, "released").map(drop)
}

fn base_server(harness: &mut Harness) -> Verdict {
    harness.open_requiring("extension", Greeting::Challenge)?;
    for args in [waiting_args("").keys(["a", "b"]), waiting_args("a").auto_renew()] {
        let call = harness.acquire(&args)?;
        harness.expect(&call, "unsupported")?;
    }
    harness.sentinel()?;
    ["a", "b"].into_iter().try_for_each(|key| harness.expect_no_acquire(key))
}

/// Starts an acquire and queues it. Returns the call and the first copy.
pub(super) fn queued(harness: &mut Harness, args: &AcquireArgs) -> Result<(Call, ExtendedFrame), Stop> {
    let call = harness.acquire(args)?;
    let first = harness.next_frame(ACQUIRE)?;
    harness.reply_to(&first, b'Q', &POSITION);
    Ok((call, first))
}

/// Closes the connection of `copy`, and returns the next copy.
fn disconnect(harness: &Harness, copy: &ExtendedFrame) -> Result<ExtendedFrame, Stop> {
    harness.servers.close(copy.peer);
    let next = harness.next_frame(ACQUIRE)?;
    next.expect_copy_of(copy).map(|()| next)
}

fn resume(harness: &mut Harness, level: Level) -> Verdict {
    open(harness)?;
    let (call, first) = queued(harness, &waiting_args("k").label("job"))?;
    harness.sleep_until(first.at + millis(2100));
    let second = disconnect(harness, &first)?;
    harness.reply_to(&second, b'I', &[]);
    let third = harness.next_frame(ACQUIRE)?;
    third.expect_copy_of(&second)?;
    for copy in [&second, &third] {
        expect_position(level, copy.position, POSITION)?;
        if !(1..=28).contains(&copy.wait) {
            return Err(Stop::failed(format!("a wait of {} s", copy.wait), "the remaining wait"));
        }
    }
    harness.grant_extended(&call, &third, Duration::ZERO).map(drop)
}

fn frozen_connection(harness: &mut Harness) -> Verdict {
    open(harness)?;
    let (call, first) = queued(harness, &waiting_args("k"))?;
    harness.servers.ignore_pings(first.peer);
    let second = harness.next_frame(ACQUIRE)?;
    second.expect_copy_of(&first)?;
    if second.peer == first.peer {
        return Err(Stop::failed("a copy on the frozen connection", "a copy on another connection"));
    }
    harness.grant_extended(&call, &second, Duration::ZERO).map(drop)
}

fn ping_timeout(harness: &mut Harness) -> Verdict {
    open(harness)?;
    let (_, first) = queued(harness, &waiting_args("k"))?;
    harness.sleep(secs(6));
    // The suite may have answered a ping late.
    harness.expect_no_frame(ACQUIRE).map_err(Stop::perhaps_late)?;
    harness.servers.ignore_pings(first.peer);
    let frozen = Instant::now();
    harness.not_after("the next copy", harness.next_frame(ACQUIRE)?.at, frozen + secs(5))
}

fn stale_stamp(harness: &mut Harness, level: Level) -> Verdict {
    open(harness)?;
    let call = harness.acquire(&waiting_args("k"))?;
    let mut copy = harness.next_frame(ACQUIRE)?;
    let mut issued = Vec::new();
    // The client has two connections (`CC-1`), so at least two of these copies return to one with a stamp.
    for stamp in [7_u32, 8, 300, 70_000] {
        if stamp > 8 {
            harness.reply_to(&copy, b'Q', &POSITION);
        }
        harness.reply_to(&copy, b'S', &stamp.to_be_bytes());
        issued.push((copy.peer, stamp));
        let next = harness.next_frame(ACQUIRE)?;
        let latest = issued.iter().rfind(|(peer, _)| *peer == next.peer).map_or(0, |&(_, stamp)| stamp);
        expect_eq(
            "the stamp and the request id",
            &(next.stamp, next.request_id),
            &(latest, copy.request_id),
        )?;
        if stamp > 8 {
            expect_position(level, next.position, POSITION)?;
        }
        copy = next;
    }
    harness.grant_extended(&call, &copy, Duration::ZERO).map(drop)
}

fn finished(harness: &mut Harness) -> Verdict {
    open(harness)?;
    let (call, first) = queued(harness, &waiting_args("k"))?;
    harness.reply_to(&disconnect(harness, &first)?, b'F', &[]);
    let mut fresh = harness.next_frame(b"AC")?;
    // The first copy is unanswered, so the client may cancel the request first.
    while fresh.op == b'C' {
        harness.reply_to(&fresh, b'C', &[0]);
        fresh = harness.next_frame(b"AC")?;
    }
    if fresh.request_id == first.request_id {
        return Err(Stop::failed("a copy with the finished request id", "a new request id"));
    }
    harness.grant_extended(&call, &fresh, Duration::ZERO).map(drop)
}

fn cancel(harness: &mut Harness) -> Verdict {
    open(harness)?;
    let (call, only) = queued(harness, &waiting_args("a"))?;
    harness.cancel(&call)?;
    let request = harness.next_frame(b"CW")?;
    expect_eq("the request id", &request.request_id, &only.request_id)?;
    if request.op == b'W' {
        expect_eq(
            "the connection and id of the copy",
            &(request.peer, request.target),
            &(only.peer, only.id),
        )?;
    }
    harness.reply_to(&only, if request.op == b'W' { b'T' } else { b'F' }, &[]);
    harness.reply_to(&request, b'C', &[1]);

    let (call, first) = queued(harness, &waiting_args("b"))?;
    harness.reply_to(&disconnect(harness, &first)?, b'Q', &POSITION);
    harness.cancel(&call)?;
    harness.next_cancel(&first).map(drop)
}

fn give_up(harness: &mut Harness) -> Verdict {
    open(harness)?;
    for (is_confirmed, result) in [(true, "timeout"), (false, "indeterminate")] {
        let (call, first) = queued(harness, &waiting_args(result).wait(secs(2)).grace(secs(2)))?;
        let second = disconnect(harness, &first)?;
        harness.reply_to(&second, b'Q', &POSITION);
        let cancel = harness.next_cancel(&first)?;
        harness.not_before("the cancel", cancel.at, call.at + secs(2))?;
        if is_confirmed {
            harness.reply_to(&second, b'F', &[]);
            harness.reply_to(&cancel, b'C', &[1]);
        }
        harness.expect(&call, result)?;
    }
    Ok(())
}

fn results(harness: &mut Harness) -> Verdict {
    open(harness)?;
    for (op, reason, result) in
        [(b'T', "", "timeout"), (b'B', "", "busy"), (b'E', "from_a_later_version", "rejected")]
    {
        let call = harness.acquire(&waiting_args(result).wait(Duration::ZERO).grace(secs(10)))?;
        let request = harness.next_frame(ACQUIRE)?;
        expect_eq("the wait of a try", &request.wait, &0)?;
        harness.reply_to(&request, op, reason.as_bytes());
        let given = harness.result_of(&call)?.answer.result;
        // A shim may have its own name for a rejection.
        let is_named = ["ticket", "timeout", "busy", "indeterminate"].contains(&given.as_str());
        expect_eq("the result", &if is_named { given.as_str() } else { "rejected" }, &result)?;
        harness.hold_extended(&waiting_args(&format!("after-{result}")))?;
        harness.expect_open(request.peer)?;
    }
    Ok(())
}

fn frames(harness: &mut Harness) -> Verdict {
    open(harness)?;
    let mut pending: Vec<(Call, ExtendedFrame, u64)> = Vec::new();
    for key in ["a", "b", "c", "d", "e"] {
        let call = harness.acquire(&waiting_args(key))?;
        let request = harness.next_frame(ACQUIRE)?;
        if pending.iter().any(|(_, other, _)| (other.peer, other.id) == (request.peer, request.id)) {
            return Err(Stop::failed(format!("id {} twice", request.id), "unique ids on a connection"));
        }
        pending.push((call, request, harness.token() | 1 << 63));
    }
    let leader = Frame { op: b'L', id: None, fields: harness.servers.address(0).into_bytes() };
    for (index, (_, request, token)) in pending.iter().enumerate().rev() {
        let grant = Frame::new(b'A', request.id, [&token.to_be_bytes()[..], &[0; 4]].concat());
        let bytes =
            [leader.encode(), Frame::new(b'Q', request.id, POSITION).encode(), grant.encode()].concat();
        for part in bytes.chunks(if index == 0 { 1 } else { bytes.len() }) {
            harness.servers.send(request.peer, part, "`L`, `Q` and a grant, or a byte of them");
            std::thread::sleep(millis(2));
        }
    }
    pending.iter().try_for_each(|(call, _, token)| harness.expect_ticket(call, *token).map(drop))
}

fn moved(harness: &mut Harness) -> Verdict {
    const NODES: usize = 4;
    harness.open(&vec![Greeting::Offer(EXTENSION); NODES])?;
    harness.require("extension")?;
    (0..NODES).try_for_each(|node| harness.responded_at(node).map(drop))?;
    let call = harness.acquire(&waiting_args("k"))?;
    let first = harness.next_frame(ACQUIRE)?;
    // A client that merely tries the next node misses this one.
    let leader = (first.peer.node + 2) % NODES;
    harness.reply_to(&first, b'M', harness.servers.address(leader).as_bytes());
    let second = harness.next_frame(ACQUIRE)?;
    expect_eq("the node of the next copy", &second.peer.node, &leader)?;
    harness.grant_extended(&call, &second, Duration::ZERO).map(drop)
}

fn random_ids(harness: &mut Harness) -> Verdict {
    let first_id = |harness: &mut Harness| {
        open(harness)?;
        harness.hold_extended(&waiting_args("k")).map(|(_, request, _)| request.request_id)
    };
    match first_id(harness)? == first_id(&mut harness.sibling())? {
        true => Err(Stop::failed("the same request id from two clients", "a random request id")),
        false => Ok(()),
    }
}

fn close(harness: &mut Harness) -> Verdict {
    open(harness)?;
    let (call, copy) = queued(harness, &waiting_args("k"))?;
    harness.close()?;
    expect_eq("the request id", &harness.next_frame(b"CW")?.request_id, &copy.request_id)?;
    harness.expect(&call, "indeterminate").map(drop)
}

fn short_wait(harness: &mut Harness) -> Verdict {
    open(harness)?;
    let call = harness.acquire(&waiting_args("k").wait(secs(1)))?;
    let first = harness.next_frame(ACQUIRE)?;
    harness.reply_to(&first, b'I', &[]);
    let second = harness.next_frame(ACQUIRE)?;
    harness.sleep_until(first.at + millis(2200));
    harness.reply_to(&second, b'I', &[]);
    let third = harness.next_frame(ACQUIRE)?;
    expect_eq("the wait of a late copy", &third.wait, &0)?;
    harness.grant_extended(&call, &third, Duration::ZERO).map(drop)
}

fn silent_server(harness: &mut Harness) -> Verdict {
    open(harness)?;
    let call = harness.acquire(&waiting_args("k").wait(secs(1)))?;
    let copy = harness.next_frame(ACQUIRE)?;
    harness.not_after("the cancel or withdrawal", harness.next_frame(b"CW")?.at, copy.at + secs(2))?;
    harness.expect(&call, "indeterminate").map(drop)
}

fn long_wait(harness: &mut Harness) -> Verdict {
    open(harness)?;
    let refused = harness.acquire(&waiting_args("a").wait(secs(256)).label("job"))?;
    harness.expect(&refused, "unsupported_duration")?;
    let (call, request, _) = harness.hold_extended(&waiting_args("b").wait(secs(65_535)).auto_renew())?;
    harness.expect_wait(request.wait.into(), &call, secs(65_535), call.at..=request.at)
}

fn upgraded_server(harness: &mut Harness) -> Verdict {
    harness.open_requiring("extension", Greeting::Challenge)?;
    harness.sentinel()?;
    harness.servers.set_greeting(0, Greeting::Offer(EXTENSION));
    harness.sleep(secs(2));
    let call = harness.acquire(&waiting_args("k").auto_renew())?;
    let request = harness.next_frame(ACQUIRE)?;
    harness.grant_extended(&call, &request, Duration::ZERO).map(drop)
}
