//! The random workload under restarts and pauses. Each case restores the nodes that it interrupts.

use std::thread::sleep;
use std::time::Duration;

use super::jobs::{expect_stored, store_failed_start, with_results};
use crate::case::{Case, Stop, Verdict};
use crate::server::MAX_QUARANTINE;
use crate::server::context::CaseContext;
use crate::server::control::find_leader;
use crate::server::hooks::{Outage, Verb};
use crate::server::peer::Received;
use crate::server::workload::Workload;
use crate::server::workload::ledger::Ledger;
use crate::server::workload::random::Clients;
use crate::server::workload::record::{Answer, Record, Request, Ticket};
use crate::server::workload::session::Session;
use crate::wire::Reply;
use crate::wire::extended::{CHECKPOINTS, JOBS, SHARING};

pub(super) const CASES: &[Case<CaseContext>] = &[
    Case::new(
        "faults/pause",
        &["FI-6", "RD-1", "XA-3", "XR-2", "XR-3", "XP-3", "WA-3", "CP-3", "CL-10", "CL-12"],
        "A pause of the server loses nothing. A paused leader is replaced, and when it resumes, it \
         confirms nothing from its stale state.",
        pause,
    )
    .last(),
    Case::new(
        "faults/paused-followers",
        &["FI-6", "XA-3", "XR-2", "WA-3", "CP-3", "CL-4", "CL-12"],
        "A leader that reaches no quorum confirms no grant, release, renewal, cancel, query or checkpoint.",
        paused_followers,
    )
    .last(),
    Case::new(
        "faults/rolling-restart",
        &[
            "FI-6", "XA-2", "XA-4", "XA-8", "XR-2", "XR-3", "SH-4", "WA-5", "CP-4", "CL-2", "CL-7", "CL-8",
            "CL-18",
        ],
        "Nothing that the cluster has confirmed is lost when a follower misses it and two leaders restart.",
        rolling_restart,
    )
    .last(),
    Case::new(
        "faults/restart",
        &["FI-6", "FI-8", "XA-1", "XA-4", "XA-8", "XR-2", "SH-4", "WA-5", "CP-3", "CP-4", "JB-13", "CL-18"],
        "After a restart of the server or of all nodes, tokens keep increasing, no lease ends early, and \
         checkpoints remain. A server without a state directory only has to issue different tokens; skip \
         this case if it cannot say so with `no_state_dir`.",
        |context| with_results(context, restart),
    )
    .last(),
];

/// How long the clients run between two faults.
pub(super) const INTERVAL: Duration = Duration::from_secs(1);
/// The time that a server gets to exit after it has stopped listening, in case the stop hook did not wait.
const LINGER: Duration = Duration::from_secs(2);
/// The lease of the holds that must outlast a pause.
const LEASE: u8 = 60;

/// Waits until locks are granted again, and finds the leader.
fn recover(context: &mut CaseContext, workload: &Workload) -> Verdict {
    workload.await_service(recovery_limit(workload))?;
    if workload.settings.cluster.is_some() { find_leader(context) } else { Ok(()) }
}

fn recovery_limit(workload: &Workload) -> Duration {
    let settings = &workload.settings;
    let may_be_quarantined = settings.cluster.is_none() && settings.hook(Verb::Start).is_ok();
    // A node has to start, and the cluster may need several elections.
    settings.timeout * 3 + if may_be_quarantined { MAX_QUARANTINE } else { Duration::ZERO }
}

/// Stops nodes, and checks that the hook worked.
fn stop<'a>(workload: &'a Workload, nodes: &[usize]) -> Result<Outage<'a>, Stop> {
    let outage = Outage::stop(&workload.settings, nodes)?;
    match nodes.iter().all(|&node| workload.await_listening(node, false, workload.settings.timeout)) {
        true => Ok(outage),
        false => Err(Stop::failed("the server still accepts connections", "the stop hook stops it")),
    }
}

/// Starts the nodes of an outage, and checks that the hook worked.
fn start(workload: &Workload, outage: Outage<'_>, nodes: &[usize]) -> Verdict {
    outage.end()?;
    match nodes.iter().all(|&node| workload.await_listening(node, true, workload.settings.timeout * 3)) {
        true => Ok(()),
        false => Err(Stop::failed(
            "the server accepts no connections",
            "the start hook starts it, after a stop hook that waits for the old process to exit",
        )),
    }
}

