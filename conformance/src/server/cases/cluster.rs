//! Redirects, leader announcements and failover in a cluster.

use std::thread;
use std::time::Instant;

use super::super::context::CaseContext;
use super::super::control::find_leader;
use super::super::extended::{self, Acquire};
use super::super::hooks::Verb;
use super::super::peer::{Peer, Received};
use super::super::workload::Workload;
use super::super::workload::ledger::Ledger;
use super::super::workload::random::Clients;
use super::checkpoints::Job;
use super::faults::INTERVAL;
use super::jobs::{expect_stored, store_failed_start, with_results};
use crate::case::{Case, Stop, Verdict, expect_eq};
use crate::feature::Feature;
use crate::transcript::readable;
use crate::wire::extended::{CHECKPOINTS, EXTENSION, JOBS, SHARING, with_length};
use crate::wire::{self, Reply};

pub(super) const CASES: &[Case<CaseContext>] = &[
    Case::new(
        "cluster/redirect",
        &["RD-1", "CL-10"],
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
        "cluster/extended-redirects",
        &["XF-2", "XF-4", "WA-7", "CP-8"],
        "A follower executes no extended request. It answers each with `M`, and keeps answering pings.",
        extended_redirects,
    ),
    Case::new(
        "cluster/leader-is-named",
        &["RD-3", "CL-11"],
        "Each node announces the leader with one `L` after authentication and keeps the connection open.",
        leader_is_named,
    ),
    Case::new(
        "cluster/fail-over",
        &[
            "RD-1", "RD-3", "OP-6", "FI-6", "XA-4", "XA-5", "XA-7", "XA-8", "XR-2", "XR-3", "SH-4", "WA-3",
            "WA-5", "CP-4", "JB-13", "CL-1", "CL-2", "CL-3", "CL-4", "CL-7", "CL-8", "CL-18",
        ],
        "When the leader stops, its waiters are redirected or disconnected, and `L` announces a new \
         leader. Nothing confirmed is lost: holds and renewals last their leases, ended holds and finished \
         requests stay ended, and tokens keep increasing. Waiters resume in order. Slots, labels, versions, \
         checkpoints and job results are unchanged, and a watch continues at the new leader.",
        |context| with_results(context, fail_over),
    )
    .last(),
    Case::new(
        "cluster/no-leader",
        &["ER-8", "RD-1", "RD-3", "CL-12"],
        "Without a quorum, nothing is granted: requests get `Eno_leader`, and idle connections get an \
         empty `L`.",
        no_leader,
    )
    .last(),
];

fn redirect(context: &mut CaseContext) -> Verdict {
    let cluster = context.cluster()?;
    let leader = cluster.nodes[cluster.leader()].address.clone().into_bytes();
    for node in cluster.followers() {
        let key = context.key(&node.to_string());
        let owner = context.owner();
        let mut peer = context.node(node)?;
        peer.acquire(0, 60, owner, &key)?;
        peer.expect(&Reply::Moved { leader: leader.clone() })?;
        peer.expect_closed()?;
        context.expect_free(&key, "the acquire was not executed")?;
    }
    Ok(())
}

fn redirect_speaks_for_all(context: &mut CaseContext) -> Verdict {
    let cluster = context.cluster()?;
    let held = context.key("held");
    let mut holder = context.peer()?;
    let token = holder.lock(60, 1, &held)?;
    for node in cluster.followers() {
        let keys: Vec<_> = (0..20).map(|number| context.key(&format!("{node}-{number}"))).collect();
        let acquires = (1..).zip(&keys).flat_map(|(owner, key)| wire::acquire(60, 60, owner, key));
        let frames: Vec<u8> = wire::release(token, &held).into_iter().chain(acquires).collect();
        let mut peer = context.node(node)?;
        peer.send_described(&frames, "a release and 20 acquires")?;
        match peer.recv("one M")? {
            Received::Reply(Reply::Moved { .. }) => peer.expect_closed()?,
            other => return Err(Stop::failed(other.to_string(), "one M")),
        }
        context.expect_free(&keys[0], "no acquire was executed")?;
        context.expect_free(&keys[19], "no acquire was executed")?;
    }
    context.expect_held(&held, "no release was executed")?;
    holder.unlock(token, &held)
}

