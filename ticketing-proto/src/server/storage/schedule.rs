//! Decides when a standalone server writes what, and applies the results to its table.
//!
//! There are three kinds of data: the reserved tokens, the longest lease and the checkpoints. Storage in parts has
//! one write for each, and checkpoints have their own lane, so that a slow batch delays no grant. A snapshot combines
//! all three in one atomic write, and adds the holds once the server has drained.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::time::Duration;

use super::snapshot::{Checksum, Snapshot};
use super::{Store, StoreResult, Stored};
use crate::id::Token;
use crate::lock::{Backend as _, Malformed, ShutdownState, Table};
use crate::time::Instant;

/// More tokens are reserved when fewer than this remain.
const LOW_TOKENS: u64 = 1 << 18;
/// The number of tokens that a snapshot adds to the reservation.
const TOKEN_BLOCK: u64 = 1 << 20;
/// The delay after a failed write.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The delay after a failed write of checkpoints alone.
const CHECKPOINT_RETRY_DELAY: Duration = Duration::from_millis(500);

/// The state of a server's writes.
#[derive(Debug)]
pub(in crate::server) struct Storage {
    /// The lane of every write except [`Store::Checkpoints`].
    main: Lane,
    checkpoints: Lane,
    layout: Layout,
}

/// A sequence of writes that must not overlap.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Lane {
    Idle,
    Writing,
    RetryAt(Instant),
}

#[derive(Debug)]
enum Layout {
    Parts { reserves_tokens: bool },
    Snapshots(Snapshots),
}

#[derive(Debug)]
struct Snapshots {
    /// The last token that is durably reserved.
    reserved: u64,
    /// The last token that may ever be reserved.
    ceiling: u64,
    /// What the latest durable snapshot was written for.
    durable: Stage,
    writing: Option<Writing>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    /// The snapshot is from an earlier run, so its holds would be restored again after a crash.
    Restored,
    Serving,
    Drained,
}

/// The changes in the snapshot that is being written.
#[derive(Debug)]
struct Writing {
    id: Option<Checksum>,
    stage: Stage,
    tokens: Option<Token>,
    leases: Option<Duration>,
    has_checkpoints: bool,
}

impl Storage {
    /// Loads `stored` into a new table. Also returns how long unknown holds from the previous run may last.
    pub(in crate::server) fn restore(
        now: Instant,
        table: &mut Table,
        stored: Stored<'_>,
    ) -> Result<(Box<Self>, Duration), Malformed> {
        let (layout, leases, holds, checkpoints) = match stored {
            Stored::Parts { reserves_tokens, leases, holds, checkpoints } => {
                (Layout::Parts { reserves_tokens }, leases, holds.map(|holds| *holds), checkpoints)
            }
            Stored::Nothing | Stored::Snapshot(_) => {
                let snapshot = match stored {
                    Stored::Snapshot(bytes) => Snapshot::decode(bytes, table.hash_seed())?,
                    _ => Snapshot::default(),
                };
                table.skip_tokens(snapshot.last_token);
                let ceiling = table.withdraw_tokens();
                let reserved = table.last_given();
                let snapshots = Snapshots { reserved, ceiling, durable: Stage::Restored, writing: None };
                (
                    Layout::Snapshots(snapshots),
                    Some(snapshot.leases),
                    snapshot.holds,
                    Some(snapshot.checkpoints),
                )
            }
        };
        let quarantine = leases.filter(|_| holds.is_none()).unwrap_or_default();
        if let Some(leases) = leases {
            table.bound_leases(now, leases);
        }
        if let Some(holds) = holds {
            table.restore_holds(now, holds);
        }
        if let Some(checkpoints) = checkpoints {
            table.keep_checkpoints(checkpoints);
        }
        Ok((Box::new(Self { main: Lane::Idle, checkpoints: Lane::Idle, layout }), quarantine))
    }

    /// Returns whether the server must stay inactive until its first write is durable.
    pub(in crate::server) const fn is_starting(&self) -> bool {
        matches!(self.layout, Layout::Snapshots(Snapshots { durable: Stage::Restored, .. }))
    }

    /// Extends the token range to `last`. A host that stores parts has reserved those tokens itself.
    pub(in crate::server) fn extend_tokens(&mut self, table: &mut Table, last: Token) {
        match &mut self.layout {
            Layout::Parts { .. } => table.extend_tokens(last),
            Layout::Snapshots(snapshots) => snapshots.ceiling = snapshots.ceiling.max(last.value()),
        }
    }

    /// Starts the next write. `is_drained` means that no client can change the holds any more.
    pub(in crate::server) fn poll(
        &mut self,
        now: Instant,
        table: &mut Table,
        is_drained: bool,
    ) -> Option<Store> {
        if self.main == Lane::Idle {
            let store = match &mut self.layout {
                Layout::Snapshots(snapshots) => snapshots.poll(now, table, is_drained),
                Layout::Parts { reserves_tokens } => match table.to_record() {
                    Some(longest) => Some(Store::Leases { longest }),
                    None => {
                        (*reserves_tokens && table.tokens_left() < LOW_TOKENS).then_some(Store::Tokens {})
                    }
                },
            };
            if store.is_some() {
                self.main = Lane::Writing;
                return store;
            }
        }
        if self.checkpoints != Lane::Idle || !matches!(self.layout, Layout::Parts { .. }) {
            return None;
        }
        let records = table.take_checkpoint_changes()?;
        self.checkpoints = Lane::Writing;
        Some(Store::Checkpoints { records })
    }

