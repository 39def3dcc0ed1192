//! `XN`, `XF`, `XA`, `XR`: the extended protocol.

use std::time::{Duration, Instant};

use super::super::harness::{ACQUIRE, AcquireArgs, Call, Harness, millis, secs, waiting_args};
use super::super::servers::Greeting;
use super::super::timeline::ExtendedFrame;
use crate::case::{Case, Stop, Verdict, expect_eq};
use crate::transcript::{text, texts};
use crate::wire::extended::EXTENSION;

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
         position and the remaining wait.",
        resume,
    ),
    Case::new(
        "client/extension/frozen-connection",
        &["XF-4"],
        "If a ping gets no reply, the client resumes its acquire on another connection within 5 s.",
        frozen_connection,
    )
    .slow(),
    Case::new(
        "client/extension/stale-stamp",
        &["XA-4"],
        "After `S`, also for a queued copy, the client resends the acquire with that connection's new stamp.",
        stale_stamp,
    ),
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
        "client/extension/queued-time",
        &["XA-6"],
        "A ticket is valid for the queued time plus the lease, from when its copy was sent.",
        queued_time,
    ),
    Case::new(
        "client/extension/renewal",
        &["XR-4", "XR-5"],
        "The client renews after a third of the lease, retries after `I`, and counts validity from the send.",
        renewal,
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
        "A ticket is lost at its maximum hold, however long its lease is.",
        max_hold,
    ),
];

const POSITION: [u8; 16] = *b"opaque\nposition\0";

/// Opens a client and waits for its first handshake, so that no timed step includes the connection.
fn open(harness: &mut Harness) -> Verdict {
    harness.open_requiring("extension", Greeting::Offer(EXTENSION))?;
    harness.expect_selection(EXTENSION)
}

fn negotiation(harness: &mut Harness) -> Verdict {
    const RESERVED: u16 = 0xfe0;
    harness.open_requiring("extension", Greeting::Offer(EXTENSION | RESERVED))?;
    harness.expect_selection(EXTENSION)?;
    let (ticket, set, token) =
        harness.hold_extended(&waiting_args("").keys(["é", "b", "a"]).label("job é"))?;
    expect_eq("the keys", &texts(&set.keys), &texts(&["a", "b", "é"]))?;
    let fields = (set.op, set.stamp, set.attempt, set.lease, text(&set.label));
    expect_eq("the op, stamp, attempt, lease and label", &fields, &(b'A', 0, 0, 60, text("job é")))?;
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
fn queued(harness: &mut Harness, args: &AcquireArgs) -> Result<(Call, ExtendedFrame), Stop> {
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

fn resume(harness: &mut Harness) -> Verdict {
    open(harness)?;
    let (call, first) = queued(harness, &waiting_args("k").label("job"))?;
    harness.sleep_until(first.at + millis(2100));
    let second = disconnect(harness, &first)?;
    harness.reply_to(&second, b'I', &[]);
    let third = harness.next_frame(ACQUIRE)?;
    third.expect_copy_of(&second)?;
    for copy in [&second, &third] {
        expect_eq("the position", &copy.position, &Some(POSITION))?;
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
    let frozen = Instant::now();
    let second = harness.next_frame(ACQUIRE)?;
    harness.not_after("the next copy", second.at, frozen + secs(5))?;
    second.expect_copy_of(&first)?;
    if second.peer == first.peer {
        return Err(Stop::failed("a copy on the frozen connection", "a copy on another connection"));
    }
    harness.grant_extended(&call, &second, Duration::ZERO).map(drop)
}

fn stale_stamp(harness: &mut Harness) -> Verdict {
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
    expect_eq("the request id", &harness.next_frame(b"C")?.request_id, &first.request_id)
}

fn give_up(harness: &mut Harness) -> Verdict {
    open(harness)?;
    for (is_confirmed, result) in [(true, "timeout"), (false, "indeterminate")] {
        let (call, first) = queued(harness, &waiting_args(result).wait(secs(2)).grace(secs(2)))?;
        let second = disconnect(harness, &first)?;
        harness.reply_to(&second, b'Q', &POSITION);
        let cancel = harness.next_frame(b"C")?;
        expect_eq("the request id", &cancel.request_id, &first.request_id)?;
        harness.not_before("the cancel", cancel.at, call.at + secs(2))?;
        if is_confirmed {
            harness.reply_to(&second, b'F', &[]);
            harness.reply_to(&cancel, b'C', &[1]);
        }
        harness.expect(&call, result)?;
    }
    Ok(())
}

fn queued_time(harness: &mut Harness) -> Verdict {
    open(harness)?;
    let (call, request) = queued(harness, &waiting_args("k"))?;
    // The request is queued for 1.5 s, and the network delays the grant by another second.
    harness.sleep_until(request.at + millis(2500));
    harness.grant_extended(&call, &request, millis(1500))?;
    let validity = millis(61_500) * 999 / 1000;
    harness.expect_valid_until(&call, call.at + validity..=request.at + validity)
}

fn renewal(harness: &mut Harness) -> Verdict {
    const LEASE: Duration = secs(12);
    open(harness)?;
    let (ticket, acquire, token) = harness.hold_extended(&waiting_args("k").lease(LEASE).auto_renew())?;
    let first = harness.next_frame(b"K")?;
    harness.not_before("the renewal", first.at + millis(100), ticket.at + LEASE / 3)?;
    harness.not_after("the renewal", first.at, acquire.at + LEASE / 3)?;
    harness.reply_to(&first, b'I', &[]);
    let second = harness.next_frame(b"K")?;
    for renewal in [&first, &second] {
        let fields = (renewal.request_id, renewal.token, renewal.lease, &renewal.keys);
        expect_eq(
            "the request id, token, lease and key",
            &fields,
            &(acquire.request_id, token, 12, &acquire.keys),
        )?;
    }
    harness.expect_valid_until(&ticket, ticket.at + LEASE..=acquire.at + LEASE)?;
    harness.sleep_until(second.at + millis(700));
    harness.reply_to(&second, b'K', &[]);
    harness.await_validity_above(&ticket, LEASE * 2 / 3)?;
    // A client may count from its first attempt.
    harness.expect_valid_until(&ticket, ticket.at + LEASE / 3 + LEASE..=second.at + LEASE)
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
    let renewal = harness.next_frame(b"K")?;
    harness.expect_loss(&ticket, "expired", ticket.at + LEASE..=acquire.at + LEASE)?;
    harness.reply_to(&renewal, b'K', &[]);
    harness.sleep(millis(300));
    expect_eq("the validity after a late reply", &harness.remaining(&ticket)?, &Duration::ZERO)
}

fn max_hold(harness: &mut Harness) -> Verdict {
    const MAX_HOLD: Duration = secs(2);
    open(harness)?;
    let (ticket, acquire, _) = harness.hold_extended(&waiting_args("k").auto_renew().max_hold(MAX_HOLD))?;
    let issued = Instant::now();
    harness.expect_loss(&ticket, "max_hold", acquire.at + MAX_HOLD..=issued + MAX_HOLD)
}
