//! One hold: what its ticket and its guards show, and whether it is still renewed.

use alloc::boxed::Box;
use alloc::sync::Arc;
use core::iter;
use core::time::Duration;

use crate::client::tickets::renews_at;
use crate::client::{CallError, Deadlines, Issued, Loss, ScopeInput};
use crate::key::Key;
use crate::time::Instant;

/// A renewal is overdue this fraction of the lease after it was due. Until then, a runtime that is only slow can catch up
/// by itself, without a standby that takes its CPU. The delay also shortens the outage that a blocked holder survives.
const OVERDUE_DIVISOR: u32 = 16;

/// The sorted keys of a multi-key acquire, or `None` for a single key.
pub type KeySet = Option<Arc<[Box<str>]>>;

/// What a watcher of a ticket waits for.
#[derive(Clone, Copy, Debug)]
pub enum Notice {
    /// The end of the validity.
    Loss,
    /// The signal to a scoped call's work: a loss, or the start of the grace.
    Signal,
    /// The signal to a guard, which can outlive the ticket.
    Guard,
}

/// What happens to the hold of a ticket that has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ending {
    /// The lock is released, and the caller takes the result.
    Release,
    /// The lock is released in the background.
    Discard,
    /// The lock is left to another process, or to its lease.
    Detach,
}

/// What the close of the client means for a hold.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Close {
    Open,
    /// The hold was not renewing, or no standby can take it over.
    Ended,
    /// The standby renews the hold (`XR-5`).
    Outlived,
}

/// A hold from its grant until its ticket and all its guards have ended.
#[derive(Debug)]
pub struct TrackedHold {
    pub(super) key: Key,
    set: KeySet,
    /// The end of the ticket's validity.
    expires_at: Instant,
    /// The end of the last confirmed lease. It differs from `expires_at` only after a close.
    held_until: Instant,
    loss: Option<Loss>,
    /// What the guards show after a close or the end of a term, neither of which stops the renewal.
    guard_loss: Option<Loss>,
    /// The lease, for as long as it is renewed automatically.
    pub(super) renewed_lease: Option<Duration>,
    pub(super) renewal_error: Option<CallError>,
    deadlines: Deadlines,
    pub(super) guards: usize,
    /// Set if the ticket has ended, and only guards keep the hold.
    pub(super) deferred: Option<Ending>,
    /// Whether the hold is a term of a campaign.
    pub(super) is_term: bool,
    /// When to warn that guards still keep a term that has ended.
    pub(super) timer: Option<Instant>,
    close: Close,
}

impl TrackedHold {
    pub(super) fn new(issued: &Issued, set: KeySet) -> Self {
        Self {
            key: issued.grant.key.clone(),
            set,
            expires_at: issued.grant.valid_until,
            held_until: issued.grant.valid_until,
            loss: None,
            guard_loss: None,
            renewed_lease: issued.renewed_lease,
            renewal_error: None,
            deadlines: issued.deadlines,
            guards: 0,
            deferred: None,
            is_term: false,
            timer: None,
            close: Close::Open,
        }
    }

    /// Returns the end of the ticket's validity.
    #[must_use]
    pub const fn expires_at(&self) -> Instant {
        self.expires_at
    }

    /// Returns the latest refusal since the last confirmed renewal.
    #[must_use]
    pub const fn renewal_error(&self) -> Option<CallError> {
        self.renewal_error
    }

    /// Returns whether the base protocol granted the hold.
    #[must_use]
    pub const fn is_base(&self) -> bool {
        self.deadlines.is_base
    }

    /// Returns whether a guard is alive.
    #[must_use]
    pub const fn has_guards(&self) -> bool {
        self.guards > 0
    }

    /// Returns why the ticket is lost. Expiry shows here even if the driver is stalled or has stopped.
    #[must_use]
    pub fn loss(&self, now: Instant) -> Option<Loss> {
        self.loss.or_else(|| (now >= self.expires_at).then(|| self.loss_at_expiry()))
    }

    fn loss_at_expiry(&self) -> Loss {
        match self.deadlines.loss_at(self.expires_at) {
            // The lease has not expired, but the ticket has gained no validity since the close.
            Loss::Expired if self.outlives_close() => Loss::Closed,
            loss => loss,
        }
    }

    /// Returns when `notice` is due, unless a renewal is confirmed first.
    #[must_use]
    pub fn deadline(&self, notice: Notice) -> Instant {
        match notice {
            Notice::Loss => self.expires_at,
            Notice::Signal | Notice::Guard => self.deadlines.signal_at().unwrap_or(self.expires_at),
        }
    }

    /// Returns the reason for `notice`, once it is due.
    #[must_use]
    pub fn reason(&self, now: Instant, notice: Notice) -> Option<Loss> {
        if matches!(notice, Notice::Guard) && self.guard_loss.is_some() {
            return self.guard_loss;
        }
        self.loss(now).or_else(|| (now >= self.deadline(notice)).then_some(Loss::Expired))
    }

