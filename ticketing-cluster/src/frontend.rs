//! The client-facing server, as [`drive`](crate::drive) sees it.

use std::sync::Arc;
use std::time::Duration;

use ticketing_host::server::LeaderHandle;
use ticketing_host::server::history::History;
use ticketing_proto::id::Token;
use ticketing_proto::lock::{Holds, Inheritance};
use ticketing_proto::server::Role;

/// The operations of [`LeaderHandle`], so that a server on a simulated clock can take its place.
pub trait Frontend: Clone + Send + Sync + 'static {
    /// See [`LeaderHandle::wait_for_entry`].
    fn wait_for_entry(&self) -> impl Future<Output = ()> + Send;

    /// See [`LeaderHandle::take_entry`].
    fn take_entry(&self) -> Option<Vec<u8>>;

    /// See [`LeaderHandle::withheld_replies`]. Must not wake [`wait_for_entry`](Self::wait_for_entry).
    fn withheld_replies(&self) -> usize;

    /// See [`LeaderHandle::handle_committed`].
    fn handle_committed(&self);

    /// See [`LeaderHandle::inherit`].
    fn inherit(&self, holds: &Holds, age: impl Fn(Token) -> Duration) -> Inheritance;

    /// See [`LeaderHandle::lead`].
    fn lead(&self, with: Inheritance) -> Inheritance;

    /// See [`LeaderHandle::hand_over`].
    fn hand_over(&self, role: Role);

    /// See [`LeaderHandle::follow`].
    fn follow(&self, role: Role);

    /// See [`LeaderHandle::history`]. The default implementation has none.
    #[doc(hidden)]
    fn history(&self) -> Option<Arc<History>> {
        None
    }
}

impl Frontend for LeaderHandle {
    fn wait_for_entry(&self) -> impl Future<Output = ()> + Send {
        Self::wait_for_entry(self)
    }

    fn take_entry(&self) -> Option<Vec<u8>> {
        Self::take_entry(self)
    }

    fn withheld_replies(&self) -> usize {
        Self::withheld_replies(self)
    }

    fn handle_committed(&self) {
        Self::handle_committed(self);
    }

    fn inherit(&self, holds: &Holds, age: impl Fn(Token) -> Duration) -> Inheritance {
        Self::inherit(self, holds, age)
    }

    fn lead(&self, with: Inheritance) -> Inheritance {
        Self::lead(self, with)
    }

    fn hand_over(&self, role: Role) {
        Self::hand_over(self, role);
    }

    fn follow(&self, role: Role) {
        Self::follow(self, role);
    }

    fn history(&self) -> Option<Arc<History>> {
        Some(Self::history(self))
    }
}
