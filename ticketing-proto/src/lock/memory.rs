//! Lets a host refuse new work while its memory is short (`AD-4`).

/// A kind of new work that needs memory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Work {
    /// A hold that does not follow a wait.
    Lock,
    /// A queued acquire.
    Waiter,
    /// A waiting query.
    Watcher,
    /// The first checkpoint of a key.
    Checkpoint,
    /// The record of a wait in the history.
    Event,
    /// A connection to the lock protocol.
    Connection,
    /// A connection to the HTTP API.
    HttpConnection,
}

/// The host's check of its memory.
#[derive(Clone, Copy, Debug)]
pub struct MemoryGate {
    /// Returns whether there is memory for more work of a kind.
    pub has_room: Option<fn(Work) -> bool>,
    /// The [size](super::Checkpoints::size) from which no checkpoint is added. Checkpoints never expire, so they
    /// could otherwise keep the gate closed for ever.
    pub max_checkpoints_size: usize,
}

impl Default for MemoryGate {
    fn default() -> Self {
        Self::OPEN
    }
}

impl MemoryGate {
    /// Admits everything.
    pub const OPEN: Self = Self { has_room: None, max_checkpoints_size: usize::MAX };

    /// The number of items of each kind that are always admitted. Memory that no refusal frees, such as that of the
    /// Raft log, must not stop the service.
    pub const ALWAYS_ADMITTED: usize = 256;

    /// Returns whether to admit `work`, of which the server has `count` items.
    #[inline]
    #[must_use]
    pub(crate) fn admits(&self, work: Work, count: usize) -> bool {
        count < Self::ALWAYS_ADMITTED || self.has_room.is_none_or(|has_room| has_room(work))
    }
}
