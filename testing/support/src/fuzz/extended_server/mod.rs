//! A durable server under arbitrary extended requests, stalls, resets, reloads, failed writes and restarts.

mod disk;
mod oracle;
mod scope;

use std::assert_matches;
use std::collections::BTreeMap;
use std::time::Duration;

use disk::Disk;
use oracle::{Oracle, Pending, keys_of, lease_of, limit_of};
use scope::{Need, SECRETS, Scope};
use ticketing_proto::checkpoint::{Report, RunResult};
use ticketing_proto::id::{ConnectionId, Position};
use ticketing_proto::label::Label;
use ticketing_proto::limits::Lease;
use ticketing_proto::lock::Backend as _;
use ticketing_proto::server::{NotReady, Role, Server, ServerEvent};
use ticketing_proto::time::Instant;
use ticketing_proto::wire::FromServer;
use ticketing_proto::wire::auth::{parse_challenge, respond};
use ticketing_proto::wire::extended::{Decoder, Reply, encode_selection};

use super::extended::ALL_FEATURES;
use crate::messages;
use crate::storage::{Outcome, Storage};

/// A transport with more room than this has never stalled.
const UNLIMITED: usize = usize::MAX / 2;

struct Client {
    id: ConnectionId,
    /// The index of its secret.
    account: usize,
    scope: Scope,
    decoder: Decoder<FromServer>,
    stamp: u32,
    /// The number of bytes that the transport still accepts.
    room: usize,
    pending: BTreeMap<u64, Pending>,
    is_closing: bool,
}

struct World {
    server: Server,
    now: Instant,
    disk: Disk,
    scopes: [Scope; SECRETS.len()],
    clients: Vec<Client>,
    oracle: Oracle,
}

/// Checks limits, slots and tokens across restarts, the rights of credentials, that replies wait until they are
/// durable, one final reply per frame, and that nothing leaks.
pub fn extended_server(data: &[u8]) {
    for storage in Storage::each() {
        run(Disk::new(storage), data);
    }
}

fn run(mut disk: Disk, data: &[u8]) {
    let now = Instant::ORIGIN;
    let server = Server::with_hub(disk.restore(now));
    let scopes = [Scope::FULL; SECRETS.len()];
    let mut world = World { server, now, disk, scopes, clients: Vec::new(), oracle: Oracle::default() };
    world.start();
    world.settle();
    for (id, &step) in (1..).zip(data.as_chunks().0) {
        world.step(id, step);
        world.settle();
    }

    world.clients.iter_mut().for_each(|client| client.room = usize::MAX);
    world.disk.is_slow = false;
    for _ in 0..5 {
        world.settle();
        world.now = world.now + Duration::from_secs(100);
    }
    for client in &world.clients {
        assert!(client.pending.is_empty() || client.is_closing || !world.server.wants_read(client.id));
    }
    let hub = world.server.hub();
    let usage = hub.usage();
    assert_eq!((usage.acquires.used, usage.waiters.used, usage.keys.used), (0, 0, 0));
    assert_eq!(hub.locks().watchers(), 0);
    assert_matches!(
        hub.readiness(world.now),
        Ok(()) | Err(NotReady::NoLeader),
        "the server has not recovered"
    );
}

impl World {
    /// Connects the clients to a new server.
    fn start(&mut self) {
        self.set_credentials();
        self.clients = (0..SECRETS.len()).map(|account| self.connect(account)).collect();
    }

    fn set_credentials(&mut self) {
        let named = scope::credentials(self.scopes);
        self.server.change(self.now, |hub| hub.set_credentials(scope::secret(0), Some(named)));
    }

