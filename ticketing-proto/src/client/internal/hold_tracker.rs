//! A client's holds: applies the broker's events, guards and a close to them, and calls the standby.

use alloc::boxed::Box;
use alloc::collections::{BTreeSet, VecDeque};
use alloc::vec::Vec;
use core::mem;

use super::late_releases::LateReleases;
use super::runtime_lag::RuntimeLag;
use super::tracked_hold::{Ending, KeySet, Notice, TrackedHold};
use crate::client::event::TicketId;
use crate::client::state::CLOSE_TIMEOUT;
use crate::client::ticket_map::TicketMap;
use crate::client::timers::Timers;
use crate::client::{Broker, Event, Issued, Loss, ReleaseError, ReleaseId, Released};
use crate::id::Token;
use crate::key::Key;
use crate::time::Instant;

/// What the adapter must do next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HoldEvent {
    /// Wake the watchers of this ticket and its guards.
    Changed(TicketId),
    /// Wake the driver's task. Call [`HoldTracker::handle_probe_answer`] once the runtime has run it and polled its sockets.
    Probe,
    /// Start the standby if necessary, and have it [begin its requests](super::Standby::begin).
    Standby,
    /// One of the [late releases](HoldTracker::late_releases) has ended.
    Released,
}

/// What the adapter must log, on a thread that may wait for the logger.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum HoldWarning {
    /// The runtime has been blocked for a whole lease of this key.
    Blocked(Key),
    /// Guards have kept this key for a whole lease after the end of its term.
    Resigned(Key),
    /// The hold on this key has outlived the close, and is now lost. Its ticket may show only the close.
    Lost(Key, Loss),
}

/// What has become of the hold of a ticket that has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TicketEnd {
    /// The last guard will end the hold. [`HoldTracker::poll_timeout`] may be new.
    Guarded,
    /// There is no result to take.
    Done,
    /// The broker has the result of the release.
    Releasing {
        /// The release.
        id: ReleaseId,
        /// Whether the ticket showed a loss.
        was_lost: bool,
    },
    /// The [late releases](HoldTracker::late_releases) have the result.
    ReleasingLate {
        /// The ticket.
        id: TicketId,
        /// Whether the hold had been lost. A ticket that only shows the close has not lost it.
        was_lost: bool,
    },
}

/// The holds of one broker.
///
/// They are separate from the broker, so that a ticket shows its loss on time while the driver is blocked in the
/// broker's TLS configuration.
#[derive(Default, Debug)]
pub struct HoldTracker {
    holds: TicketMap<TrackedHold>,
    lag: RuntimeLag,
    /// The warnings about terms that have ended.
    timers: Timers<TicketId>,
    events: VecDeque<HoldEvent>,
    warnings: Vec<HoldWarning>,
    has_standby: bool,
    /// Set by the close: the time from which the broker sends no release.
    releases_until: Option<Instant>,
    is_driver_stopped: bool,
    /// The releases that the standby sends.
    pub late_releases: LateReleases,
}

impl HoldTracker {
    /// Declares that the adapter sends probes and runs a standby. Otherwise only the driver renews, until the close.
    pub const fn enable_standby(&mut self) {
        self.has_standby = true;
    }

    /// Adds the hold of a new ticket. Returns whether [`poll_timeout`](Self::poll_timeout) is new or has been missed.
    pub fn insert(&mut self, now: Instant, id: TicketId, issued: &Issued, set: KeySet) -> bool {
        self.holds.insert(id, TrackedHold::new(issued, set));
        let has_deadline = issued.renewed_lease.is_some_and(|lease| self.lag.add_hold(now, lease));
        if self.is_closed() {
            self.close_hold(now, id);
        }
        has_deadline && self.has_standby
    }

    /// Returns a hold, until its ticket and its guards have ended.
    #[must_use]
    pub fn get(&self, id: TicketId) -> Option<&TrackedHold> {
        self.holds.get(&id)
    }

    /// Marks a hold as a term of a campaign, whose guards must stop when its ticket ends.
    pub fn begin_term(&mut self, id: TicketId) {
        if let Some(hold) = self.holds.get_mut(&id) {
            hold.is_term = true;
        }
    }

