//! Runs a client against a hostile server.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use arbitrary::{Arbitrary as _, Result, Unstructured};
use ticketing_proto::client::{
    AcquireError, AcquireId, AcquireOptions, Broker, BrokerConfig, Event, Grant, ReleaseId,
};
use ticketing_proto::id::{ConnectionId, Owner, Token};
use ticketing_proto::key::{Key, KeyRef};
use ticketing_proto::time::Instant;
use ticketing_proto::wire::auth::{LineDecoder, parse_challenge};
use ticketing_proto::wire::extended::{Features, offered};
use ticketing_proto::wire::{Decoder, FromClient, FromServer, Reply, Request};

mod extended;

const CHALLENGE: &[u8] = b"sha256 aB3dEf_g\n";
const RESPONSE_LEN: usize = 44;
const KEYS: [&str; 3] = ["k", "l", "a-key-that-does-not-fit-in-place"];

/// Checks that, for any server input and timing, the broker never panics, issues no ungranted or late ticket,
/// sends each owner once, and completes every call. Each input runs against a base-only and an extended
/// client.
pub fn broker(data: &[u8]) {
    run(data, false);
    run(data, true);
}

fn run(data: &[u8], allows_extension: bool) {
    let mut u = Unstructured::new(data);
    let addresses: &[&str] = if u.arbitrary().unwrap_or(false) { &["a:1"] } else { &["a:1", "b:2", "c:3"] };
    let mut run = Run::new(addresses, allows_extension);
    while !u.is_empty() && run.act(&mut u).is_ok() {
        run.turn();
    }
    run.finish();
}

struct Call {
    key: Key,
    options: AcquireOptions,
    since: Instant,
}

/// The server's end of a connection.
#[derive(Default)]
struct Peer {
    response_left: usize,
    is_write_shut: bool,
    decoder: Decoder<FromClient>,
    is_connected: bool,
    /// Decodes the server's output as the client does: a challenge line, then replies.
    challenge: LineDecoder,
    was_challenge: bool,
    replies: Decoder<FromServer>,
    extended: Option<extended::Peer>,
}

struct Run {
    now: Instant,
    broker: Broker,
    peers: BTreeMap<ConnectionId, Peer>,
    calls: BTreeMap<AcquireId, Call>,
    releases: BTreeSet<ReleaseId>,
    tickets: Vec<Grant>,
    /// The key of each owner that was sent in full.
    sent: BTreeMap<Owner, Key>,
    /// The owners of partially written frames.
    begun: BTreeSet<Owner>,
    /// Whether the server has sent a redirect, after which an owner may be resent (CA-10).
    was_redirected: bool,
    /// The grants that the server has sent.
    granted: BTreeSet<(Token, Owner)>,
    is_closed: bool,
    /// The number of bytes that each transport accepts per write.
    room: usize,
    allows_extension: bool,
    extended: extended::State,
}

impl Run {
    fn new(addresses: &[&str], allows_extension: bool) -> Self {
        let now = Instant::ORIGIN + Duration::from_secs(1000);
        let config = BrokerConfig { max_in_flight: 6, ..BrokerConfig::new(addresses.iter().copied(), 9) };
        let broker = if allows_extension {
            Broker::with_extension(now, config, [7; 32])
        } else {
            Broker::new(now, config)
        };
        let mut run = Self {
            now,
            broker: broker.expect("a good configuration"),
            peers: BTreeMap::new(),
            calls: BTreeMap::new(),
            releases: BTreeSet::new(),
            tickets: Vec::new(),
            sent: BTreeMap::new(),
            begun: BTreeSet::new(),
            was_redirected: false,
            granted: BTreeSet::new(),
            is_closed: false,
            room: usize::MAX,
            allows_extension,
            extended: extended::State::default(),
        };
        run.turn();
        run
    }

