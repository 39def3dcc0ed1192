//! Deprecated names from earlier releases.

use std::io;

use ticketing_proto::id::Token;

use super::{Server, ServerHandle};
use crate::runtime::Runtime;

/// A former name of [`ServerHandle`].
#[deprecated(note = "use `ServerHandle`")]
pub type ShutdownHandle = ServerHandle;

/// A former name of [`ServerHandle`].
#[deprecated(note = "use `ServerHandle`")]
pub type ReloadHandle = ServerHandle;

/// A boxed callback for [`ServerConfig::with_reserve`](super::ServerConfig::with_reserve).
#[deprecated(note = "pass a closure to `ServerConfig::with_reserve`, or implement `Record`")]
pub type Reserve = Box<dyn FnMut() -> io::Result<Token> + Send>;

impl<R: Runtime> Server<R> {
    /// Calls [`handle`](Self::handle).
    #[deprecated(note = "use `handle`")]
    #[must_use]
    pub fn shutdown_handle(&self) -> ServerHandle {
        self.handle()
    }

    /// Calls [`handle`](Self::handle).
    #[deprecated(note = "use `handle`")]
    #[must_use]
    pub fn reload_handle(&self) -> ServerHandle {
        self.handle()
    }
}
