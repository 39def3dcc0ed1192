//! Settings that also affect open connections: credentials, and the offer of the extension.

use alloc::vec::Vec;

use super::{Hub, executing, refuse_queries};
use crate::lock::Backend;
use crate::server::close::CloseReason;
use crate::server::connection::Connection;
use crate::server::credentials::{Credentials, Keyring};
use crate::server::exchange::WireRole;
use crate::time::Instant;
use crate::wire::auth::Secret;

impl<L: Backend> Hub<L> {
    /// Offers the [extended protocol](crate::wire::extended) to new text-protocol connections, or withdraws
    /// the offer. It is off by default.
    ///
    /// Withdrawing the offer closes extended connections with `not_active`. Their holds are unaffected.
    pub fn offer_extension(&mut self, is_offered: bool) {
        self.extension.serve = Some(executing::serve);
        if core::mem::replace(&mut self.extension.is_offered, is_offered) && !is_offered {
            self.policy_changed();
        }
    }

    /// Offers to forward new connections to the leader (`XP-1`). It is off by default, and is only offered
    /// together with the extension, while the role is [`Moved`](crate::server::Role::Moved).
    ///
    /// The adapter must then handle [forwarded](Connection::is_forwarded) connections.
    pub const fn offer_forwarding(&mut self, is_offered: bool) {
        self.extension.offers_forwarding = is_offered;
    }

    /// Sets the secret for new connections. Existing ones are unaffected, even if not yet authenticated.
    ///
    /// On a hub with named credentials, this acts like [`set_credentials`](Self::set_credentials) with the
    /// same set.
    pub fn set_secret(&mut self, secret: Secret) {
        self.set_credentials(secret, self.keyring.named().cloned());
    }

    /// Replaces the shared secret and the named credentials. See [`Keyring::new`].
    ///
    /// An open connection gets the new prefixes of its secret. If it loses any keys, its waiters are rejected
    /// with a retryable error. A connection whose secret was removed is closed, except that connections on
    /// the old shared secret stay open if `named` is `None`. Holds are unaffected.
    ///
    /// A request for a key outside the prefixes is not executed, and gets a reply that clients treat as
    /// definite:
    ///
    /// | Protocol | Acquire | Other requests |
    /// | --- | --- | --- |
    /// | Extended | `E forbidden` | `E forbidden` |
    /// | Text | `B` | `N` |
    /// | T2 | `T` | `N` |
    /// | V3 | `E` bad key | `E` bad key |
    pub fn set_credentials(&mut self, secret: Secret, named: Option<Credentials>) {
        if named.is_some() || self.keyring.named().is_some() {
            self.policy_changed();
        }
        self.keyring = Keyring::new(secret, named);
    }

    fn policy_changed(&mut self) {
        self.policy_version = self.policy_version.wrapping_add(1);
        self.peers.wake_all();
    }

    /// Applies the current credentials and offer to a connection.
    #[cold]
    pub(super) fn apply_policy(&mut self, now: Instant, connection: &mut Connection) {
        connection.learn_policy(self.policy_version, &self.keyring);
        let Some(old) = connection.credential() else { return };
        let new = self.keyring.successor(old).cloned();
        let is_narrowed = new.as_ref().is_some_and(|new| !new.includes(old));
        let close = match new {
            None => Some(CloseReason::CredentialRemoved),
            Some(new) => {
                connection.set_credential(new);
                (connection.is_extended() && !self.extension.is_offered).then_some(CloseReason::NotActive)
            }
        };
        if is_narrowed {
            // The client repeats its queries, which are then checked against the new credential (`WA-4`).
            refuse_queries(&mut self.locks, now, connection, WireRole::NoLeader);
        }
        let loses_waiters = (is_narrowed || close.is_some()) && connection.has_unanswered();
        if loses_waiters && connection.rejects_per_request() {
            let mut left = Vec::new();
            self.locks.disconnect(now, connection.id(), |id| left.push(id));
            self.statistics.waiters_left += left.len() as u64;
            self.reject_waiters(now, connection, &left);
        }
        if let Some(cause) = close {
            connection.dismiss(now, cause);
        } else if loses_waiters && !connection.rejects_per_request() {
            connection.close_as_inactive(now, WireRole::NotActive);
        }
    }
}
