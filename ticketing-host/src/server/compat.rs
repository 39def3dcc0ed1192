//! Deprecated items from earlier releases.

#![expect(deprecated, reason = "this module implements the deprecated API")]

use std::time::Duration;
use std::{io, thread};

use ticketing_proto::id::Token;
use ticketing_proto::lock::Table;
use ticketing_proto::server::{Hub, StoreResult};
use ticketing_proto::time::Instant;

use super::writers::Written;
use super::{CheckpointWriter, Log, Recorder, Server, ServerConfig, ServerHandle};
use crate::runtime::Runtime;

/// A former name of [`ServerHandle`].
#[doc(hidden)]
#[deprecated(note = "use `ServerHandle`")]
pub type ShutdownHandle = ServerHandle;

/// A former name of [`ServerHandle`].
#[doc(hidden)]
#[deprecated(note = "use `ServerHandle`")]
pub type ReloadHandle = ServerHandle;

/// A boxed callback for [`ServerConfig::with_reserve`](super::ServerConfig::with_reserve).
#[doc(hidden)]
#[deprecated(note = "pass a closure to `ServerConfig::with_reserve`, or implement `StateStore`")]
pub type Reserve = Box<dyn FnMut() -> io::Result<Token> + Send>;

impl<R: Runtime> Server<R> {
    /// Calls [`handle`](Self::handle).
    #[doc(hidden)]
    #[deprecated(note = "use `handle`")]
    #[must_use]
    pub fn shutdown_handle(&self) -> ServerHandle {
        self.handle()
    }

    /// Calls [`handle`](Self::handle).
    #[doc(hidden)]
    #[deprecated(note = "use `handle`")]
    #[must_use]
    pub fn reload_handle(&self) -> ServerHandle {
        self.handle()
    }
}

/// An update to persist.
#[doc(hidden)]
#[deprecated(note = "use `Hub::poll_store`")]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Entry {
    /// The maximum lease duration. Acquires may be waiting for this update.
    Leases(Duration),
    /// A new token reservation.
    Tokens,
}

/// The result of persisting an [`Entry`].
#[doc(hidden)]
#[deprecated(note = "use `Hub::handle_stored`")]
#[derive(Debug)]
pub struct Recorded {
    entry: Entry,
    written: Written,
}

impl Entry {
    /// Returns the next update that `hub` needs persisted, if any.
    #[must_use]
    pub fn wanted(hub: &Hub) -> Option<Self> {
        let tokens = (hub.tokens_left() < ServerConfig::LOW_TOKENS).then_some(Self::Tokens);
        hub.locks().to_record().map(Self::Leases).or(tokens)
    }
}

impl Recorder {
    /// Persists `entry`, blocking the current thread.
    #[doc(hidden)]
    #[deprecated(note = "use `Hub::restore` and `Hub::poll_store`")]
    #[must_use]
    pub fn put(&self, entry: Entry) -> Recorded {
        let written = match entry {
            Entry::Leases(longest) => self.record_leases(longest),
            Entry::Tokens => self.reserve_tokens(),
        };
        Recorded { entry, written }
    }
}

impl Recorded {
    /// Creates the result to use after the [`StateStore`](super::StateStore) has panicked and its contents are unknown.
    #[must_use]
    pub fn ended(entry: Entry) -> Self {
        Self { entry, written: Written::panicked() }
    }

    /// Applies the result to `hub` and returns whether the update succeeded. Failures are logged, and the
    /// caller should wait 1 s before retrying.
    #[must_use]
    pub fn apply(self, now: Instant, hub: &mut Hub, log: &Log) -> bool {
        let Self { entry, written } = self;
        if let Entry::Leases(longest) = entry {
            written.log_leases(hub, longest, log);
            hub.with(now, |locks| match written.result {
                StoreResult::FailedWith(durable) => locks.handle_not_recorded(now, durable),
                _ => locks.handle_recorded(now, longest),
            });
            return written.error.is_none();
        }
        let left = hub.tokens_left();
        if let StoreResult::Reserved(last) = written.result {
            hub.extend_tokens(last);
        }
        let has_more = hub.tokens_left() > left;
        if !has_more {
            hub.with(now, Table::handle_not_reserved);
            written.log_not_reserved(left, log);
        }
        has_more
    }
}

impl CheckpointWriter {
    /// Saves one batch of changes and returns whether it is durable. Blocks, and paces the retries of a failure.
    #[doc(hidden)]
    #[deprecated(note = "use `Hub::restore` and `Hub::poll_store`")]
    #[must_use]
    pub fn save(&self, changes: &[u8]) -> bool {
        if self.is_failing() {
            thread::sleep(Duration::from_millis(500));
        }
        self.write(changes)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use ticketing_proto::id::ConnectionId;
    use ticketing_proto::key::KeyRef;
    use ticketing_proto::limits::LeaseSecs;
    use ticketing_proto::lock::{Acquire, Command, Holds, Keys, Locks as _, TokenRange};
    use ticketing_proto::server::NotReady;
    use ticketing_proto::wire::auth::Secret;

    use super::super::RecoveredHolds;
    use super::super::record::TokenStore;
    use super::*;

    /// The lease of a restored hold may exceed the persisted maximum.
    #[test]
    fn restored_holds_do_not_raise_the_persisted_lease() {
        let [key, other] = [b"k", b"o"].map(|name| KeyRef::new(name).unwrap());
        let (now, lease) = (Instant::ORIGIN, LeaseSecs::new(1).unwrap());
        let token = |value| Token::new(value).unwrap();
        let mut holds = Holds::new(token(1), [1, 2]);
        holds.apply(&Command::Grant { keys: Keys::one(key), lease });
        let record = Arc::new(Mutex::new(TokenStore(|| Err(io::ErrorKind::StorageFull.into()))));
        let config = ServerConfig::new(Secret::default(), TokenRange { next: token(7), last: token(9) });
        let earlier = RecoveredHolds::Known { longest: Duration::ZERO, holds };
        let parts = config.with_record(record, earlier).into_parts().unwrap();
        let mut hub = Hub::new(now, parts.core).unwrap();
        let (mut recorder, log) = (parts.recorder.unwrap(), Log::new());
        recorder.recall(now, &mut hub, &log).unwrap();
        let acquire = Acquire { connection: ConnectionId::new(1), id: 1, wait: Some(Duration::ZERO), lease };
        assert_eq!(
            hub.with(now, |locks| locks.acquire(now, acquire, other)),
            None,
            "the reply waits until the lease is persisted"
        );
        let entry = Entry::wanted(&hub).unwrap();
        assert_eq!((entry, hub.readiness(now)), (Entry::Leases(Duration::from_secs(1)), Ok(())));
        assert!(!recorder.put(entry).apply(now, &mut hub, &log));
        assert_eq!((Entry::wanted(&hub), hub.readiness(now)), (Some(entry), Err(NotReady::NotRecorded)));
        assert!(
            Recorded { entry, written: Written { result: StoreResult::Durable, error: None } }
                .apply(now, &mut hub, &log)
        );
        assert_eq!(hub.readiness(now), Ok(()));
    }
}
