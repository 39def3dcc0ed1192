use alloc::vec::Vec;
use core::time::Duration;

use super::{Checkpoints, HoldCheck};
use crate::checkpoint::Checkpoint;
use crate::id::{ConnectionId, Token};
use crate::key::{Key, KeyRef};
use crate::label::Label;
use crate::limits::LeaseSecs;
use crate::sharing::{Blocker, Holder, Limit};
use crate::time::Instant;

/// A snapshot of a held lock, for the admin API.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HoldView {
    /// The index of the key's entry. A listing can resume after this position.
    pub place: u32,
    /// The lock's key.
    pub key: Key,
    /// The hold's fencing token.
    pub token: Token,
    /// The other keys held by this token, which are released together.
    pub others: Vec<Key>,
    /// The time since the grant, across all renewals.
    pub held_for: Duration,
    /// The remaining lease.
    pub lease_left: Duration,
    /// The number of waiters.
    pub waiters: u32,
    /// How long the first waiter has waited.
    pub oldest_wait: Option<Duration>,
    /// The connection that acquired or last renewed the lock, if [tracked](LockAdmin::remember_holders). It
    /// may have closed since.
    pub connection: Option<ConnectionId>,
}

/// A snapshot of a waiter, for the admin API.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WaiterView {
    /// The requesting connection.
    pub connection: ConnectionId,
    /// The time spent waiting.
    pub waited: Duration,
    /// The remaining wait, or `None` if unlimited.
    pub wait_left: Option<Duration>,
    /// The requested lease.
    pub lease: LeaseSecs,
}

/// A snapshot of a free key that has waiters, for the admin API.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ReservedView {
    /// The index of the key's entry, as in [`HoldView::place`].
    pub place: u32,
    /// The key.
    pub key: Key,
    /// The number of waiters.
    pub waiters: u32,
    /// How long the first waiter has waited.
    pub oldest_wait: Option<Duration>,
}

/// The reason why an admin operation on checkpoints was refused. Nothing was changed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CheckpointError {
    /// The server has nowhere to store checkpoints (`CP-3`).
    #[error("the server has no state directory for checkpoints; start it with --state-dir")]
    NoStateDir,
    /// The node is not the leader.
    #[error("this node is not the leader; try again")]
    NotLeader,
    /// This key is held (`CP-6`).
    #[error("the key {0:?} is held; try again when it is released")]
    Held(Key),
    /// An import would exceed the limit (`CP-5`).
    #[error("the import needs {needed} checkpoints, but the limit is {limit}; raise --max-checkpoints")]
    TooMany {
        /// The limit on checkpoints.
        limit: u32,
        /// The number of checkpoints after the import.
        needed: usize,
    },
    /// An import would leave too little memory for locks (`AD-4`).
    #[doc(hidden)]
    #[error(
        "checkpoints take half of the server's memory; restart it with more memory, or with --max-checkpoints"
    )]
    NoMemory,
}

/// Identifies what an operator has changed or seen, for [`LockAdmin::durability`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Receipt(pub(super) u64);

/// A page of checkpoints, from [`LockAdmin::list_checkpoints`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Listing {
    /// The checkpoints, in key order.
    pub checkpoints: Vec<(Key, Checkpoint)>,
    /// The page may be shown once this is [durable](LockAdmin::durability).
    pub receipt: Receipt,
    /// Whether the last sync failed. The server is still trying to save changes that the page does not show.
    pub is_failing: bool,
}

/// Whether a change is durable (`CP-3`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Durability {
    /// The sync or commit has not finished.
    Pending,
    /// The change and all earlier ones are durable.
    Durable,
    /// The sync failed or leadership was lost. The change may or may not last, and is safe to repeat.
    Unknown,
}

/// The admin interface for inspecting and breaking locks. Inspection does not affect holds or leases.
pub trait LockAdmin {
    /// Starts tracking the connection that acquires each lock, at a cost of 16 bytes per lock.
    fn remember_holders(&mut self);

    /// Appends up to 1024 held locks whose keys start with `prefix`, and returns the next cursor if more
    /// remain. Start with `from` at 0. Each call does bounded work.
    ///
    /// A hold that exists throughout the listing appears exactly once. Other holds may or may not appear, and
    /// a reacquired key may appear with both tokens. A shared key appears once, with its oldest hold.
    #[must_use]
    fn list(&self, now: Instant, from: u32, prefix: &[u8], out: &mut Vec<HoldView>) -> Option<u32>;

