//! The extended protocol: its codec, and a server under arbitrary requests, stalls and resets.

use std::collections::BTreeMap;
use std::time::Duration;

use arbitrary::Unstructured;
use ticketing_proto::id::{ConnectionId, Position, Token};
use ticketing_proto::key::KeyRef;
use ticketing_proto::lock::{Checkpoints, Locks as _, TokenRange};
use ticketing_proto::server::{Role, Server, ServerConfig, ServerEvent};
use ticketing_proto::sharing::{Blocker, KeyState, Version};
use ticketing_proto::time::Instant;
use ticketing_proto::wire::auth::Secret;
use ticketing_proto::wire::extended::{self, Decoder, Features, Malformed, Reason, Reply, Request};
use ticketing_proto::wire::{FromClient, FromServer};

use super::messages;

const ALL_FEATURES: Features = Features::SHARING.union(Features::JOBS);

/// Checks that fragmentation changes nothing, and that valid frames encode to the input.
pub(crate) fn extended_frames(data: &[u8]) {
    let Some((&piece, stream)) = data.split_first() else { return };
    let features = if piece % 4 == 3 { Features::EXTENDED } else { ALL_FEATURES };
    let raw = |op, body: &[u8]| [&[op][..], &(body.len() as u16).to_be_bytes(), body].concat();
    let decode = |is_client: bool, piece| {
        let mut requests = Decoder::<FromClient>::with_features(features);
        let mut replies = Decoder::<FromServer>::with_features(features);
        let mut encoded = Vec::new();
        let result: Result<(), Malformed> = stream.chunks(piece).try_for_each(|mut input| {
            while is_client && let Some(frame) = requests.next(&mut input)? {
                match Request::parse(frame) {
                    Ok(Ok(request)) => request.encode(&mut encoded),
                    _ => encoded.extend(raw(frame.op(), frame.body())),
                }
            }
            while let Some(frame) = replies.next(&mut input)? {
                match Reply::parse(frame) {
                    Err(_) | Ok(Reply::Error { reason: Reason::Unknown, .. }) => {
                        encoded.extend(raw(frame.op(), frame.body()));
                    }
                    Ok(reply) => reply.encode(&mut encoded),
                }
            }
            Ok(())
        });
        let result = result.and(requests.finish()).and(replies.finish());
        assert!(stream.starts_with(&encoded));
        assert_eq!(result.is_ok(), encoded.len() == stream.len());
        (encoded.len(), result)
    };
    for is_client in [true, false] {
        assert_eq!(decode(is_client, usize::from(piece) + 1), decode(is_client, usize::MAX));
    }
    records_round_trip(stream);
    if let Ok((blocker, state)) = Unstructured::new(data).arbitrary() {
        holders_round_trip(&blocker, state);
    }
}

/// Checks that arbitrary records leave checkpoints that can be written and read again.
fn records_round_trip(records: &[u8]) {
    let (mut checkpoints, mut copy, mut written) =
        (Checkpoints::default(), Checkpoints::default(), Vec::new());
    // The records before an error stay applied.
    let _ = checkpoints.apply(records);
    checkpoints.write(&mut written);
    assert_eq!((copy.apply(&written), copy), (Ok(()), checkpoints));
}

/// Checks that a blocker decodes to itself, and a key's state to itself with its oldest holders.
fn holders_round_trip(blocker: &Blocker, mut state: KeyState) {
    let mut bytes = Vec::new();
    extended::encode_blocked(1, blocker, &mut bytes);
    extended::encode_holders(2, &state, &mut bytes);
    let (mut decoder, mut input) = (Decoder::<FromServer>::with_features(Features::SHARING), &bytes[..]);
    let first = Reply::parse(decoder.next(&mut input).unwrap().unwrap());
    assert!(matches!(first, Ok(Reply::Blocked { id: 1, blocker: sent }) if sent.decode() == *blocker));
    let second = Reply::parse(decoder.next(&mut input).unwrap().unwrap());
    let Ok(Reply::Holders { id: 2, state: sent }) = second else { panic!("{second:?}") };
    let sent = sent.decode();
    state.holders.truncate(sent.holders.len().max(2));
    assert_eq!((sent, input), (state, &[][..]));
}

const KEYS: [&str; 3] = ["a", "b", "a,b"];

