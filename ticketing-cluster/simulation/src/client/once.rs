//! The part of a client that runs the current number once under each exclusive lock (`ON-1`).

use ticketing_proto::client::CallId;
use ticketing_proto::id::Token;

use super::{Client, State};
use crate::oracle;

/// The number rises once in this many seconds.
const PERIOD: u64 = 2;

/// An unanswered advance.
#[derive(Clone, Copy)]
pub(super) struct Advance {
    id: CallId,
    /// The number to run.
    number: u64,
    is_read: bool,
    /// The committed number when the advance started.
    floor: u64,
}

impl Client {
    /// Reads the checkpoint of a new ticket, if the plan has this client run numbers.
    pub(super) fn start_once(&mut self) {
        if self.service.runs_once && self.is_extended && self.limit == 1 {
            self.advance(1 + self.service.clock.time().as_secs() / PERIOD, true);
        }
    }

    fn advance(&mut self, number: u64, is_read: bool) {
        let State::Holding { ref key, token, .. } = self.state else { return };
        let (token, asked) = (Token::new(token).expect("no token is 0"), if is_read { 0 } else { number });
        let id = self.broker.advance_checkpoint(self.service.clock.now(), key, token, asked, 0);
        let floor = oracle::with(|oracle| oracle.committed_number(key.as_bytes()).unwrap_or(0));
        self.advance = Some(Advance { id, number, is_read, floor });
    }

    pub(super) fn claim_advance(&mut self, ended: CallId) {
        let Some(Advance { number, is_read, floor, .. }) = self.advance.take_if(|it| it.id == ended) else {
            return;
        };
        let (client, time) = (self.number, self.service.clock.time());
        let result = self.broker.claim_advance(ended).expect("the advance has ended");
        oracle::with(|oracle| oracle.note(time, format_args!("client {client}: {result:?}")));
        let (Ok(checkpoint), State::Holding { key, token, .. }) = (result, &self.state) else { return };
        let least = if is_read { floor } else { floor.max(number) };
        oracle::with(|oracle| oracle.advanced(client, key.as_bytes(), least, checkpoint.number));
        if is_read && checkpoint.number < number {
            oracle::with(|oracle| oracle.ran(*token, key.as_bytes(), number));
            self.advance(number, false);
        } else if is_read {
            oracle::with(|oracle| oracle.tally.numbers_skipped += 1);
        }
    }
}
