//! Deprecated names from earlier releases.

use std::ops::Deref;

use ticketing_host::client as host;

use crate::{
    AcquireError, AcquireOptions, Client, ClientBuilder, EmbeddedServer, Secret, Server, ServerHandle,
    Ticket, Usage,
};

/// A former name of [`ServerHandle`].
#[doc(hidden)]
#[deprecated(note = "use `ServerHandle`")]
pub type ShutdownHandle = ServerHandle;

/// A former name of [`ServerHandle`].
#[doc(hidden)]
#[deprecated(note = "use `ServerHandle`")]
pub type ReloadHandle = ServerHandle;

impl Server {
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

impl EmbeddedServer {
    /// Calls [`ServerHandle::connections`].
    #[doc(hidden)]
    #[deprecated(note = "use `handle().connections()`")]
    #[must_use]
    pub fn connections(&self) -> usize {
        self.handle().connections()
    }

    /// Calls [`ServerHandle::usage`].
    #[doc(hidden)]
    #[deprecated(note = "use `handle().usage()`")]
    #[must_use]
    pub fn usage(&self) -> Usage {
        self.handle().usage()
    }
}

impl Client {
    /// Calls [`ClientBuilder::new`].
    #[doc(hidden)]
    #[deprecated(note = "use `ClientBuilder::new`")]
    pub fn builder() -> ClientBuilder {
        ClientBuilder::new()
    }

    /// Calls [`acquire_unless_full`](Self::acquire_unless_full).
    #[doc(hidden)]
    #[deprecated(note = "use `acquire_unless_full`")]
    pub fn try_acquire(&self, key: &str, options: AcquireOptions) -> Result<Ticket, AcquireError> {
        self.acquire_unless_full(key, options)
    }
}

impl ClientBuilder {
    /// Calls [`secret`](Self::secret).
    #[doc(hidden)]
    #[deprecated(note = "use `secret`")]
    pub fn token(self, token: Secret) -> Self {
        self.secret(token)
    }
}

#[doc(hidden)]
impl Deref for Client {
    type Target = host::Client;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

#[doc(hidden)]
impl Deref for Ticket {
    type Target = host::Ticket;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}
