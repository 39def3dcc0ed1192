//! The invariants of resumable acquires and renewal.

use std::time::Duration;

use ticketing_proto::id::Token;

use super::Oracle;

/// Acquires that begin at least this far apart reach the leader in order.
const ORDER_MARGIN: Duration = Duration::from_millis(100);

impl Oracle {
    pub(super) fn is_held(&self, token: u64) -> bool {
        self.log
            .last_key_value()
            .is_some_and(|(_, (_, model))| model.holds.values().any(|hold| hold.token == token))
    }

    /// Returns the number of the last committed renewal of the hold on `key`.
    pub(crate) fn last_renewal(&self, key: &[u8]) -> Option<Token> {
        let (_, (_, model)) = self.log.last_key_value()?;
        Token::new(model.holds.get(key)?.renewal?)
    }

    /// Checks that a client relies only on a committed lease of a live hold (`XA-5`, `XA-6`, `XR-2`).
    pub(super) fn check_validity(&mut self, token: u64, until: Duration) {
        if until > self.now() && !self.is_held(token) {
            self.fail(format_args!("token {token} is not held, but is considered valid until {until:?}"));
        }
        if let Some(&end) = self.deadlines.get(&token).filter(|&&end| end < until) {
            self.fail(format_args!(
                "token {token} is valid until {until:?}, but its committed lease ends at {end:?}"
            ));
        }
    }

    /// Records a renewal that was confirmed to a client.
    pub(crate) fn renewed(&mut self, token: u64, until: Duration) {
        self.check_validity(token, until);
        match self.tickets.values_mut().find(|ticket| ticket.token == token) {
            Some(ticket) => ticket.until = until,
            None => self.fail(format_args!("token {token} was renewed after its ticket ended")),
        }
    }

    /// Checks that a granted acquire has not overtaken an earlier waiter (`XA-7`).
    pub(super) fn check_order(&mut self, granted: usize) {
        let granted = &self.acquires[granted];
        let overtaken = self.acquires.iter().find(|other| {
            let is_waiting = other.token.is_none() && other.refusal.is_none();
            is_waiting && other.key == granted.key && other.began + ORDER_MARGIN <= granted.began
        });
        if let Some(other) = overtaken.filter(|_| self.keeps_order) {
            let (later, earlier) = (granted.client, other.client);
            self.fail(format_args!("client {later} has overtaken client {earlier}"));
        }
    }
}
