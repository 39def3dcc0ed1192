//! `RD` and `CA-10`: redirects and leader announcements.

use std::collections::BTreeSet;
use std::time::Instant;

use super::super::harness::{AcquireArgs, Call, Harness, millis, options_for, secs};
use super::super::servers::Greeting;
use super::super::timeline::{AcquireFrame, Event};
use crate::case::{Case, Stop, Verdict};
use crate::wire::Reply;

pub(super) const CASES: &[Case<Harness>] = &[
    Case::new(
        "client/redirects/moved",
        &["CA-10", "RD-1", "RD-2", "CC-2"],
        "After `M`, the client resends an unanswered acquire to the named leader with the same owner.",
        moved,
    ),
    Case::new(
        "client/redirects/not-active",
        &["CA-10", "RD-1", "ER-7"],
        "After `Enot_active`, the client retries an unanswered acquire with the same owner.",
        |harness| tried_again(harness, "not_active"),
    ),
    Case::new(
        "client/redirects/no-leader",
        &["CA-10", "RD-1", "ER-8"],
        "After `Eno_leader`, the client retries an unanswered acquire with the same owner.",
        |harness| tried_again(harness, "no_leader"),
    ),
    Case::new(
        "client/redirects/auth-failed",
        &["CA-10", "RD-1", "ER-1", "CC-3"],
        "After `Eauth_failed`, the client retries an unanswered acquire on another connection.",
        |harness| tried_again(harness, "auth_failed"),
    ),
    Case::new(
        "client/redirects/wait-goes-on",
        &["CA-10", "CA-2"],
        "A redirect does not restart the wait: the resent frame carries the remaining wait.",
        wait_goes_on,
    ),
    Case::new(
        "client/redirects/all-of-the-connection",
        &["CA-10", "RD-1"],
        "After a redirect, all unanswered acquires on the connection are resent to the leader.",
        all_of_the_connection,
    ),
    Case::new(
        "client/redirects/not-for-ghosts",
        &["CA-10", "CA-11"],
        "A cancelled acquire is not resent after a redirect.",
        cancelled_acquire_is_not_resent,
    ),
    Case::new(
        "client/redirects/release-too",
        &["RD-2", "CR-2"],
        "After a redirect an unanswered release is sent to the leader.",
        release_too,
    )
    .should(),
    Case::new(
        "client/redirects/unknown-leader",
        &["CC-2"],
        "The client does not follow a redirect to an unconfigured address; it retries on a configured one.",
        unknown_leader,
    ),
    Case::new(
        "client/redirects/capital-letters",
        &["CC-2"],
        "Leader addresses are compared ignoring ASCII case.",
        capital_letters,
    ),
    Case::new(
        "client/redirects/malformed-leader",
        &["CC-2", "FR-10"],
        "An `M` that is not `host:port` is malformed: the client closes the connection, and its sent \
         acquires return `indeterminate`.",
        malformed_leader,
    ),
    Case::new(
        "client/redirects/empty-moved",
        &["CC-2", "FR-10"],
        "An `M` without an address is malformed; only an `L` may be empty.",
        |harness| malformed(harness, &Reply::Moved { leader: Vec::new() }),
    ),
    Case::new(
        "client/redirects/pauses",
        &["CC-2"],
        "Retries back off from 10 ms to 100 ms, so a redirect loop does not flood the nodes.",
        pauses,
    )
    .should(),
    Case::new(
        "client/redirects/leader-changed",
        &["RD-3", "CC-2"],
        "An `L` routes later requests to the named leader. It neither completes a request nor closes the \
         connection.",
        leader_changed,
    ),
    Case::new(
        "client/redirects/no-leader-known",
        &["RD-3", "CC-2"],
        "After an empty `L`, requests are distributed round-robin over the usable connections.",
        |harness| leader_cleared(harness, b""),
    )
    .should(),
    Case::new(
        "client/redirects/leader-is-not-configured",
        &["RD-3", "CC-2"],
        "After an `L` with an unconfigured address, requests are distributed round-robin over the usable \
         connections.",
        |harness| leader_cleared(harness, b"192.0.2.1:5225"),
    )
    .should(),
    Case::new(
        "client/redirects/leader-is-not-there",
        &["CC-2"],
        "While connecting to the leader, the client delays an acquire by at most a tenth of its wait, \
         capped at 250 ms (no delay for wait 0), then uses another connection.",
        leader_is_not_there,
    )
    .should(),
];

/// Sends a redirect and closes the connection.
fn redirect(harness: &Harness, request: &AcquireFrame, reply: &Reply) {
    harness.servers.reply(request.peer, reply);
    harness.servers.close(request.peer);
}

fn moved_to(harness: &Harness, node: usize) -> Reply {
    Reply::Moved { leader: harness.servers.address(node).into_bytes() }
}

const fn other(node: usize) -> usize {
    1 - node
}

