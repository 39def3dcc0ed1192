//! The lock table: holds, wait queues, expiry and admission limits (`OP`, `EX`, `AD`).
//!
//! Servers use it through [`Locks`], and the admin API through [`LockAdmin`]. It is independent of the
//! protocol encoding and refers to connections only by ID.
//!
//! # Layers
//!
//! | Layer | Adds | In a cluster |
//! | --- | --- | --- |
//! | [`Holds`] | Tokens, keys and lease durations, modified by [`Change`]s | The replicated state machine |
//! | `Leases` (private) | Deadlines on the local clock | Never replicated |
//! | [`Table`] | Wait queues, admission limits and the token range | Leader only, like the connections |
//! | [`Leader`] | Log entries, and replies withheld until commit | Wraps a `Table` |
//!
//! # Paths
//!
//! Each [`Locks`] method is an adapter for one of these paths in `table`:
//!
//! - An acquire in any protocol becomes a `Request`. `acquire_request` admits it, recognizes retries, and
//!   then calls `grant` or `enqueue`.
//! - `end_hold` ends a hold for any reason, and `promote` grants its keys to the heads of their queues.
//! - A deferred result is a `Reply`. It is withheld until it is durable, and then goes to `Results`.
//!
//! # Data structures
//!
//! - **A hold** is a `Record` with a `HoldId`. Its owner, label, keys and deadline are reached through that
//!   record. Only `Holds::holder` and `holder_with` map a key to a hold.
//! - **Key entries** are 64 bytes, one cache line, and contain the key, its queue, and the token, lease and
//!   deadline of its hold. An uncontended base request therefore costs one lookup. Keys of up to 22 bytes are
//!   inline.
//! - **Slabs** store entries and waiters in chunks of 1024, with 32-bit indices. Growth moves nothing, and
//!   empty chunks are freed. Intrusive lists make queueing, cancellation and promotion O(1) without further
//!   allocation.
//! - **The index** has 64 shards, so a resize moves only one shard. It uses SipHash-1-3 with a secret seed to
//!   prevent hash flooding.
//! - **Deadlines** are kept in one FIFO list per duration, which is sorted because time is monotonic. A heap
//!   orders the list heads. This avoids a timer wheel's horizon and cascades, and a global heap's stale
//!   entries. On a tie, the longer duration was set first and fires first (`OP-6`). An entry is removed with
//!   its hold, so it cannot expire the next hold. At most 65,535 distinct durations can be in use; a wait
//!   that needs another fails with `Busy`.
//!
//! # Inlining
//!
//! Forced inlining lets the compiler specialize the request path for each protocol and for a single key. Add
//! it only where `ticketing-counts` shows a gain.
//!
//! # Expiry and admission
//!
//! A request first processes its own key's deadlines (`EX-2`). Other deadlines are processed in order, about
//! 1024 per call. Leases need a precise timer only while there are waiters or key admission has stopped.
//! Otherwise a sweep every 5 s removes them and reclaims memory in bounded steps.
//!
//! Watermarks are checked on every change in usage (`AD-1`). Before rejecting an acquire, the table removes
//! expired entries until there is capacity. For keys, that is at most 15% of the limit.
//!
//! # Multi-key acquires
//!
//! A request for up to [`MAX_KEYS`] keys joins all their queues atomically. It is granted when it is first in
//! every queue and all keys are free. All queues share one arrival order, which rules out deadlock and
//! starvation. A free key reserved for such a request counts as held, both for new requests and for the key
//! limit.
//!
//! Passing on a set's keys takes at most 16 × 16 checks. After a disconnect, unblocked waiters are served on
//! the next call, since more connections may be closing. While any set is waiting, each request first
//! processes up to 1024 due deadlines, because its result can depend on other keys. A waiter for 16 keys uses
//! 1012 bytes, plus 64 per otherwise unused key. Single-key waiters pay one extra comparison.
//!
//! # The extended protocol
//!
//! [`Locks::execute`] runs the [`Operation`]s of the extension (`XA`, `XR`) on the same holds and queues.
//! Request ids, labels and positions are stored beside the slabs, so they cost nothing until they are used.
//!
//! - **Renewals** take a number from the token counter. A new leader derives the start of a lease from that
//!   number, and an expiry names it, so neither can overlook a renewal (`XR-3`).
//! - **Positions** sort all queues, including base-protocol waiters. A set that rejoins has the same position
//!   in each of its queues, so resuming cannot cause a deadlock.
//! - **Finished request ids** are kept in a ring of 65,536 entries. [`Horizon`] tells the server
//!   which requests may refer to an evicted id. Stamps cannot protect a cancel or a [shared
//!   copy](Resumable::SHARED_ATTEMPT), so their ids are also [replicated](Change::Finish).
//!
//! # Sharing and watching
//!
//! Every acquire has a limit, and the head of a queue is granted if it *fits* (`SH-2`). A hold with a limit
//! above 1 has an entry of its own, and its key's entry refers to a group of such holds. Deadlines, renewals
//! and request ids belong to the hold, so they work as for an exclusive one.
//!
//! A grant or the end of a hold wakes the key's watchers. They are answered with the next deadlines, from one
//! shared description. In a cluster that reply waits for the next log entry, which commits the state that it
//! shows and confirms the leadership for all queries together (`WA-3`).
//!
//! # Checkpoints
//!
//! [`Checkpoints`] are part of [`Holds`], in a map of their own that acquires never read. A checkpoint is sent
//! only when every earlier change is durable (`CP-3`). A [`Leader`] waits for the next commit, and a standalone
//! [`Table`] until its host has [stored](crate::server::Hub::poll_store) the changes.