/// Returns the followers of a cluster that survives the loss of one node.
fn followers(context: &CaseContext) -> Result<Vec<usize>, Stop> {
    let followers: Vec<usize> = context.cluster()?.followers().collect();
    if followers.len() < 2 {
        Err(Stop::not_run("requires a cluster of at least three nodes"))
    } else {
        Ok(followers)
    }
}

/// Returns the offered requests that only read the state of a hold. The base protocol has none.
fn reads_of(workload: &Workload, ticket: &Ticket, is_extended: bool) -> Vec<Request> {
    let optional = [(SHARING, ticket.claim.query()), (CHECKPOINTS, ticket.advance(0))];
    let offered = optional.into_iter().filter(|&(feature, _)| is_extended && workload.offers(feature));
    offered.map(|(_, request)| request).collect()
}

/// Returns the offered requests that find a hold without ending it. The base protocol has none.
fn requests_about(workload: &Workload, ticket: &Ticket, is_extended: bool) -> Vec<Request> {
    let mut requests = reads_of(workload, ticket, is_extended);
    if is_extended {
        requests.extend([ticket.claim.copy(1), ticket.renew(LEASE)]);
    }
    requests
}

fn pause(context: &mut CaseContext) -> Verdict {
    context.settings().hook(Verb::Pause)?;
    if context.settings().cluster.is_some() {
        followers(context)?;
    }
    Workload::with_faults(context, |context, workload| {
        if workload.settings.cluster.is_some() {
            // The first write, even an expiry, may make a deposed leader step down, so the clients start later.
            if workload.offers(SHARING) {
                query_deposed_leader(context, workload)?;
            }
            provoke_stale_refusals(context, workload)?;
        }
        Clients::run(workload, |_| {
            sleep(INTERVAL);
            let ledger = Ledger::write(workload)?;
            if workload.settings.cluster.is_some() {
                depose_leader(context, workload)?;
            } else {
                let outage = Outage::pause(&workload.settings, &[0])?;
                sleep(INTERVAL * 4);
                outage.end()?;
            }
            recover(context, workload)?;
            ledger.audit()
        })
    })
}

/// Pauses the leader until another node has replaced it.
fn replace_leader<'a>(context: &mut CaseContext, workload: &'a Workload) -> Result<Outage<'a>, Stop> {
    let outage = Outage::pause(&workload.settings, &[context.cluster()?.leader()])?;
    find_leader(context).or_else(|_| find_leader(context))?;
    Ok(outage)
}

/// Resumes a replaced leader with `requests` waiting, and gives it time to catch up. Returns their outcomes.
fn resume_with(
    outage: Outage<'_>,
    stale: &mut Session<'_>,
    requests: Vec<Request>,
) -> Result<Vec<Record>, Stop> {
    let ids = stale.post(requests)?;
    outage.end()?;
    let records = stale.wait_all(&ids)?;
    sleep(INTERVAL);
    Ok(records)
}

/// Like [`depose_leader`], with only queries waiting.
fn query_deposed_leader(context: &mut CaseContext, workload: &Workload) -> Verdict {
    let mut stale = workload.extended();
    let released = stale.hold(&["queried-released"], 1, LEASE)?;

    let outage = replace_leader(context, workload)?;
    let mut session = workload.extended();
    session.insist(released.release())?;
    let granted = session.hold(&["queried-granted"], 1, LEASE)?;
    resume_with(outage, &mut stale, vec![released.claim.query(), granted.claim.query()])?;
    session.insist(granted.release())?;
    recover(context, workload)
}

/// Like [`depose_leader`], with only requests waiting that the stale state would refuse.
fn provoke_stale_refusals(context: &mut CaseContext, workload: &Workload) -> Verdict {
    let mut stale = workload.extended();
    // This also connects the session to the old leader.
    let freed = stale.hold(&["refused-freed"], 1, LEASE)?;

    let outage = replace_leader(context, workload)?;
    let mut session = workload.extended();
    session.insist(freed.release())?;
    let renewed = session.hold(&["refused-renewed"], 1, LEASE)?;
    // A pending release would excuse any reply about its hold, so it has its own.
    let released = session.hold(&["refused-released"], 1, LEASE)?;
    let mut requests = vec![released.release()];
    requests.extend(stale.is_extended.then(|| renewed.renew(LEASE)));
    requests.extend(workload.offers(CHECKPOINTS).then(|| renewed.advance(0)));
    // This may time out, because `T` needs no quorum (`CL-12`).
    requests.push(stale.claim(&["refused-freed"], 1, 5).acquire(0));
    let records = resume_with(outage, &mut stale, requests)?;
    for ticket in records.iter().filter_map(Record::ticket).chain([renewed, released]) {
        session.insist(ticket.release())?;
    }
    recover(context, workload)
}

