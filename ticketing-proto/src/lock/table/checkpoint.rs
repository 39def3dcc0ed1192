//! Advancing and administering checkpoints (`CP-2`, `CP-5`, `CP-6`, `JB-15`).

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::mem::take;

use super::Table;
use super::release::Live;
use super::unsaved::Unsaved;
use crate::checkpoint::{Checkpoint, Report};
use crate::id::RequestId;
use crate::key::KeyRef;
use crate::lock::record::Record;
use crate::lock::results::{Pending, Reply};
use crate::lock::{
    Caller, Change, CheckpointError, Checkpoints, Completion, Detail, Journal, Listing, OperationKind,
    Receipt, Status, Work,
};
use crate::time::Instant;

/// What makes a table's checkpoints durable (`CP-3`).
#[derive(Debug)]
pub(super) enum Storage {
    None,
    /// The [`Leader`](crate::lock::Leader) that owns the table withholds replies until the journal commits.
    Journal,
    /// The host syncs the changes.
    Host(Box<Unsaved>),
}

impl<J: Journal> Table<J> {
    /// Sets the limit on checkpoints, which is [`DEFAULT_MAX_CHECKPOINTS`](crate::lock::DEFAULT_MAX_CHECKPOINTS)
    /// at first. Existing checkpoints are unaffected (`CP-5`).
    pub const fn limit_checkpoints(&mut self, limit: u32) {
        self.max_checkpoints = limit;
    }

    /// Enables checkpoints, starting from the `stored` ones. Call it before serving requests. Without it,
    /// advances fail with [`Status::NoStateDir`]. For a table in a hub, use
    /// [`Hub::restore`](crate::server::Hub::restore) instead.
    ///
    /// While [`has_unsaved_checkpoints`](crate::lock::Backend::has_unsaved_checkpoints) is true, the host must
    /// save the result of [`take_checkpoint_changes`](Self::take_checkpoint_changes).
    pub fn keep_checkpoints(&mut self, stored: Checkpoints) {
        self.leases.holds.checkpoints = stored;
        self.storage = Storage::Host(Box::default());
    }

    pub(in crate::lock) fn journal_checkpoints(&mut self) {
        self.storage = Storage::Journal;
    }

    /// Takes the records to append to the store and sync. [`Checkpoints::apply`] reads them.
    ///
    /// Returns `None` if nothing has changed, and until the previous records are
    /// [reported](Self::handle_checkpoints_saved).
    #[must_use]
    pub fn take_checkpoint_changes(&mut self) -> Option<Vec<u8>> {
        let Storage::Host(unsaved) = &mut self.storage else { return None };
        let mut records = Vec::new();
        for key in unsaved.begin_batch()? {
            let key = key.as_key_ref();
            Change::of_checkpoint(key, self.leases.holds.checkpoints.get(key)).write(&mut records);
        }
        Some(records)
    }

    /// Reports whether the records last [taken](Self::take_checkpoint_changes) are durable.
    ///
    /// If not, the advances that waited for them complete with [`Status::Unknown`], and the next records
    /// include their keys again. Those records are available immediately, so the host must pace its attempts.
    pub fn handle_checkpoints_saved(&mut self, is_durable: bool) {
        let Storage::Host(unsaved) = &mut self.storage else { return };
        self.statistics.checkpoint_sync_failures += u64::from(!is_durable);
        let status = if is_durable { Status::Checkpoint } else { Status::Unknown };
        for (connection, id) in unsaved.end_batch(is_durable) {
            let completion = Completion { connection, id, kind: OperationKind::Advance, status };
            self.results.push(Reply::Extended(Pending { completion, hold: None, is_shared: false }));
        }
    }

