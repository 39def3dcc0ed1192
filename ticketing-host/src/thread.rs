//! Starts named threads, with errors that name the thread.

use std::io::{self, ErrorKind};
use std::thread::{Builder, JoinHandle};

/// Starts a thread.
///
/// # Errors
/// Returns a [`start_error`] if the OS cannot create the thread.
pub fn spawn(name: &str, run: impl FnOnce() + Send + 'static) -> io::Result<JoinHandle<()>> {
    // A non-generic inner function keeps the large spawn code from being instantiated for each caller.
    fn spawn_boxed(name: &str, run: Box<dyn FnOnce() + Send>) -> io::Result<JoinHandle<()>> {
        Builder::new().name(name.to_owned()).spawn(run).map_err(|error| start_error(name, &error))
    }
    spawn_boxed(name, Box::new(run))
}

/// Explains why the thread `name` did not start. The result has the same kind as `error`.
#[must_use]
pub fn start_error(name: &str, error: &io::Error) -> io::Error {
    let message = match error.kind() {
        // `pthread_create` reports both causes as "Resource temporarily unavailable".
        ErrorKind::WouldBlock => format!(
            "failed to start thread `{name}`: the limit on threads is reached, or there is no memory for a \
             stack; check `ulimit -u`, the cgroup's pids.max, `ulimit -d` and `ulimit -v`"
        ),
        _ => format!("failed to start thread `{name}`: {error}"),
    };
    io::Error::new(error.kind(), message)
}