    /// Ends the ticket of work that has stopped, if the work was signalled, so that its watchers learn of the loss.
    pub fn end_work(&mut self, now: Instant, id: TicketId) {
        // A close has already ended the ticket, and must not end the hold of its guards.
        if let Some(hold) = self.get(id).filter(|hold| !hold.outlives_close())
            && let Some(reason) = hold.reason(now, Notice::Signal)
        {
            self.lose(now, id, reason);
        }
    }

    /// Ends a ticket, and performs `ending` unless the ticket has guards.
    pub fn end_ticket(
        &mut self,
        now: Instant,
        id: TicketId,
        ending: Ending,
        broker: &mut Broker,
    ) -> TicketEnd {
        self.events.push_back(HoldEvent::Changed(id));
        let Some(hold) = self.holds.get_mut(&id).filter(|hold| hold.has_guards()) else {
            return self.remove(now, id, ending, broker);
        };
        // No caller waits for the release of the last guard.
        hold.deferred = Some(if ending == Ending::Release { Ending::Discard } else { ending });
        if hold.is_term {
            hold.signal_guards(now, Loss::Resigned);
            let warns_at = hold.renewed_lease.map(|lease| now + lease);
            self.timers.set(&mut hold.timer, id, warns_at);
        }
        TicketEnd::Guarded
    }

    /// Counts a new guard.
    pub fn add_guard(&mut self, id: TicketId) {
        if let Some(hold) = self.holds.get_mut(&id) {
            hold.guards += 1;
        }
    }

    /// Ends one guard, and with the last one a hold whose ticket has ended.
    pub fn end_guard(&mut self, now: Instant, id: TicketId, broker: &mut Broker) {
        let Some(hold) = self.holds.get_mut(&id) else { return };
        hold.guards -= 1;
        if let Some(ending) = hold.deferred
            && !hold.has_guards()
        {
            self.remove(now, id, ending, broker);
        }
    }

    /// Forgets a hold, and performs `ending`. The standby sends a release that comes too late for the broker.
    fn remove(&mut self, now: Instant, id: TicketId, ending: Ending, broker: &mut Broker) -> TicketEnd {
        let Some(mut hold) = self.holds.remove(&id) else { return TicketEnd::Done };
        if hold.renewed_lease.is_some() {
            self.lag.remove_hold();
        }
        self.timers.set(&mut hold.timer, id, None);
        match ending {
            Ending::Release if self.is_late_release(now, &hold, broker) => {
                let was_lost = !hold.is_held(now);
                self.release_late(now, id, hold.key, true, broker);
                TicketEnd::ReleasingLate { id, was_lost }
            }
            Ending::Discard if self.is_late_release(now, &hold, broker) => {
                self.release_late(now, id, hold.key, false, broker);
                TicketEnd::Done
            }
            Ending::Release => {
                let was_lost = hold.loss(now).is_some();
                TicketEnd::Releasing { id: broker.release(now, &hold.key, id.0), was_lost }
            }
            Ending::Discard => {
                broker.discard(now, hold.key, id.0);
                TicketEnd::Done
            }
            Ending::Detach => {
                broker.detach(now, &hold.key, id.0);
                TicketEnd::Done
            }
        }
    }

    /// Returns whether the release of `hold` comes too late for `broker`, and the standby can send it.
    ///
    /// That includes a lost hold, because the server's lease can outlast a maximum hold or an unconfirmed renewal.
    fn is_late_release(&self, now: Instant, hold: &TrackedHold, broker: &Broker) -> bool {
        let is_late = self.releases_until.is_some_and(|until| until <= now || broker.has_stopped());
        is_late && self.has_standby && !hold.is_base()
    }

    fn release_late(&mut self, now: Instant, id: TicketId, key: Key, is_awaited: bool, broker: &mut Broker) {
        broker.detach(now, &key, id.0);
        self.late_releases.add(id, key, is_awaited);
        self.events.push_back(HoldEvent::Standby);
    }

    fn stop_renewing(&mut self, id: TicketId) {
        if self.holds.get_mut(&id).and_then(|hold| hold.renewed_lease.take()).is_some() {
            self.lag.remove_hold();
        }
    }

