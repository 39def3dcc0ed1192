//! Spawns background threads.

use std::io;
use std::thread::Builder;

use crate::failure::Failure;

/// Spawns a named, detached thread.
///
/// # Errors
/// Fails if the OS cannot create the thread.
#[doc(hidden)]
pub fn start_thread(name: &str, run: impl FnOnce() + Send + 'static) -> Result<(), Failure> {
    // A non-generic inner function keeps the large spawn code from being instantiated for each caller.
    fn start(name: &str, run: Box<dyn FnOnce() + Send>) -> io::Result<()> {
        Builder::new().name(name.to_owned()).spawn(run).map(drop)
    }
    start(name, Box::new(run))
        .map_err(|error| Failure::internal(format_args!("failed to spawn thread `{name}`: {error}")))
}
