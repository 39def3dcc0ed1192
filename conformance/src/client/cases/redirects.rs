//! `RD` and `CA-10`: redirects and leader announcements.

use std::collections::BTreeSet;
use std::time::Instant;

use super::super::harness::{Ask, Call, Harness, millis, secs, to};
use super::super::servers::Greeting;
use super::super::timeline::{Asked, Event};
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
        not_for_ghosts,
    ),
    Case::new(
        "client/redirects/release-too",
        &["RD-2", "CR-2"],
        "After a redirect an unanswered release is sent to the leader.",
        release_too,
    ),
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
    ),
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
    ),
    Case::new(
        "client/redirects/leader-is-not-configured",
        &["RD-3", "CC-2"],
        "After an `L` with an unconfigured address, requests are distributed round-robin over the usable \
         connections.",
        |harness| leader_cleared(harness, b"192.0.2.1:5225"),
    ),
    Case::new(
        "client/redirects/leader-is-not-there",
        &["CC-2"],
        "While connecting to the leader, the client delays an acquire by at most a tenth of its wait, \
         capped at 250 ms (no delay for wait 0), then uses another connection.",
        leader_is_not_there,
    ),
];

/// Sends a redirect and closes the connection.
fn redirect(harness: &Harness, asked: &Asked, reply: &Reply) {
    harness.servers.reply(asked.peer, reply);
    harness.servers.close(asked.peer);
}

fn moved_to(harness: &Harness, node: usize) -> Reply {
    Reply::Moved { leader: harness.servers.address(node).into_bytes() }
}

const fn other(node: usize) -> usize {
    1 - node
}

/// Opens a client with two nodes and waits until one of them receives an acquire.
fn sent(harness: &mut Harness) -> Result<(Call, Asked), Stop> {
    harness.open_cluster(2)?;
    let call = harness.acquire(&Ask::new("k").wait(secs(60)).lease(secs(120)))?;
    let asked = harness.asked_for("k")?;
    Ok((call, asked))
}

fn same_owner(first: &Asked, again: &Asked) -> Verdict {
    match again.owner == first.owner {
        true => Ok(()),
        false => {
            Err(Stop::failed(format!("owner {}", again.owner), format!("owner {}, as before", first.owner)))
        }
    }
}

fn moved(harness: &mut Harness) -> Verdict {
    let (call, asked) = sent(harness)?;
    let leader = other(asked.peer.node);
    redirect(harness, &asked, &moved_to(harness, leader));
    let again = harness.asked_for("k")?;
    if again.peer.node != leader {
        return Err(Stop::failed(
            format!("the acquire at node {}", again.peer.node),
            format!("at node {leader}"),
        ));
    }
    same_owner(&asked, &again)?;
    let token = harness.grant(&again);
    harness.expect_ticket(&call, token).map(drop)
}

fn tried_again(harness: &mut Harness, reason: &str) -> Verdict {
    let (call, asked) = sent(harness)?;
    redirect(harness, &asked, &Reply::error(reason));
    let again = harness.asked_for("k")?;
    same_owner(&asked, &again)?;
    let token = harness.grant(&again);
    harness.expect_ticket(&call, token).map(drop)
}

fn wait_goes_on(harness: &mut Harness) -> Verdict {
    harness.open_cluster(2)?;
    let call = harness.acquire(&Ask::new("k").wait(secs(10)))?;
    let asked = harness.asked_for("k")?;
    harness.pass(millis(3_500));
    let redirected_at = Instant::now();
    redirect(harness, &asked, &moved_to(harness, other(asked.peer.node)));
    let again = harness.asked_for("k")?;
    harness.wait_is_what_remained(&again, &call, secs(10), redirected_at)?;
    harness.sentinel()
}

fn all_of_the_connection(harness: &mut Harness) -> Verdict {
    let keys = ["a", "b", "c", "d"];
    harness.open_cluster(2)?;
    let mut calls = Vec::new();
    for key in keys {
        calls.push(harness.acquire(&Ask::new(key).wait(secs(60)).lease(secs(120)))?);
    }
    let asked = keys.iter().map(|key| harness.asked_for(key)).collect::<Result<Vec<_>, _>>()?;
    let from = asked[0].peer;
    let leader = other(from.node);
    redirect(harness, &asked[0], &moved_to(harness, leader));
    for (call, mut asked) in calls.iter().zip(asked) {
        if asked.peer == from {
            asked = harness.asked_for(&String::from_utf8_lossy(&asked.key))?;
        }
        let token = harness.grant(&asked);
        harness.expect_ticket(call, token)?;
    }
    Ok(())
}

fn not_for_ghosts(harness: &mut Harness) -> Verdict {
    let (call, asked) = sent(harness)?;
    harness.cancel(&call)?;
    redirect(harness, &asked, &moved_to(harness, other(asked.peer.node)));
    harness.ended(asked.peer)?;
    harness.sentinel()?;
    harness.never_asked("k")
}

fn release_too(harness: &mut Harness) -> Verdict {
    harness.open_cluster(2)?;
    let (ticket, token) = harness.hold("k")?;
    let release = harness.release(&ticket)?;
    let given_back = harness.given_back(token, "k")?;
    harness.servers.reply(given_back.peer, &moved_to(harness, other(given_back.peer.node)));
    harness.servers.close(given_back.peer);
    let again = harness.given_back(token, "k")?;
    harness.confirm(&again);
    harness.expect(&release, "released").map(drop)
}