/// Opens a client with two nodes and waits until one of them receives an acquire.
fn sent(harness: &mut Harness) -> Result<(Call, AcquireFrame), Stop> {
    harness.open_cluster(2)?;
    let call = harness.acquire(&AcquireArgs::new("k").wait(secs(60)).lease(secs(120)))?;
    let request = harness.next_acquire_of("k")?;
    Ok((call, request))
}

fn same_owner(first: &AcquireFrame, again: &AcquireFrame) -> Verdict {
    match again.owner == first.owner {
        true => Ok(()),
        false => {
            Err(Stop::failed(format!("owner {}", again.owner), format!("owner {}, as before", first.owner)))
        }
    }
}

fn moved(harness: &mut Harness) -> Verdict {
    let (call, request) = sent(harness)?;
    let leader = other(request.peer.node);
    redirect(harness, &request, &moved_to(harness, leader));
    let again = harness.next_acquire_of("k")?;
    if again.peer.node != leader {
        return Err(Stop::failed(
            format!("the acquire at node {}", again.peer.node),
            format!("at node {leader}"),
        ));
    }
    same_owner(&request, &again)?;
    let token = harness.grant(&again);
    harness.expect_ticket(&call, token).map(drop)
}

fn tried_again(harness: &mut Harness, reason: &str) -> Verdict {
    let (call, request) = sent(harness)?;
    redirect(harness, &request, &Reply::error(reason));
    let again = harness.next_acquire_of("k")?;
    same_owner(&request, &again)?;
    let token = harness.grant(&again);
    harness.expect_ticket(&call, token).map(drop)
}

fn wait_goes_on(harness: &mut Harness) -> Verdict {
    harness.open_cluster(2)?;
    let call = harness.acquire(&AcquireArgs::new("k").wait(secs(10)))?;
    let request = harness.next_acquire_of("k")?;
    harness.sleep(millis(3_500));
    let redirected_at = Instant::now();
    redirect(harness, &request, &moved_to(harness, other(request.peer.node)));
    let again = harness.next_acquire_of("k")?;
    harness.expect_remaining_wait(&again, &call, secs(10), redirected_at)?;
    harness.sentinel()
}

fn all_of_the_connection(harness: &mut Harness) -> Verdict {
    let keys = ["a", "b", "c", "d"];
    harness.open_cluster(2)?;
    let mut calls = Vec::new();
    for key in keys {
        calls.push(harness.acquire(&AcquireArgs::new(key).wait(secs(60)).lease(secs(120)))?);
    }
    let request = keys.iter().map(|key| harness.next_acquire_of(key)).collect::<Result<Vec<_>, _>>()?;
    let from = request[0].peer;
    let leader = other(from.node);
    redirect(harness, &request[0], &moved_to(harness, leader));
    for (call, mut request) in calls.iter().zip(request) {
        if request.peer == from {
            request = harness.next_acquire_of(&String::from_utf8_lossy(&request.key))?;
        }
        let token = harness.grant(&request);
        harness.expect_ticket(call, token)?;
    }
    Ok(())
}

fn cancelled_acquire_is_not_resent(harness: &mut Harness) -> Verdict {
    let (call, request) = sent(harness)?;
    harness.cancel(&call)?;
    redirect(harness, &request, &moved_to(harness, other(request.peer.node)));
    harness.wait_for_eof(request.peer)?;
    harness.sentinel()?;
    // A cancellation may take effect after the shim's response.
    harness.expect_no_acquire("k").map_err(Stop::perhaps_late)
}

fn release_too(harness: &mut Harness) -> Verdict {
    harness.open_cluster(2)?;
    let (ticket, token) = harness.hold("k")?;
    let release = harness.release(&ticket)?;
    let release_frame = harness.next_release(token, "k")?;
    harness.servers.reply(release_frame.peer, &moved_to(harness, other(release_frame.peer.node)));
    harness.servers.close(release_frame.peer);
    let again = harness.next_release(token, "k")?;
    harness.reply_released(&again);
    harness.expect(&release, "released").map(drop)
}

fn unknown_leader(harness: &mut Harness) -> Verdict {
    let (call, request) = sent(harness)?;
    let unconfigured = harness.add_node(Greeting::Challenge)?;
    redirect(harness, &request, &Reply::Moved { leader: unconfigured.into_bytes() });
    let again = harness.next_acquire_of("k")?;
    let token = harness.grant(&again);
    harness.expect_ticket(&call, token)?;
    harness.sentinel()?;
    let connections =
        harness.seen(|event| matches!(event, Event::Connected(peer) if peer.node == 2).then_some(()));
    match connections.is_empty() {
        true => Ok(()),
        false => Err(Stop::failed(
            "a connection to the unconfigured address",
            "connections to configured addresses only",
        )),
    }
}