    /// Applies an event of `broker`, if it concerns a ticket.
    pub fn handle_event(&mut self, now: Instant, event: Event, broker: &mut Broker) {
        match event {
            Event::Renewed { ticket, token, valid_until } => {
                self.extend(now, (token, ticket.owner()), valid_until, broker);
            }
            Event::Lost { ticket, token, reason } => self.lose(now, (token, ticket.owner()), reason),
            Event::RenewalRefused { ticket, token, error } => {
                if let Some(hold) = self.holds.get_mut(&(token, ticket.owner()))
                    && hold.loss(now).is_none()
                {
                    hold.renewal_error = Some(error);
                }
            }
            _ => {}
        }
    }

    /// Applies a confirmed renewal, or stops the renewals if it comes too late. The application may have seen a loss
    /// since the broker read its clock, and a loss is final.
    fn extend(&mut self, now: Instant, id: TicketId, until: Instant, broker: &mut Broker) {
        let Some(hold) = self.holds.get_mut(&id) else { return };
        if let Some(reason) = hold.final_loss(now) {
            broker.detach(now, &hold.key, id.0);
            return self.lose(now, id, reason);
        }
        hold.extend(now, until);
        if hold.outlives_close() && !hold.is_scoped() && !hold.has_guards() {
            // This ticket may never be released, and its renewals must not make the close wait longer.
            broker.limit_close_wait(now, id, hold.expires_at());
        }
    }

    /// Ends a ticket's validity and the renewal of its hold.
    pub fn lose(&mut self, now: Instant, id: TicketId, reason: Loss) {
        if let Some(hold) = self.holds.get_mut(&id) {
            hold.lose(now, reason);
            if hold.outlives_close() && hold.renewed_lease.is_some() {
                self.warnings.push(HoldWarning::Lost(hold.key.clone(), reason));
            }
            self.stop_renewing(id);
            self.events.push_back(HoldEvent::Changed(id));
        }
    }

    /// Releases a lock by its `key` and `token`, and marks the tickets that this invalidates as lost.
    pub fn release(&mut self, now: Instant, key: &Key, token: Token, broker: &mut Broker) -> TicketEnd {
        let ticket = self.holds.newest(token, |hold| hold.covers(key));
        let late = ticket.filter(|(_, hold)| self.is_late_release(now, hold, broker)).map(|(id, _)| id);
        while let Some((id, _)) = self.holds.newest(token, |hold| hold.is_held(now) && hold.covers(key)) {
            // The application has caused this loss, so it gets no warning.
            self.stop_renewing(id);
            self.lose(now, id, Loss::NotHeld);
        }
        let Some(id) = late else {
            return TicketEnd::Releasing { id: broker.release(now, key, token), was_lost: false };
        };
        self.release_late(now, id, key.clone(), true, broker);
        TicketEnd::ReleasingLate { id, was_lost: false }
    }

    /// Signals all work, when the broker starts to close. Its holds pass to the standby (`XR-5`).
    pub fn close(&mut self, now: Instant) {
        if !self.is_closed() {
            self.releases_until = Some(now + CLOSE_TIMEOUT);
            for id in self.holds.select(|_| true) {
                self.close_hold(now, id);
            }
        }
    }

    fn close_hold(&mut self, now: Instant, id: TicketId) {
        let Some(hold) = self.holds.get_mut(&id) else { return };
        hold.close(now, self.has_standby);
        if !hold.outlives_close() {
            self.stop_renewing(id);
        }
        self.events.push_back(HoldEvent::Changed(id));
    }

    /// Returns whether the client has started to close.
    #[must_use]
    pub const fn is_closed(&self) -> bool {
        self.releases_until.is_some()
    }

