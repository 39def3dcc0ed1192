//! Persists the state that a server needs after a restart (`FI-8`).

use std::fmt;
use std::io;
use std::mem::take;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use ticketing_proto::id::Token;
use ticketing_proto::lock::{Checkpoints, Holds};
use ticketing_proto::server::{Hub, Role, Stored};
use ticketing_proto::time::Instant;

use super::{CheckpointWriter, Log};

/// Durable storage for the state that a server needs after a restart.
///
/// Methods may block. The server calls them one at a time.
///
/// If the storage can be restored from a backup, start at the greater of the stored token and
/// [`fresh_tokens`](super::fresh_tokens). After a restore, pass the longest possible lease as
/// [`RecoveredHolds::Unknown`](super::RecoveredHolds::Unknown), because the saved holds lack all later grants.
pub trait StateStore: Send {
    /// Durably reserves the block of tokens directly above the previous one and returns its last token
    /// (`FI-8`).
    ///
    /// Called when few tokens remain, including at startup.
    ///
    /// # Errors
    /// Must fail if the reservation is not durable. The server logs the error and retries every second. It
    /// issues the remaining tokens and then fails closed (`FI-6`).
    fn reserve_tokens(&mut self) -> io::Result<Token>;

    /// Persists the longest time, in whole seconds, that a hold can outlive a shutdown or crash.
    ///
    /// Called when a requested lease exceeds the persisted value, and to lower the value after several
    /// minutes of shorter leases.
    ///
    /// # Errors
    /// Must fail if the value is not durable. The server logs the error and rejects requests with longer
    /// leases with `storage_failed`, or as busy (`B`) on the base protocols.
    fn record_leases(&mut self, longest: Duration) -> io::Result<()>;

    /// Returns the maximum lease duration that is known to be durable. Defaults to zero.
    ///
    /// After [`record_leases`](Self::record_leases) fails, the server still grants leases up to this
    /// duration.
    fn leases_on_record(&self) -> Duration {
        Duration::ZERO
    }
}

/// Adapts a token reservation callback to [`StateStore`]. It cannot persist lease durations.
pub(super) struct TokenStore<F>(pub(super) F);

impl<F: FnMut() -> io::Result<Token> + Send> StateStore for TokenStore<F> {
    fn reserve_tokens(&mut self) -> io::Result<Token> {
        self.0()
    }

    fn record_leases(&mut self, _: Duration) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

/// Connects a server's storage to its hub, for adapters.
#[doc(hidden)]
#[derive(Clone)]
pub struct Recorder {
    pub(super) record: Option<Arc<Mutex<dyn StateStore>>>,
    pub(super) checkpoints: Option<CheckpointWriter>,
    /// How long the previous run's holds may last, or `None` if the store does not persist lease durations.
    pub(super) earlier: Option<Duration>,
    pub(super) is_quarantined: bool,
    /// Shared, because it is too large to copy.
    loaded: Arc<Mutex<Loaded>>,
}

/// The previous run's state, until it moves into the hub.
#[derive(Default)]
struct Loaded {
    holds: Option<Box<Holds>>,
    checkpoints: Option<Checkpoints>,
}

impl Recorder {
    pub(super) fn new(
        record: Option<Arc<Mutex<dyn StateStore>>>,
        earlier: Option<Duration>,
        holds: Option<Holds>,
    ) -> Self {
        let loaded = Arc::new(Mutex::new(Loaded { holds: holds.map(Box::new), checkpoints: None }));
        Self { record, checkpoints: None, earlier, is_quarantined: true, loaded }
    }

    pub(super) fn with_checkpoints(self, stored: Checkpoints, writer: CheckpointWriter) -> Self {
        self.loaded.lock().unwrap_or_else(PoisonError::into_inner).checkpoints = Some(stored);
        Self { checkpoints: Some(writer), ..self }
    }

    /// Restores the previous run's holds in `hub`, or starts the quarantine. Call this once, before accepting
    /// connections.
    ///
    /// # Errors
    /// Fails if the hub rejects the stored state.
    pub(super) fn recall(&mut self, now: Instant, hub: &mut Hub, log: &Log) -> io::Result<()> {
        let Loaded { holds, checkpoints } =
            take(&mut *self.loaded.lock().unwrap_or_else(PoisonError::into_inner));
        let restored = holds.as_ref().map(|holds| holds.len());
        let reserves_tokens = self.record.is_some();
        let stored = Stored::Parts { reserves_tokens, leases: self.earlier, holds, checkpoints };
        hub.restore(now, stored).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        match (restored, self.earlier.filter(|earlier| !earlier.is_zero())) {
            (Some(holds), _) => log.goes_on_with(holds),
            (None, Some(earlier)) if self.is_quarantined => log.quarantined(earlier),
            (None, Some(_)) => hub.set_role(now, Role::Active),
            (None, None) => {}
        }
        Ok(())
    }
}

impl fmt::Debug for Recorder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Recorder").field("earlier", &self.earlier).finish_non_exhaustive()
    }
}
