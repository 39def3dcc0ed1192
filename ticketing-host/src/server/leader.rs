//! The interface between a cluster node and its lock server.

use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use ticketing_proto::id::Token;
use ticketing_proto::lock::{Backend as _, Holds, Inheritance, Leader};
use ticketing_proto::server::{Credential, Role};

use super::history::History;
use super::shared::Shared;
use super::stream::LocalStream;

/// Connects a server to the Raft log: sets its role, takes its proposals and reports commits. See [`Leader`].
///
/// Calls take the mutex that the server's connections share.
#[derive(Clone)]
pub struct LeaderHandle {
    shared: Arc<Shared<Leader>>,
}

impl LeaderHandle {
    pub(super) const fn new(shared: Arc<Shared<Leader>>) -> Self {
        Self { shared }
    }

    /// Makes the server forward clients to the leader while it is a follower, if they select that (`XP`).
    ///
    /// `forward` receives the plaintext of one authenticated client and must not block. It copies the stream to and from
    /// the leader's [`connect_forwarded`](super::ServerHandle::connect_forwarded), and drops it when that fails or the
    /// leader changes. Only the first call has an effect.
    pub fn forward_with(&self, forward: impl Fn(LocalStream) + Send + Sync + 'static) {
        self.shared.forwarder.get_or_init(|| AssertUnwindSafe(Box::new(forward)));
        self.shared.call(|hub| hub.offer_forwarding(true));
    }

    /// Waits until [`take_entry`](Self::take_entry) may return an entry. Only one task may wait at a time.
    pub async fn wait_for_entry(&self) {
        self.shared.entry_ready.notified().await;
    }

    /// Takes the next log entry to propose, if any.
    #[must_use]
    pub fn take_entry(&self) -> Option<Vec<u8>> {
        let now = self.shared.clock.now();
        self.shared.call(|hub| hub.with(now, Leader::take_entry))
    }

    /// Returns the number of replies that wait for a commit.
    #[must_use]
    pub fn withheld_replies(&self) -> usize {
        self.shared.read(|hub| hub.locks().withheld_replies())
    }

    /// Reports that the oldest pending entry is committed and applied, which lets the server send its
    /// replies.
    pub fn handle_committed(&self) {
        let now = self.shared.clock.now();
        self.shared.call(|hub| hub.with(now, |leader| leader.handle_committed(now)));
    }

    /// Prepares the state for [`lead`](Self::lead). `age` returns the time since each hold was granted.
    ///
    /// Visits every hold, but does not block connections.
    ///
    /// # Panics
    /// Panics if the OS random source is unavailable.
    #[must_use]
    pub fn inherit(&self, holds: &Holds, age: impl Fn(Token) -> Duration) -> Inheritance {
        let hash_seed = [(); 2].map(|()| getrandom::u64().expect("the OS random source is available"));
        Inheritance::new(self.shared.clock.now(), holds, age, hash_seed)
    }

    /// Makes the server the leader. Returns its previous state, so that the caller can drop it off the
    /// request path.
    pub fn lead(&self, mut with: Inheritance) -> Inheritance {
        let now = self.shared.clock.now();
        self.shared.call(|hub| {
            hub.with(now, |locks| locks.lead(now, &mut with));
            hub.set_role(now, Role::Active);
        });
        self.shared.history.set_leading(SystemTime::now(), true);
        with
    }

    /// Prepares for a leadership transfer. Call [`follow`](Self::follow) afterwards.
    ///
    /// The server stops executing requests, answers those in flight as they commit, and then notifies clients
    /// of the new role.
    pub fn hand_over(&self, role: Role) {
        let now = self.shared.clock.now();
        self.shared.history.set_leading(SystemTime::now(), false);
        self.shared.call(|hub| hub.set_role(now, role));
    }

    /// Steps down to `role`. Requests that wait for an uncommitted entry get an indeterminate result, which
    /// closes a base-protocol connection without a reply (`CL-10`).
    pub fn follow(&self, role: Role) {
        let now = self.shared.clock.now();
        self.shared.history.set_leading(SystemTime::now(), false);
        self.shared.call(|hub| {
            hub.with(now, Leader::step_down);
            hub.set_role(now, role);
        });
    }

    /// Returns the server's history, in which the node records holds and jobs as it applies the log.
    #[doc(hidden)]
    #[must_use]
    pub fn history(&self) -> Arc<History> {
        Arc::clone(&self.shared.history)
    }

    /// Logs the waits that have become long since the last call. Call it every few seconds.
    #[doc(hidden)]
    pub fn log_long_waits(&self) {
        let now = self.shared.clock.now();
        self.shared.call(|hub| hub.with(now, |leader| leader.note_long_waits(now)));
    }

    /// Returns one credential for each secret that the server's connected clients have authenticated with.
    #[doc(hidden)]
    #[must_use]
    pub fn credentials_in_use(&self) -> Vec<Credential> {
        self.shared.in_use.connected()
    }

    /// Like [`credentials_in_use`](Self::credentials_in_use), and includes the clients of the last day.
    #[doc(hidden)]
    #[must_use]
    pub fn recent_credentials(&self) -> Vec<Credential> {
        self.shared.in_use.recent(self.shared.clock.now())
    }
}

impl fmt::Debug for LeaderHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LeaderHandle").finish_non_exhaustive()
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use std::panic::{RefUnwindSafe, UnwindSafe};

    /// A program may use the handle inside `catch_unwind`.
    const _: () = {
        const fn is_unwind_safe<T: UnwindSafe + RefUnwindSafe>() {}
        is_unwind_safe::<super::LeaderHandle>();
    };
}
