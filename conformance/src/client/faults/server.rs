//! Translates between the requests and moves of a scenario and the three protocols.

use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

use serde_json::json;

use super::super::harness::{Harness, secs};
use super::super::http::{Response, Route};
use super::super::timeline::{AcquireFrame, Event, ExtendedFrame, HttpRequest, Peer, ReleaseFrame};
use super::table::{Dialect, LEASE, Move, Op};
use crate::transcript::Transcript;
use crate::wire::layout::{EXTENDED_REPLIES, EXTENDED_REQUESTS};
use crate::wire::v3::Frame;
use crate::wire::{self, Message as _, Reply};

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
    Base(wire::Request),
    Extended(ExtendedFrame),
    Http(HttpRequest),
}

impl Request {
    /// Returns the request that an event contains.
    pub(super) fn from_event(at: Instant, event: Event) -> Option<Self> {
        let new = |op, peer, key: &[u8], source| Self {
            op,
            peer,
            at,
            key: String::from_utf8_lossy(key).into_owned(),
            id: 0,
            token: 0,
            wait: Duration::ZERO,
            lease: Duration::ZERO,
            source,
        };
        match event {
            Event::Acquire(AcquireFrame { peer, wait, lease, owner, key, .. }) => Some(Self {
                id: owner.into(),
                wait: secs(wait.into()),
                lease: secs(lease.into()),
                ..new(
                    Op::Acquire,
                    peer,
                    &key.clone(),
                    Source::Base(wire::Request::Acquire { wait, lease, owner, key }),
                )
            }),
            Event::Release(ReleaseFrame { peer, token, key, .. }) => {
                let source = Source::Base(wire::Request::Release { token, key: key.clone() });
                Some(Self { token, ..new(Op::Release, peer, &key, source) })
            }
            Event::Extended(frame) => {
                let op = match frame.op {
                    b'A' => Op::Acquire,
                    b'K' => Op::Renew,
                    b'R' => Op::Release,
                    b'C' | b'W' => Op::Cancel,
                    _ => return None,
                };
                let key = frame.keys.first().map_or_default(Vec::as_slice);
                Some(Self {
                    id: u128::from_be_bytes(frame.request_id),
                    token: frame.token,
                    wait: secs(frame.wait.into()),
                    lease: secs(frame.lease.into()),
                    ..new(op, frame.peer, key, Source::Extended(frame.clone()))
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
                let id = body.request_id.as_ref().and_then(|id| u128::from_str_radix(id, 16).ok());
                Some(Self {
                    id: id.unwrap_or(0),
                    token: body.token.unwrap_or(0),
                    wait: secs(body.wait.unwrap_or(0)),
                    lease: body.lease.map_or(LEASE, secs),
                    ..new(op, http.peer, body.keys().concat().as_bytes(), Source::Http(http.clone()))
                })
            }
            _ => None,
        }
    }

    /// Adds this request to a transcript.
    pub(super) fn record(&self, transcript: &Transcript) {
        let (bytes, meaning) = match &self.source {
            Source::Base(request) => (request.encode(), request.to_string()),
            Source::Extended(request) => (request.frame.encode(), EXTENDED_REQUESTS.describe(&request.frame)),
            Source::Http(http) => (Vec::new(), http.text.clone()),
        };
        transcript.received(self.at, &self.peer.to_string(), &bytes, meaning);
    }

    /// Returns the frame of a request of the extended protocol.
    pub(super) const fn frame(&self) -> Option<&ExtendedFrame> {
        match &self.source {
            Source::Extended(frame) => Some(frame),
            Source::Base(_) | Source::Http(_) => None,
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

    /// Performs a move that needs no delay, and adds it to `transcript`. A grant has this `token`.
    pub(super) fn perform(
        &mut self,
        harness: &Harness,
        transcript: &Transcript,
        request: &Request,
        next: Move,
        token: u64,
    ) {
        let peer = request.peer;
        let leader = harness.servers.address((peer.node + 1) % self.nodes);
        let who = peer.to_string();
        let send = |mut bytes: Vec<u8>, meaning: String| {
            bytes.truncate(bytes.len() - usize::from(next == Move::Truncated));
            let meaning = if next == Move::Truncated { next.to_string() } else { meaning };
            transcript.sent(&who, &bytes, &meaning);
            harness.servers.send(peer, &bytes, meaning);
        };
        match (&request.source, next) {
            (_, Move::Silence) => transcript.event(&who, next.to_string()),
            (_, Move::Close | Move::Reset) => {}
            (Source::Base(_), Move::Garbage) => send(b"Z\n".to_vec(), next.to_string()),
            (Source::Http(_), Move::Garbage) => send(b"Z\r\n\r\n".to_vec(), next.to_string()),
            (Source::Http(http), Move::Truncated) => {
                send(response(http, request, next, token).encode().into(), next.to_string());
            }
            (Source::Http(http), _) => {
                let response = response(http, request, next, token);
                transcript.sent(&who, &[], format!("{} {}", response.status, response.body));
                harness.respond(http, &response);
            }
            (Source::Base(_), _) => {
                let reply = base_reply(request, next, token, leader);
                send(reply.encode(), reply.to_string());
            }
            (Source::Extended(frame), _) => {
                let reply = extended_reply(frame, next, token, leader, self.stamp(peer));
                send(reply.encode(), EXTENDED_REPLIES.describe(&reply));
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
            transcript.event(&who, "closed by the server");
            harness.servers.close(peer);
            self.closed.insert(peer);
        } else if next == Move::Reset {
            transcript.event(&who, "reset by the server");
            harness.servers.reset(peer);
            self.reset.insert(peer);
            self.closed.insert(peer);
        }
    }
}

fn base_reply(request: &Request, next: Move, token: u64, leader: String) -> Reply {
    let key = request.key.clone().into_bytes();
    let owner = request.id as u64;
    match next {
        Move::TimedOut => Reply::TimedOut { owner, key },
        Move::Busy => Reply::Busy { owner, key },
        Move::NotHeld => Reply::NotHeld { token: request.token, key },
        Move::Moved => Reply::Moved { leader: leader.into_bytes() },
        Move::Fatal(reason) => Reply::error(reason),
        _ if request.op == Op::Acquire => Reply::Acquired { token, owner, key },
        _ => Reply::Released { token: request.token, key },
    }
}

fn extended_reply(request: &ExtendedFrame, next: Move, token: u64, leader: String, stamp: u32) -> Frame {
    let reply = |op, fields: &[u8]| Frame::new(op, request.id, fields);
    match next {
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
    }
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
