//! Deprecated names of [`Hub`] and [`Server`] items.

use super::{Connection, Hub, Server, ServerTimeoutReason};
use crate::id::{ConnectionId, Token};
use crate::lock::Usage;
use crate::time::Instant;
use crate::tls::ServerTls;
use crate::wire::auth::Secret;

#[doc(hidden)]
impl ServerTimeoutReason {
    /// The former name of [`Locks`](Self::Locks).
    #[deprecated(note = "use `ServerTimeoutReason::Locks`")]
    #[expect(non_upper_case_globals, reason = "stands in for a renamed variant")]
    pub const Table: Self = Self::Locks;
}

#[doc(hidden)]
impl Hub {
    /// Updates `connection` and handles its expired timeouts.
    #[deprecated(note = "use `update`, or `handle_connection_timeout` when a timeout is due")]
    pub fn attend(&mut self, now: Instant, connection: &mut Connection) {
        self.update(now, connection);
        self.handle_connection_timeout(now, connection);
    }

    /// Returns the next connection that needs an update.
    #[deprecated(note = "use `poll_wake`")]
    #[must_use]
    pub fn poll_mail(&mut self) -> Option<ConnectionId> {
        self.poll_wake()
    }
}

#[doc(hidden)]
impl Server {
    /// Returns the number of connections.
    #[deprecated(note = "use `hub().connections()`")]
    #[must_use]
    pub fn connections(&self) -> usize {
        self.hub.connections()
    }

    /// Returns the number of unauthenticated connections.
    #[deprecated(note = "use `hub().unauthenticated()`")]
    #[must_use]
    pub const fn unauthenticated(&self) -> usize {
        self.hub.unauthenticated()
    }

    /// Returns the usage of each admission limit.
    #[deprecated(note = "use `hub().usage()`")]
    #[must_use]
    pub fn usage(&self) -> Usage {
        self.hub.usage()
    }

    /// Returns the number of fencing tokens that can still be issued.
    #[deprecated(note = "use `hub().tokens_left()`")]
    #[must_use]
    pub fn tokens_left(&self) -> u64 {
        self.hub.tokens_left()
    }

    /// Extends the token range to `last`.
    #[deprecated(note = "use `change(now, |hub| hub.extend_tokens(last))`")]
    pub fn extend_tokens(&mut self, last: Token) {
        self.hub.extend_tokens(last);
    }

    /// Sets the secret for new connections.
    #[deprecated(note = "use `change(now, |hub| hub.set_secret(secret))`")]
    pub fn set_secret(&mut self, secret: Secret) {
        self.hub.set_secret(secret);
    }

    /// Sets the TLS configuration for new connections.
    #[deprecated(note = "use `change(now, |hub| hub.set_tls(tls))`")]
    pub fn set_tls(&mut self, tls: Option<ServerTls>) {
        self.hub.set_tls(tls);
    }
}
