//! The current validity of each ticket, as the broker's events report it.

use std::hash::BuildHasher as _;
use std::mem;
use std::sync::Arc;
use std::task::Waker;

use foldhash::fast::RandomState;
use hashbrown::HashTable;
use ticketing_proto::client::{AcquireId, CallError, Deadlines, Issued, Loss};
use ticketing_proto::id::Token;
use ticketing_proto::key::Key;
use ticketing_proto::time::Instant;

use super::probes::Probes;
use super::wakers::is_sparse;
use super::watchers::{TicketId, Watchers};

/// The sorted keys of a multi-key acquire, or `None` for a single key.
pub(super) type KeySet = Option<Arc<[Box<str>]>>;

/// What a watcher of a ticket waits for.
#[derive(Clone, Copy, Debug)]
pub(super) enum Notice {
    /// The end of the validity.
    Loss,
    /// The signal to a scoped call's work: a loss, or the start of the grace.
    Signal,
    /// The same signal to a guard, which can outlive the ticket.
    Guard,
}

/// What happens to the hold of a ticket that has ended.
#[derive(Clone, Copy, Debug)]
pub(super) enum Ending {
    Release,
    Detach,
}

#[derive(Debug)]
pub(super) struct Lease {
    id: TicketId,
    pub(super) key: Key,
    set: KeySet,
    pub(super) expires_at: Instant,
    loss: Option<Loss>,
    /// Whether [`Leases::probes`] counts this ticket.
    is_renewing: bool,
    pub(super) renewal_error: Option<CallError>,
    pub(super) deadlines: Deadlines,
    pub(super) guards: usize,
    /// Set if the ticket has ended, and only guards keep the hold.
    deferred: Option<Ending>,
    /// Whether the client has started to close, which a guard shows even if its ticket stays valid.
    is_closing: bool,
}

impl Lease {
    /// Returns why the lock is lost. Expiry shows here even if the driver is stalled or has stopped.
    pub(super) fn loss(&self, now: Instant) -> Option<Loss> {
        self.loss.or_else(|| (now >= self.expires_at).then(|| self.deadlines.loss_at(self.expires_at)))
    }

    /// Returns when `notice` is due, unless a renewal is confirmed first.
    pub(super) fn deadline(&self, notice: Notice) -> Instant {
        match notice {
            Notice::Loss => self.expires_at,
            Notice::Signal | Notice::Guard => self.deadlines.signal_at().unwrap_or(self.expires_at),
        }
    }

    /// Returns the reason for `notice`, once it is due.
    pub(super) fn reason(&self, now: Instant, notice: Notice) -> Option<Loss> {
        match self.loss(now) {
            None if now >= self.deadline(notice) => Some(Loss::Expired),
            None if self.is_closing && matches!(notice, Notice::Guard) => Some(Loss::Closed),
            loss => loss,
        }
    }

    /// Returns whether `notice` can still come. The ticket's own watchers end with the ticket.
    pub(super) const fn is_watchable(&self, notice: Notice) -> bool {
        self.deferred.is_none() || matches!(notice, Notice::Guard)
    }

    fn is_scoped(&self) -> bool {
        self.deadlines.signal_at().is_some()
    }

    fn covers(&self, key: &Key) -> bool {
        self.key == *key || self.set.as_ref().is_some_and(|set| set.iter().any(|own| **own == *key.as_str()))
    }
}

#[derive(Default, Debug)]
pub(super) struct Leases {
    /// Hashed by the token alone, so that a release by key and token finds its tickets.
    table: HashTable<Lease>,
    hasher: RandomState,
    pub(super) watchers: Watchers,
    pub(super) probes: Probes,
    /// The wakers to call once no mutex is locked.
    pub(super) woken: Vec<Waker>,
    pub(super) is_closed: bool,
}

impl Leases {
    /// Adds a ticket. Returns whether the expiry thread must be armed for a probe.
    pub(super) fn insert(&mut self, now: Instant, id: AcquireId, issued: &Issued, set: KeySet) -> bool {
        let Issued { ref grant, deadlines, renewed_lease, .. } = *issued;
        let lease = Lease {
            id: (grant.token, id),
            key: grant.key.clone(),
            set,
            expires_at: grant.valid_until,
            loss: None,
            is_renewing: renewed_lease.is_some(),
            renewal_error: None,
            deadlines,
            guards: 0,
            deferred: None,
            is_closing: self.is_closed,
        };
        let hash = |lease: &Lease| self.hasher.hash_one(lease.id.0);
        self.table.insert_unique(hash(&lease), lease, hash);
        let needs_timer = renewed_lease.is_some_and(|lease| self.probes.add_ticket(now, lease));
        if self.is_closed && deadlines.signal_at().is_some() {
            self.lose(now, (grant.token, id), Loss::Closed);
        }
        needs_timer
    }

