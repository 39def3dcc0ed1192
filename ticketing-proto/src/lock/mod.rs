//! Who holds and who waits (`OP`, `EX`, `AD`). Knows no bytes, no connections but by their ids, and no clock.
//!
//! [`Holds`] says who holds, and is what a cluster replicates: a state machine that [`Command`]s change. [`Table`]
//! adds until when, who waits, and whether there is room: the locks of one node. [`Leader`] has a table write down its
//! commands, and answers when they are committed. [`Locks`] is what a server asks of either, and
//! [`Oversight`] what an operator does.

mod admission;
mod answer;
mod command;
mod compat;
mod encoding;
mod expiry;
mod holders;
mod holds;
mod index;
mod journal;
mod keys;
mod leader;
mod leases;
mod list;
mod locks;
mod notice;
mod oversight;
mod siphash;
mod slab;
mod start;
mod table;
#[cfg(test)]
mod tests;
mod waiting;
mod written;

pub use admission::GateUsage;
pub use answer::{Acquire, Answer, Asked, Grant, Outcome, Release};
pub use command::{Command, Effect};
#[expect(deprecated, reason = "re-exports the deprecated API")]
pub use compat::{MalformedHolds, NotGranted, Verdict};
pub use encoding::Malformed;
pub use holds::{Hold, Holds};
pub use journal::Journal;
pub use keys::{InvalidKeys, Keys, MAX_KEYS};
pub use leader::Leader;
pub use leases::Inheritance;
pub use locks::{Left, Locks};
pub use notice::{Event, Notice};
pub use oversight::{HoldView, Oversight, WaiterView};
pub use start::TokenRange;
pub use table::{LockStatistics, Table, TableConfig, Usage};
