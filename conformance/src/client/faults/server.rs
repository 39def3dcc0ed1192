//! Translates between the requests and moves of a scenario and the three protocols.

use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

use serde_json::json;

use super::super::harness::{Harness, secs};
use super::super::http::{Response, Route};
use super::super::timeline::{AcquireFrame, Event, ExtendedFrame, HttpRequest, Peer, ReleaseFrame};
use super::table::{Dialect, LEASE, Move, Op};
use crate::wire::v3::Frame;
use crate::wire::{Message as _, Reply};

/// A request of any protocol.
#[derive(Clone, Debug)]
pub(super) struct Request {
    pub(super) op: Op,
    pub(super) peer: Peer,
    pub(super) at: Instant,
    /// Empty for a cancel.
    pub(super) key: String,
    /// The request id, or the owner in the base protocol.
    pub(super) id: u128,
    pub(super) token: u64,
    pub(super) wait: Duration,
    pub(super) lease: Duration,
    source: Source,
}

#[derive(Clone, Debug)]
enum Source {
    Base,
    Extended(ExtendedFrame),
    Http(HttpRequest),
}

impl Request {
    /// Returns the request that an event contains.
    pub(super) fn from_event(at: Instant, event: Event) -> Option<Self> {
        let new = |op, peer, key: &[u8]| Self {
            op,
            peer,
            at,
            key: String::from_utf8_lossy(key).into_owned(),
            id: 0,
            token: 0,
            wait: Duration::ZERO,
            lease: Duration::ZERO,
            source: Source::Base,
        };
        match event {
            Event::Acquire(AcquireFrame { peer, wait, lease, owner, key, .. }) => Some(Self {
                id: owner.into(),
                wait: secs(wait.into()),
                lease: secs(lease.into()),
                ..new(Op::Acquire, peer, &key)
            }),
            Event::Release(ReleaseFrame { peer, token, key, .. }) => {
                Some(Self { token, ..new(Op::Release, peer, &key) })
            }
            Event::Extended(frame) => {
                let op = match frame.op {
                    b'A' => Op::Acquire,
                    b'K' => Op::Renew,
                    b'R' => Op::Release,
                    b'C' | b'W' => Op::Cancel,
                    _ => return None,
                };
                let request = new(op, frame.peer, frame.keys.first().map_or(&[], Vec::as_slice));
                Some(Self {
                    id: u128::from_be_bytes(frame.request_id),
                    token: frame.token,
                    wait: secs(frame.wait.into()),
                    lease: secs(frame.lease.into()),
                    source: Source::Extended(frame),
                    ..request
                })
            }
            Event::Http(http) => {
                let op = match http.route {
                    Route::Acquire => Op::Acquire,
                    Route::Renew => Op::Renew,
                    Route::Release => Op::Release,
                    Route::Cancel => Op::Cancel,
                    Route::Watch | Route::Advance => return None,
                };
                let body = &http.body;
                let request = new(op, http.peer, body.keys().concat().as_bytes());
                let id = body.request_id.as_ref().and_then(|id| u128::from_str_radix(id, 16).ok());
                Some(Self {
                    id: id.unwrap_or(0),
                    token: body.token.unwrap_or(0),
                    wait: secs(body.wait.unwrap_or(0)),
                    lease: body.lease.map_or(LEASE, secs),
                    source: Source::Http(http),
                    ..request
                })
            }
            _ => None,
        }
    }

    /// Returns the frame of a request of the extended protocol.
    pub(super) const fn frame(&self) -> Option<&ExtendedFrame> {
        match &self.source {
            Source::Extended(frame) => Some(frame),
            Source::Base | Source::Http(_) => None,
        }
    }

    /// Returns whether this request is a `W`.
    pub(super) fn is_withdrawal(&self) -> bool {
        self.frame().is_some_and(|frame| frame.op == b'W')
    }

    /// Returns whether this request is a `W` that names `copy`.
    pub(super) fn withdraws(&self, copy: &Self) -> bool {
        let names_copy = self.frame().zip(copy.frame()).is_some_and(|(own, copy)| own.target == copy.id);
        self.is_withdrawal() && self.peer == copy.peer && names_copy
    }
}

/// The state of the connections, which all scenarios share.
pub(super) struct Server {
    pub(super) dialect: Dialect,
    nodes: usize,
    /// The connections that the server has closed.
    pub(super) closed: HashSet<Peer>,
    /// The closed connections whose unanswered requests were certainly not executed (`RD-1`).
    pub(super) redirected: HashSet<Peer>,
    /// The closed connections whose last replies may not have arrived.
    pub(super) reset: HashSet<Peer>,
    stamps: HashMap<Peer, u32>,
}

impl Server {
    pub(super) fn new(dialect: Dialect, nodes: usize) -> Self {
        Self {
            dialect,
            nodes,
            closed: HashSet::new(),
            redirected: HashSet::new(),
            reset: HashSet::new(),
            stamps: HashMap::new(),
        }
    }