mod admin;
mod admission;
mod answer;
mod apply;
mod change;
mod checkpoints;
mod column;
mod command;
mod compat;
mod describe;
mod encoding;
mod expiry;
mod finished;
mod group;
#[doc(hidden)]
pub mod history;
mod holds;
mod index;
mod journal;
mod leader;
mod leases;
mod list;
mod locks;
mod memory;
mod notice;
mod operation;
mod record;
mod request;
mod results;
mod slab;
mod snapshot;
mod stream;
mod table;
#[cfg(test)]
mod tests;
mod tokens;
mod tombstones;
mod waiting;
mod watchers;

#[doc(hidden)]
pub use crate::key::{InvalidKeys, Keys, MAX_KEYS};
pub use admin::{
    CheckpointError, Durability, HoldView, Listing, LockAdmin, LostHold, Receipt, ReservedView, WaiterView,
};
pub use admission::GateUsage;
pub use answer::{Acquire, Answer, Grant, Outcome, Release, RequestKind};
pub use change::Change;
pub use checkpoints::{Checkpoints, DEFAULT_MAX_CHECKPOINTS};
pub use command::{Command, Effect};
#[expect(deprecated, reason = "re-exports the deprecated API")]
pub use compat::{MalformedHolds, NotGranted, Verdict};
pub use encoding::{Format, Malformed};
pub use finished::{Horizon, MAX_FINISHED};
pub use holds::{Hold, Holds};
pub use journal::Journal;
pub use leader::Leader;
pub use leases::Inheritance;
pub use locks::{Locks, ShutdownState};
#[doc(hidden)] // Not public API.
pub use memory::{MemoryGate, Work};
pub use notice::{Event, Notice};
pub use operation::{Caller, Cancelled, Completion, Detail, Operation, OperationKind, Resumable, Status};
pub use table::{LockStatistics, RESUME_PERIOD, Table, TableConfig, Usage};
pub use tokens::TokenRange;
pub use tombstones::{FINISHED_RETENTION, MAX_REPLICATED_FINISHED};
pub use watchers::DEFAULT_MAX_WATCHERS;

// The names of earlier releases.
#[doc(hidden)]
pub use self::{LockAdmin as Oversight, RequestKind as Asked, ShutdownState as Left};
