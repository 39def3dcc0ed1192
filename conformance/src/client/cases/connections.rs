//! `CC-1` to `CC-5`: connection management and the in-flight limit.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::super::harness::{AcquireArgs, Call, Harness, millis, options_for, secs};
use super::super::servers::Greeting;
use super::super::silent::SilentAddress;
use super::super::timeline::{AcquireFrame, Event};
use crate::case::{Case, Stop, Verdict};

pub(super) const CASES: &[Case<Harness>] = &[
    Case::new(
        "client/connections/two-to-one-address",
        &["CC-1"],
        "A client with one address keeps two connections to it.",
        |harness: &mut Harness| {
            harness.open(&[Greeting::Challenge])?;
            harness.responded()?;
            harness.responded()?;
            harness.sentinel()
        },
    )
    .should(),
    Case::new(
        "client/connections/one-to-each-of-several",
        &["CC-1"],
        "A client with several addresses keeps one connection to each.",
        one_to_each_of_several,
    )
    .should(),
    Case::new(
        "client/connections/a-broken-one-interrupts-nothing",
        &["CC-1", "CC-2"],
        "When one of the two connections breaks, the other one carries the next request.",
        a_broken_one_interrupts_nothing,
    )
    .should(),
    Case::new(
        "client/connections/in-turn",
        &["CC-2"],
        "If no leader is known, requests are distributed round-robin over the usable connections.",
        in_turn,
    )
    .should(),
    Case::new(
        "client/connections/come-back",
        &["CC-3"],
        "The client reconnects after losing a connection, with a backoff of at most 3.2 s plus jitter.",
        come_back,
    )
    .should(),
    Case::new(
        "client/connections/backoff",
        &["CC-3"],
        "Reconnects back off exponentially up to 3.2 s, so a server that closes immediately is not flooded.",
        |harness| backoff(harness, Greeting::Close),
    )
    .should()
    .slow(),
    Case::new(
        "client/connections/short-sessions-are-failures",
        &["CC-3"],
        "A session shorter than 1 s counts as a failure and does not reset the backoff.",
        |harness| backoff(harness, Greeting::CloseWith(Vec::new())),
    )
    .should()
    .slow(),
    Case::new(
        "client/connections/silent-server",
        &["CC-4"],
        "If a server accepts but sends no challenge, the client times out after 10 s and reconnects.",
        silent_server,
    )
    .should()
    .slow(),
    Case::new(
        "client/connections/3-s-for-an-address",
        &["CC-4"],
        "A connection attempt times out after 3 s and is retried.",
        three_seconds_for_an_address,
    )
    .should()
    .slow(),
    Case::new(
        "client/connections/names",
        &["CC-4"],
        "The client resolves a hostname and tries each of its addresses.",
        names,
    ),
    Case::new(
        "client/capacity/waits-its-turn",
        &["CC-5", "CA-2", "CA-1"],
        "An acquire over the in-flight limit is sent, with its remaining wait, when a slot becomes free.",
        waits_its_turn,
    ),
    Case::new(
        "client/capacity/times-out-in-the-queue",
        &["CC-5", "CA-4"],
        "An acquire over the in-flight limit returns `timeout` if no slot becomes free before its deadline.",
        times_out_in_the_queue,
    ),
    Case::new(
        "client/capacity/try",
        &["CC-5"],
        "At the in-flight limit, a `try` acquire immediately returns `client_capacity`.",
        try_variant,
    ),
    Case::new(
        "client/capacity/ghosts-count",
        &["CC-5", "CA-11"],
        "An acquire cancelled after sending occupies its in-flight slot until the reply arrives.",
        cancelled_acquires_count,
    ),
];

fn one_to_each_of_several(harness: &mut Harness) -> Verdict {
    harness.open_cluster(3)?;
    harness.sentinel()?;
    for node in 0..3 {
        let connections = harness
            .seen(|event| matches!(event, Event::Connected(peer) if peer.node == node).then_some(()))
            .len();
        if connections != 1 {
            return Err(Stop::late(
                format!("{connections} connections to node {node}"),
                "one connection to each",
            ));
        }
    }
    Ok(())
}