    fn act(&mut self, u: &mut Unstructured<'_>) -> Result<()> {
        let now = self.now;
        match u.int_in_range(0..=if self.allows_extension { 79 } else { 31 })? {
            32.. => self.act_extended(u)?,
            0..=5 => self.acquire(u)?,
            6 => {
                if let Some(id) = pick(u, self.calls.keys())? {
                    self.broker.cancel(now, id);
                    self.calls.remove(&id);
                }
            }
            7 => {
                if !self.tickets.is_empty() {
                    let grant = self.tickets.swap_remove(u.choose_index(self.tickets.len())?);
                    self.releases.insert(self.broker.release(now, &grant.key, grant.token));
                }
            }
            8 => {
                if let Some(grant) = self.tickets.pop() {
                    self.broker.discard(now, grant.key, grant.token);
                }
            }
            9 => {
                if let Some(id) = self.releases.pop_first() {
                    self.broker.forget_release(now, id);
                }
            }
            10..=13 => {
                if let Some(id) = pick(u, self.peers.keys())? {
                    self.broker.handle_connected(now, id);
                    let peer = self.peers.get_mut(&id).expect("it was picked");
                    peer.is_connected = true;
                    if self.allows_extension && u.ratio(7, 8)? {
                        if !peer.was_challenge {
                            self.deliver(id, u.choose(&extended::OFFERS)?);
                        }
                    } else if u.ratio(7, 8)? {
                        self.deliver(id, CHALLENGE);
                    }
                }
            }
            14..=21 => {
                if let Some(id) = pick(u, self.peers.keys())? {
                    let bytes = self.extended_reply(id, u).unwrap_or_else(|| self.random_replies(u))?;
                    let at = u.int_in_range(0..=bytes.len())?;
                    self.deliver(id, &bytes[..at]);
                    self.deliver(id, &bytes[at..]);
                }
            }
            22 => {
                if let Some(id) = pick(u, self.peers.keys())? {
                    match u.int_in_range(0..=2)? {
                        0 => self.broker.handle_eof(now, id),
                        1 => self.broker.handle_disconnected(now, id),
                        _ => self.broker.handle_write_failed(now, id),
                    }
                }
            }
            23 => self.room = *u.choose(&[0, 1, 7, 60, usize::MAX])?,
            24..=28 => self.now = now + Duration::from_millis(u.arbitrary::<u16>()?.into()),
            29 => self.now = now + Duration::from_nanos(u.arbitrary::<u32>()?.into()),
            30 => self.broker.handle_timeout(Instant::ORIGIN + Duration::from_secs(1)),
            _ if u.ratio(1, 8)? => self.broker.close(now),
            _ => self.broker.handle_timeout(now),
        }
        Ok(())
    }

    fn acquire(&mut self, u: &mut Unstructured<'_>) -> Result<()> {
        let options = AcquireOptions::new(Duration::from_secs(u.int_in_range(0..=3)?))
            .wait(Duration::from_millis(*u.choose(&[0, 1, 1000, 2500, 20_000])?))
            .lease(Duration::from_secs(*u.choose(&[1, 2, 30, 250])?))
            .response_grace(Duration::from_secs(*u.choose(&[0, 0, 2])?));
        let key = *u.choose(&KEYS)?;
        let asked = if u.ratio(1, 6)? {
            self.broker.acquire_unless_full(self.now, key, options)
        } else {
            self.broker.acquire(self.now, key, options)
        };
        if let Ok(id) = asked {
            let key = Key::new(key.as_bytes()).expect("a key");
            self.calls.insert(id, Call { key, options, since: self.now });
        }
        Ok(())
    }

