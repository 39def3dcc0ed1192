//! The extended protocol against a scripted server.

mod balancer;
mod checkpoints;
mod gateway;
mod grace;
mod negotiation;
mod one_service;
mod overload;
mod pauses;
mod renewal;
mod resume;
mod routing;
mod secrets;
mod sharing;
mod watching;

use std::assert_matches;
use std::mem;
use std::time::Duration;

use ticketing_proto::client::{
    AcquireError, AcquireId, Broker, BrokerConfig, Cancelled, Event, Grant, LockOptions, Loss,
};
use ticketing_proto::id::{ConnectionId, Position, RequestId};
use ticketing_proto::sharing::Version;
use ticketing_proto::wire::FromClient;
use ticketing_proto::wire::extended::{Decoder, Features, Reply, Request};

use crate::client::rig::{Rig, secs, token};

const OFFER: &[u8] = b"sha256 Tkt-Ext_AB0123456789abcdefghijklmnopqrstuvw\n";
const SHARING_OFFER: &[u8] = b"sha256 Tkt-Ext_AF0123456789abcdefghijklmnopqrstuvw\n";
const NODES: [&str; 3] = ["a:1", "b:1", "c:1"];
const TIMEOUT: AcquireError = AcquireError::Timeout { unreached: None };

/// The fields of any request. Those that its op lacks keep their defaults.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
struct Frame {
    op: char,
    id: u64,
    request: Option<RequestId>,
    stamp: u32,
    attempt: u16,
    wait: u16,
    lease: u8,
    label: String,
    keys: Vec<String>,
    position: Option<Position>,
    token: u64,
    acquire: u64,
    limit: u16,
    version: Option<Version>,
    number: u64,
}

impl From<Request<'_>> for Frame {
    fn from(request: Request<'_>) -> Self {
        let new = |op, id, request| Self { op, id, request, ..Self::default() };
        match request {
            Request::Acquire(it) => Self {
                stamp: it.stamp,
                attempt: it.attempt,
                wait: it.wait,
                lease: it.lease.secs(),
                label: it.label.as_str().into(),
                keys: it.keys.as_slice().iter().map(|key| key.as_str().into()).collect(),
                position: it.position,
                ..new('A', it.id, Some(it.request))
            },
            Request::Release { id, token, .. } => Self { token, ..new('R', id, None) },
            Request::Renew { id, request, token, lease, .. } => {
                Self { token, lease: lease.secs(), ..new('K', id, Some(request)) }
            }
            Request::Cancel { id, request } => new('C', id, Some(request)),
            Request::Withdraw { id, request, acquire, token } => Self {
                acquire,
                token: token.map_or(0, ticketing_proto::id::Token::value),
                ..new('W', id, Some(request))
            },
            Request::Ping { id } => new('P', id, None),
            Request::AcquireLimited { acquire, limit } => {
                Self { op: 'G', limit: limit.get(), ..Request::Acquire(acquire).into() }
            }
            Request::Query { id, wait, key, version } => {
                Self { wait, version, keys: vec![key.as_str().into()], ..new('O', id, None) }
            }
            Request::Stop { id, query } => Self { acquire: query, ..new('X', id, None) },
            Request::Advance { id, request, token, number, key, .. } => {
                Self { token, number, keys: vec![key.as_str().into()], ..new('V', id, Some(request)) }
            }
            Request::Report { id, request, token, report, .. } => {
                Self { token, number: report.number, ..new('J', id, Some(request)) }
            }
            _ => panic!("unexpected request {request:?}"),
        }
    }
}

fn options(wait: u64) -> LockOptions {
    LockOptions::new(Duration::ZERO).wait(secs(wait))
}

fn acquired(copy: &Frame, value: u64) -> Reply<'static> {
    Reply::Acquired { id: copy.id, token: token(value), queued_ms: 0 }
}

fn queued(copy: &Frame, sequence: u64) -> Reply<'static> {
    Reply::Queued { id: copy.id, position: Position::new(1, sequence) }
}

fn cancelled(frame: &Frame) -> Reply<'static> {
    Reply::Cancelled { id: frame.id, effect: Cancelled::Hold }
}

impl Rig {
    fn extended(addresses: &[&str]) -> Self {
        let config =
            BrokerConfig { response_grace: secs(1), ..BrokerConfig::new(addresses.iter().copied(), 7) };
        Self::around(|now| Broker::with_extension(now, config, [0xA5; 32]).expect("a valid configuration"))
    }

    /// One address with one extended connection. The second is still connecting.
    fn standalone() -> (Self, ConnectionId) {
        let mut rig = Self::extended(&NODES[..1]);
        let first = rig.offer(rig.peers[0].id);
        (rig, first)
    }

    /// Three extended nodes, of which the first is the leader.
    fn cluster() -> (Self, [ConnectionId; 3]) {
        let mut rig = Self::extended(&NODES);
        let nodes = [0, 1, 2].map(|address| rig.offer(rig.newest(address)));
        nodes.into_iter().for_each(|node| rig.announce(node, "a:1"));
        (rig, nodes)
    }