    /// Returns the latest stamp of a connection (`XA-4`).
    pub(super) fn stamp(&self, peer: Peer) -> u32 {
        self.stamps.get(&peer).copied().unwrap_or(0)
    }

    /// Issues a new stamp for a connection.
    pub(super) fn restamp(&mut self, peer: Peer) {
        *self.stamps.entry(peer).or_default() += 1;
    }

    /// Performs a move that needs no delay. A grant has this `token`.
    pub(super) fn perform(&mut self, harness: &Harness, request: &Request, next: Move, token: u64) {
        let peer = request.peer;
        let leader = harness.servers.address((peer.node + 1) % self.nodes);
        let send = |mut bytes: Vec<u8>| {
            bytes.truncate(bytes.len() - usize::from(next == Move::Truncated));
            harness.servers.send(peer, &bytes, format!("{next:?}"));
        };
        match (&request.source, next) {
            (_, Move::Silence | Move::Close | Move::Reset) => {}
            (Source::Http(_), Move::Garbage) => send(b"Z\r\n\r\n".to_vec()),
            (Source::Http(http), Move::Truncated) => {
                send(response(http, request, next, token).encode().into());
            }
            (Source::Http(http), _) => harness.respond(http, &response(http, request, next, token)),
            (Source::Base, _) => send(base_reply(request, next, token, leader)),
            (Source::Extended(frame), _) => {
                send(extended_reply(frame, next, token, leader, self.stamp(peer)));
            }
        }
        let is_redirect = self.dialect == Dialect::Base
            && matches!(next, Move::Moved | Move::Fatal("not_active" | "no_leader"));
        if is_redirect {
            self.redirected.insert(peer);
        }
        let closes = matches!(
            next,
            Move::Close | Move::SuccessThenClose | Move::Truncated | Move::Fatal(_) | Move::Garbage
        );
        if closes || is_redirect {
            harness.servers.close(peer);
            self.closed.insert(peer);
        } else if next == Move::Reset {
            harness.servers.reset(peer);
            self.reset.insert(peer);
            self.closed.insert(peer);
        }
    }
}

fn base_reply(request: &Request, next: Move, token: u64, leader: String) -> Vec<u8> {
    let key = request.key.clone().into_bytes();
    let owner = request.id as u64;
    let reply = match next {
        Move::TimedOut => Reply::TimedOut { owner, key },
        Move::Busy => Reply::Busy { owner, key },
        Move::NotHeld => Reply::NotHeld { token: request.token, key },
        Move::Moved => Reply::Moved { leader: leader.into_bytes() },
        Move::Fatal(reason) => Reply::error(reason),
        Move::Garbage => return b"Z\n".to_vec(),
        _ if request.op == Op::Acquire => Reply::Acquired { token, owner, key },
        _ => Reply::Released { token: request.token, key },
    };
    reply.encode()
}

fn extended_reply(request: &ExtendedFrame, next: Move, token: u64, leader: String, stamp: u32) -> Vec<u8> {
    let reply = |op, fields: &[u8]| Frame::new(op, request.id, fields);
    let frame = match next {
        Move::Deposed => Frame { op: b'L', id: None, fields: leader.into_bytes() },
        Move::Queue => reply(b'Q', &request.request_id),
        Move::Unknown => reply(b'I', &[]),
        Move::TimedOut => reply(b'T', &[]),
        Move::Busy => reply(b'B', &[]),
        Move::Finished => reply(b'F', &[]),
        Move::Superseded => reply(b'U', &[]),
        Move::Stale => reply(b'S', &stamp.to_be_bytes()),
        Move::NotHeld => reply(b'N', &[]),
        Move::Moved => reply(b'M', leader.as_bytes()),
        Move::Error(reason) => reply(b'E', reason.as_bytes()),
        Move::Fatal(reason) => Frame::new(b'E', 0, reason),
        Move::Garbage => reply(b'Z', &[]),
        _ => match request.op {
            b'A' => reply(b'A', &[&token.to_be_bytes()[..], &[0; 4]].concat()),
            b'C' | b'W' => reply(b'C', &[1]),
            op => reply(op, &[]),
        },
    };
    frame.encode()
}

fn response(http: &HttpRequest, request: &Request, next: Move, token: u64) -> Response {
    match (next, request.op) {
        (Move::Queue, _) => http.still_waiting(request.wait.as_secs(), Some("position")),
        (Move::Unknown, _) => Response::error("unavailable"),
        (Move::TimedOut, _) => Response::error("locked"),
        (Move::Busy, _) => Response::error("busy"),
        (Move::Finished, _) => Response::error("request_finished"),
        (Move::Superseded, _) => Response::error("superseded"),
        (Move::NotHeld, Op::Release) => Response::ok(&json!({"released": false})),
        (Move::NotHeld, _) => Response::error("not_held"),
        (Move::Error(code), _) => Response::error(code),
        (Move::Page(status), _) => Response::page(status),
        (_, Op::Acquire) => http.grant(token, request.lease),
        (_, Op::Renew) => Response::renewed(request.lease),
        (_, Op::Release | Op::Cancel) => http.routine_response(),
    }
}