    /// Executes an advance or a report, or returns `None` if its reply waits for a sync.
    #[inline(never)]
    pub(super) fn advance(
        &mut self,
        now: Instant,
        caller: Caller<'_>,
        owner: (RequestId, u64),
        report: &Report,
        key: KeyRef<'_>,
        detail: fn(Box<Checkpoint>) -> Detail,
    ) -> Option<Status> {
        match &self.storage {
            Storage::None => return Some(Status::NoStateDir),
            // A read has no outcome to doubt, so it can name the cause.
            Storage::Host(unsaved) if report.number == 0 && unsaved.is_failing() => {
                return Some(Status::StorageFailed);
            }
            Storage::Host(unsaved) if unsaved.is_full(caller.connection) => return Some(Status::Unknown),
            Storage::Host(_) | Storage::Journal => {}
        }
        let hold = match self.own_hold(now, caller, owner, key) {
            Ok(hold) => hold,
            Err(failure) => return Some(failure),
        };
        let holds = &self.leases.holds;
        if holds.key_set(hold).is_some() {
            return Some(Status::NotExclusive);
        }
        let stored = holds.checkpoints.get(key);
        let is_new = stored.is_none();
        if is_new && !self.has_room_for_checkpoint() {
            self.statistics.checkpoints_refused += 1;
            return Some(Status::TooManyCheckpoints);
        }
        let mut checkpoint = stored.unwrap_or_default();
        let previous = checkpoint.number;
        let label = holds.label(hold).cloned().unwrap_or_default();
        let is_changed = checkpoint.apply(report, hold.token, label);
        if is_new || is_changed {
            self.record_job(key, &checkpoint);
            self.set_checkpoint(key, Some(&checkpoint));
        }
        self.statistics.advances += 1;
        self.statistics.checkpoints_raised += u64::from(checkpoint.number > previous);
        let origin = (caller.connection, caller.id);
        self.details.insert(origin, detail(Box::new(checkpoint)));
        if let Storage::Host(unsaved) = &mut self.storage
            && unsaved.withhold(origin)
        {
            return None;
        }
        Some(Status::Checkpoint)
    }

    fn has_room_for_checkpoint(&self) -> bool {
        let stored = &self.leases.holds.checkpoints;
        stored.len() < self.max_checkpoints as usize
            && stored.size() < self.memory.max_checkpoints_size
            && self.memory.admits(Work::Checkpoint, stored.len())
    }

    /// Returns the live hold on `key` that has this request id and token, if the caller may use it. Renewals have
    /// their own copy of this check, because sharing it costs them 6% more instructions.
    fn own_hold(
        &mut self,
        now: Instant,
        caller: Caller<'_>,
        (request, token): (RequestId, u64),
        key: KeyRef<'_>,
    ) -> Result<Record, Status> {
        self.begin(now);
        let hold = self.leases.holds.look_up(key).id().and_then(|key| self.live_hold(now, key, token));
        let is_own =
            |&hold: &Record| self.leases.holds.extension(hold).is_some_and(|it| it.request == request);
        let hold = hold.filter(is_own).ok_or(Status::NotHeld)?;
        if self.permits(caller, Live::Hold(hold)) { Ok(hold) } else { Err(Status::Forbidden) }
    }

    pub(super) fn usable_checkpoints(&self) -> Result<&Checkpoints, CheckpointError> {
        match self.storage {
            Storage::None => Err(CheckpointError::NoStateDir),
            Storage::Journal | Storage::Host(_) => Ok(&self.leases.holds.checkpoints),
        }
    }

    pub(super) fn forget(
        &mut self,
        now: Instant,
        key: KeyRef<'_>,
    ) -> Result<Option<Checkpoint>, CheckpointError> {
        let forgotten = self.usable_checkpoints()?.get(key);
        self.check_not_held(now, key)?;
        if forgotten.is_some() {
            self.set_checkpoint(key, None);
        }
        Ok(forgotten)
    }

    pub(super) fn clear(
        &mut self,
        now: Instant,
        key: KeyRef<'_>,
    ) -> Result<Option<Checkpoint>, CheckpointError> {
        let Some(stored) = self.usable_checkpoints()?.get(key) else { return Ok(None) };
        self.check_not_held(now, key)?;
        let cleared = Checkpoint { due: 0, is_started: false, failure: None, ..stored.clone() };
        if cleared != stored {
            self.set_checkpoint(key, Some(&cleared));
        }
        Ok(Some(stored))
    }