/// Changes locks behind the back of a paused leader, and has requests about them waiting when it resumes.
fn depose_leader(context: &mut CaseContext, workload: &Workload) -> Verdict {
    let mut session = workload.extended();
    let released = session.hold(&["released-meanwhile"], 1, LEASE)?;
    // The first refusal closes a base connection, so each of its requests has its own.
    let mut stale = workload.sessions::<8>();
    for session in &mut stale {
        session
            .insist(Ticket { claim: session.claim(&["unheld"], 1, 1), token: released.token }.release())?;
    }

    let outage = replace_leader(context, workload)?;
    let mut session = workload.extended();
    session.insist(released.release())?;
    let granted = session.hold(&["granted-meanwhile"], 1, LEASE)?;
    let cancelled = session.hold(&["cancelled-meanwhile"], 1, LEASE)?;
    let mut posted = Vec::new();
    for (index, session) in stale.iter_mut().enumerate() {
        let about = |ticket| requests_about(workload, ticket, session.is_extended);
        let requests = match index / 2 {
            0 => vec![session.claim(&["granted-meanwhile"], 1, 5).acquire(0)],
            1 => vec![session.claim(&[&format!("free-{index}")], 1, 5).acquire(0)],
            2 => [about(&released), vec![released.release()]].concat(),
            _ if session.is_extended => [about(&granted), vec![cancelled.claim.cancel()]].concat(),
            _ => vec![cancelled.release()],
        };
        posted.push(session.post(requests)?);
    }
    // The clients also work with the new leader.
    sleep(INTERVAL);
    outage.end()?;
    let mut tickets = vec![granted, cancelled];
    for (session, ids) in stale.iter_mut().zip(posted) {
        tickets.extend(session.tickets(&ids)?);
    }
    tickets.iter().try_for_each(|ticket| session.insist(ticket.release()).map(drop))
}

fn paused_followers(context: &mut CaseContext) -> Verdict {
    context.settings().hook(Verb::Pause)?;
    let followers = followers(context)?;
    Workload::with_faults(context, |context, workload| {
        let mut sessions = workload.sessions::<2>();
        let mut held = Vec::new();
        for (session, name) in sessions.iter_mut().zip(["extended", "base"]) {
            held.push(session.hold(&[name], 1, LEASE)?);
        }
        let outage = Outage::pause(&workload.settings, &followers)?;
        let ids = post_without_quorum(workload, &mut sessions, &held)?;
        for (session, ids) in sessions.iter_mut().zip(ids) {
            session.timeout = INTERVAL * 2;
            let records = session.wait_all(&ids)?;
            let is_refusal = |answer: &Answer| matches!(answer, Answer::Busy | Answer::Rejected(_));
            if let Some(record) = records.iter().find(|it| it.answer.is_decided() && !is_refusal(&it.answer))
            {
                return Err(Stop::failed(record.to_string(), "no such reply while all followers are paused"));
            }
        }
        outage.end()?;
        recover(context, workload)?;
        let mut session = workload.extended();
        held.iter().try_for_each(|ticket| session.insist(ticket.release()).map(drop))
    })
}