    /// Completes the handshake with an offer, and checks that the client selects the extension.
    fn offer(&mut self, connection: ConnectionId) -> ConnectionId {
        self.offer_and_expect(connection, OFFER, *b"AB\n")
    }

    /// Like [`offer`](Self::offer), for a server with the sharing feature.
    fn offer_sharing(&mut self, connection: ConnectionId) -> ConnectionId {
        self.offer_and_expect(connection, SHARING_OFFER, *b"AF\n")
    }

    fn offer_and_expect(
        &mut self,
        connection: ConnectionId,
        offer: &[u8],
        selection: [u8; 3],
    ) -> ConnectionId {
        self.peer(connection).extended = Some(Vec::new());
        self.broker.handle_connected(self.now, connection);
        self.data(connection, offer);
        assert!(self.unread(connection).drain(..3).eq(selection));
        connection
    }

    /// Like [`cluster`](Self::cluster), with the sharing feature.
    fn sharing_cluster() -> (Self, [ConnectionId; 3]) {
        let mut rig = Self::extended(&NODES);
        let nodes = [0, 1, 2].map(|address| rig.offer_sharing(rig.newest(address)));
        nodes.into_iter().for_each(|node| rig.announce(node, "a:1"));
        (rig, nodes)
    }

    fn unread(&mut self, connection: ConnectionId) -> &mut Vec<u8> {
        self.peer(connection).extended.as_mut().expect("an extended connection")
    }

    fn answer(&mut self, connection: ConnectionId, reply: Reply<'_>) {
        let mut bytes = Vec::new();
        reply.encode(&mut bytes);
        self.data(connection, &bytes);
    }

    fn announce(&mut self, connection: ConnectionId, leader: &str) {
        self.answer(connection, Reply::LeaderChanged { leader: Some(leader) });
    }

    /// Takes the requests that a connection has received.
    fn frames(&mut self, connection: ConnectionId) -> Vec<Frame> {
        self.pump();
        let bytes = mem::take(self.unread(connection));
        let (mut input, mut decoder, mut frames) = (
            &bytes[..],
            Decoder::<FromClient>::with_features(Features::SHARING.union(Features::JOBS)),
            Vec::new(),
        );
        while let Some(frame) = decoder.next(&mut input).expect("valid framing") {
            frames.push(Request::parse(frame).expect("well formed").expect("valid fields").into());
        }
        frames
    }

    fn ops(&mut self, connection: ConnectionId) -> String {
        self.frames(connection).iter().map(|frame| frame.op).collect()
    }

    /// Takes the only request that a connection has received.
    #[track_caller]
    fn only(&mut self, connection: ConnectionId, op: char) -> Frame {
        let mut frames = self.frames(connection);
        assert_matches!(&frames[..], [frame] if frame.op == op, "expected one {op}, got {frames:?}");
        frames.remove(0)
    }

    /// Advances time while the server answers pings itself and other requests through `respond`. Returns
    /// those other requests.
    fn serve(
        &mut self,
        connection: ConnectionId,
        span: Duration,
        respond: impl Fn(&Frame) -> Option<Reply<'static>>,
    ) -> Vec<Frame> {
        let (end, mut seen) = (self.now + span, Vec::new());
        loop {
            let frames = self.frames(connection);
            if frames.is_empty() && self.now == end {
                return seen;
            } else if frames.is_empty() {
                self.pass(
                    self.broker.poll_timeout().map_or(end, |at| at.min(end)).saturating_since(self.now),
                );
            }
            let mut bytes = Vec::new();
            for frame in frames {
                if frame.op == 'P' {
                    Reply::Pong { id: frame.id }.encode(&mut bytes);
                } else {
                    respond(&frame).into_iter().for_each(|reply| reply.encode(&mut bytes));
                    seen.push(frame);
                }
            }
            self.data(connection, &bytes);
        }
    }

    fn lock(&mut self, options: &LockOptions) -> AcquireId {
        let id = self.broker.acquire_with(self.now, &["k"], options).expect("valid options");
        self.pump();
        id
    }

    #[track_caller]
    fn lock_on(&mut self, connection: ConnectionId, options: &LockOptions) -> (AcquireId, Frame) {
        (self.lock(options), self.only(connection, 'A'))
    }

    #[track_caller]
    fn ticket(&mut self, id: AcquireId) -> Grant {
        self.claim(id).expect("the acquire has ended").expect("a grant")
    }

    fn hold(&mut self, connection: ConnectionId, options: &LockOptions, value: u64) -> Grant {
        let (id, copy) = self.lock_on(connection, options);
        self.answer(connection, acquired(&copy, value));
        self.ticket(id)
    }

    fn losses(&self) -> Vec<(u64, Loss)> {
        let loss = |event: &Event| match *event {
            Event::Lost { token, reason, .. } => Some((token.value(), reason)),
            _ => None,
        };
        self.events.iter().filter_map(loss).collect()
    }
}
