//! Applies arbitrary bytes, write reports and times to a server, in any order. Checks that it never panics,
//! sends only valid replies, respects a credential, repeats no token after a restart and leaks nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ticketing_proto::id::{ConnectionId, Token};
use ticketing_proto::limits::{Limits, MAX_BATCH, MAX_FRAME_LEN};
use ticketing_proto::lock::TokenRange;
use ticketing_proto::server::{Credential, Credentials, Hub, Server, ServerConfig, ServerEvent};
use ticketing_proto::time::Instant;
use ticketing_proto::wire::auth::{Secret, nonce_text, respond};
use ticketing_proto::wire::{Decoder, FromServer, Reply};

use crate::storage::{Outcome, Storage};

/// One input to the server. Connection indices wrap around.
#[derive(Clone, Debug)]
pub enum Action {
    Connect,
    Login,
    Data(usize, Vec<u8>),
    Eof(usize),
    Disconnect(usize),
    Poll(usize),
    /// Reports a write of this length, even if nothing was polled.
    Report(usize, usize),
    Timeout,
    Time(Duration),
    TimeGoesBack(Duration),
    Events(usize),
    ShutDown,
    /// Admits only a credential for [`PREFIX`] from now on.
    Restrict,
    /// Performs the write that a durable server needs, and reports whether it has succeeded.
    Store(bool),
    /// Replaces the server with a durable one, which continues from the last successful write.
    Restart,
}

const PREFIX: &str = "k";

fn secret() -> Secret {
    Secret::new(*b"team")
}

fn restrict(now: Instant, server: &mut Server) {
    let credential = Credential::new("team", secret(), [PREFIX]).expect("a valid credential");
    let named = Credentials::new(vec![credential]).expect("one credential");
    server.change(now, |hub| hub.set_credentials(Secret::default(), Some(named)));
}

/// Decodes one client's stream: the challenge, then replies.
#[derive(Default)]
struct Inbox {
    is_past_the_challenge: bool,
    /// Set after an invalid write report, which makes the stream's content unknown.
    is_lost: bool,
    /// Whether the client has logged in with the credential.
    is_restricted: bool,
    decoder: Decoder<FromServer>,
}

impl Inbox {
    fn read(&mut self, mut bytes: &[u8], tokens: &mut BTreeSet<Token>) {
        if self.is_lost {
            return;
        }
        if !self.is_past_the_challenge {
            let line = bytes.iter().position(|&byte| byte == b'\n');
            self.is_past_the_challenge = line.is_some();
            bytes = line.map_or_default(|at| &bytes[at + 1..]);
        }
        while let Some(frame) = self.decoder.next(&mut bytes).expect("frames") {
            if let Reply::Acquired { token, key, .. } = Reply::parse(frame).expect("a reply") {
                assert!(!self.is_restricted || key.as_str().starts_with(PREFIX), "{key:?} is not covered");
                assert!(tokens.insert(token), "token {token} was given twice (FI-6)");
            }
        }
    }
}

/// Applies the actions with each kind of storage, disconnects all clients and expires all leases.
pub fn run(limits: Limits, actions: impl IntoIterator<Item = Action>) {
    let actions = Vec::from_iter(actions);
    for storage in Storage::each() {
        run_with(storage, limits, actions.clone());
    }
}

