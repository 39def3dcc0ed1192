//! The part of a client that runs scoped calls and jobs with the real `Scope`.

use std::time::Duration;

use ticketing_proto::client::Event;
use ticketing_proto::id::Token;
use ticketing_test_support::scopes::{Progress, Run, Script};

use super::advance::number_at;
use super::{Client, SHORTEST_LEASE, State};
use crate::model::Share;
use crate::oracle;

pub(super) struct ScopedCall {
    pub(super) run: Run,
    /// The call's number in the ledger.
    number: usize,
    /// The token on which the work relies, while it runs.
    token: Option<Token>,
}

impl Client {
    /// Starts a call. Its key is not in the history, which needs the times of the acquire and the release.
    pub(super) fn start_scope(&mut self, time: Duration) {
        let key = format!("job-{}", self.random.below(self.service.keys));
        let lease = SHORTEST_LEASE + self.number;
        let script =
            Script::new(Duration::from_secs(lease), number_at(time), |bound| self.random.below(bound));
        let acquire = oracle::with(|oracle| oracle.start_acquire(self.number, &key, lease as u16));
        let number = oracle::with(|oracle| oracle.begin_scope(&key, &script));
        let run = Run::new(self.service.clock.now(), &key, &acquire.to_string(), &script);
        self.state = State::Scoped(Box::new(ScopedCall { run, number, token: None }));
    }

    pub(super) fn handle_scope_event(&mut self, event: Event) {
        let State::Scoped(call) = &mut self.state else { return };
        let clock = self.service.clock;
        call.run.handle_event(clock.now(), event);
        if let Event::Renewed { token, valid_until, .. } = event
            && call.token == Some(token)
        {
            oracle::with(|oracle| oracle.renewed(token.value(), clock.time_of_core(valid_until)));
        }
    }

    /// Takes the next step of a scoped call, and returns whether one was due.
    pub(super) fn drive_scope(&mut self) -> bool {
        let State::Scoped(call) = &mut self.state else { return false };
        let clock = self.service.clock;
        let client = self.number;
        let progress = match call.run.step(clock.now(), &mut self.broker, false) {
            Ok(Some(progress)) => progress,
            Ok(None) => return false,
            Err(what) => {
                oracle::with(|oracle| oracle.fail(format_args!("client {client}: {what}")));
                self.state = State::Done;
                return false;
            }
        };
        let key = call.run.key();
        oracle::with(|oracle| oracle.note(clock.time(), format_args!("client {client}: {progress:?}")));
        oracle::with(|oracle| oracle.scope_progressed(call.number, key.as_str(), &progress));
        match progress {
            Progress::Started { token, .. } => {
                let valid_until =
                    self.broker.valid_until(key, token).expect("the run has checked its ticket");
                let share = Share { token: token.value(), slot: 0, limit: 1 };
                oracle::with(|oracle| {
                    oracle.ticket(client, key.as_str(), share, clock.time_of_core(valid_until))
                });
                call.token = Some(token);
            }
            Progress::WorkEnded { .. } => {
                let token = call.token.take().expect("the work has started");
                oracle::with(|oracle| oracle.drop_ticket(token.value()));
            }
            Progress::Finished(_) => self.pause(false),
            _ => {}
        }
        true
    }
}