    /// Reports that the driver has exited, and returns the keys that the standby keeps.
    ///
    /// A driver that exits before its time has been dropped with its runtime, which drops the scoped calls next. Their
    /// keys are then omitted.
    pub fn handle_driver_stop(&mut self, now: Instant) -> BTreeSet<Box<str>> {
        let is_dropped = self.releases_until.is_none_or(|until| now < until);
        self.close(now);
        self.releases_until = Some(now);
        self.is_driver_stopped = true;
        let ends_next = |hold: &TrackedHold| is_dropped && hold.is_scoped() && !hold.has_guards();
        let kept = self.holds.select(|hold| hold.is_kept(now) && !ends_next(hold));
        if !kept.is_empty() {
            // A standalone server at its limit would refuse the standby, once others have replaced the driver's connections.
            self.events.push_back(HoldEvent::Standby);
        }
        kept.into_iter().filter_map(|id| self.get(id)).flat_map(TrackedHold::keys).map(Box::from).collect()
    }

    /// Counts the other tickets that are valid after the close, or whose guarded work may still be running.
    #[must_use]
    pub fn count_stranded(&self, now: Instant) -> usize {
        let is_in_use = |hold: &TrackedHold| hold.has_guards() || hold.loss(now).is_none();
        self.holds.select(|hold| is_in_use(hold) && !hold.is_kept(now)).len()
    }

    pub(super) fn end_late_release(&mut self, id: TicketId, result: Result<Released, ReleaseError>) {
        self.late_releases.end(id, result);
        self.events.push_back(HoldEvent::Released);
    }

    /// Returns the holds that the standby must renew now.
    pub(super) fn due_for_standby(&self, now: Instant) -> Vec<TicketId> {
        let is_late = self.lag.is_late(now);
        self.holds.select(|hold| hold.needs_standby(now, is_late))
    }

    /// Returns whether the standby should keep its connections, because it may have to renew.
    #[must_use]
    pub fn wants_standby(&self, now: Instant) -> bool {
        self.lag.has_holds() && (self.is_closed() || self.lag.is_late(now))
    }

    /// Reports the end of a [probe](HoldEvent::Probe).
    pub fn handle_probe_answer(&mut self, now: Instant) {
        self.lag.handle_answer(now);
    }

    /// Returns when to call [`handle_timeout`](Self::handle_timeout).
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        let probe = if self.has_standby { self.lag.poll_timeout() } else { None };
        probe.into_iter().chain(self.timers.first().map(|(at, _)| at)).min()
    }

    /// Sends the probe and calls the standby if they are due, and returns the warnings that are. Call this on a thread
    /// that the runtime cannot block.
    pub fn handle_timeout(&mut self, now: Instant) -> Vec<HoldWarning> {
        while let Some((at, id)) = self.timers.first()
            && at <= now
            && let Some(hold) = self.holds.get_mut(&id)
        {
            self.timers.set(&mut hold.timer, id, None);
            self.warnings.extend(hold.live_lease(now).map(|_| HoldWarning::Resigned(hold.key.clone())));
        }
        if self.has_standby && self.lag.take_due(now) {
            self.probe(now);
        }
        mem::take(&mut self.warnings)
    }

    fn probe(&mut self, now: Instant) {
        if self.is_closed() {
            // No driver reports these losses, and the probes must end with the last hold.
            for id in self.holds.select(|hold| hold.renewed_lease.is_some()) {
                if let Some(reason) = self.get(id).and_then(|hold| hold.final_loss(now)) {
                    self.lose(now, id, reason);
                }
            }
        }
        if self.wants_standby(now) && !self.due_for_standby(now).is_empty() {
            self.events.push_back(HoldEvent::Standby);
        }
        if !self.is_driver_stopped {
            let blocked = self.blocked_key(now);
            self.warnings.extend(blocked.map(HoldWarning::Blocked));
            self.lag.handle_sent(now);
            self.events.push_back(HoldEvent::Probe);
        }
    }

    /// Returns, once for each stall, a key whose whole lease the stall has lasted.
    fn blocked_key(&mut self, now: Instant) -> Option<Key> {
        let stall = self.lag.stall(now);
        if stall.is_zero() || self.lag.has_warned {
            return None;
        }
        let outlasted = self.holds.select(|hold| hold.live_lease(now).is_some_and(|lease| lease <= stall));
        let key = self.get(*outlasted.first()?)?.key.clone();
        self.lag.has_warned = true;
        Some(key)
    }

    /// Returns the next event, if any.
    #[must_use]
    pub fn poll_event(&mut self) -> Option<HoldEvent> {
        self.events.pop_front()
    }
}
