//! Notices changed credential files and an expired certificate.
//!
//! Polling the contents needs no platform support, and works however a file is replaced: in place, by a rename, or
//! by swapping a symlink anywhere in its path, as the kubelet does.

use std::fmt;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};

use ticketing_host::calendar::utc;
use ticketing_host::input::read_file;
use tracing::{error, info};

use super::Credentials;

/// The most polls between two attempts to load the same files.
const MAX_BACKOFF: u32 = 60;
/// Above the size limit of every credential file, in bytes.
const MAX_FILE: u64 = 16 << 20;

/// Logs the expiry of a server's certificate, and implements `--reload-on-change`.
pub struct CredentialWatch {
    credentials: Credentials,
    other_files: Box<dyn Fn() -> Vec<PathBuf> + Send>,
    /// `None` without `--reload-on-change`.
    changes: Option<Changes<(u64, u64)>>,
    /// The expiry that was last logged.
    logged: u64,
}

impl CredentialWatch {
    /// How often to call [`poll`](Self::poll).
    pub const INTERVAL: Duration = Duration::from_secs(1);

    /// Watches the files of `credentials`, and those that `other_files` lists at each poll.
    ///
    /// Call this before loading the other files, so that no change to them is missed. Returns `None` if the server
    /// has neither a certificate nor `--reload-on-change`. Blocks on file I/O.
    pub fn new(
        credentials: &Credentials,
        other_files: impl Fn() -> Vec<PathBuf> + Send + 'static,
    ) -> Option<Self> {
        let changes = credentials.loaded_digest.map(|own| Changes::new((own, digest(&other_files()))));
        (changes.is_some() || credentials.tls.is_some()).then(|| Self {
            credentials: credentials.clone(),
            other_files: Box::new(other_files),
            changes,
            logged: 0,
        })
    }

    /// Calls `reload` if it is due. `reload` returns whether it succeeded. Blocks on file I/O.
    pub fn poll(&mut self, reload: impl FnOnce() -> bool) {
        if let Some(changes) = &mut self.changes {
            changes.poll((digest(&self.credentials.files()), digest(&(self.other_files)())), || {
                info!("reloading the credential files, which have changed");
                reload()
            });
        }
        let end = self.credentials.certificate_end().unwrap_or(0);
        if end != 0 && end != self.logged && end < UNIX_EPOCH.elapsed().unwrap_or_default().as_secs() {
            error!("the certificate expired on {}, so clients reject it; renew it and reload", utc(end));
            self.logged = end;
        }
    }
}

impl fmt::Debug for CredentialWatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CredentialWatch").finish_non_exhaustive()
    }
}

/// Returns a hash of the files' contents. It skips pipes, which reading would drain or block on.
pub(crate) fn digest(files: &[PathBuf]) -> u64 {
    let mut hasher = DefaultHasher::new();
    for path in files {
        path.is_file().then(|| read_file(path, MAX_FILE).ok()).hash(&mut hasher);
    }
    hasher.finish()
}

/// Decides when to reload, from a digest of the files at each poll.
struct Changes<D> {
    last: D,
    /// The number of polls until the next attempt, if one is needed.
    due_in: Option<u32>,
    backoff: u32,
}

impl<D: PartialEq> Changes<D> {
    const fn new(loaded: D) -> Self {
        Self { last: loaded, due_in: None, backoff: 1 }
    }

    fn poll(&mut self, digest: D, reload: impl FnOnce() -> bool) {
        self.due_in = match self.due_in {
            // Wait for a poll without a change, because the writer may not have finished.
            _ if digest != self.last => {
                self.last = digest;
                self.backoff = 1;
                Some(1)
            }
            None => None,
            Some(polls @ 2..) => Some(polls - 1),
            Some(_) if reload() => None,
            // The same files may be accepted later, for example a certificate that is not valid yet.
            Some(_) => {
                self.backoff = MAX_BACKOFF.min(2 * self.backoff);
                Some(self.backoff)
            }
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the polls that reload. Each letter is the files' state at one poll, and capitals are invalid.
    fn reloads(states: &str) -> Vec<usize> {
        let (mut changes, mut polls) = (Changes::new('a'), Vec::new());
        for (poll, state) in states.chars().enumerate() {
            changes.poll(state, || {
                polls.push(poll);
                state.is_lowercase()
            });
        }
        polls
    }

    #[test]
    fn files_are_reloaded_once_after_they_stop_changing() {
        assert_eq!(reloads("aaaa"), [0; 0]);
        assert_eq!(reloads("aBcdddd"), [4]);
        assert_eq!(reloads("bbbaaa"), [1, 4]);
    }

    #[test]
    fn a_failed_reload_is_retried_with_backoff_and_promptly_after_a_change() {
        assert_eq!(reloads(&"B".repeat(200)), [1, 3, 7, 15, 31, 63, 123, 183]);
        assert_eq!(reloads("BBBBBBBBBcccc"), [1, 3, 7, 10]);
    }
}
