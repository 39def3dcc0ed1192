//! The rules for acquires that a gateway makes for its callers, who can repeat them through other gateways.

use core::time::Duration;

use super::{Acquires, Context};
use crate::client::acquire::{Caller, Stage};
use crate::client::copies::Ending;
use crate::client::error::AcquireError;
use crate::client::event::AcquireId;
use crate::id::{Owner, Position};
use crate::limits::Lease;
use crate::time::Instant;

/// The least remaining wait for which a waiter is replaced. With less, the new copy could race with the timeout of
/// the old one.
const MIN_WAIT_TO_REQUEUE: Duration = Duration::from_millis(750);

impl Acquires {
    pub(in crate::client) fn position(&self, id: AcquireId) -> Option<Position> {
        self.requests.get(&id.0)?.copies.as_ref()?.position
    }

    pub(in crate::client) fn has_result(&self, id: AcquireId) -> bool {
        self.requests
            .get(&id.0)
            .is_some_and(|it| matches!(it.caller, Caller::Granted { .. } | Caller::Failed(_)))
    }

    pub(in crate::client) fn is_queued(&self, id: AcquireId) -> bool {
        self.requests.get(&id.0).and_then(|it| it.copies.as_ref()?.sent.last()).is_some_and(|it| it.is_queued)
    }

    pub(in crate::client) fn is_granted_from_queue(&self, id: AcquireId) -> bool {
        let granted = self.requests.get(&id.0).filter(|acquire| acquire.stage == Stage::Granted);
        granted.and_then(|acquire| acquire.copies.as_ref()).is_some_and(|copies| copies.is_granted_from_queue)
    }

    pub(in crate::client) fn granted_copy_sent_at(&self, id: AcquireId) -> Option<Instant> {
        let granted = self.requests.get(&id.0).filter(|acquire| acquire.stage == Stage::Granted)?;
        granted.copies.as_ref()?.granted_copy_sent_at
    }

    pub(in crate::client) fn shorten_lease(&mut self, id: AcquireId, lease: Lease, cx: &mut Context<'_>) {
        if let Some(acquire) = self.requests.get_mut(&id.0)
            && lease.duration() < acquire.terms.lease.duration()
        {
            acquire.next_lease = Some(lease);
            self.requeue(id.0, cx);
        }
    }

    /// Replaces the acquire's waiter, if it has one, with a new copy (`XA-2`).
    pub(super) fn requeue(&mut self, owner: Owner, cx: &mut Context<'_>) {
        if let Some(acquire) = self.requests.get(&owner)
            && let Some(&latest) = acquire.copies.as_ref().and_then(|copies| copies.sent.last())
            && latest.is_queued
            && acquire.stage == Stage::CopySent(latest.number)
            && !acquire.is_late(cx.now + MIN_WAIT_TO_REQUEUE)
        {
            self.send_copy(owner, latest.link, cx.links);
        }
    }

    /// Abandons an acquire, but leaves its waiter or grant on the server until `until`.
    ///
    /// No further copy is sent, because it would replace the copy that the caller's retry has queued.
    pub(in crate::client) fn linger(&mut self, id: AcquireId, until: Instant, cx: &mut Context<'_>) {
        let has_capacity = self.index.in_flight <= self.max_in_flight / 2;
        let can_linger = self.requests.get(&id.0).is_some_and(|acquire| {
            acquire.is_shared() && matches!(acquire.stage, Stage::CopySent(_) | Stage::Granted)
        });
        if !(has_capacity && can_linger) {
            return self.cancel(id, cx);
        }
        self.drop_unsent(id.0, cx.links);
        self.update(id.0, |it| {
            it.caller = Caller::Gone;
            it.stage = Stage::Lingering { until };
        });
        self.settle(id.0, cx);
    }

    /// Gives up an acquire whose leader timeout has expired, or schedules the next check.
    pub(super) fn check_leader(&mut self, owner: Owner, cx: &mut Context<'_>) {
        self.update(owner, |acquire| acquire.check_leader(cx.now, cx.links));
        if self.requests.get(&owner).is_some_and(|acquire| acquire.is_cut_off(cx.now)) {
            self.report(owner, Caller::Failed(AcquireError::Indeterminate));
            self.give_up(owner, Ending::Fail(AcquireError::Indeterminate), cx);
        }
    }
}