    /// Returns the oldest hold on `key` and its first `at_most` waiters.
    #[must_use]
    fn inspect(&self, now: Instant, key: KeyRef<'_>, at_most: usize) -> Option<(HoldView, Vec<WaiterView>)>;

    /// Returns the first `at_most` holds on `key` whose tokens are above `after`, oldest first.
    #[must_use]
    fn holders(&self, now: Instant, key: KeyRef<'_>, after: u64, at_most: usize) -> Vec<(HoldView, Holder)>;

    /// Returns what blocks the queue of `key`, and its first `at_most` waiters with their limits. Unlike
    /// [`inspect`](Self::inspect), this includes a free key that has waiters. Returns `None` for an unused key.
    #[must_use]
    fn queue(
        &self,
        now: Instant,
        key: KeyRef<'_>,
        at_most: usize,
    ) -> Option<(Blocker, Vec<(WaiterView, Limit)>)>;

    /// Returns the other keys that a key set at the head of the queue of `key` is waiting for (`WA-1`).
    #[must_use]
    fn needs(&self, key: KeyRef<'_>) -> Vec<Key>;

    /// Appends the free keys with waiters among the entries that [`list`](Self::list) visits from this cursor.
    fn list_reserved(&self, now: Instant, from: u32, prefix: &[u8], out: &mut Vec<ReservedView>);

    /// Returns the number of holds on `key`.
    #[must_use]
    fn holder_count(&self, key: KeyRef<'_>) -> u16;

    /// Applies `check` to the holds of a standalone server. A cluster node reads its replica instead.
    #[doc(hidden)]
    #[must_use]
    fn check_holds(&self, check: HoldCheck<'_>) -> bool;

    /// Returns the label of `hold` (`XA-8`), or `None` if it has none or has ended.
    #[must_use]
    fn hold_label(&self, hold: &HoldView) -> Option<Label>;

    /// Returns the labels of the first `at_most` waiters for `key`, in the order of
    /// [`inspect`](Self::inspect).
    #[must_use]
    fn waiter_labels(&self, key: KeyRef<'_>, at_most: usize) -> Vec<Option<Label>>;

    /// Returns the number of waiters for a free key that is reserved for a multi-key acquire.
    #[must_use]
    fn kept_for(&self, key: KeyRef<'_>) -> u32;

    /// Forcibly releases all keys of `token` if it holds `key`, and grants each to its next waiter. Returns
    /// whether it did. The token check protects newer holds.
    ///
    /// The holder is not notified, and finds out when it renews or releases. A leader's break can be lost until it is
    /// [confirmed](Self::confirm_holds).
    fn break_hold(&mut self, now: Instant, key: KeyRef<'_>, token: Token) -> bool;

    /// Returns a receipt that becomes [durable](Self::durability) once the holds are committed as they are now, and
    /// this node is confirmed as the leader. A standalone table needs no confirmation, and returns `None`.
    fn confirm_holds(&mut self) -> Option<Receipt>;

    /// Returns the checkpoints, including changes that are not durable yet.
    ///
    /// # Errors
    /// Fails if this node cannot serve checkpoints.
    fn checkpoints(&self) -> Result<&Checkpoints, CheckpointError>;

    /// Returns the first `at_most` checkpoints whose keys start with `prefix` and follow `after`. A standalone table
    /// returns what it last synced. A leader's page needs a commit, which also confirms its leadership (`CP-3`).
    ///
    /// # Errors
    /// Fails like [`checkpoints`](Self::checkpoints).
    fn list_checkpoints(
        &mut self,
        prefix: &[u8],
        after: Option<KeyRef<'_>>,
        at_most: usize,
    ) -> Result<Listing, CheckpointError>;

    /// Returns the limit on checkpoints (`CP-5`).
    #[must_use]
    fn max_checkpoints(&self) -> u32;

    /// Removes the checkpoint of `key` and returns it, if there is one (`CP-6`).
    ///
    /// # Errors
    /// Fails like [`checkpoints`](Self::checkpoints), or if the key is held.
    fn forget_checkpoint(
        &mut self,
        now: Instant,
        key: KeyRef<'_>,
    ) -> Result<(Option<Checkpoint>, Receipt), CheckpointError>;

    /// Removes the failure, start and due time of `key`, and returns the checkpoint as it was, if any (`JB-11`).
    ///
    /// # Errors
    /// Fails like [`checkpoints`](Self::checkpoints), or if the key is held.
    fn clear_checkpoint(
        &mut self,
        now: Instant,
        key: KeyRef<'_>,
    ) -> Result<(Option<Checkpoint>, Receipt), CheckpointError>;

    /// Creates or raises checkpoints without their tokens, and returns how many changed (`CP-6`). The work is
    /// linear in the size of `from`.
    ///
    /// # Errors
    /// Fails like [`checkpoints`](Self::checkpoints), or if any key is held or the limit would be exceeded.
    fn import_checkpoints(
        &mut self,
        now: Instant,
        from: &Checkpoints,
    ) -> Result<(usize, Receipt), CheckpointError>;

    /// Returns whether the change with this receipt is durable.
    #[must_use]
    fn durability(&self, receipt: Receipt) -> Durability;

    /// Returns the last token issued, or one less than the first if none was.
    #[must_use]
    fn last_token(&self) -> u64;

    /// Returns the age of the oldest waiter across all keys.
    #[must_use]
    fn oldest_wait(&self, now: Instant) -> Option<Duration>;
}
