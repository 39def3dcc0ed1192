//! The part of a client that runs the current number once under each exclusive lock (`ON-1`, `JB-15`).

use ticketing_proto::checkpoint::{Report, RunResult};
use ticketing_proto::client::CallId;
use ticketing_proto::id::Token;
use ticketing_proto::label::Label;

use super::{Client, State};
use crate::oracle;

/// The number rises once in this many seconds.
const PERIOD: u64 = 2;

/// An unanswered advance or report.
#[derive(Clone, Copy)]
pub(super) struct Advance {
    id: CallId,
    /// The number to run.
    number: u64,
    step: Step,
    /// The committed number when the advance started.
    floor: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    Read,
    /// Records the number as a client without reports does.
    Record,
    Start,
    Succeed,
    Fail,
}

impl Client {
    /// Reads the checkpoint of a new ticket, if the plan has this client run numbers.
    pub(super) fn start_once(&mut self) {
        if self.service.runs_once && self.is_extended && self.limit == 1 {
            self.advance(1 + self.service.clock.time().as_secs() / PERIOD, Step::Read);
        }
    }

    fn advance(&mut self, number: u64, step: Step) {
        let State::Holding { ref key, token, .. } = self.state else { return };
        let token = Token::new(token).expect("no token is 0");
        let now = self.service.clock.now();
        let time = self.service.clock.time().as_secs();
        let report = |result| Report::new(result, number, time, time + PERIOD);
        let id = match step {
            Step::Read => self.broker.advance_checkpoint(now, key, token, 0, time),
            Step::Record => self.broker.advance_checkpoint(now, key, token, number, time),
            Step::Start => self.broker.report(now, key, token, report(RunResult::Start)),
            Step::Succeed => self.broker.report(now, key, token, report(RunResult::Success)),
            Step::Fail => self.broker.report(now, key, token, report(RunResult::Failure(Label::EMPTY))),
        };
        let floor = oracle::with(|oracle| oracle.committed_number(key.as_bytes()).unwrap_or(0));
        self.advance = Some(Advance { id, number, step, floor });
    }

    pub(super) fn claim_advance(&mut self, ended: CallId) {
        let Some(Advance { number, step, floor, .. }) = self.advance.take_if(|it| it.id == ended) else {
            return;
        };
        let (client, time) = (self.number, self.service.clock.time());
        let result = self.broker.claim_advance(ended).expect("the advance has ended");
        oracle::with(|oracle| oracle.note(time, format_args!("client {client}: {result:?}")));
        let (Ok(checkpoint), &State::Holding { ref key, token, .. }) = (result, &self.state) else { return };
        let least = if matches!(step, Step::Read | Step::Fail) { floor } else { floor.max(number) };
        oracle::with(|oracle| oracle.advanced(client, key.as_bytes(), least, checkpoint.number));
        match step {
            Step::Read if checkpoint.number < number => {
                oracle::with(|oracle| oracle.ran(token, key.as_bytes(), number));
                self.advance(
                    number,
                    choose(token, &[Step::Record, Step::Start, Step::Succeed, Step::Fail, Step::Start]),
                );
            }
            Step::Read => oracle::with(|oracle| oracle.tally.numbers_skipped += 1),
            Step::Start => self.advance(number, choose(token, &[Step::Succeed, Step::Fail])),
            Step::Fail => oracle::with(|oracle| oracle.failure_recorded(token, key.as_bytes(), &checkpoint)),
            Step::Record | Step::Succeed => {}
        }
    }
}

fn choose(token: u64, steps: &[Step]) -> Step {
    steps[(token % steps.len() as u64) as usize]
}