    pub(super) fn get(&self, id: TicketId) -> Option<&Lease> {
        self.table.find(self.hasher.hash_one(id.0), |lease| lease.id == id)
    }

    fn get_mut(&mut self, id: TicketId) -> Option<&mut Lease> {
        self.table.find_mut(self.hasher.hash_one(id.0), |lease| lease.id == id)
    }

    /// Forgets a ticket, and returns whether it was lost. Returns `None` if it has guards, the last of which then gets
    /// `ending`.
    pub(super) fn remove(&mut self, now: Instant, id: TicketId, ending: Ending) -> Option<bool> {
        self.watchers.take_ticket(id, &mut self.woken);
        if is_sparse(self.table.len(), self.table.capacity()) {
            self.table.shrink_to(2 * self.table.len(), |lease| self.hasher.hash_one(lease.id.0));
        }
        let entry = self.table.find_entry(self.hasher.hash_one(id.0), |lease| lease.id == id);
        let Ok(mut entry) = entry else { return Some(false) };
        if entry.get().guards > 0 {
            entry.get_mut().deferred = Some(ending);
            return None;
        }
        let (lease, _) = entry.remove();
        if lease.is_renewing {
            self.probes.remove_ticket();
        }
        Some(lease.loss(now).is_some())
    }

    pub(super) fn add_guard(&mut self, id: TicketId) {
        if let Some(lease) = self.get_mut(id) {
            lease.guards += 1;
        }
    }

    /// Returns what the caller must do with the hold, if only this guard has kept it.
    pub(super) fn remove_guard(&mut self, now: Instant, id: TicketId) -> Option<Ending> {
        let lease = self.get_mut(id)?;
        lease.guards -= 1;
        let ending = lease.deferred?;
        self.remove(now, id, ending).map(|_| ending)
    }

    /// Applies a confirmed renewal. Returns the ticket's key if that came too late, because a loss is final. For guards
    /// alone, so is the start of the grace: a stored guard would otherwise renew a lock that it shows as lost.
    pub(super) fn extend(&mut self, now: Instant, id: TicketId, until: Instant) -> Result<(), Key> {
        let Some(lease) = self.get_mut(id) else { return Ok(()) };
        let notice = if lease.deferred.is_some() { Notice::Guard } else { Notice::Loss };
        if let Some(reason) = lease.reason(now, notice) {
            let key = lease.key.clone();
            self.lose(now, id, reason);
            return Err(key);
        }
        lease.expires_at = until;
        lease.renewal_error = None;
        lease.deadlines.handle_renewal(now, until);
        Ok(())
    }

    pub(super) fn refuse(&mut self, now: Instant, id: TicketId, error: CallError) {
        if let Some(lease) = self.get_mut(id)
            && lease.loss(now).is_none()
        {
            lease.renewal_error = Some(error);
        }
    }

    pub(super) fn lose(&mut self, now: Instant, id: TicketId, reason: Loss) {
        if let Some(lease) = self.get_mut(id) {
            lease.loss.get_or_insert(reason);
            lease.expires_at = lease.expires_at.min(now);
            if mem::take(&mut lease.is_renewing) {
                self.probes.remove_ticket();
            }
            self.watchers.take_ticket(id, &mut self.woken);
        }
    }

    /// Marks as lost the tickets that a release of `key` and `token` invalidates.
    pub(super) fn release(&mut self, now: Instant, key: &Key, token: Token) {
        let candidates = self.table.iter_hash(self.hasher.hash_one(token));
        let covered = candidates.filter(|lease| lease.id.0 == token && lease.covers(key));
        let ids: Vec<_> = covered.map(|lease| lease.id).collect();
        for id in ids {
            self.lose(now, id, Loss::NotHeld);
        }
    }

    /// Ends the scoped tickets, so that their work stops while a release can still be sent.
    pub(super) fn close(&mut self, now: Instant) {
        self.is_closed = true;
        for lease in &mut self.table {
            lease.is_closing = true;
        }
        self.watchers.take_all(&mut self.woken);
        let scoped = self.table.iter().filter(|lease| lease.is_scoped() && lease.loss(now).is_none());
        let tickets: Vec<_> = scoped.map(|lease| lease.id).collect();
        for ticket in tickets {
            self.lose(now, ticket, Loss::Closed);
        }
    }

    /// Ends the watched tickets early.
    pub(super) fn expire_watched(&mut self, now: Instant) {
        for ticket in self.watchers.tickets() {
            self.lose(now, ticket, Loss::Expired);
        }
    }

    /// Counts the tickets that are valid, or whose guarded work may still be running.
    pub(super) fn count_in_use(&self, now: Instant) -> usize {
        self.table.iter().filter(|lease| lease.guards > 0 || lease.loss(now).is_none()).count()
    }
}
