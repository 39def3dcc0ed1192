//! Lets a second broker renew the tickets of one whose connections are not being driven.

use alloc::vec::Vec;
use core::time::Duration;

use super::Broker;
use crate::client::CallError;
use crate::client::calls::{Answer, Op};
use crate::client::state::BrokerState;
use crate::id::{RequestId, Token};
use crate::key::Key;
use crate::time::Instant;
use crate::wire::auth::Secret;

/// The arguments of [`Broker::renew_by_id`] for one automatic renewal.
#[doc(hidden)]
#[derive(Debug)]
#[non_exhaustive]
pub struct DueRenewal {
    pub key: Key,
    pub token: Token,
    pub request: RequestId,
    pub lease: Duration,
}

impl Broker {
    /// Returns the automatic renewals that are due and unconfirmed, if their work would be told to stop within
    /// `slack`. A closing client has none.
    #[doc(hidden)]
    #[must_use]
    pub fn due_renewals(&self, now: Instant, slack: Duration) -> Vec<DueRenewal> {
        if self.is_closing() {
            return Vec::new();
        }
        let arguments = |op| match op {
            Op::Renew { request, token, lease, key } => {
                Some(DueRenewal { key, token, request, lease: lease.duration() })
            }
            _ => None,
        };
        self.state.tickets.unconfirmed(now, slack).filter_map(arguments).collect()
    }

    /// Returns whether this renewal is still due and unconfirmed.
    #[doc(hidden)]
    #[must_use]
    pub fn is_due(&self, now: Instant, due: &DueRenewal) -> bool {
        let ticket = self.state.tickets.find(&due.key, due.token);
        !self.is_closing() && ticket.is_some_and(|(_, ticket)| ticket.is_due(now))
    }

    /// Applies the result of a renewal that another broker on the same clock has sent.
    #[doc(hidden)]
    pub fn handle_due_renewal(&mut self, now: Instant, due: &DueRenewal, result: Result<Instant, CallError>) {
        let now = self.advance(now);
        // A restarted server can repeat a token.
        if self.request_id(&due.key, due.token) != Some(due.request) {
            return;
        }
        let BrokerState { tickets, calls, links, renewals, .. } = &mut self.state;
        let Some((ticket, _)) = tickets.find(&due.key, due.token) else { return };
        let outcome = tickets.handle_renewal(now, ticket, None, result.map(Answer::ValidUntil), calls, links);
        *renewals += u64::from(outcome.is_ok());
        self.state.dispatch(now);
    }

    /// Returns the secret that new connections use.
    #[doc(hidden)]
    #[must_use]
    pub const fn secret(&self) -> &Secret {
        &self.state.links.secret
    }
}