fn extended_redirects(context: &mut CaseContext) -> Verdict {
    let settings = context.shared_settings();
    settings.require(Feature::Extension)?;
    let features =
        [EXTENSION, SHARING, CHECKPOINTS, JOBS].into_iter().filter(|&it| settings.offers(it)).sum();
    let cluster = context.cluster()?;
    let leader = cluster.nodes[cluster.leader()].address.as_bytes();
    let mut holder = context.extended()?;
    let held = context.request("held", 0);
    let token = holder.acquire(&held)?.token()?;
    let key = with_length(held.key());
    let authority = [&held.request_id[..], &token.to_be_bytes()].concat();
    let number = 1_u64.to_be_bytes();
    let requests = [
        (EXTENSION, b'K', [&authority[..], &[60], &key].concat()),
        (SHARING, b'O', [&[0, 0][..], &key].concat()),
        (SHARING, b'O', [&[0, 60][..], &key, &[0; 16]].concat()),
        (CHECKPOINTS, b'V', [&authority[..], &number, &[0; 8], &key].concat()),
        (JOBS, b'J', [&authority[..], &[0], &number, &[0; 16], &key, &[0]].concat()),
        (EXTENSION, b'W', [&held.request_id[..], &number, &token.to_be_bytes()].concat()),
        (EXTENSION, b'C', held.request_id.to_vec()),
        (EXTENSION, b'R', [&token.to_be_bytes()[..], &key].concat()),
    ];
    for node in cluster.followers() {
        let mut peer = context.node_selecting(node, features)?;
        let free = context.request(&node.to_string(), 0);
        let limited =
            Acquire { limit: settings.offers(SHARING).then_some(2), ..context.request("shared", 5) };
        for acquire in [&free, &limited, &held.resumed()] {
            peer.acquire(acquire)?.is(b'M', leader)?;
        }
        for (_, op, fields) in requests.iter().filter(|(feature, ..)| settings.offers(*feature)) {
            peer.call(*op, &[fields])?.is(b'M', leader)?;
        }
        peer.ping()?;
        context.expect_free(free.key(), "the acquire was not executed")?;
        context.expect_free(limited.key(), "the acquire was not executed")?;
    }
    context.expect_held(held.key(), "no release, cancel or withdrawal was executed")?;
    holder.release(token, held.key())
}

/// Waits for an `L` that names `leader`.
fn expect_leader(peer: &mut Peer, leader: &str) -> Verdict {
    let expected = format!("L, leader changed to {}", readable(leader.as_bytes()));
    let deadline = Instant::now() + peer.timeout();
    // Skip announcements of a transient leader or of no leader.
    while peer.recv_leader_until(deadline, &expected)? != leader.as_bytes() {}
    Ok(())
}

/// Connects to a node and waits until it announces the current leader.
fn idle_connection(context: &mut CaseContext, node: usize) -> Result<Peer, Stop> {
    let cluster = context.cluster()?;
    let mut peer = context.node(node)?;
    expect_leader(&mut peer, &cluster.nodes[cluster.leader()].address)?;
    Ok(peer)
}

fn leader_is_named(context: &mut CaseContext) -> Verdict {
    (0..context.cluster()?.nodes.len()).try_for_each(|node| idle_connection(context, node).map(drop))
}

/// Leaves slot 1 as the only hold of a semaphore. Returns its request and token, and the key's version.
fn hold_second_slot(context: &mut CaseContext) -> Result<(Acquire, u64, [u8; 16]), Stop> {
    let mut peer = context.sharing()?;
    let [first, second] = [(); 2].map(|()| Acquire { limit: Some(2), ..context.request("shared", 0) });
    let [released, kept] = [peer.acquire(&first)?.token_in(0)?, peer.acquire(&second)?.token_in(1)?];
    peer.release(released, first.key())?;
    Ok((second, kept, peer.query(first.key())?.version))
}

