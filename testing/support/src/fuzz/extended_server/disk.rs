//! A server's storage, whose writes can be slow, fail, or be cut off by a crash.

use ticketing_proto::checkpoint::Checkpoint;
use ticketing_proto::id::Token;
use ticketing_proto::key::KeyRef;
use ticketing_proto::lock::{LockAdmin as _, TokenRange};
use ticketing_proto::server::{Hub, Server, ServerConfig};
use ticketing_proto::time::Instant;
use ticketing_proto::wire::auth::Secret;

use crate::storage::{Outcome, Storage, Writes};

pub(super) struct Disk {
    /// Whether a write lasts until a step finishes it. Otherwise it is durable immediately.
    pub(super) is_slow: bool,
    writes: Writes,
    storage: Storage,
    /// A server that was restored from the last write that was reported as durable.
    confirmed: Option<Hub>,
}

fn config() -> ServerConfig {
    let tokens = TokenRange { next: Token::new(1).unwrap(), last: Token::new(u64::MAX).unwrap() };
    let mut config = ServerConfig::new(Secret::default(), tokens, [1, 2]);
    config.limits.acquires_per_connection = 4;
    config.limits.waiters_per_key = 4;
    config
}

impl Disk {
    pub(super) fn new(storage: Storage) -> Self {
        Self { is_slow: false, writes: Writes::default(), storage, confirmed: None }
    }

    /// Starts a server from the contents.
    pub(super) fn restore(&mut self, now: Instant) -> Hub {
        let mut hub = self.storage.start(now, config());
        if matches!(self.storage, Storage::Parts(_)) {
            hub.offer_extension(true);
            self.confirm(now);
        }
        hub
    }

    fn confirm(&mut self, now: Instant) {
        self.confirmed = Some(self.storage.clone().start(now, config()));
    }

    /// Starts the server's next writes, and finishes them unless the disk is slow.
    pub(super) fn poll(&mut self, now: Instant, server: &mut Server) {
        loop {
            server.change(now, |hub| self.writes.poll(hub));
            if self.is_slow || self.writes.is_empty() {
                break;
            }
            self.finish_all(now, server, Outcome::Durable);
        }
    }

    /// Ends the oldest write or the newest, if there is one.
    pub(super) fn finish(&mut self, now: Instant, server: &mut Server, is_newest: bool, outcome: Outcome) {
        let Some(store) = self.writes.take(is_newest) else { return };
        let result = self.storage.write(&store, outcome);
        if outcome == Outcome::Durable {
            self.confirm(now);
        }
        server.change(now, |hub| hub.handle_stored(now, store, result));
    }

    pub(super) fn finish_all(&mut self, now: Instant, server: &mut Server, outcome: Outcome) {
        while !self.writes.is_empty() {
            self.finish(now, server, false, outcome);
        }
    }

    /// Saves the holds of a drained server.
    pub(super) fn close(&mut self, now: Instant, server: &mut Server, outcome: Outcome) {
        self.finish_all(now, server, Outcome::Durable);
        server.change(now, |hub| self.writes.poll(hub));
        self.finish_all(now, server, outcome);
        self.storage.close(now, server.hub(), outcome);
    }

    /// Checks that no restart can issue `token` again (`FI-8`).
    pub(super) fn check_token(&self, token: Token) {
        let reserved = self.confirmed.as_ref().map_or(0, |hub| hub.locks().last_token());
        assert!(token.value() <= reserved, "token {token} is not reserved");
    }

    /// Checks that every restart has this checkpoint or a later one (`CP-3`, `JB-13`).
    pub(super) fn check_checkpoint(&self, key: &str, sent: &Checkpoint) {
        let checkpoints = self.confirmed.as_ref().unwrap().locks().checkpoints().unwrap();
        let durable = checkpoints.get(KeyRef::new(key.as_bytes()).unwrap()).unwrap_or_default();
        assert!(durable.number >= sent.number, "{sent:?} is ahead of {durable:?}");
        if durable.number == sent.number {
            assert_eq!(durable.token, sent.token);
            // Only the result of a started run can change more than the failures.
            let failures = |it: &Checkpoint| it.failure.as_ref().map(|failure| failure.count);
            assert!(
                sent.is_started || failures(&durable) >= failures(sent),
                "{sent:?} is ahead of {durable:?}"
            );
        }
    }
}
