//! The current validity of each ticket, as the broker's events report it.

use std::collections::BTreeMap;
use std::sync::Arc;

use ticketing_proto::client::{AcquireId, CallError, Grant, Loss};
use ticketing_proto::id::Token;
use ticketing_proto::key::Key;
use ticketing_proto::time::Instant;

/// Identifies a ticket. The token alone does not, because a restarted server can repeat it.
pub(super) type TicketId = (Token, AcquireId);

/// The sorted keys of a multi-key acquire, or `None` for a single key.
pub(super) type KeySet = Option<Arc<[Box<str>]>>;

#[derive(Debug)]
pub(super) struct Lease {
    pub(super) key: Key,
    set: KeySet,
    pub(super) expires_at: Instant,
    loss: Option<Loss>,
    pub(super) renewal_error: Option<CallError>,
    /// Whether closing the client ends the ticket.
    is_scoped: bool,
}

impl Lease {
    /// Returns why the lock is lost. Expiry shows here even if the driver is stalled or has stopped.
    pub(super) fn loss(&self, now: Instant) -> Option<Loss> {
        self.loss.or_else(|| (now >= self.expires_at).then_some(Loss::Expired))
    }

    fn covers(&self, key: &Key) -> bool {
        self.key == *key || self.set.as_ref().is_some_and(|set| set.iter().any(|own| **own == *key.as_str()))
    }
}

#[derive(Default, Debug)]
pub(super) struct Leases {
    /// `None` sorts before every acquire and serves only as a range bound.
    by_token: BTreeMap<(Token, Option<AcquireId>), Lease>,
    /// Tickets that were lost or removed, and whose watchers have not been woken yet.
    pub(super) ended: Vec<TicketId>,
    is_closed: bool,
}

impl Leases {
    pub(super) fn insert(&mut self, id: AcquireId, grant: &Grant, set: KeySet) {
        let lease = Lease {
            key: grant.key.clone(),
            set,
            expires_at: grant.valid_until,
            loss: None,
            renewal_error: None,
            is_scoped: false,
        };
        self.by_token.insert((grant.token, Some(id)), lease);
    }

    pub(super) fn get(&self, (token, id): TicketId) -> Option<&Lease> {
        self.by_token.get(&(token, Some(id)))
    }

    pub(super) fn remove(&mut self, (token, id): TicketId) -> Option<Lease> {
        self.ended.push((token, id));
        self.by_token.remove(&(token, Some(id)))
    }

    pub(super) fn extend(&mut self, now: Instant, (token, id): TicketId, until: Instant) {
        if let Some(lease) = self.by_token.get_mut(&(token, Some(id)))
            && lease.loss(now).is_none()
        {
            (lease.expires_at, lease.renewal_error) = (until, None);
        }
    }

    pub(super) fn refuse(&mut self, now: Instant, (token, id): TicketId, error: CallError) {
        if let Some(lease) = self.by_token.get_mut(&(token, Some(id)))
            && lease.loss(now).is_none()
        {
            lease.renewal_error = Some(error);
        }
    }

    pub(super) fn lose(&mut self, now: Instant, (token, id): TicketId, reason: Loss) {
        if let Some(lease) = self.by_token.get_mut(&(token, Some(id))) {
            lease.loss.get_or_insert(reason);
            lease.expires_at = lease.expires_at.min(now);
            self.ended.push((token, id));
        }
    }

    /// Marks as lost the tickets that a release of `key` and `token` invalidates.
    pub(super) fn release(&mut self, now: Instant, key: &Key, token: Token) {
        let with_token = self.by_token.range((token, None)..).take_while(|((other, _), _)| *other == token);
        let ids: Vec<_> =
            with_token.filter(|(_, lease)| lease.covers(key)).filter_map(|(id, _)| id.1).collect();
        for id in ids {
            self.lose(now, (token, id), Loss::NotHeld);
        }
    }

    /// Makes `close` end a ticket, even if it has already been called.
    pub(super) fn scope(&mut self, now: Instant, (token, id): TicketId) {
        if let Some(lease) = self.by_token.get_mut(&(token, Some(id))) {
            lease.is_scoped = true;
        }
        if self.is_closed {
            self.close(now);
        }
    }

    /// Ends the scoped tickets, so that their work stops while a release can still be sent.
    pub(super) fn close(&mut self, now: Instant) {
        self.is_closed = true;
        let scoped = self.by_token.iter().filter(|(_, lease)| lease.is_scoped && lease.loss(now).is_none());
        let tickets: Vec<_> = scoped.filter_map(|(&(token, id), _)| Some((token, id?))).collect();
        for ticket in tickets {
            self.lose(now, ticket, Loss::Closed);
        }
    }

    pub(super) fn count_valid(&self, now: Instant) -> usize {
        self.by_token.values().filter(|lease| lease.loss(now).is_none()).count()
    }
}