    /// Applies the result of a write.
    pub(in crate::server) fn finish(
        &mut self,
        now: Instant,
        table: &mut Table,
        store: &Store,
        result: StoreResult,
    ) {
        let (lane, retry_delay) = match store {
            Store::Checkpoints { .. } => (&mut self.checkpoints, CHECKPOINT_RETRY_DELAY),
            _ => (&mut self.main, RETRY_DELAY),
        };
        assert_eq!(*lane, Lane::Writing, "the store belongs to another server");
        let mut has_succeeded = result == StoreResult::Durable;
        match (store, &mut self.layout) {
            (Store::Snapshot { bytes }, Layout::Snapshots(snapshots)) => {
                snapshots.finish(now, table, bytes, has_succeeded);
            }
            (Store::Tokens {}, Layout::Parts { .. }) => {
                let reserved = if let StoreResult::Reserved(last) = result { Some(last) } else { None };
                has_succeeded = finish_tokens(table, reserved);
            }
            (&Store::Leases { longest }, Layout::Parts { .. }) => finish_leases(now, table, longest, result),
            (Store::Checkpoints { .. }, Layout::Parts { .. }) => {
                table.handle_checkpoints_saved(has_succeeded);
            }
            _ => panic!("the store belongs to another server"),
        }
        *lane = if has_succeeded { Lane::Idle } else { Lane::RetryAt(now + retry_delay) };
    }

    /// Returns when a failed write may be retried.
    pub(in crate::server) fn poll_timeout(&self) -> Option<Instant> {
        self.main.retry_at().into_iter().chain(self.checkpoints.retry_at()).min()
    }

    pub(in crate::server) fn handle_timeout(&mut self, now: Instant) {
        for lane in [&mut self.main, &mut self.checkpoints] {
            if lane.retry_at().is_some_and(|at| at <= now) {
                *lane = Lane::Idle;
            }
        }
    }
}

impl Lane {
    const fn retry_at(self) -> Option<Instant> {
        if let Self::RetryAt(at) = self { Some(at) } else { None }
    }
}

impl Snapshots {
    fn poll(&mut self, now: Instant, table: &mut Table, is_drained: bool) -> Option<Store> {
        // A withheld grant is revoked when its write ends, and must not be saved as a hold (`OP-7`).
        let is_drained = is_drained && !table.awaits_lease_write();
        let stage = if is_drained { Stage::Drained } else { Stage::Serving };
        let is_low = table.tokens_left() < LOW_TOKENS && self.reserved < self.ceiling;
        let next_block = self.reserved.saturating_add(TOKEN_BLOCK).min(self.ceiling);
        let tokens = Token::new(next_block).filter(|_| is_low && !is_drained);
        let leases = table.to_record().filter(|_| !is_drained);
        let has_checkpoints = table.take_checkpoint_changes().is_some();
        if stage == self.durable && tokens.is_none() && leases.is_none() && !has_checkpoints {
            return None;
        }
        let left = if is_drained {
            // The saved holds must stay complete.
            table.withdraw_tokens();
            table.left(now, None)
        } else {
            ShutdownState { longest: leases.unwrap_or_else(|| table.persisted_lease()), holds: None }
        };
        let last_token = tokens.map_or(self.reserved, Token::value);
        let holds: Vec<u8> = left.holds.unwrap_or_default();
        let bytes = Snapshot::encode(last_token, left.longest, table.all_checkpoints(), &holds);
        self.writing = Some(Writing { id: Snapshot::id(&bytes), stage, tokens, leases, has_checkpoints });
        Some(Store::Snapshot { bytes })
    }

    fn finish(&mut self, now: Instant, table: &mut Table, bytes: &[u8], is_durable: bool) {
        let writing = self.writing.take().filter(|writing| writing.id == Snapshot::id(bytes));
        let writing = writing.expect("the store belongs to this server");
        if is_durable {
            self.durable = writing.stage;
        }
        if let Some(last) = writing.tokens
            && finish_tokens(table, is_durable.then_some(last))
        {
            self.reserved = last.value();
        }
        if let Some(longest) = writing.leases {
            finish_leases(
                now,
                table,
                longest,
                if is_durable { StoreResult::Durable } else { StoreResult::Failed },
            );
        }
        if writing.has_checkpoints {
            table.handle_checkpoints_saved(is_durable);
        }
    }
}

/// Applies the result of a reservation, and returns whether it added tokens.
fn finish_tokens(table: &mut Table, reserved: Option<Token>) -> bool {
    let before = table.tokens_left();
    if let Some(last) = reserved {
        table.extend_tokens(last);
    }
    let has_more = table.tokens_left() > before;
    if !has_more {
        table.handle_not_reserved();
    }
    has_more
}

/// Applies the result of writing `longest`.
fn finish_leases(now: Instant, table: &mut Table, longest: Duration, result: StoreResult) {
    match result {
        StoreResult::Durable => table.handle_recorded(now, longest),
        StoreResult::FailedWith(durable) => table.handle_not_recorded(now, durable),
        // The storage may have either value.
        _ => table.handle_not_recorded(now, longest.min(table.persisted_lease())),
    }
}