/// An extended hold with two waiters, and a connection to each node.
struct Queue {
    held: Acquire,
    token: u64,
    /// The next copies of the waiters, first to last.
    waiters: Vec<Acquire>,
    peers: Vec<extended::Peer>,
}

impl Queue {
    fn form(context: &mut CaseContext) -> Result<Self, Stop> {
        let cluster = context.cluster()?;
        let peers = (0..cluster.nodes.len()).map(|node| context.node_selecting(node, EXTENSION));
        let mut peers: Vec<_> = peers.collect::<Result<_, _>>()?;
        let peer = &mut peers[cluster.leader()];
        let held = context.request("queue", 0);
        let token = peer.acquire(&held)?.token()?;
        let mut waiters = Vec::new();
        for _ in 0..2 {
            let request = context.request("queue", 60);
            let (_, position) = peer.acquire(&request)?.queued()?;
            waiters.push(Acquire { position, ..request.resumed() });
        }
        Ok(Self { held, token, waiters, peers })
    }

    /// Checks how the new leader treats the requests that began at the old one.
    fn resume(self, context: &mut CaseContext) -> Verdict {
        let Self { held, mut token, mut waiters, mut peers } = self;
        let mut peer = peers.swap_remove(context.cluster()?.leader());
        waiters.push(context.request("queue", 60));
        // The node has become leader since it issued the first stamp (`XA-4`).
        peer.call(b'A', &[&waiters[2].fields(0)])?.stamp()?;
        let mut peer = context.extended()?;
        let mut ids = Vec::new();
        for waiter in waiters.iter().rev() {
            ids.push(peer.acquire(waiter)?.queued()?.0);
        }
        // An inherited hold cannot be revoked (`XA-5`).
        peer.withdraw(&held, u64::MAX, token)?.is(b'C', &[0])?;
        for id in ids.into_iter().rev() {
            peer.release(token, held.key())?;
            token = peer.reply(id)?.token()?;
        }
        peer.release(token, held.key())?;
        peer.acquire(&held)?.is(b'F', &[])
    }
}

fn fail_over(context: &mut CaseContext) -> Verdict {
    context.settings().hook(Verb::Stop)?;
    let cluster = context.cluster()?;
    Workload::with_faults(context, |context, workload| {
        Clients::run(workload, |clients| {
            thread::sleep(INTERVAL);
            let mut ledger = None;
            observe_fail_over(context, |context| {
                // The highest tokens must be released, or the holds would tell the next leader where to continue.
                let _idle = clients.hold_back();
                ledger = Some(Ledger::write(workload)?);
                context.stop_node(cluster.leader())
            })?;
            ledger.map_or(Ok(()), Ledger::audit)
        })
    })
}