struct Client {
    id: ConnectionId,
    decoder: Decoder<FromServer>,
    stamp: u32,
    /// The number of bytes that the transport still accepts.
    room: usize,
    /// The request id and send time of each unanswered frame.
    pending: BTreeMap<u64, (u64, Instant)>,
    is_closing: bool,
}

/// A delivered grant, on which its client relies.
struct Ticket {
    request: u64,
    token: u64,
    slot: u16,
    until: Instant,
}

struct World {
    server: Server,
    now: Instant,
    clients: Vec<Client>,
    tickets: Vec<Ticket>,
    /// The last frame id that may have ended each request id's hold.
    given_up: BTreeMap<u64, u64>,
    /// The version in the latest reply to a query.
    version: Option<Version>,
    /// The durable checkpoints, and the records that are being written.
    disk: Checkpoints,
    unsynced: Option<Vec<u8>>,
}

fn keys_of(request: u64) -> &'static str {
    KEYS[request as usize % KEYS.len()]
}

fn limit_of(request: u64) -> u16 {
    if keys_of(request).len() > 1 { 1 } else { [1, 2, 3, u16::MAX][(request as usize - 1) / KEYS.len()] }
}

impl World {
    fn connect(&mut self) -> Client {
        let (id, mut challenge) = (self.server.accept(self.now, [0; 32]).unwrap(), Vec::new());
        assert!(self.server.poll_transmit(id, &mut challenge));
        self.server.handle_transmitted(self.now, id, challenge.len());
        self.server.handle_data(self.now, id, &[&[b'x'; 43][..], b" AV\n"].concat());
        Client {
            id,
            decoder: Decoder::with_features(ALL_FEATURES),
            stamp: 0,
            room: usize::MAX,
            pending: BTreeMap::new(),
            is_closing: false,
        }
    }

    fn step(&mut self, id: u64, [op, a, b]: [u8; 3]) {
        let (now, at, request) = (self.now, usize::from(op / 16) % self.clients.len(), u64::from(a % 12) + 1);
        let client = &mut self.clients[at];
        let token =
            self.tickets.iter().rfind(|ticket| ticket.request == request).map_or(0, |ticket| ticket.token);
        let key = &keys_of(request)[..1];
        let frame = match op % 16 {
            4 if b % 4 == 0 => messages::stop(id, id.saturating_sub(u64::from(b / 4 % 4))),
            4 => messages::query(id, key, self.version, u16::from(b / 4)),
            0..=3 => messages::acquire_limited(id, request, keys_of(request), limit_of(request), |acquire| {
                (acquire.stamp, acquire.attempt, acquire.wait) =
                    (client.stamp, u16::from(b % 3), u16::from(b / 4));
                acquire.position = (a > 200).then(|| Position::new(u64::from(a % 3), b.into()));
            }),
            5 if b % 2 == 1 => messages::advance(id, request, token, key, u64::from(b / 32)),
            5 => messages::renew(id, request, token, key),
            6 => messages::release(id, token, key),
            7 => messages::cancel(id, request),
            8 => messages::withdraw(id, request, id.saturating_sub(u64::from(b % 4)), token),
            9 => return client.room = usize::from(b % 64),
            10 if b % 2 == 1 => return self.sync(a >= 64),
            10 => return client.room = usize::MAX,
            11 | 12 => {
                self.server.handle_disconnected(now, client.id);
                return self.clients[at] = self.connect();
            }
            13 => {
                client.is_closing = true;
                return if a < 128 {
                    self.server.handle_eof(now, client.id);
                } else {
                    self.server.handle_data(now, client.id, b"?");
                };
            }
            14 => {
                let role = if a < 40 { Role::NoLeader } else { Role::Active };
                return self.server.change(now, |hub| hub.set_role(now, role));
            }
            _ => return self.now = now + Duration::from_millis(u64::from(a) * u64::from(b)),
        };
        if matches!(op % 16, 6..=8) {
            self.tickets.retain(|ticket| ticket.request != request);
            self.given_up.insert(request, id);
        }
        client.pending.insert(id, (request, now));
        self.server.handle_data(now, client.id, &frame);
    }

    /// Ends the current write of checkpoints, and starts the next.
    fn sync(&mut self, is_durable: bool) {
        let Self { server, now, disk, unsynced, .. } = self;
        server.change(*now, |hub| {
            hub.with(*now, |table| {
                if let Some(records) = unsynced.take() {
                    disk.apply(if is_durable { &records } else { &[] }).unwrap();
                    table.handle_checkpoints_saved(is_durable);
                }
                *unsynced = table.take_checkpoint_changes();
            });
        });
    }

