//! Tracks whether a server accepted its last reload, and whether its files would start it again.

use std::fmt;
use std::path::PathBuf;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tracing::{info, warn};

use super::watch::digest;
use crate::failure::Failure;

/// A check that takes this long is blocked, as a start would be.
const MAX_CHECK: Duration = Duration::from_secs(10);
/// How long a caller waits for a check.
const PATIENCE: Duration = Duration::from_secs(1);

/// The state of a server's configuration and credential files.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
#[cfg_attr(feature = "admin", derive(serde::Serialize, serde::Deserialize))]
pub struct FileReport {
    /// Why the last reload was rejected.
    pub reload_error: Option<String>,
    /// Why the server would not start with the files as they are.
    pub start_error: Option<String>,
    /// Whether the credential files differ from those that the server uses.
    pub is_outdated: bool,
    /// Whether those two are unknown, because one of the files is a pipe. It cannot be read again.
    pub is_unchecked: bool,
}

impl FileReport {
    /// Returns the problems and their remedies. Each message lacks its subject, the server.
    #[must_use]
    pub fn faults(&self) -> Vec<String> {
        let start = self
            .start_error
            .iter()
            .map(|why| format!("would not return from a restart ({why}). Fix its files first."));
        let reload = self.reload_error.iter().map(|why| match self.start_error {
            Some(_) => "rejected its last reload. Reload once the files are fixed.".to_owned(),
            None => format!("rejected its last reload ({why}). Fix the files, and reload again."),
        });
        start.chain(reload).collect()
    }

    /// Returns a warning about files that are not checked, or are valid but have not been loaded.
    #[must_use]
    pub fn warning(&self) -> Option<String> {
        if self.is_unchecked {
            return Some("its files are not checked, because one of them is a pipe".to_owned());
        }
        let is_due = self.is_outdated && self.faults().is_empty();
        is_due.then(|| "its credential files have changed since it loaded them; reload it".to_owned())
    }
}

/// Checks a server's files. All methods except `latest` block on file I/O.
pub struct FileHealth {
    credential_files: Box<dyn Fn() -> Vec<PathBuf> + Send + Sync>,
    would_start: Box<dyn Fn() -> Result<(), Failure> + Send + Sync>,
    state: Mutex<State>,
    check_ended: Condvar,
}

struct State {
    report: FileReport,
    /// A hash of the credential files in use.
    loaded: u64,
    /// The start of the check in progress.
    checking_since: Option<Instant>,
}

impl FileHealth {
    /// Starts to track a server that has just read `credential_files` and `other_files`.
    pub fn new(
        credential_files: impl Fn() -> Vec<PathBuf> + Send + Sync + 'static,
        other_files: &[PathBuf],
        would_start: impl Fn() -> Result<(), Failure> + Send + Sync + 'static,
    ) -> Self {
        let files = credential_files();
        let is_unchecked = files.iter().chain(other_files).any(|path| !path.is_file());
        Self {
            credential_files: Box::new(credential_files),
            would_start: Box::new(would_start),
            state: Mutex::new(State {
                report: FileReport { is_unchecked, ..FileReport::default() },
                loaded: digest(&files),
                checking_since: None,
            }),
            check_ended: Condvar::new(),
        }
    }

    /// Runs a reload, and records its result.
    ///
    /// # Errors
    /// Returns the error of `reload`.
    pub fn reload(&self, reload: impl FnOnce() -> Result<(), String>) -> Result<(), String> {
        let files = digest(&(self.credential_files)());
        let result = reload();
        let mut state = self.state();
        state.report.reload_error = result.clone().err();
        if result.is_ok() {
            state.loaded = files;
            state.report.is_outdated = false;
        }
        result
    }

    /// Reads the files, unless another call is blocked on them, and logs a change of the verdict.
    #[cfg_attr(not(feature = "admin"), expect(dead_code, reason = "only the admin API reports this"))]
    pub(crate) fn check(&self) {
        {
            // A check in progress may have read the files before the caller changed them.
            let is_checking = |state: &mut State| state.checking_since.is_some();
            let waited = self.check_ended.wait_timeout_while(self.state(), PATIENCE, is_checking);
            let (mut state, _) = waited.unwrap_or_else(PoisonError::into_inner);
            if state.report.is_unchecked || state.checking_since.is_some() {
                return;
            }
            state.checking_since = Some(Instant::now());
        }
        let start_error = (self.would_start)().err().map(|failure| failure.message);
        let files = digest(&(self.credential_files)());
        let mut state = self.state();
        match &start_error {
            unchanged if *unchanged == state.report.start_error => {}
            Some(error) => warn!(%error, "the server would not return from a restart"),
            None => info!("the server would return from a restart again"),
        }
        state.report.start_error = start_error;
        state.report.is_outdated = files != state.loaded;
        state.checking_since = None;
        self.check_ended.notify_all();
    }

    /// Returns the results of the last reload and check.
    #[must_use]
    pub(crate) fn latest(&self) -> FileReport {
        let state = self.state();
        let mut report = state.report.clone();
        if state.checking_since.is_some_and(|start| start.elapsed() > MAX_CHECK) {
            report.start_error = Some(format!("reading them has taken over {} s", MAX_CHECK.as_secs()));
        }
        report
    }

    /// Checks the files on a blocking thread, and returns the previous result if that is slow.
    #[cfg(feature = "admin")]
    pub async fn current(self: &std::sync::Arc<Self>) -> FileReport {
        let health = std::sync::Arc::clone(self);
        let check = crate::thread::run_blocking("files", move || health.check());
        if let Ok(Err(error)) = tokio::time::timeout(PATIENCE, check).await {
            tracing::debug!(%error, "failed to check the files");
        }
        self.latest()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for FileHealth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FileHealth").field("report", &self.latest()).finish_non_exhaustive()
    }
}