fn unknown_leader(harness: &mut Harness) -> Verdict {
    let (call, asked) = sent(harness)?;
    let stranger = harness.add_node(Greeting::Challenge)?;
    redirect(harness, &asked, &Reply::Moved { leader: stranger.into_bytes() });
    let again = harness.asked_for("k")?;
    let token = harness.grant(&again);
    harness.expect_ticket(&call, token)?;
    harness.sentinel()?;
    let strangers =
        harness.seen(|event| matches!(event, Event::Connected(peer) if peer.node == 2).then_some(()));
    match strangers.is_empty() {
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
    harness.open_as(to(addresses.clone()))?;
    harness.responded_at(0)?;
    harness.responded_at(1)?;
    let call = harness.acquire(&Ask::new("k").wait(secs(60)))?;
    let asked = harness.asked_for("k")?;
    let leader = other(asked.peer.node);
    // The reply follows the `L`, so its result proves that the client has read the `L`.
    harness.servers.reply(
        asked.peer,
        &Reply::LeaderChanged { leader: addresses[leader].replace("localhost", "LOCALhost").into_bytes() },
    );
    harness.refuse(&asked);
    harness.ending(&call)?;
    all_go_to(harness, leader)
}

fn malformed_leader(harness: &mut Harness) -> Verdict {
    malformed(harness, &Reply::Moved { leader: b"somewhere".to_vec() })
}

fn malformed(harness: &mut Harness, reply: &Reply) -> Verdict {
    let (call, asked) = sent(harness)?;
    harness.servers.reply(asked.peer, reply);
    harness.ended(asked.peer)?;
    harness.expect(&call, "indeterminate")?;
    harness.sentinel()?;
    harness.never_asked("k")
}

fn pauses(harness: &mut Harness) -> Verdict {
    const PAUSES: [u64; 12] = [10, 20, 40, 80, 100, 100, 100, 100, 100, 100, 100, 100];
    let (call, mut asked) = sent(harness)?;
    for pause in PAUSES {
        let redirected_at = Instant::now();
        redirect(harness, &asked, &moved_to(harness, other(asked.peer.node)));
        asked = harness.asked_for("k")?;
        harness.not_before("the retry", asked.at, redirected_at + millis(pause))?;
    }
    let token = harness.grant(&asked);
    harness.expect_ticket(&call, token).map(drop)
}

/// Opens a client with two nodes and announces a leader. Returns the leader's index.
fn told_leader(harness: &mut Harness) -> Result<usize, Stop> {
    let (call, asked) = sent(harness)?;
    let leader = other(asked.peer.node);
    harness
        .servers
        .reply(asked.peer, &Reply::LeaderChanged { leader: harness.servers.address(leader).into_bytes() });
    // The ticket proves that the client has read the `L` and that the `L` did not complete the request.
    let token = harness.grant(&asked);
    harness.expect_ticket(&call, token)?;
    harness.still_open(asked.peer)?;
    Ok(leader)
}

/// Sends four acquires and returns the nodes that received them.
fn where_requests_go(harness: &mut Harness) -> Result<BTreeSet<usize>, Stop> {
    let keys = ["a", "b", "c", "d"];
    keys.iter()
        .map(|key| {
            let call = harness.acquire(&Ask::new(key).wait(secs(60)))?;
            let asked = harness.asked_for(key)?;
            harness.refuse(&asked);
            harness.ending(&call)?;
            Ok(asked.peer.node)
        })
        .collect()
}

fn all_go_to(harness: &mut Harness, leader: usize) -> Verdict {
    let nodes = where_requests_go(harness)?;
    match nodes == BTreeSet::from([leader]) {
        true => Ok(()),
        false => Err(Stop::failed(format!("requests at nodes {nodes:?}"), format!("only at node {leader}"))),
    }
}

fn leader_changed(harness: &mut Harness) -> Verdict {
    let leader = told_leader(harness)?;
    all_go_to(harness, leader)
}

fn leader_is_not_there(harness: &mut Harness) -> Verdict {
    harness.open(&[Greeting::Challenge, Greeting::Challenge, Greeting::Silence])?;
    (0..2).try_for_each(|node| harness.responded_at(node).map(drop))?;
    let call = harness.acquire(&Ask::new("first").wait(secs(60)))?;
    let asked = harness.asked_for("first")?;
    harness
        .servers
        .reply(asked.peer, &Reply::LeaderChanged { leader: harness.servers.address(2).into_bytes() });
    harness.refuse(&asked);
    harness.ending(&call)?;
    for (key, wait, most) in [("at-once", 0, 0), ("a-tenth", 1, 100), ("a-moment", 60, 250)] {
        let call = harness.acquire(&Ask::new(key).wait(secs(wait)))?;
        let asked = harness.asked_for(key)?;
        harness.by("the acquire", asked.at, call.at + millis(most))?;
        harness.refuse(&asked);
        harness.ending(&call)?;
    }
    Ok(())
}

fn leader_cleared(harness: &mut Harness, text: &[u8]) -> Verdict {
    let leader = told_leader(harness)?;
    let call = harness.acquire(&Ask::new("last").wait(secs(60)))?;
    let asked = harness.asked_for("last")?;
    harness.servers.reply(asked.peer, &Reply::LeaderChanged { leader: text.to_vec() });
    harness.refuse(&asked);
    harness.ending(&call)?;
    let nodes = where_requests_go(harness)?;
    match nodes == BTreeSet::from([0, 1]) {
        true => Ok(()),
        false => Err(Stop::failed(
            format!("requests at nodes {nodes:?}; the leader was node {leader}"),
            "requests alternating between both nodes",
        )),
    }
}