/// Checks what connections observe while `stop_leader` causes a failover.
fn observe_fail_over(
    context: &mut CaseContext,
    stop_leader: impl FnOnce(&CaseContext) -> Verdict,
) -> Verdict {
    let cluster = context.cluster()?;
    let held = context.key("held");
    let [mut holder, mut waiter] = [context.peer()?, context.peer()?];
    let token = holder.lock(60, 1, &held)?;
    waiter.acquire(60, 60, 2, &held)?;
    waiter.sentinel(&context.key("queued"))?;
    let mut idle: Vec<_> =
        cluster.followers().map(|node| idle_connection(context, node)).collect::<Result<_, _>>()?;
    let mut extended = None;
    if context.settings().offers(EXTENSION) {
        let mut peer = context.extended()?;
        let request = context.request("extended", 0);
        let token = peer.acquire(&request)?.token()?;
        peer.renew(&request, token, 120)?.is(b'K', &[])?;
        extended = Some((request, token));
    }
    let shared = context.settings().offers(SHARING).then(|| hold_second_slot(context)).transpose()?;
    let record = |context: &mut CaseContext| Job::start(context, "before")?.record(42, 1);
    let checkpoint = context.settings().offers(CHECKPOINTS).then(|| record(context)).transpose()?;
    let results = context.settings().offers(JOBS).then(|| store_failed_start(context)).transpose()?;
    let queue = context.settings().offers(EXTENSION).then(|| Queue::form(context)).transpose()?;
    stop_leader(context)?;

    match waiter.recv("M, Enot_active, Eno_leader, or the connection is closed")? {
        Received::Reply(Reply::Moved { .. }) | Received::Eof | Received::Reset(_) => {}
        Received::Reply(Reply::Error { reason })
            if [&b"not_active"[..], b"no_leader"].contains(&&reason[..]) => {}
        other => return Err(Stop::failed(other.to_string(), "no reply, because the key is held")),
    }
    find_leader(context)?;
    let new = &cluster.nodes[cluster.leader()].address;
    idle.iter_mut().try_for_each(|peer| expect_leader(peer, new))?;
    context.expect_held(&held, "holds survive a failover")?;
    queue.map_or(Ok(()), |queue| queue.resume(context))?;
    if let Some((request, token)) = extended {
        let mut peer = context.extended()?;
        peer.renew(&request, token, 60)?.is(b'K', &[])?;
        peer.acquire(&request.resumed())?.finds(token)?;
        peer.release(token, request.key())?;
    }
    if let Some((request, token, version)) = shared {
        let mut peer = context.sharing()?;
        expect_eq("the version", &peer.query(request.key())?.version, &version)?;
        let watch = peer.watch(request.key(), version, 60)?;
        expect_eq("the token that a copy finds", &peer.acquire(&request.resumed())?.token_in(1)?, &token)?;
        peer.release(token, request.key())?;
        expect_eq("the holds that the watch reports", &peer.reply(watch)?.state()?.holds, &0)?;
    }
    if let Some(checkpoint) = checkpoint {
        let mut job = Job::start(context, "after")?;
        job.expect(0, 0, &checkpoint)?;
        job.release()?;
    }
    if let Some(results) = results {
        expect_stored(context, &results)?;
    }
    let mut peer = context.peer()?;
    let key = context.key("next");
    let next = peer.lock(60, 3, &key)?;
    if next <= token {
        return Err(Stop::failed(
            format!("token {next}"),
            format!("a token greater than the earlier token {token}"),
        ));
    }
    peer.unlock(next, &key)?;
    peer.unlock(token, &held)
}

fn no_leader(context: &mut CaseContext) -> Verdict {
    let cluster = context.cluster()?;
    let mut running = cluster.running();
    // Also exclude nodes that were already down before the run.
    running.retain(|&node| context.node(node).is_ok());
    let mut idle = Vec::new();
    while running.len() > cluster.nodes.len() / 2 {
        let leader = cluster.leader();
        running.retain(|&node| node != leader);
        idle = running.iter().map(|&node| idle_connection(context, node)).collect::<Result<_, _>>()?;
        context.stop_node(leader)?;
        if running.len() > cluster.nodes.len() / 2 {
            find_leader(context)?;
        }
    }
    for (node, idle) in running.into_iter().zip(&mut idle) {
        expect_leader(idle, "")?;
        let deadline = Instant::now() + idle.timeout();
        loop {
            let key = context.key(&node.to_string());
            let owner = context.owner();
            let mut peer = context.node(node)?;
            peer.acquire(0, 60, owner, &key)?;
            match peer.recv("E, error \"no_leader\"")? {
                Received::Reply(Reply::Error { reason }) if reason == b"no_leader" => break,
                // The node may briefly keep redirecting to the old leader.
                Received::Reply(Reply::Moved { .. }) | Received::Eof | Received::Reset(_)
                    if Instant::now() < deadline => {}
                other => return Err(Stop::failed(other.to_string(), "E, error \"no_leader\"")),
            }
        }
    }
    Ok(())
}
