//! The part of a client that sends one advance or report under each exclusive ticket (`CP-2`, `JB-15`).

use std::time::Duration;

use ticketing_proto::checkpoint::{Report, RunResult};
use ticketing_proto::client::CallId;
use ticketing_proto::id::Token;
use ticketing_proto::label::Label;

use super::{Client, State};
use crate::oracle;

/// The number rises once in this many seconds.
const PERIOD: u64 = 2;

pub(super) const fn number_at(time: Duration) -> u64 {
    1 + time.as_secs() / PERIOD
}

/// An unanswered advance or report.
#[derive(Clone, Copy)]
pub(super) struct Advance {
    id: CallId,
    /// 0 for a read.
    number: u64,
    is_failure: bool,
    /// The committed number when the advance started.
    floor: u64,
}

impl Client {
    /// Uses a new ticket to read the checkpoint, to advance it or to report a failure, if the plan has checkpoints.
    pub(super) fn start_advance(&mut self) {
        let State::Holding { ref key, token, .. } = self.state else { return };
        if !self.service.runs_once || !self.is_extended || self.limit > 1 {
            return;
        }
        let now = self.service.clock.now();
        let time = self.service.clock.time();
        let number = if token.is_multiple_of(4) { 0 } else { number_at(time) };
        let is_failure = token % 4 == 1;
        let token = Token::new(token).expect("no token is 0");
        let id = if is_failure {
            let failure = RunResult::Failure(Label::EMPTY);
            self.broker.report(
                now,
                key,
                token,
                Report::new(failure, number, time.as_secs(), time.as_secs() + PERIOD),
            )
        } else {
            self.broker.advance_checkpoint(now, key, token, number, time.as_secs())
        };
        let floor = oracle::with(|oracle| oracle.committed_number(key.as_bytes()).unwrap_or(0));
        self.advance = Some(Advance { id, number, is_failure, floor });
    }

    pub(super) fn claim_advance(&mut self, ended: CallId) {
        let Some(Advance { number, is_failure, floor, .. }) = self.advance.take_if(|it| it.id == ended)
        else {
            return;
        };
        let (client, time) = (self.number, self.service.clock.time());
        let result = self.broker.claim_advance(ended).expect("the advance has ended");
        oracle::with(|oracle| oracle.note(time, format_args!("client {client}: {result:?}")));
        let (Ok(checkpoint), &State::Holding { ref key, token, .. }) = (result, &self.state) else { return };
        let least = if is_failure { floor } else { floor.max(number) };
        oracle::with(|oracle| oracle.advanced(client, key.as_bytes(), least, checkpoint.number));
        if is_failure && checkpoint.number < number {
            oracle::with(|oracle| oracle.failure_recorded(token, key.as_bytes(), &checkpoint));
        }
    }
}