    /// Logs in with the secret of `account`, or with the shared one if that was removed.
    fn connect(&mut self, account: usize) -> Client {
        let account = if self.scopes[account] == Scope::Removed { 0 } else { account };
        let id = self.server.accept(self.now, [0; 32]).unwrap();
        let mut challenge = Vec::new();
        assert!(self.server.poll_transmit(id, &mut challenge));
        self.server.handle_transmitted(self.now, id, challenge.len());
        let nonce = parse_challenge(challenge.trim_ascii_end()).unwrap();
        let mut response = respond(&scope::secret(account), nonce).to_vec();
        encode_selection(ALL_FEATURES, &mut response);
        response.push(b'\n');
        self.server.handle_data(self.now, id, &response);
        Client {
            id,
            account,
            scope: self.scopes[account],
            decoder: Decoder::with_features(ALL_FEATURES),
            stamp: 0,
            room: usize::MAX,
            pending: BTreeMap::new(),
            is_closing: false,
        }
    }

    fn step(&mut self, id: u64, [op, a, b]: [u8; 3]) {
        let now = self.now;
        let at = usize::from(op / 16) % self.clients.len();
        let client = &mut self.clients[at];
        let outcome = [Outcome::Failed, Outcome::FailedButStored].get(usize::from(a / 32));
        let outcome = outcome.copied().unwrap_or(Outcome::Durable);
        match op % 16 {
            kind @ 0..=8 => self.send(at, id, [kind, a, b]),
            9 => client.room = usize::from(b % 64),
            10 if b % 2 == 1 => {
                self.disk.finish(now, &mut self.server, b % 4 == 3, outcome);
                self.disk.is_slow = a < 224;
            }
            10 => client.room = usize::MAX,
            11 | 12 => {
                self.server.handle_disconnected(now, client.id);
                self.clients[at] = self.connect(at);
            }
            13 => {
                client.is_closing = true;
                if a < 128 {
                    self.server.handle_eof(now, client.id);
                } else {
                    self.server.handle_data(now, client.id, b"?");
                }
            }
            14 => match b / 64 {
                0 => self.set_role(if a < 40 { Role::NoLeader } else { Role::Active }),
                1 => self.reload(1 + usize::from(b % 2), Scope::ALL[usize::from(a) % Scope::ALL.len()]),
                2 => self.restart(outcome),
                _ => self.shut_down(outcome),
            },
            _ => self.now = now + Duration::from_millis(u64::from(a) * u64::from(b)),
        }
    }

    /// Makes client `at` send the frame `id`.
    fn send(&mut self, at: usize, id: u64, [kind, a, b]: [u8; 3]) {
        let client = &mut self.clients[at];
        let request = u64::from(a % 12) + 1;
        let token = self.oracle.token(request);
        let key = &keys_of(request)[..1];
        let number = u64::from(b / 32);
        let mut need = Need { keys: key, is_read: false };
        let mut least_number = self.oracle.number(key);
        let frame = match kind {
            0..=3 => {
                need.keys = keys_of(request);
                messages::acquire_limited(id, request, need.keys, limit_of(request), |acquire| {
                    acquire.stamp = client.stamp;
                    acquire.attempt = u16::from(b % 3);
                    acquire.wait = u16::from(b / 4);
                    acquire.lease = Lease::new(lease_of(request)).unwrap();
                    acquire.position = (a > 200).then(|| Position::new(u64::from(a % 3), b.into()));
                })
            }
            4 if b % 4 == 0 => {
                need = Need { keys: "", is_read: true };
                messages::stop(id, id.saturating_sub(u64::from(b / 4 % 4)))
            }
            4 => {
                need.is_read = true;
                messages::query(id, key, self.oracle.version, u16::from(b / 4))
            }
            5 if b % 4 == 1 => {
                least_number = least_number.max(number);
                messages::advance(id, request, token, key, number)
            }
            5 if b % 4 == 3 => {
                let result = match b / 4 % 4 {
                    0 => RunResult::Success,
                    1 => RunResult::Start,
                    _ => RunResult::Failure(Label::truncated("exit code 1")),
                };
                if !matches!(result, RunResult::Failure(_)) {
                    least_number = least_number.max(number);
                }
                let due = u64::from(b / 16 % 2) * (1000 + id);
                messages::report(id, request, token, key, Report::new(result, number, id, due))
            }
            5 => messages::renew(id, request, token, key),
            6 => messages::release(id, token, key),
            7 => messages::cancel(id, request),
            _ => messages::withdraw(id, request, id.saturating_sub(u64::from(b % 4)), token),
        };
        if kind >= 6 {
            self.oracle.give_up(request, id);
        }
        let pending = Pending {
            request,
            sent: self.now,
            need,
            may_succeed: client.scope.allows(need),
            may_be_forbidden: client.scope != Scope::FULL,
            is_queued: false,
            least_number,
        };
        client.pending.insert(id, pending);
        self.server.handle_data(self.now, client.id, &frame);
    }

