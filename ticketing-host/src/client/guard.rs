//! Keeps a hold for work that outlives its caller.

use std::fmt;

use ticketing_proto::client::Loss;
use ticketing_proto::client::internal::Notice;
use ticketing_proto::id::Token;

use super::ticket::Ticket;

/// Keeps a lock held for a spawned task or thread. Created by [`Ticket::guard`].
///
/// The lock is renewed as before, and is released once its ticket and all its guards have been dropped, on any thread.
/// No call waits for a guard: `with_lock` returns when its work does, and a job whose work returns before its guards are
/// dropped fails with [`OnceError::Guarded`](super::OnceError::Guarded). In a job, therefore, join the spawned work, or
/// drop the guard before you send its result through a channel.
///
/// [`loss`](Self::loss) tells the work to stop, and keeps showing its first reason. Stop promptly, whatever that is.
/// [`Loss::Closed`] and [`Loss::Resigned`] do not end the renewal, but the guard does not show a later outage, break or
/// maximum hold. An embedded mio client renews nothing after its close.
#[must_use = "move the guard into the spawned work, or the lock can be released while that work runs"]
pub struct LockGuard(Ticket);

impl Ticket {
    /// Returns a guard that keeps the lock even if this ticket, or the call that lent it, is dropped. Move one into each
    /// task or thread that the work spawns.
    pub fn guard(&self) -> LockGuard {
        self.handle.expiry.update(|leases, _| leases.holds.add_guard(self.id));
        LockGuard(self.alias())
    }
}

impl LockGuard {
    /// Returns the lock's [key](Ticket::key).
    #[must_use]
    pub fn key(&self) -> &str {
        self.0.key()
    }

    /// Returns the [fencing token](Ticket::token).
    #[must_use]
    pub const fn token(&self) -> Token {
        self.0.token()
    }

    /// Returns the holder's [slot](Ticket::slot).
    #[must_use]
    pub const fn slot(&self) -> u16 {
        self.0.slot()
    }

    /// Returns why the work must stop, or `None` while it may continue. Check it between the steps of blocking work.
    ///
    /// The guard of a scoped call shows an expiry from the start of the [grace](ticketing_proto::client::LockOptions::grace).
    #[must_use]
    pub fn loss(&self) -> Option<Loss> {
        self.0.reason(Notice::Guard)
    }

    /// Waits until there is a [`loss`](Self::loss). The future is cancel-safe.
    pub async fn lost(&self) -> Loss {
        self.0.watch_for(Notice::Guard).await.unwrap_or(Loss::NotHeld)
    }
}

impl Clone for LockGuard {
    fn clone(&self) -> Self {
        self.0.guard()
    }
}

impl Drop for LockGuard {
    fn drop(&mut self) {
        self.0.end_guard();
    }
}

impl fmt::Debug for LockGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LockGuard").field("key", &self.key()).field("token", &self.token()).finish()
    }
}
