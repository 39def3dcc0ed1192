//! Redirects, leader announcements and failover in a cluster.

use std::time::Instant;

use super::super::bench::Bench;
use super::super::control::find_leader;
use super::super::peer::{Heard, Peer};
use crate::case::{Case, Stop, Verdict};
use crate::transcript::readable;
use crate::wire::{self, Reply};

pub(super) const CASES: &[Case<Bench>] = &[
    Case::new(
        "cluster/redirect",
        &["RD-1"],
        "A follower does not execute an acquire: it replies `M` with the leader's address and closes the \
         connection.",
        redirect,
    ),
    Case::new(
        "cluster/redirect-speaks-for-all",
        &["RD-1", "RD-2"],
        "One `M` covers all requests on the connection, including releases, and none is executed.",
        redirect_speaks_for_all,
    ),
    Case::new(
        "cluster/leader-is-named",
        &["RD-3"],
        "Each node announces the leader with one `L` after authentication and keeps the connection open.",
        leader_is_named,
    ),
    Case::new(
        "cluster/fail-over",
        &["RD-1", "RD-3", "OP-6", "FI-6", "XR-2"],
        "When the leader stops, its waiters are redirected or disconnected, `L` announces a new leader, \
         holds survive, and tokens keep increasing. An extended hold can be resumed and renewed.",
        fail_over,
    )
    .last(),
    Case::new(
        "cluster/no-leader",
        &["ER-8", "RD-1", "RD-3"],
        "Without a quorum, nothing is granted: requests get `Eno_leader`, and idle connections get an \
         empty `L`.",
        no_leader,
    )
    .last(),
];

fn redirect(bench: &mut Bench) -> Verdict {
    let cluster = bench.cluster()?;
    let leader = cluster.nodes[cluster.leader()].address.clone().into_bytes();
    for node in cluster.followers() {
        let (key, owner) = (bench.key(&node.to_string()), bench.owner());
        let mut peer = bench.node(node)?;
        peer.acquire(0, 60, owner, &key)?;
        peer.expect(&Reply::Moved { leader: leader.clone() })?;
        peer.expect_closed()?;
        bench.expect_free(&key, "the acquire was not executed")?;
    }
    Ok(())
}

fn redirect_speaks_for_all(bench: &mut Bench) -> Verdict {
    let cluster = bench.cluster()?;
    let held = bench.key("held");
    let mut holder = bench.peer()?;
    let token = holder.take(60, 1, &held)?;
    for node in cluster.followers() {
        let keys: Vec<_> = (0..20).map(|number| bench.key(&format!("{node}-{number}"))).collect();
        let acquires = (1..).zip(&keys).flat_map(|(owner, key)| wire::acquire(60, 60, owner, key));
        let frames: Vec<u8> = wire::release(token, &held).into_iter().chain(acquires).collect();
        let mut peer = bench.node(node)?;
        peer.send_meaning(&frames, "a release and 20 acquires")?;
        match peer.hear("one M")? {
            Heard::Reply(Reply::Moved { .. }) => peer.expect_closed()?,
            other => return Err(Stop::failed(other.to_string(), "one M")),
        }
        bench.expect_free(&keys[0], "no acquire was executed")?;
        bench.expect_free(&keys[19], "no acquire was executed")?;
    }
    bench.expect_held(&held, "no release was executed")?;
    holder.give_back(token, &held)
}

/// Waits for an `L` that names `leader`.
fn names(peer: &mut Peer, leader: &str) -> Verdict {
    let right = format!("L, leader changed to {}", readable(leader.as_bytes()));
    let deadline = Instant::now() + peer.patience();
    // Skip announcements of a transient leader or of no leader.
    while peer.hear_leader_until(deadline, &right)? != leader.as_bytes() {}
    Ok(())
}

/// Connects to a node and waits until it announces the current leader.
fn told(bench: &mut Bench, node: usize) -> Result<Peer, Stop> {
    let (cluster, mut peer) = (bench.cluster()?, bench.node(node)?);
    names(&mut peer, &cluster.nodes[cluster.leader()].address)?;
    Ok(peer)
}

