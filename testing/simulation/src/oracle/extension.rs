//! The invariants of resumable acquires and renewal.

use std::time::Duration;

use ticketing_proto::id::Token;

use super::Oracle;

impl Oracle {
    pub(super) fn is_held(&self, token: u64) -> bool {
        self.model().is_some_and(|model| model.holds.values().any(|hold| hold.token == token))
    }

    /// Returns the number of the last committed renewal of a hold.
    pub(crate) fn last_renewal(&self, key: &[u8], token: Token) -> Option<Token> {
        Token::new(self.model()?.holds.get(&(key.to_vec(), token.value()))?.renewal?)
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
        match self.tickets.get_mut(&token) {
            Some(ticket) => ticket.until = until,
            None => self.fail(format_args!("token {token} was renewed after its ticket ended")),
        }
    }

    /// Records that an acquire has a queue position from `at` on, unless it had one earlier.
    pub(crate) fn queued(&mut self, acquire: usize, at: Duration) {
        self.acquires[acquire].queued_from.get_or_insert(at);
    }

    /// Checks that a granted acquire has not overtaken an earlier waiter (`XA-7`), so that readers cannot starve a
    /// writer (`SH-2`).
    pub(super) fn check_order(&mut self, granted: usize) {
        if !self.keeps_order {
            return;
        }
        let granted = &self.acquires[granted];
        let overtaken = self.acquires.iter().find(|other| {
            let is_waiting = other.token.is_none() && other.refusal.is_none();
            is_waiting && other.key == granted.key && other.queued_from.is_some_and(|at| at <= granted.began)
        });
        if let Some(other) = overtaken {
            let (later, earlier) = (granted.client, other.client);
            self.fail(format_args!("client {later} has overtaken client {earlier}"));
        }
    }
}
