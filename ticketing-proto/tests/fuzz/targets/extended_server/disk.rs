//! A server's storage, whose writes can be slow, fail, or be cut off by a crash.

use ticketing_proto::checkpoint::Checkpoint;
use ticketing_proto::id::Token;
use ticketing_proto::key::KeyRef;
use ticketing_proto::lock::{LockAdmin as _, TokenRange};
use ticketing_proto::server::{Hub, Server, ServerConfig, Store, StoreResult, Stored};
use ticketing_proto::time::Instant;
use ticketing_proto::wire::auth::Secret;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Durable,
    Failed,
    /// The write is reported as failed, although a restart reads it.
    FailedButStored,
}

#[derive(Default)]
pub(super) struct Disk {
    /// Whether a write lasts until a step finishes it. Otherwise it is durable immediately.
    pub(super) is_slow: bool,
    writing: Option<Store>,
    /// What a restart reads.
    contents: Option<Vec<u8>>,
    /// A server that was restored from the last write that was reported as durable.
    confirmed: Option<Hub>,
}

impl Disk {
    /// Starts a server from the contents.
    pub(super) fn restore(&self, now: Instant) -> Hub {
        let tokens = TokenRange { next: Token::new(1).unwrap(), last: Token::new(u64::MAX).unwrap() };
        let mut config = ServerConfig::new(Secret::default(), tokens, [1, 2]);
        config.limits.acquires_per_connection = 4;
        config.limits.waiters_per_key = 4;
        let mut hub = Hub::new(now, config).unwrap();
        hub.restore(now, self.contents.as_deref().map_or(Stored::Nothing, Stored::Snapshot)).unwrap();
        hub
    }

    /// Starts the server's next write, and finishes it unless the disk is slow.
    pub(super) fn poll(&mut self, now: Instant, server: &mut Server) {
        loop {
            let next = server.change(now, Hub::poll_store);
            assert!(next.is_none() || self.writing.is_none(), "two writes overlap");
            self.writing = self.writing.take().or(next);
            if self.is_slow || self.writing.is_none() {
                break;
            }
            self.finish(now, server, Outcome::Durable);
        }
    }

    /// Ends the current write, if there is one.
    pub(super) fn finish(&mut self, now: Instant, server: &mut Server, outcome: Outcome) {
        let Some(store) = self.writing.take() else { return };
        if outcome != Outcome::Failed {
            self.contents = Some(store.bytes().to_vec());
        }
        let mut result = StoreResult::Failed;
        if outcome == Outcome::Durable {
            self.confirmed = Some(self.restore(now));
            result = StoreResult::Durable;
        }
        server.change(now, |hub| hub.handle_stored(now, store, result));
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