    /// Returns whether `notice` can still come. The ticket's own watchers end with the ticket.
    #[must_use]
    pub const fn is_watchable(&self, notice: Notice) -> bool {
        self.deferred.is_none() || matches!(notice, Notice::Guard)
    }

    /// Returns the validity that a scoped call has.
    #[must_use]
    pub fn validity(&self) -> ScopeInput {
        let until = self.expires_at;
        let loss = self.loss.unwrap_or_else(|| self.loss_at_expiry());
        ScopeInput::Validity { signal_at: self.deadline(Notice::Signal), until, loss }
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &str> {
        let others = self.set.iter().flat_map(|set| set.iter().skip(1));
        iter::once(self.key.as_str()).chain(others.map(AsRef::as_ref))
    }

    pub(super) fn covers(&self, key: &Key) -> bool {
        self.keys().any(|own| own == key.as_str())
    }

    /// Returns whether the server may have the hold for this client, as far as the client knows.
    pub(super) fn is_held(&self, now: Instant) -> bool {
        now < self.held_until
    }

    /// Returns whether the hold is that of a scoped call.
    pub(super) fn is_scoped(&self) -> bool {
        self.deadlines.signal_at().is_some()
    }

    pub(super) fn outlives_close(&self) -> bool {
        self.close == Close::Outlived
    }

    /// Returns whether the standby keeps this hold after the close.
    pub(super) fn is_kept(&self, now: Instant) -> bool {
        self.outlives_close() && self.is_held(now)
    }

    /// Returns why no renewal may extend the hold any more.
    ///
    /// For guards alone, that includes the start of the grace. They show a loss from then on, and one that the
    /// application has stored would otherwise block its own campaign after an outage.
    pub(super) fn final_loss(&self, now: Instant) -> Option<Loss> {
        if !self.is_held(now) {
            return Some(self.deadlines.loss_at(self.held_until));
        }
        let is_in_grace = self.deadlines.signal_at().is_some_and(|signal_at| signal_at <= now);
        (self.deferred.is_some() && is_in_grace).then_some(Loss::Expired)
    }

    /// Returns the lease, if it is still renewed automatically.
    pub(super) fn live_lease(&self, now: Instant) -> Option<Duration> {
        let is_at_limit = self.deadlines.limit == Some(self.held_until);
        if is_at_limit || self.final_loss(now).is_some() { None } else { self.renewed_lease }
    }

    /// Returns whether an automatic renewal is due and unconfirmed.
    pub(super) fn is_due(&self, now: Instant) -> bool {
        self.live_lease(now).is_some_and(|lease| renews_at(self.held_until, lease) <= now)
    }

    /// Returns whether the standby must renew: as soon as that is due after a close, and otherwise if the renewal is
    /// overdue and the runtime `is_late`. A server that is down or slow is no reason, because a second client would only
    /// add to its load.
    pub(super) fn needs_standby(&self, now: Instant, is_late: bool) -> bool {
        if self.outlives_close() {
            return self.is_due(now);
        }
        let overdue_at = |lease| renews_at(self.held_until, lease) + lease / OVERDUE_DIVISOR;
        is_late && self.live_lease(now).is_some_and(|lease| overdue_at(lease) <= now)
    }

    /// Applies a confirmed renewal. A ticket gains no validity after the close of its client.
    pub(super) fn extend(&mut self, now: Instant, until: Instant) {
        self.held_until = until;
        self.deadlines.handle_renewal(now, until);
        if self.close == Close::Open {
            self.expires_at = until;
            self.renewal_error = None;
        }
    }

    /// Ends the validity, and with it the hold.
    pub(super) fn lose(&mut self, now: Instant, reason: Loss) {
        self.end_validity(now, reason);
        self.held_until = self.held_until.min(now);
    }

    fn end_validity(&mut self, now: Instant, reason: Loss) {
        self.loss = self.loss(now).or(Some(reason));
        self.expires_at = self.expires_at.min(now);
    }

    /// Tells the guards to stop, unless they already show a loss.
    pub(super) fn signal_guards(&mut self, now: Instant, reason: Loss) {
        self.guard_loss = self.reason(now, Notice::Guard).or(Some(reason));
    }

    /// Signals the work, and ends a scoped ticket. The renewal outlives that if the client `has_standby`.
    pub(super) fn close(&mut self, now: Instant, has_standby: bool) {
        // Any unreleased ticket may have work running, which a second holder would overlap.
        let is_outlived = has_standby && self.renewed_lease.is_some() && self.final_loss(now).is_none();
        self.close = if is_outlived { Close::Outlived } else { Close::Ended };
        self.signal_guards(now, Loss::Closed);
        if self.is_scoped() && self.loss(now).is_none() {
            self.end_validity(now, Loss::Closed);
        }
    }
}