    fn set_role(&mut self, role: Role) {
        let now = self.now;
        // A new role would cancel the quarantine.
        if !matches!(
            self.server.hub().readiness(now),
            Err(NotReady::NotActive | NotReady::Quarantined { .. })
        ) {
            self.server.change(now, |hub| hub.set_role(now, role));
        }
    }

    /// Changes the rights of a named credential.
    fn reload(&mut self, account: usize, scope: Scope) {
        self.scopes[account] = scope;
        self.set_credentials();
        let is_affected = |client: &&mut Client| client.account == account && client.scope != Scope::Removed;
        for client in self.clients.iter_mut().filter(is_affected) {
            client.scope = scope;
            client.is_closing |= scope == Scope::Removed;
            for pending in client.pending.values_mut() {
                // Unless its grant is held up, a queued acquire is still waiting, and loses its right.
                let is_waiting = pending.is_queued && client.room > UNLIMITED && !self.disk.is_slow;
                pending.may_succeed = scope.allows(pending.need) || (pending.may_succeed && !is_waiting);
                pending.may_be_forbidden |= scope != Scope::FULL;
            }
        }
    }

    /// Replaces the server with one that starts from the disk. `outcome` is that of the writes in flight.
    fn restart(&mut self, outcome: Outcome) {
        self.disk.finish_all(self.now, &mut self.server, outcome);
        self.server = Server::with_hub(self.disk.restore(self.now));
        self.start();
    }

    /// Shuts down cleanly and restarts. `outcome` is that of the write that saves the holds.
    fn shut_down(&mut self, outcome: Outcome) {
        self.server.shut_down(self.now);
        self.settle();
        for client in &self.clients {
            self.server.handle_disconnected(self.now, client.id);
        }
        self.disk.close(self.now, &mut self.server, outcome);
        self.restart(outcome);
    }

    /// Runs the event loop until it has no work, and checks what the clients receive.
    fn settle(&mut self) {
        let Self { server, now, disk, clients, oracle, .. } = self;
        let mut is_busy = true;
        while std::mem::take(&mut is_busy) {
            while server.poll_timeout().is_some_and(|due| due <= *now) {
                server.handle_timeout(*now);
            }
            disk.poll(*now, server);
            while let Some(event) = server.poll_event() {
                if let ServerEvent::Overdue(id) = event {
                    server.handle_overdue(*now, id);
                }
            }
            for client in &mut *clients {
                let mut bytes = Vec::new();
                while client.room > 0 && server.poll_transmit(client.id, &mut bytes) {
                    is_busy = true;
                    bytes.truncate(client.room);
                    client.room -= bytes.len();
                    server.handle_transmitted(*now, client.id, bytes.len());
                    client.receive(&bytes, oracle, disk);
                    bytes.clear();
                }
            }
        }
        oracle.check_tickets(*now);
    }
}

impl Client {
    fn receive(&mut self, mut bytes: &[u8], oracle: &mut Oracle, disk: &Disk) {
        while let Some(frame) = self.decoder.next(&mut bytes).unwrap() {
            let reply = Reply::parse(frame).unwrap();
            let Some(id) = reply.id() else { continue };
            let pending = self.pending.get_mut(&id).expect("one final reply per frame");
            oracle.receive(reply, pending, disk);
            match reply {
                Reply::Queued { .. } => {
                    pending.is_queued = true;
                    continue;
                }
                Reply::Stale { stamp, .. } => self.stamp = stamp,
                _ => {}
            }
            self.pending.remove(&id);
        }
    }
}