fn capital_letters(harness: &mut Harness) -> Verdict {
    let mut addresses = Vec::new();
    for _ in 0..2 {
        let address = harness.add_node(Greeting::Challenge)?;
        addresses.push(address.replace("127.0.0.1", "localhost"));
    }
    harness.open_as(options_for(addresses.clone()))?;
    harness.responded_at(0)?;
    harness.responded_at(1)?;
    let call = harness.acquire(&AcquireArgs::new("k").wait(secs(60)))?;
    let request = harness.next_acquire_of("k")?;
    let leader = other(request.peer.node);
    // The reply follows the `L`, so its result proves that the client has read the `L`.
    harness.servers.reply(
        request.peer,
        &Reply::LeaderChanged { leader: addresses[leader].replace("localhost", "LOCALhost").into_bytes() },
    );
    harness.reply_busy(&request);
    harness.result_of(&call)?;
    all_go_to(harness, leader)
}

fn malformed_leader(harness: &mut Harness) -> Verdict {
    malformed(harness, &Reply::Moved { leader: b"somewhere".to_vec() })
}

fn malformed(harness: &mut Harness, reply: &Reply) -> Verdict {
    let (call, request) = sent(harness)?;
    harness.servers.reply(request.peer, reply);
    harness.wait_for_eof(request.peer)?;
    harness.expect(&call, "indeterminate")?;
    harness.sentinel()?;
    harness.expect_no_acquire("k")
}

fn pauses(harness: &mut Harness) -> Verdict {
    const PAUSES: [u64; 12] = [10, 20, 40, 80, 100, 100, 100, 100, 100, 100, 100, 100];
    let (call, mut request) = sent(harness)?;
    for pause in PAUSES {
        let redirected_at = Instant::now();
        redirect(harness, &request, &moved_to(harness, other(request.peer.node)));
        request = harness.next_acquire_of("k")?;
        harness.not_before("the retry", request.at, redirected_at + millis(pause))?;
    }
    let token = harness.grant(&request);
    harness.expect_ticket(&call, token).map(drop)
}

/// Opens a client with two nodes and announces a leader. Returns the leader's index.
fn announce_leader(harness: &mut Harness) -> Result<usize, Stop> {
    let (call, request) = sent(harness)?;
    let leader = other(request.peer.node);
    harness
        .servers
        .reply(request.peer, &Reply::LeaderChanged { leader: harness.servers.address(leader).into_bytes() });
    // The ticket proves that the client has read the `L` and that the `L` did not complete the request.
    let token = harness.grant(&request);
    harness.expect_ticket(&call, token)?;
    harness.expect_open(request.peer)?;
    Ok(leader)
}

/// Sends four acquires and returns the nodes that received them.
fn request_destinations(harness: &mut Harness) -> Result<BTreeSet<usize>, Stop> {
    let keys = ["a", "b", "c", "d"];
    keys.iter()
        .map(|key| {
            let call = harness.acquire(&AcquireArgs::new(key).wait(secs(60)))?;
            let request = harness.next_acquire_of(key)?;
            harness.reply_busy(&request);
            harness.result_of(&call)?;
            Ok(request.peer.node)
        })
        .collect()
}

fn all_go_to(harness: &mut Harness, leader: usize) -> Verdict {
    let nodes = request_destinations(harness)?;
    match nodes == BTreeSet::from([leader]) {
        true => Ok(()),
        false => Err(Stop::failed(format!("requests at nodes {nodes:?}"), format!("only at node {leader}"))),
    }
}

fn leader_changed(harness: &mut Harness) -> Verdict {
    let leader = announce_leader(harness)?;
    all_go_to(harness, leader)
}

fn leader_is_not_there(harness: &mut Harness) -> Verdict {
    harness.open(&[Greeting::Challenge, Greeting::Challenge, Greeting::Silence])?;
    (0..2).try_for_each(|node| harness.responded_at(node).map(drop))?;
    let call = harness.acquire(&AcquireArgs::new("first").wait(secs(60)))?;
    let request = harness.next_acquire_of("first")?;
    harness
        .servers
        .reply(request.peer, &Reply::LeaderChanged { leader: harness.servers.address(2).into_bytes() });
    harness.reply_busy(&request);
    harness.result_of(&call)?;
    for (key, wait, max_delay) in [("at-once", 0, 0), ("a-tenth", 1, 100), ("a-moment", 60, 250)] {
        let call = harness.acquire(&AcquireArgs::new(key).wait(secs(wait)))?;
        let request = harness.next_acquire_of(key)?;
        harness.not_after("the acquire", request.at, call.at + millis(max_delay))?;
        harness.reply_busy(&request);
        harness.result_of(&call)?;
    }
    Ok(())
}

fn leader_cleared(harness: &mut Harness, text: &[u8]) -> Verdict {
    let leader = announce_leader(harness)?;
    let call = harness.acquire(&AcquireArgs::new("last").wait(secs(60)))?;
    let request = harness.next_acquire_of("last")?;
    harness.servers.reply(request.peer, &Reply::LeaderChanged { leader: text.to_vec() });
    harness.reply_busy(&request);
    harness.result_of(&call)?;
    let nodes = request_destinations(harness)?;
    match nodes == BTreeSet::from([0, 1]) {
        true => Ok(()),
        false => Err(Stop::failed(
            format!("requests at nodes {nodes:?}; the leader was node {leader}"),
            "requests alternating between both nodes",
        )),
    }
}
