//! Control checks that the server serves a well-behaved client. Without them, a server that rejects
//! everything would pass the cases that expect a rejection.

use std::thread;
use std::time::{Duration, Instant};

use super::bench::Bench;
use super::extended;
use super::peer::{Heard, Peer};
use super::wires::Wire;
use crate::case::{Failure, Stop, Verdict};
use crate::wire::Reply;

/// Checks, before the first case, that the server completes the handshake and answers a request.
pub(super) fn set_up(mut bench: Bench, wire: Wire) -> Result<(), String> {
    let reason = |stop: Stop| match stop {
        Stop::Failed(failure) | Stop::Late(failure) | Stop::Disturbed(failure) => failure.got,
        Stop::NotRun(reason) => reason,
    };
    if wire == Wire::V3 {
        let served = bench.v3().and_then(|mut peer| peer.sentinel(&bench.key("k")));
        return served.map_err(|stop| format!("over V3: {}", reason(stop)));
    }
    if wire == Wire::Text && bench.cluster().is_ok() {
        find_leader(&mut bench).map_err(reason)?;
    }
    let mut peer = bench.stranger_over(wire).map_err(reason)?;
    let line = peer.challenge_line().map_err(|stop| {
        format!("no valid challenge: {} (does --tls match the server's configuration?)", reason(stop))
    })?;
    let space = line.iter().position(|&byte| byte == b' ').map_or(line.len(), |space| space + 1);
    if wire == Wire::Text {
        bench.settings().offers_extension.get_or_init(|| extended::is_offered(&line[space..]));
    }
    let response = peer.response(&line[space..]);
    peer.send_meaning(&response, "the response").map_err(reason)?;
    match first_answer(&bench, &mut peer).map_err(reason)? {
        Heard::Reply(Reply::Error { reason }) if reason == b"auth_failed" => {
            Err("authentication failed: wrong secret (check --secret-file)".to_owned())
        }
        heard if is_service(&heard) => Ok(()),
        other => Err(format!("{other} right after the handshake")),
    }
}

/// Checks, before each case, that the server serves a well-behaved client.
pub(super) fn is_served(bench: &mut Bench, wire: Wire) -> Verdict {
    const WHO: &str = "on a well-behaved control connection";
    if wire == Wire::Text && bench.cluster().is_ok() {
        find_leader(bench)?;
    }
    let heard = match wire {
        Wire::Text => bench.peer().and_then(|mut peer| first_answer(bench, &mut peer)),
        Wire::T2 => bench.t2().and_then(|mut peer| first_answer(bench, &mut peer)),
        Wire::V3 => return bench.v3().and_then(|mut peer| peer.sentinel(&bench.key("k"))),
    };
    match heard {
        Ok(heard) if is_service(&heard) => Ok(()),
        Ok(other) => Err(Stop::failed(format!("{other}, {WHO}"), "N, not held")),
        Err(Stop::Failed(Failure { got, right })) => {
            Err(Stop::Failed(Failure { got: format!("{got}, {WHO}"), right }))
        }
        Err(stop) => Err(stop),
    }
}

/// Waits until a cluster node serves requests, and records that node as the leader.
pub(super) fn find_leader(bench: &mut Bench) -> Verdict {
    const PAUSE: Duration = Duration::from_millis(100);
    let cluster = bench.cluster()?;
    let deadline = Instant::now() + bench.settings().timeout;
    loop {
        // Skip stopped nodes, which may briefly keep serving. Try the last known leader first.
        let mut left = cluster.left();
        left.sort_by_key(|&node| node != cluster.leader());
        for node in left {
            let heard = bench.node(node).and_then(|mut peer| first_answer(bench, &mut peer));
            if heard.is_ok_and(|heard| is_service(&heard)) {
                cluster.leads(node);
                return Ok(());
            }
        }
        if Instant::now() >= deadline {
            return Err(Stop::failed("no cluster node is serving requests", "a leader that serves requests"));
        }
        thread::sleep(PAUSE);
    }
}

/// Sends a release of an unheld key and returns the reply.
fn first_answer(bench: &Bench, peer: &mut Peer) -> Result<Heard, Stop> {
    let key = bench.key("k");
    peer.release(1, &key)?;
    peer.hear("N, not held")
}

/// Returns whether the server executed the request. Checking that the reply is correct is left to the cases.
fn is_service(heard: &Heard) -> bool {
    matches!(heard, Heard::Reply(reply) if !matches!(reply, Reply::Error { .. } | Reply::Moved { .. }))
}
