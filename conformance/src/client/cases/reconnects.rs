//! `CC-9`: a new connection inherits nothing from an earlier one.

use std::time::Duration;

use super::super::harness::{ACQUIRE, Harness, waiting_args};
use super::super::servers::Greeting;
use super::super::timeline::{Event, Peer};
use super::extension::queued;
use crate::case::{Case, Stop, Verdict, expect_eq};
use crate::transcript::readable;
use crate::wire::extended::{EXTENSION, SHARING, mask};
use crate::wire::v3::Frame;

pub(super) const CASES: &[Case<Harness>] = &[
    Case::new(
        "client/connections/nothing-carries-over",
        &["CC-9"],
        "If a connection ends inside a frame, its bytes do not affect the next connection.",
        base,
    ),
    Case::new(
        "client/extension/nothing-carries-over",
        &["CC-9", "XN-2", "XA-4"],
        "A new connection starts with stamp 0, with no earlier input, and with only the features that it offers.",
        extended,
    ),
    Case::new(
        "client/extension/stamp-after-a-reconnect",
        &["CC-9", "XA-4"],
        "Whichever connection replaces one with a stamp, its acquires have stamp 0.",
        stamp_after_a_reconnect,
    ),
];

/// The keys of enough acquires to use each connection (`CC-2`).
const KEYS: [&str; 4] = ["a", "b", "c", "d"];

fn base(harness: &mut Harness) -> Verdict {
    harness.open_ready()?;
    harness.sentinel()?;
    replace_connections(harness, b"L127.0.", Greeting::Challenge)?;
    KEYS.into_iter().try_for_each(|key| harness.hold(key).map(drop))
}

fn extended(harness: &mut Harness) -> Verdict {
    harness.open_requiring("extension", Greeting::Offer(EXTENSION | SHARING))?;
    for (key, stamp) in KEYS.into_iter().zip(7_u32..) {
        let call = harness.acquire(&waiting_args(&format!("stamped-{key}")))?;
        harness.reply_to(&harness.next_frame(ACQUIRE)?, b'S', &stamp.to_be_bytes());
        harness.grant_extended(&call, &harness.next_frame(ACQUIRE)?, Duration::ZERO)?;
    }
    let (call, _) = queued(harness, &waiting_args("resumed"))?;

    let leader = Frame { op: b'L', id: None, fields: harness.servers.address(0).into_bytes() }.encode();
    let partial = &leader[..leader.len() / 2];
    let (old, response) = replace_connections(harness, partial, Greeting::Offer(EXTENSION))?;
    let selection = response.split_once(' ').map(|(_, mask)| mask);
    expect_eq("the mask on a new connection", &selection, &Some(&mask(EXTENSION)))?;
    let mut copy = harness.next_frame(ACQUIRE)?;
    // The client may first have resumed the acquire on a connection that was about to end.
    while old.contains(&copy.peer) {
        copy = harness.next_frame(ACQUIRE)?;
    }
    expect_eq("the stamp on a new connection", &copy.stamp, &0)?;
    harness.grant_extended(&call, &copy, Duration::ZERO)?;
    for key in KEYS {
        let (_, request, _) = harness.hold_extended(&waiting_args(key))?;
        expect_eq("the stamp on a new connection", &request.stamp, &0)?;
    }

    replace_connections(harness, partial, Greeting::Challenge)?;
    harness.sentinel()
}

/// Gives each connection that the client uses a stamp, and closes it. A client may keep a stamp for each of its two
/// connections (`CC-1`), so only the later rounds are certain to use the successor of a stamped one.
fn stamp_after_a_reconnect(harness: &mut Harness) -> Verdict {
    harness.open_requiring("extension", Greeting::Offer(EXTENSION))?;
    for (key, stamp) in KEYS.into_iter().zip(7_u32..) {
        let call = harness.acquire(&waiting_args(key))?;
        let first = harness.next_frame(ACQUIRE)?;
        expect_eq("the stamp on a connection that has sent none", &first.stamp, &0)?;
        harness.reply_to(&first, b'S', &stamp.to_be_bytes());
        let mut copy = harness.next_frame(ACQUIRE)?;
        harness.servers.close(first.peer);
        harness.wait_for_eof(first.peer)?;
        while copy.peer == first.peer {
            copy = harness.next_frame(ACQUIRE)?;
        }
        expect_eq("the stamp on a connection that has sent none", &copy.stamp, &0)?;
        harness.grant_extended(&call, &copy, Duration::ZERO)?;
    }
    Ok(())
}

/// Closes every connection, after the `partial` frame if it is authenticated, and checks that the client responds to
/// `greeting` on the next one. Returns the earlier connections and that response.
fn replace_connections(
    harness: &Harness,
    partial: &[u8],
    greeting: Greeting,
) -> Result<(Vec<Peer>, String), Stop> {
    let authenticated = harness.seen(|event| match event {
        Event::Responded { peer, .. } => Some(*peer),
        _ => None,
    });
    let ended = harness.seen(|event| match event {
        Event::Eof(peer) => Some(*peer),
        _ => None,
    });
    let old = harness.servers.switch_greeting(0, greeting);
    let open: Vec<Peer> =
        old.iter().copied().filter(|peer| ended.iter().all(|(_, other)| other != peer)).collect();
    for &peer in &open {
        if authenticated.iter().any(|&(_, other)| other == peer) {
            harness.servers.send(peer, partial, "the start of an `L`");
        }
        harness.servers.close(peer);
    }
    open.iter().try_for_each(|&peer| harness.wait_for_eof(peer).map(drop))?;
    let (_, response) = harness.take("a response on a new connection", |event| match event {
        Event::Responded { peer, line, is_correct } if !old.contains(peer) => {
            Some(Some((line.clone(), *is_correct)))
        }
        Event::Eof(peer) if !old.contains(peer) => Some(None),
        _ => None,
    })?;
    match response {
        Some((line, true)) => Ok((old, String::from_utf8_lossy(&line).into_owned())),
        Some((line, false)) => {
            Err(Stop::failed(format!("the response {}", readable(&line)), "the correct response"))
        }
        // A client may also give up on a challenge that the suite was slow to send (`CC-8`).
        None => Err(Stop::late("the client closed a new connection", "a response to its challenge")),
    }
}