fn run_with(mut storage: Storage, limits: Limits, actions: Vec<Action>) {
    let mut now = Instant::from_origin(Duration::from_secs(1_000_000));
    let config = || ServerConfig {
        secret: Secret::default(),
        limits,
        tokens: TokenRange {
            next: Token::new(1).expect("not 0"),
            last: Token::new(u64::MAX).expect("not 0"),
        },
        hash_seed: [5, 6],
        tls: None,
    };
    let mut server = Server::new(now, config()).expect("limits above 0");
    let mut is_restricted = false;
    let mut is_durable = false;
    let mut ids = Vec::new();
    // The server clamps time, so track the latest time passed to it.
    let mut latest = now;
    let mut inboxes: BTreeMap<ConnectionId, Inbox> = BTreeMap::new();
    let mut tokens = BTreeSet::new();
    let mut offer: Option<(ConnectionId, Vec<u8>)> = None;
    let accept = |server: &mut Server, now, ids: &mut Vec<ConnectionId>| {
        let nonce = [ids.len() as u8; 32];
        ids.extend(server.accept(now, nonce));
    };
    for action in actions {
        let pick = |at: usize| if ids.is_empty() { ConnectionId::new(77) } else { ids[at % ids.len()] };
        let offered = offer.take();
        match action {
            Action::Connect => accept(&mut server, now, &mut ids),
            Action::Login => {
                let nonce = [ids.len() as u8; 32];
                if let Ok(id) = server.accept(now, nonce) {
                    ids.push(id);
                    inboxes.entry(id).or_default().is_restricted = is_restricted;
                    server.handle_data(
                        now,
                        id,
                        &[&respond(&secret(), &nonce_text(&nonce))[..], b"\n"].concat(),
                    );
                }
            }
            Action::Data(at, data) => server.handle_data(now, pick(at), &data),
            Action::Eof(at) => server.handle_eof(now, pick(at)),
            Action::Disconnect(at) => server.handle_disconnected(now, pick(at)),
            Action::Poll(at) => {
                if server.wants_unacknowledged(now, pick(at)) {
                    server.handle_unacknowledged(now, pick(at), at);
                }
                let mut polled = Vec::new();
                let any = server.poll_transmit(pick(at), &mut polled);
                assert_eq!(any, !polled.is_empty());
                assert!(polled.len() <= MAX_BATCH * (MAX_FRAME_LEN + 1));
                offer = Some((pick(at), polled));
            }
            Action::Report(at, len) => {
                let inbox = inboxes.entry(pick(at)).or_default();
                match offered.filter(|&(id, _)| id == pick(at)) {
                    Some((_, polled)) if len == 0 || !polled.is_empty() => {
                        inbox.read(&polled[..len.min(polled.len())], &mut tokens);
                    }
                    _ => inbox.is_lost = true,
                }
                server.handle_transmitted(now, pick(at), len);
            }
            Action::Timeout => server.handle_timeout(now),
            Action::Time(span) => now = now + span,
            Action::TimeGoesBack(span) => {
                now = Instant::from_origin(now.since_origin().saturating_sub(span));
            }
            Action::Events(count) => {
                for event in std::iter::from_fn(|| server.poll_event()).take(count).collect::<Vec<_>>() {
                    if let ServerEvent::Overdue(id) = event {
                        server.handle_overdue(now, id);
                    }
                }
            }
            Action::ShutDown => server.shut_down(now),
            Action::Restrict => {
                is_restricted = true;
                restrict(now, &mut server);
            }
            Action::Store(has_succeeded) => {
                if let Some(store) = server.change(now, Hub::poll_store) {
                    let outcome = if has_succeeded { Outcome::Durable } else { Outcome::Failed };
                    let result = storage.write(&store, outcome);
                    server.change(now, |hub| hub.handle_stored(now, store, result));
                }
            }
            Action::Restart => {
                let mut hub = storage.start(now, config());
                hub.offer_extension(false);
                server = Server::with_hub(hub);
                ids.clear();
                inboxes.clear();
                is_restricted = false;
                // The first server stores nothing, so its tokens may repeat.
                if !std::mem::replace(&mut is_durable, true) {
                    tokens.clear();
                }
            }
        }
        latest = latest.max(now);
        assert_eq!(server.poll_timeout().is_some(), server.timeout_reason().is_some());
    }
    now = latest;
    for id in ids {
        server.handle_disconnected(now, id);
    }
    // A withheld grant stays in flight until its write ends. A failed write is retried after a second.
    if is_durable {
        now = now + Duration::from_secs(1);
        server.handle_timeout(now);
        while let Some(store) = server.change(now, Hub::poll_store) {
            let result = storage.write(&store, Outcome::Durable);
            server.change(now, |hub| hub.handle_stored(now, store, result));
        }
    }
    let usage = server.hub().usage();
    assert_eq!((usage.acquires.used, usage.waiters.used, server.hub().unauthenticated()), (0, 0, 0));
    assert!(server.is_drained());
    for _ in 0..400 {
        now = now + Duration::from_secs(1);
        server.handle_timeout(now);
    }
    assert_eq!(server.hub().usage().keys.used, 0);
    assert!(is_durable || server.poll_timeout().is_none());
}