    /// Generates a mix of matching replies, near misses and random bytes.
    fn random_replies(&self, u: &mut Unstructured<'_>) -> Result<Vec<u8>> {
        let mut bytes = Vec::new();
        for _ in 0..u.int_in_range(1..=4)? {
            let asked = pick(u, self.sent.keys())?;
            let owner = asked.unwrap_or(Owner::FIRST);
            let key = self.sent.get(&owner).map_or("k", Key::as_str);
            let key = if u.ratio(1, 16)? { *u.choose(&KEYS)? } else { key };
            let key = KeyRef::new(key.as_bytes()).expect("a key");
            let token = Token::new(u.int_in_range(1..=40)?).expect("not 0");
            let reply = match u.int_in_range(0..=15)? {
                0..=5 => Reply::Acquired { token, owner, key },
                6..=7 => Reply::TimedOut { owner, key },
                8 => Reply::Busy { owner, key },
                9..=10 => Reply::Released { token: token.value(), key },
                11 => Reply::NotHeld { token: token.value(), key },
                12 => Reply::Moved { leader: u.choose(&["a:1", "b:2", "C:3", "d:4"])? },
                13 => Reply::LeaderChanged { leader: Some(u.choose(&["a:1", "b:2", "c:3", "d:4"])?) },
                14 => Reply::arbitrary(u)?,
                _ => {
                    bytes.extend_from_slice(u.arbitrary()?);
                    continue;
                }
            };
            reply.encode(&mut bytes);
        }
        Ok(bytes)
    }

    /// Feeds `bytes` to the client and records the grants and redirects in them. Random bytes may also form a
    /// valid reply.
    fn deliver(&mut self, id: ConnectionId, bytes: &[u8]) {
        if let Some(peer) = self.peers.get_mut(&id).filter(|peer| peer.is_connected) {
            let mut input = bytes;
            if !peer.was_challenge
                && let Ok(Some(line)) = peer.challenge.next(&mut input)
            {
                if parse_challenge(line).is_ok_and(|nonce| offered(nonce).contains(Features::FORWARDED)) {
                    // The model has only one handshake per connection.
                    return self.broker.handle_disconnected(self.now, id);
                }
                peer.was_challenge = true;
                let features = parse_challenge(line).map_or_default(offered);
                if features.contains(Features::EXTENDED) && self.allows_extension {
                    peer.extended = Some(extended::Peer::new(features));
                    peer.response_left += b" AB".len();
                    self.extended.was_used = true;
                }
            }
            if let Some(peer) = &mut peer.extended {
                peer.note_grants(std::mem::take(&mut input), &mut self.extended);
            }
            while let Ok(Some(frame)) = peer.replies.next(&mut input) {
                match Reply::parse(frame) {
                    Ok(Reply::Acquired { token, owner, .. }) => {
                        self.granted.insert((token, owner));
                    }
                    Ok(Reply::Moved { .. } | Reply::Error(_)) => self.was_redirected = true,
                    _ => {}
                }
            }
        }
        self.broker.handle_data(self.now, id, bytes);
    }

    /// Drains the broker's events and output, as an event loop does after each input.
    fn turn(&mut self) {
        self.take_events();
        let ids: Vec<ConnectionId> = self.peers.keys().copied().collect();
        for id in ids {
            let mut out = Vec::new();
            if self.broker.poll_transmit(self.now, id, &mut out) {
                let taken = out.len().min(self.room);
                self.broker.handle_transmitted(self.now, id, taken);
                self.receive(id, &out, taken);
            }
        }
        self.take_events();
        assert_eq!(self.broker.poll_timeout().is_some(), self.broker.timeout_reason().is_some());
    }

    fn take_events(&mut self) {
        while let Some(event) = self.broker.poll_event() {
            match event {
                Event::Connect { connection, address } => {
                    assert!(self.broker.address(address).is_some());
                    let peer = Peer { response_left: RESPONSE_LEN, ..Peer::default() };
                    assert!(self.peers.insert(connection, peer).is_none(), "ids are not reused");
                }
                Event::ShutdownWrite { connection } => {
                    self.peers.get_mut(&connection).expect("a connection").is_write_shut = true;
                }
                Event::Disconnect { connection, .. } => {
                    self.peers.remove(&connection).expect("a connection");
                }
                Event::AcquireEnded(id) => self.claim(id),
                Event::ReleaseEnded(id) if self.releases.remove(&id) => {
                    assert!(self.broker.claim_release(id).is_some());
                }
                Event::Closed => self.is_closed = true,
                _ => self.check_extended_event(event),
            }
        }
    }

