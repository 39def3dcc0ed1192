//! Spawns background threads.

#[cfg(feature = "admin")]
use std::io;

use ticketing_host::thread::spawn;

use crate::failure::Failure;

/// Spawns a named, detached thread.
///
/// # Errors
/// Fails if the OS cannot create the thread.
pub fn start_thread(name: &str, run: impl FnOnce() + Send + 'static) -> Result<(), Failure> {
    spawn(name, run).map(drop).map_err(Failure::internal)
}

/// Runs `work` in the blocking pool of the current tokio runtime. `name` identifies the work in an error.
///
/// # Errors
/// Fails if no thread can be started, `work` panics, or the runtime shuts down first.
#[cfg(feature = "admin")]
pub async fn run_blocking<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use ticketing_host::thread::start_error;

    // tokio panics if the pool has no thread and cannot start one, which would end the caller's task for good.
    let task = catch_unwind(AssertUnwindSafe(|| tokio::task::spawn_blocking(work)));
    let task = task.map_err(|_| start_error(name, &io::ErrorKind::WouldBlock.into()))?;
    task.await.map_err(io::Error::other)
}

#[cfg(all(test, feature = "admin"))]
mod tests {
    use tokio::runtime::Builder;

    use super::*;

    #[test]
    fn blocking_work_without_a_thread_fails_with_its_name() {
        let runtime = Builder::new_current_thread().thread_stack_size(usize::MAX / 4).build().unwrap();
        let error = runtime.block_on(run_blocking("reload", || ())).unwrap_err();
        assert!(error.to_string().starts_with("failed to start thread `reload`: the limit"), "{error}");
    }
}