fn a_broken_one_interrupts_nothing(harness: &mut Harness) -> Verdict {
    harness.open(&[Greeting::Challenge])?;
    let broken = harness.responded()?;
    let other = harness.responded()?;
    harness.servers.set_greeting(0, Greeting::Silence);
    harness.servers.close(broken);
    harness.wait_for_eof(broken)?;
    let call = harness.acquire(&AcquireArgs::new("k").wait(secs(60)).lease(secs(120)))?;
    let request = harness.next_acquire_of("k")?;
    if request.peer != other {
        return Err(Stop::failed(
            "the request over a new connection",
            "the request over the remaining connection",
        ));
    }
    let token = harness.grant(&request);
    harness.expect_ticket(&call, token).map(drop)
}

fn in_turn(harness: &mut Harness) -> Verdict {
    harness.open_cluster(2)?;
    let mut nodes = BTreeSet::new();
    for key in ["a", "b", "c", "d"] {
        let call = harness.acquire(&AcquireArgs::new(key).wait(secs(60)))?;
        let request = harness.next_acquire_of(key)?;
        nodes.insert(request.peer.node);
        harness.reply_busy(&request);
        harness.result_of(&call)?;
    }
    match nodes.len() {
        2 => Ok(()),
        _ => Err(Stop::late(format!("four requests at nodes {nodes:?}"), "requests at both nodes")),
    }
}

fn come_back(harness: &mut Harness) -> Verdict {
    harness.open(&[Greeting::Challenge])?;
    let peers = [harness.responded()?, harness.responded()?];
    harness.sleep(millis(1_200));
    let closed_at = Instant::now();
    peers.into_iter().for_each(|peer| harness.servers.close(peer));
    for _ in peers {
        let (at, ()) = harness.take("a new connection", |event| {
            matches!(event, Event::Connected(peer) if peer.number > 2).then_some(())
        })?;
        // Allow the maximum backoff, because threads that were idle may be scheduled late.
        harness.not_after("the reconnect", at, closed_at + millis(4_800))?;
    }
    harness.sentinel()
}

fn backoff(harness: &mut Harness, greeting: Greeting) -> Verdict {
    const TIME: Duration = secs(6);
    /// Two connections with attempts at 0, 0.1, 0.3, 0.7, 1.5 and 3.1 s make 12. The range allows for any
    /// jitter.
    const COUNT: std::ops::RangeInclusive<usize> = 4..=30;
    harness.open(&[greeting])?;
    harness.connected()?;
    harness.sleep(TIME);
    let connections = harness.seen(|event| matches!(event, Event::Connected(_)).then_some(()));
    let count = connections.len();
    let first = connections.first();
    let within = connections.last().zip(first).map_or(Duration::ZERO, |(last, first)| last.0 - first.0);
    if !COUNT.contains(&count) {
        let got = format!("{count} connections within {} ms", within.as_millis());
        let right = "about 12 within 6 s (exponential backoff from 100 ms, with jitter)";
        return Err(if count < *COUNT.start() { Stop::late(got, right) } else { Stop::failed(got, right) });
    }
    harness.expect_recovery()
}

fn silent_server(harness: &mut Harness) -> Verdict {
    harness.open(&[Greeting::Silence])?;
    let (at, peer) = harness.take("a connection", |event| match event {
        Event::Connected(peer) => Some(*peer),
        _ => None,
    })?;
    harness.connected()?;
    let eof_at = harness.wait_for_eof(peer)?;
    harness.not_after("the handshake timeout", eof_at, at + secs(10))?;
    harness.connected()?;
    harness.expect_recovery()
}

fn three_seconds_for_an_address(harness: &mut Harness) -> Verdict {
    const TIME: Duration = secs(3);
    let silent = SilentAddress::new()?;
    let other = harness.add_node(Greeting::Challenge)?;
    let opened_at = Instant::now();
    harness.open_as(options_for(vec![silent.address.to_string(), other]))?;
    silent.watch(TIME + secs(5), |attempts| {
        let Some((port, seen)) = attempts.iter().min_by_key(|(_, seen)| seen.first) else {
            return Err(Stop::late("no connection attempt", "a connection attempt"));
        };
        let expected = "a connect timeout after 3 s, followed by a retry";
        let Some(gone) = seen.gone else {
            return Err(Stop::late(
                format!("a connection attempt still pending after {:?}", seen.first.elapsed()),
                expected,
            ));
        };
        // The attempt started between the creation of the client and its first sighting.
        harness.not_before("the connect timeout", gone, opened_at + TIME)?;
        harness.not_after("the connect timeout", gone, seen.first + TIME)?;
        match attempts.iter().any(|(other, seen)| other != port && seen.first >= gone) {
            true => Ok(()),
            false => Err(Stop::late("no retry", expected)),
        }
    })?;
    harness.sentinel()
}

