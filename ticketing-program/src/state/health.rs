//! Tracks whether a standalone server can write its state directory.

use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// A write that takes this long is blocked.
const MAX_WRITE: Duration = Duration::from_secs(5);
/// How long a failure counts. The server repeats a write that requests depend on at least every second.
const FAILURE_PERIOD: Duration = Duration::from_secs(5);

/// The results of the latest writes to a state directory.
#[derive(Default, Debug)]
pub struct StorageHealth {
    pub(super) tokens: Writes,
    pub(super) checkpoints: Writes,
}

impl StorageHealth {
    /// Describes each file that cannot be written. Never blocks on the disk.
    #[must_use]
    #[cfg_attr(not(feature = "admin"), expect(dead_code, reason = "only the admin API reports this"))]
    pub(crate) fn faults(&self) -> Vec<String> {
        let now = Instant::now();
        let tokens = self.tokens.fault(now).map(|why| format!("cannot save tokens and leases ({why})"));
        let checkpoints = self.checkpoints.fault(now).map(|why| format!("cannot save checkpoints ({why})"));
        tokens.into_iter().chain(checkpoints).collect()
    }
}

/// The writes to one file, which never overlap.
#[derive(Default, Debug)]
pub(super) struct Writes(Mutex<State>);

#[derive(Default, Debug)]
struct State {
    /// The start of the write in progress.
    writing_since: Option<Instant>,
    /// The error of the last write, and its time.
    failure: Option<(String, Instant)>,
}

impl Writes {
    /// Runs a write, and records its result.
    pub(super) fn track(&self, write: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        self.state().writing_since = Some(Instant::now());
        let result = write();
        let failure = result.as_ref().err().map(|error| (error.to_string(), Instant::now()));
        *self.state() = State { writing_since: None, failure };
        result
    }

    fn fault(&self, now: Instant) -> Option<String> {
        let State { writing_since, failure } = &*self.state();
        if writing_since.is_some_and(|start| now - start > MAX_WRITE) {
            return Some(format!("a write has taken over {} s", MAX_WRITE.as_secs()));
        }
        let (error, time) = failure.as_ref()?;
        (writing_since.is_some() || now - *time < FAILURE_PERIOD).then(|| error.clone())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_blocked_write_is_a_fault_until_it_returns() {
        let writes = Writes::default();
        let start = Instant::now();
        let blocked = || {
            assert_eq!(writes.fault(start), None);
            assert_eq!(writes.fault(Instant::now() + 2 * MAX_WRITE).unwrap(), "a write has taken over 5 s");
            Ok(())
        };
        writes.track(blocked).unwrap();
        assert_eq!(writes.fault(Instant::now() + 2 * MAX_WRITE), None);
    }

    #[test]
    fn a_failure_is_a_fault_until_a_write_succeeds_or_the_retries_stop() {
        let writes = Writes::default();
        let start = Instant::now();
        writes.track(|| Err(io::Error::other("full"))).unwrap_err();
        assert_eq!(writes.fault(start).unwrap(), "full");
        assert_eq!(writes.fault(Instant::now() + FAILURE_PERIOD), None);
        writes.track(|| Ok(())).unwrap();
        assert_eq!(writes.fault(start), None);
    }
}
