//! Fetches a new secret after a server has refused the current one.

use std::panic::{AssertUnwindSafe, RefUnwindSafe, UnwindSafe, catch_unwind};
use std::path::{self, Path};
use std::sync::Arc;
use std::{fmt, io};

use ticketing_proto::wire::auth::Secret;

use crate::input::{read_secret, reread_secret};

/// A function that returns the current secret, and may block.
#[derive(Clone)]
pub(super) struct SecretLoader(Arc<dyn Fn() -> io::Result<Secret> + Send + Sync>);

// Clients and tickets contain a loader, and must stay unwind safe. Its panics never reach their callers.
impl UnwindSafe for SecretLoader {}
impl RefUnwindSafe for SecretLoader {}

impl SecretLoader {
    /// Wraps `load`.
    pub(super) fn new(load: impl Fn() -> io::Result<Secret> + Send + Sync + 'static) -> Self {
        Self(Arc::new(load))
    }

    /// Reads a secret file, and returns the secret with a loader for the same file.
    ///
    /// # Errors
    /// Fails if the file cannot be read or is empty, with the path in the message.
    pub(super) fn of_file(path: &Path) -> io::Result<(Secret, Self)> {
        let secret = read_secret(path).map_err(|error| with_path(path, &error))?;
        Ok((secret, Self::rereading(path)?))
    }

    /// Returns a loader for a file that has been read before.
    pub(super) fn rereading(path: &Path) -> io::Result<Self> {
        // The working directory may change. Symbolic links stay unresolved, because a rotation may replace
        // them.
        let path = path::absolute(path)?;
        Ok(Self::new(move || reread_secret(&path).map_err(|error| with_path(&path, &error))))
    }

    /// Loads the secret on a thread of its own, so that a slow disk cannot delay renewals. Calls `finish`
    /// once.
    pub(super) fn start(&self, finish: impl FnOnce(io::Result<Secret>) + Clone + Send + 'static) {
        let Self(load) = self.clone();
        let fail = finish.clone();
        let thread = crate::thread::spawn("ticketing-secret", move || {
            let loaded = catch_unwind(AssertUnwindSafe(|| load()));
            finish(loaded.unwrap_or_else(|_| Err(io::Error::other("the loader panicked"))));
        });
        if let Err(error) = thread {
            fail(Err(error));
        }
    }
}

fn with_path(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("cannot read the secret file {}: {error}", path.display()))
}

impl fmt::Debug for SecretLoader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SecretLoader").finish_non_exhaustive()
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;
    use crate::client::{Client, Ticket};

    /// A program may use clients and tickets inside `catch_unwind`.
    const _: () = {
        const fn is_unwind_safe<T: UnwindSafe + RefUnwindSafe>() {}
        is_unwind_safe::<Client>();
        is_unwind_safe::<Ticket>();
    };
}