fn names(harness: &mut Harness) -> Verdict {
    let address = harness.add_node(Greeting::Challenge)?.replace("127.0.0.1", "localhost");
    harness.open_as(options_for(vec![address]))?;
    harness.responded()?;
    harness.sentinel()
}

/// Opens a client with an in-flight limit of two, gives it two tickets, and fills both slots.
fn full(harness: &mut Harness) -> Result<Full, Stop> {
    harness.open_with(&[Greeting::Challenge], Some(2))?;
    harness.responded()?;
    let tickets = [harness.hold(HELD[0])?, harness.hold(HELD[1])?];
    let first = harness.acquire(&AcquireArgs::new("first").wait(secs(60)))?;
    let request = harness.next_acquire_of("first")?;
    harness.acquire(&AcquireArgs::new("second").wait(secs(60)))?;
    harness.next_acquire_of("second")?;
    Ok(Full { tickets, first, request })
}

/// The keys of the two tickets, one granted over each connection.
const HELD: [&str; 2] = ["held-1", "held-2"];

struct Full {
    tickets: [(Call, u64); 2],
    first: Call,
    request: AcquireFrame,
}

/// Checks that the third acquire was not sent, using releases as sentinels because they need no slot.
/// Releases overtake acquires, so an invalid acquire first confirms that the client has processed the earlier
/// commands.
fn third_is_not_sent(harness: &mut Harness, full: &Full) -> Verdict {
    let refused = harness.acquire(&AcquireArgs::new("").wait(secs(60)))?;
    harness.result_of(&refused)?;
    // On each connection, the release arrives after anything that was sent earlier.
    for ((ticket, token), key) in full.tickets.iter().zip(HELD) {
        let release = harness.release(ticket)?;
        let release_frame = harness.next_release(*token, key)?;
        harness.reply_released(&release_frame);
        harness.expect(&release, "released")?;
    }
    harness.expect_no_acquire("third")
}

fn waits_its_turn(harness: &mut Harness) -> Verdict {
    let full = full(harness)?;
    let third = harness.acquire(&AcquireArgs::new("third").wait(secs(10)))?;
    third_is_not_sent(harness, &full)?;
    harness.sleep_until(third.at + millis(2_500));
    let freed_at = Instant::now();
    harness.reply_busy(&full.request);
    harness.result_of(&full.first)?;
    let request = harness.next_acquire_of("third")?;
    harness.expect_remaining_wait(&request, &third, secs(10), freed_at)
}

fn times_out_in_the_queue(harness: &mut Harness) -> Verdict {
    let full = full(harness)?;
    let third = harness.acquire(&AcquireArgs::new("third").wait(secs(1)))?;
    let outcome = harness.expect(&third, "timeout")?;
    harness.on_time("timeout", outcome.at, third.at + secs(1))?;
    third_is_not_sent(harness, &full)
}

fn try_variant(harness: &mut Harness) -> Verdict {
    let full = full(harness)?;
    let third = harness.acquire(&AcquireArgs::new("third").wait(secs(10)).try_only())?;
    let outcome = harness.expect(&third, "client_capacity")?;
    harness.not_after("client_capacity", outcome.at, third.at)?;
    third_is_not_sent(harness, &full)
}

fn cancelled_acquires_count(harness: &mut Harness) -> Verdict {
    let full = full(harness)?;
    harness.cancel(&full.first)?;
    harness.acquire(&AcquireArgs::new("third").wait(secs(60)))?;
    third_is_not_sent(harness, &full)?;
    harness.reply_busy(&full.request);
    harness.next_acquire_of("third").map(drop)
}
