//! Control checks that the server serves a well-behaved client. Without them, a server that rejects
//! everything would pass the cases that expect a rejection.

use std::sync::OnceLock;
use std::thread;
use std::time::{Duration, Instant};

use super::context::CaseContext;
use super::obstacles;
use super::peer::{Peer, Received};
use super::wires::Wire;
use crate::case::{Failure, Stop, Verdict};
use crate::wire::{Reply, extended};

/// Checks, before the first case, that the server completes the handshake and answers a request. Sets
/// `obstacle` if it refuses a lock, which only some cases need.
pub(super) fn set_up(
    mut context: CaseContext,
    wire: Wire,
    obstacle: &OnceLock<String>,
) -> Result<(), String> {
    if wire == Wire::V3 {
        let served = context.v3().and_then(|mut peer| peer.sentinel(&context.key("k")));
        return served.map_err(|stop| format!("over V3: {}", reason(stop)));
    }
    if wire == Wire::Text && context.cluster().is_ok() {
        find_leader(&mut context).map_err(reason)?;
    }
    let mut peer = context.connect_over(wire).map_err(reason)?;
    let features = check_service(&context, &mut peer)?;
    if wire == Wire::Text {
        context.settings().features.get_or_init(|| features);
        if let Some(cause) = obstacles::refused_lock(&context, &mut peer) {
            obstacle.get_or_init(|| cause);
        }
    }
    Ok(())
}

/// Performs the handshake and one request. Returns the offered features, or why the server does not serve.
fn check_service(context: &CaseContext, peer: &mut Peer) -> Result<u16, String> {
    let line = peer.challenge_line().map_err(|stop| {
        let hint = match peer.ending() {
            Some(Received::Reset(Some(_))) => "check --tls, --ca and --name",
            _ => "does --tls match the server's configuration, and is the server below its connection limit?",
        };
        format!("no valid challenge: {} ({hint})", reason(stop))
    })?;
    let space = line.iter().position(|&byte| byte == b' ').map_or(line.len(), |space| space + 1);
    let nonce = &line[space..];
    let response = peer.response(nonce);
    peer.send_redacted(&response, "the response").map_err(reason)?;
    peer.authenticated();
    match probe(context, peer).map_err(reason)? {
        Received::Reply(Reply::Error { reason }) if reason == b"auth_failed" => {
            Err("authentication failed: wrong secret (check --secret-file)".to_owned())
        }
        received if is_executed_reply(&received) => Ok(extended::offered(nonce)),
        other => Err(format!("{other} right after the handshake")),
    }
}

fn reason(stop: Stop) -> String {
    match stop {
        Stop::Failed(failure) | Stop::Late(failure) | Stop::Disturbed(failure) => failure.got,
        Stop::NotRun(reason) => reason,
    }
}

/// Checks, before each case, that the server serves a well-behaved client.
pub(super) fn expect_served(context: &mut CaseContext, wire: Wire) -> Verdict {
    const CONNECTION: &str = "on a well-behaved control connection";
    if wire == Wire::Text && context.cluster().is_ok() {
        find_leader(context)?;
    }
    let received = match wire {
        Wire::Text => context.peer().and_then(|mut peer| probe(context, &mut peer)),
        Wire::T2 => context.t2().and_then(|mut peer| probe(context, &mut peer)),
        Wire::V3 => return context.v3().and_then(|mut peer| peer.sentinel(&context.key("k"))),
    };
    match received {
        Ok(received) if is_executed_reply(&received) => Ok(()),
        Ok(other) if context.settings().is_cluster && suggests_leader_change(&other) => {
            Err(Stop::disturbed(format!("{other}, {CONNECTION}"), "a stable leader"))
        }
        Ok(other) => Err(Stop::failed(format!("{other}, {CONNECTION}"), "N, not held")),
        Err(Stop::Failed(Failure { got, right })) => {
            Err(Stop::Failed(Failure { got: format!("{got}, {CONNECTION}"), right }))
        }
        Err(stop) => Err(stop),
    }
}

/// Waits until a cluster node serves requests, and records that node as the leader.
pub(super) fn find_leader(context: &mut CaseContext) -> Verdict {
    const PAUSE: Duration = Duration::from_millis(100);
    let cluster = context.cluster()?;
    let deadline = Instant::now() + context.settings().timeout;
    loop {
        // Skip stopped nodes, which may briefly keep serving. Try the last known leader first.
        let mut running = cluster.running();
        running.sort_by_key(|&node| node != cluster.leader());
        let mut causes = Vec::new();
        for node in running {
            let peer = context.connect_node(node).map_err(reason);
            let Err(cause) = peer.and_then(|mut peer| check_service(context, &mut peer)) else {
                cluster.set_leader(node);
                return Ok(());
            };
            causes.push(format!("{}: {cause}", cluster.nodes[node].address));
        }
        if Instant::now() >= deadline {
            let got = format!("no cluster node is serving requests: {}", causes.join("; "));
            return Err(Stop::late(got, "a leader that serves requests"));
        }
        thread::sleep(PAUSE);
    }
}

/// Sends a release of an unheld key and returns the reply.
fn probe(context: &CaseContext, peer: &mut Peer) -> Result<Received, Stop> {
    let key = context.key("k");
    peer.release(1, &key)?;
    peer.recv("N, not held")
}

/// Returns whether the server executed the request. Checking that the reply is correct is left to the cases.
fn is_executed_reply(received: &Received) -> bool {
    matches!(received, Received::Reply(reply) if !matches!(reply, Reply::Error { .. } | Reply::Moved { .. }))
}

/// Returns whether a node that has just lost its leadership may respond like this (`RD-1`).
fn suggests_leader_change(received: &Received) -> bool {
    match received {
        Received::Eof | Received::Reset(_) | Received::Reply(Reply::Moved { .. }) => true,
        Received::Reply(Reply::Error { reason }) => reason == b"no_leader" || reason == b"not_active",
        Received::Reply(_) => false,
    }
}