    fn settle(&mut self) {
        let Self { server, now, clients, tickets, given_up, version, disk, .. } = self;
        while server.poll_timeout().is_some_and(|due| due <= *now) {
            server.handle_timeout(*now);
        }
        while let Some(event) = server.poll_event() {
            if let ServerEvent::Overdue(id) = event {
                server.handle_overdue(*now, id);
            }
        }
        tickets.retain(|ticket| ticket.until > *now);
        for client in clients {
            let mut bytes = Vec::new();
            while client.room > 0 && server.poll_transmit(client.id, &mut bytes) {
                let mut input = &bytes[..bytes.len().min(client.room)];
                client.room -= input.len();
                server.handle_transmitted(*now, client.id, input.len());
                while let Some(frame) = client.decoder.next(&mut input).unwrap() {
                    let reply = Reply::parse(frame).unwrap();
                    let Some(id) = reply.id() else { continue };
                    let (request, sent) = *client.pending.get(&id).expect("one final reply per frame");
                    let slot = if let Reply::AcquiredSlot { slot, .. } = reply { slot } else { 0 };
                    match reply {
                        Reply::Holders { state, .. } => *version = Some(state.decode().version),
                        Reply::Queued { .. } => continue,
                        Reply::Checkpoint { number, .. } => {
                            let durable = disk.get(KeyRef::new(keys_of(request).as_bytes()).unwrap());
                            assert!(durable.is_some_and(|durable| durable.number >= number), "not durable");
                            assert_eq!(limit_of(request), 1, "a shared hold has advanced");
                        }
                        Reply::Stale { stamp, .. } => client.stamp = stamp,
                        Reply::Acquired { token, queued_ms, .. }
                        | Reply::AcquiredSlot { token, queued_ms, .. }
                            if given_up.get(&request) < Some(&id) =>
                        {
                            let until = sent + Duration::from_millis(u64::from(queued_ms) + 30_000);
                            tickets.extend((until > *now).then_some(Ticket {
                                request,
                                token: token.value(),
                                slot,
                                until,
                            }));
                        }
                        _ => {}
                    }
                    client.pending.remove(&id);
                }
                bytes.clear();
            }
        }
        for key in ["a", "b"] {
            let holders = tickets.iter().filter(|ticket| keys_of(ticket.request).contains(key));
            let slots: BTreeMap<_, _> = holders.clone().map(|ticket| (ticket.slot, ticket.token)).collect();
            for ticket in holders {
                assert_eq!(slots[&ticket.slot], ticket.token, "two valid tickets for a slot of {key}");
                assert!(slots.len() <= limit_of(ticket.request).into(), "too many valid tickets for {key}");
            }
        }
    }
}

/// Checks limits and slots, durable checkpoints, one final reply per frame, and that nothing leaks.
pub(crate) fn extended_server(data: &[u8]) {
    let tokens = TokenRange { next: Token::new(1).unwrap(), last: Token::new(u64::MAX).unwrap() };
    let (now, mut config) = (Instant::ORIGIN, ServerConfig::new(Secret::default(), tokens, [1, 2]));
    (config.limits.acquires_per_connection, config.limits.waiters_per_key) = (4, 4);
    let mut server = Server::new(now, config).unwrap();
    server.change(now, |hub| hub.offer_extension(true));
    server.change(now, |hub| hub.with(now, |table| table.keep_checkpoints(Checkpoints::default())));
    let mut world = World {
        server,
        now,
        clients: Vec::new(),
        tickets: Vec::new(),
        given_up: BTreeMap::new(),
        version: None,
        disk: Checkpoints::default(),
        unsynced: None,
    };
    world.clients = (0..3).map(|_| world.connect()).collect();
    for (id, &step) in (1..).zip(data.as_chunks().0) {
        world.step(id, step);
        world.settle();
    }
    world.clients.iter_mut().for_each(|client| client.room = usize::MAX);
    for _ in 0..4 {
        world.sync(true);
        world.settle();
        world.now = world.now + Duration::from_secs(100);
    }
    for client in &world.clients {
        assert!(client.pending.is_empty() || client.is_closing || !world.server.wants_read(client.id));
    }
    let usage = world.server.hub().usage();
    assert_eq!((usage.acquires.used, usage.waiters.used, usage.keys.used), (0, 0, 0));
    assert_eq!(world.server.hub().locks().watchers(), 0);
}