/// Sends the requests whose replies have to wait for a commit. Those that change nothing arrive first, one
/// at a time, because a pending write may hold back every later reply.
fn post_without_quorum(
    workload: &Workload,
    sessions: &mut [Session<'_>],
    held: &[Ticket],
) -> Result<Vec<Vec<u64>>, Stop> {
    let mut posted = Vec::new();
    for (session, ticket) in sessions.iter_mut().zip(held) {
        let unknown = Ticket { claim: session.claim(&["unknown"], 1, 5), token: ticket.token };
        let mut reads = reads_of(workload, ticket, session.is_extended);
        reads.push(unknown.release());
        if session.is_extended {
            reads.extend([unknown.renew(5), ticket.claim.copy(1)]);
        }
        let mut ids = Vec::new();
        for read in reads {
            ids.extend(session.post([read])?);
            sleep(INTERVAL / 20);
        }
        posted.push(ids);
    }
    for ((session, ticket), ids) in sessions.iter_mut().zip(held).zip(&mut posted) {
        let mut writes = Vec::new();
        if session.is_extended {
            writes.extend([session.claim(&["unknown"], 1, 5).cancel(), ticket.renew(LEASE)]);
        }
        let name = format!("free-{}", workload.next_id());
        writes.extend([session.claim(&[&name], 1, 5).acquire(0), ticket.release()]);
        ids.extend(session.post(writes)?);
    }
    Ok(posted)
}

fn rolling_restart(context: &mut CaseContext) -> Verdict {
    context.settings().hook(Verb::Start)?;
    let follower = [followers(context)?[0]];
    let cluster = context.cluster()?;
    Workload::with_faults(context, |context, workload| {
        Clients::run(workload, |_| {
            sleep(INTERVAL);
            let behind = stop(workload, &follower)?;
            let ledger = Ledger::write(workload)?;
            // The follower returns to an election that it must not win with what it has.
            let leader = [cluster.leader()];
            let outage = stop(workload, &leader)?;
            start(workload, behind, &follower)?;
            recover(context, workload)?;
            start(workload, outage, &leader)?;
            sleep(INTERVAL);

            let leader = [cluster.leader()];
            let outage = stop(workload, &leader)?;
            recover(context, workload)?;
            start(workload, outage, &leader)?;
            ledger.audit()
        })
    })
}

fn restart(context: &mut CaseContext) -> Verdict {
    context.settings().hook(Verb::Start)?;
    Workload::with_faults(context, |context, workload| {
        if workload.denies_state()? {
            return restart_without_state(context, workload);
        }
        Clients::run(workload, |clients| {
            sleep(INTERVAL);
            let results = context.settings().offers(JOBS).then(|| store_failed_start(context)).transpose()?;
            // The first restart finds the highest tokens released, and the second finds requests in flight.
            let idle = clients.hold_back();
            let mut ledger = Ledger::write(workload)?;
            let mut keeps_finished = restart_all(context, workload)?;
            drop(idle);
            sleep(INTERVAL);
            keeps_finished &= restart_all(context, workload)?;
            recover(context, workload)?;
            if !keeps_finished {
                ledger.forget_finished();
            }
            ledger.audit()?;
            results.map_or(Ok(()), |results| expect_stored(context, &results))
        })
    })
}

/// Restarts the server or all nodes, and returns whether finished request ids have to survive that (`XA-4`).
fn restart_all(context: &mut CaseContext, workload: &Workload) -> Result<bool, Stop> {
    if let Some(cluster) = &workload.settings.cluster {
        let nodes: Vec<usize> = cluster.followers().chain([cluster.leader()]).collect();
        let outage = stop(workload, &nodes)?;
        sleep(LINGER);
        start(workload, outage, &nodes)?;
        return recover(context, workload).map(|()| true);
    }
    // Only a server that was serving and shuts down gracefully says so (`TR-8`).
    let key = context.key("witness");
    let witness = context.peer().and_then(|mut peer| peer.sentinel(&key).map(|()| peer));
    let outage = stop(workload, &[0])?;
    let farewell = witness.and_then(|mut peer| peer.recv("Enot_active, or the connection is closed"));
    let is_graceful = farewell == Ok(Received::Reply(Reply::error("not_active")));
    if is_graceful {
        sleep(LINGER);
    }
    start(workload, outage, &[0])?;
    Ok(is_graceful)
}

/// Checks that a server without state does not count from the same token in each run (`FI-8`).
fn restart_without_state(context: &mut CaseContext, workload: &Workload) -> Verdict {
    let mut tokens = Vec::new();
    for run in 0..3 {
        if run > 0 {
            restart_all(context, workload)?;
        }
        let mut peer = context.peer()?;
        for number in 0..4 {
            let key = context.key(&format!("{run}-{number}"));
            let token = peer.lock(5, 1, &key)?;
            peer.unlock(token, &key)?;
            if tokens.contains(&token) {
                return Err(Stop::failed(format!("token {token} again"), "different tokens after a restart"));
            }
            tokens.push(token);
        }
    }
    Ok(())
}
