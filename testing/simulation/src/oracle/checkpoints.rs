//! The invariants of checkpoints. The model checks each command against the holds (`CP-2`).

use ticketing_proto::checkpoint::Checkpoint;
use ticketing_proto::id::Token;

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

    /// Checks that the reply to a failure has that failure, and that it is committed or superseded (`JB-13`).
    pub(crate) fn failure_recorded(&mut self, token: u64, key: &[u8], reply: &Checkpoint) {
        self.tally.failures_recorded += 1;
        let failed = |it: &Checkpoint| it.failure.as_ref().and_then(|it| it.token).map_or(0, Token::value);
        let committed = self.model().and_then(|model| model.checkpoints.get(key));
        let is_committed = committed.is_some_and(|it| failed(it) >= token || it.number > reply.number);
        if failed(reply) != token || !is_committed {
            self.fail(format_args!("the failure of token {token} is not in {reply:?}, or not committed"));
        }
    }
}