fn leader_is_named(bench: &mut Bench) -> Verdict {
    (0..bench.cluster()?.nodes.len()).try_for_each(|node| told(bench, node).map(drop))
}

fn fail_over(bench: &mut Bench) -> Verdict {
    let cluster = bench.cluster()?;
    let (old, held) = (cluster.leader(), bench.key("held"));
    let [mut holder, mut waiter] = [bench.peer()?, bench.peer()?];
    let token = holder.take(60, 1, &held)?;
    waiter.acquire(60, 60, 2, &held)?;
    waiter.sentinel(&bench.key("queued"))?;
    let mut quiet: Vec<_> = cluster.followers().map(|node| told(bench, node)).collect::<Result<_, _>>()?;
    let mut extended = None;
    if bench.settings().offers_extension.get() == Some(&true) {
        let (mut peer, request) = (bench.extended()?, bench.request("extended", 0));
        let token = peer.acquire(&request)?.token()?;
        peer.renew(&request, token, 120)?.is(b'K', &[])?;
        extended = Some((request, token));
    }
    bench.stop_node(old)?;

    match waiter.hear("M, Enot_active, Eno_leader, or the connection is closed")? {
        Heard::Reply(Reply::Moved { .. }) | Heard::End | Heard::Reset => {}
        Heard::Reply(Reply::Error { reason })
            if [&b"not_active"[..], b"no_leader"].contains(&&reason[..]) => {}
        other => return Err(Stop::failed(other.to_string(), "no reply, because the key is held")),
    }
    find_leader(bench)?;
    let new = &cluster.nodes[cluster.leader()].address;
    quiet.iter_mut().try_for_each(|peer| names(peer, new))?;
    bench.expect_held(&held, "holds survive a failover")?;
    if let Some((request, token)) = extended {
        let mut peer = bench.extended()?;
        peer.renew(&request, token, 60)?.is(b'K', &[])?;
        peer.acquire(&request.resumed())?.finds(token)?;
        peer.release(token, request.key())?;
    }
    let (mut peer, key) = (bench.peer()?, bench.key("next"));
    let next = peer.take(60, 3, &key)?;
    if next <= token {
        return Err(Stop::failed(
            format!("token {next}"),
            format!("a token greater than the earlier token {token}"),
        ));
    }
    peer.give_back(next, &key)?;
    peer.give_back(token, &held)
}

fn no_leader(bench: &mut Bench) -> Verdict {
    let cluster = bench.cluster()?;
    let mut left = cluster.left();
    // Also exclude nodes that were already down before the run.
    left.retain(|&node| bench.node(node).is_ok());
    let mut quiet = Vec::new();
    while left.len() > cluster.nodes.len() / 2 {
        let leader = cluster.leader();
        left.retain(|&node| node != leader);
        quiet = left.iter().map(|&node| told(bench, node)).collect::<Result<_, _>>()?;
        bench.stop_node(leader)?;
        if left.len() > cluster.nodes.len() / 2 {
            find_leader(bench)?;
        }
    }
    for (node, quiet) in left.into_iter().zip(&mut quiet) {
        names(quiet, "")?;
        let deadline = Instant::now() + quiet.patience();
        loop {
            let (key, owner) = (bench.key(&node.to_string()), bench.owner());
            let mut peer = bench.node(node)?;
            peer.acquire(0, 60, owner, &key)?;
            match peer.hear("E, error \"no_leader\"")? {
                Heard::Reply(Reply::Error { reason }) if reason == b"no_leader" => break,
                // The node may briefly keep redirecting to the old leader.
                Heard::Reply(Reply::Moved { .. }) | Heard::End | Heard::Reset
                    if Instant::now() < deadline => {}
                other => return Err(Stop::failed(other.to_string(), "E, error \"no_leader\"")),
            }
        }
    }
    Ok(())
}