    /// Lists checkpoints. A standalone table lists them as they were last synced.
    pub(super) fn listing(
        &self,
        prefix: &[u8],
        after: Option<KeyRef<'_>>,
        at_most: usize,
    ) -> Result<Listing, CheckpointError> {
        let current = self.usable_checkpoints()?.list(prefix, after);
        let current = current.map(|(key, checkpoint)| (key.to_key(), checkpoint));
        let Storage::Host(unsaved) = &self.storage else {
            let checkpoints = current.take(at_most).collect();
            return Ok(Listing { checkpoints, receipt: Receipt(0), is_failing: false });
        };
        let is_listed = |key: KeyRef<'_>| key.as_bytes().starts_with(prefix) && Some(key) > after;
        let replaced = unsaved.replaced().filter(|(key, _)| is_listed(key.as_key_ref()));
        let mut checkpoints: Vec<_> =
            current.filter(|(key, _)| !unsaved.contains(key)).take(at_most).collect();
        checkpoints.extend(replaced.map(|(key, checkpoint)| (key.clone(), checkpoint.clone())));
        checkpoints.sort_unstable_by(|(left, _), (right, _)| left.cmp(right));
        checkpoints.truncate(at_most);
        Ok(Listing { checkpoints, receipt: Receipt(0), is_failing: unsaved.is_failing() })
    }

    pub(super) fn import(&mut self, now: Instant, from: &Checkpoints) -> Result<usize, CheckpointError> {
        let stored = self.usable_checkpoints()?;
        let limit = self.max_checkpoints;
        let added = from.iter().filter(|&(key, _)| stored.get(key).is_none()).count();
        let needed = stored.len() + added;
        if added > 0 && needed > limit as usize {
            return Err(CheckpointError::TooMany { limit, needed });
        }
        // The gate does not apply, because the import's own buffers may have closed it.
        if added > 0 && stored.size() >= self.memory.max_checkpoints_size {
            return Err(CheckpointError::NoMemory);
        }
        from.iter().try_for_each(|(key, _)| self.check_not_held(now, key))?;
        let mut changed = 0;
        for (key, checkpoint) in from.iter() {
            if self.leases.holds.checkpoints.is_below(key, checkpoint.number) {
                self.set_checkpoint(key, Some(&imported(checkpoint)));
                changed += 1;
            }
        }
        Ok(changed)
    }

    /// Returns the receipt for all changes so far.
    pub(super) fn receipt(&self) -> Receipt {
        if let Storage::Host(unsaved) = &self.storage { unsaved.receipt() } else { Receipt(0) }
    }

    /// Keeps the checkpoints while `replace` swaps the holds, because a standalone server stores them apart.
    pub(super) fn keeping_checkpoints(&mut self, replace: impl FnOnce(&mut Self)) {
        let checkpoints = take(&mut self.leases.holds.checkpoints);
        replace(self);
        self.leases.holds.checkpoints = checkpoints;
    }

    fn check_not_held(&mut self, now: Instant, key: KeyRef<'_>) -> Result<(), CheckpointError> {
        let now = self.begin(now);
        let entry = self.look_up(now, key).id();
        match entry.is_some_and(|entry| self.leases.holds.is_held(entry)) {
            true => Err(CheckpointError::Held(key.to_key())),
            false => Ok(()),
        }
    }

    fn set_checkpoint(&mut self, key: KeyRef<'_>, checkpoint: Option<&Checkpoint>) {
        self.leases.journal.append(|entry| Change::of_checkpoint(key, checkpoint.cloned()).write(entry));
        if let Storage::Host(unsaved) = &mut self.storage {
            unsaved.mark(key, self.leases.holds.checkpoints.get(key));
        }
        self.leases.holds.checkpoints.set(key, checkpoint);
    }
}

/// Removes the tokens, because one of another server could equal a later one of this server (`ON-3`, `JB-6`).
fn imported(mut checkpoint: Checkpoint) -> Checkpoint {
    checkpoint.token = None;
    if let Some(failure) = &mut checkpoint.failure {
        failure.token = None;
    }
    if checkpoint.number > 0 {
        return checkpoint;
    }
    Checkpoint { due: checkpoint.due, failure: checkpoint.failure, ..Checkpoint::default() }
}
