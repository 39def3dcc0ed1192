//! The invariants of checkpoints. The model checks each command against the holds (`CP-2`).

use super::Oracle;
use crate::node::SEEDED_KEY;

impl Oracle {
    pub(crate) fn committed_number(&self, key: &[u8]) -> Option<u64> {
        self.model()?.checkpoints.get(key).map(|checkpoint| checkpoint.number)
    }

    /// Checks that the reply to an advance is committed and not below `least` (`CP-3`), and that the cluster
    /// started with its first checkpoints (`CP-4`).
    pub(crate) fn advanced(&mut self, client: u64, key: &[u8], least: u64, number: u64) {
        let committed = self.committed_number(key);
        if number < least || Some(number) > committed {
            self.fail(format_args!("client {client} saw number {number}, outside {least} to {committed:?}"));
        }
        if self.committed_number(SEEDED_KEY).is_none() {
            self.fail(format_args!("the cluster serves without the checkpoint of an initial member"));
        }
    }

    /// Checks that the holder of a valid ticket runs no number that is recorded (`ON-1`).
    pub(crate) fn ran(&mut self, token: u64, key: &[u8], number: u64) {
        self.tally.numbers_run += 1;
        let is_valid = self.tickets.get(&token).is_some_and(|ticket| ticket.until > self.now());
        if is_valid && self.committed_number(key) >= Some(number) {
            self.fail(format_args!("token {token} runs number {number}, which is recorded"));
        }
    }
}