    fn claim(&mut self, id: AcquireId) {
        let Some(outcome) = self.broker.claim(self.now, id) else { return };
        let Call { key, options, since } = self.calls.remove(&id).expect("an outcome for a call");
        // A zero-wait acquire has a 5 s deadline (CA-6).
        let span = if options.wait.is_zero() { 5 } else { options.wait.as_millis().div_ceil(1000) as u64 };
        match outcome {
            Ok(grant) => {
                // A short wait on the extended protocol can get the same (XA-3).
                let may_be_extended = options.response_grace > Some(Duration::ZERO)
                    && self.broker.request_id(&grant.key, grant.token).is_some();
                let span = if may_be_extended { span.max(5) } else { span };
                assert!(self.now < since + Duration::from_secs(span), "a ticket after the deadline (CA-7)");
                assert_eq!(grant.key, key);
                let was_granted = match self.broker.request_id(&grant.key, grant.token) {
                    Some(_) => self.extended.granted.contains(&grant.token),
                    None => self.granted.contains(&(grant.token, id.owner())),
                };
                assert!(was_granted, "a ticket without a grant");
                self.extended.validity.insert(id, grant.valid_until);
                let left = grant.valid_until.saturating_since(self.now);
                assert!(left >= options.min_work_budget && !left.is_zero(), "CD-3");
                assert!(grant.valid_until < self.now + options.lease, "CD-3");
                self.tickets.push(grant);
            }
            Err(AcquireError::Indeterminate) if !self.extended.was_used => {
                let owner = id.owner();
                assert!(
                    self.sent.contains_key(&owner) || self.begun.contains(&owner),
                    "it was never sent (CA-4)"
                );
            }
            Err(_) => {}
        }
    }

    fn receive(&mut self, id: ConnectionId, shown: &[u8], taken: usize) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        let (mut bytes, mut rest) = shown.split_at(taken);
        assert!(!peer.is_write_shut, "bytes after the shutdown of writing");
        let response = peer.response_left.min(bytes.len());
        peer.response_left -= response;
        bytes = &bytes[response..];
        if let Some(peer) = &mut peer.extended {
            return peer.receive(bytes, &mut self.extended);
        }
        while let Some(frame) = peer.decoder.next(&mut bytes).expect("frames") {
            if let Request::Acquire(acquire) = Request::parse(frame).expect("a request") {
                let before = self.sent.insert(acquire.owner, acquire.key.to_key());
                assert!(before.is_none() || self.was_redirected, "sent again (CA-3)");
            }
        }
        if peer.decoder.is_mid_frame()
            && let Ok(Some(frame)) = peer.decoder.clone().next(&mut rest)
            && let Ok(Request::Acquire(acquire)) = Request::parse(frame)
        {
            self.begun.insert(acquire.owner);
        }
    }

    /// Advances time without further input, and checks that every call and then the close complete.
    fn finish(mut self) {
        self.pass(Duration::from_mins(5));
        assert!(self.calls.is_empty() && self.extended.calls.is_empty(), "some calls did not complete");
        self.broker.close(self.now);
        self.turn();
        self.pass(Duration::from_secs(30));
        assert!(self.is_closed && self.extended.watches.is_empty(), "the close did not complete");
        assert_eq!(self.broker.outstanding(), 0);
        assert_eq!(self.broker.poll_timeout(), None);
    }

    fn pass(&mut self, span: Duration) {
        let end = self.now + span;
        let mut turns = 0;
        while let Some(at) = self.broker.poll_timeout().filter(|&at| at <= end) {
            turns += 1;
            assert!(turns < 20_000, "the timeout makes no progress: {:?}", self.broker.timeout_reason());
            self.now = self.now.max(at);
            self.broker.handle_timeout(self.now);
            self.turn();
        }
        self.now = end;
    }
}

/// Picks an arbitrary item, or returns `None` if there are none.
fn pick<'a, T: Copy + 'a>(
    u: &mut Unstructured<'_>,
    things: impl ExactSizeIterator<Item = &'a T>,
) -> Result<Option<T>> {
    match things.len() {
        0 => Ok(None),
        len => Ok(things.copied().nth(u.choose_index(len)?)),
    }
}
