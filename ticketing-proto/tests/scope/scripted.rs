//! The machine alone, with each input given by the test.

use std::assert_matches;
use std::iter;

use ticketing_proto::checkpoint::{Checkpoint, Report, RunResult};
use ticketing_proto::client::ScopeAction::{self, Discard, Finish, Release, ReportResult, Start, Stop, Warn};
use ticketing_proto::client::{
    AcquireError, CallError, JobOptions, Loss, ReleaseError, Released, Scope, ScopeInput, ScopeOutcome,
};
use ticketing_proto::id::Token;
use ticketing_proto::label::Label;
use ticketing_proto::time::Instant;

use crate::scope::{NUMBER, at_least_once, at_most_once, options, secs};

const TOKEN: Token = Token::new(7).unwrap();
const TIMEOUT: AcquireError = AcquireError::Timeout { unreached: None };

fn at(second: u64) -> Instant {
    Instant::ORIGIN + secs(second)
}

fn validity(until: u64, loss: Loss) -> ScopeInput {
    ScopeInput::Validity { signal_at: at(until - 1), until: at(until), loss }
}

fn recorded(number: u64) -> Checkpoint {
    let mut checkpoint = Checkpoint::default();
    checkpoint.number = number;
    checkpoint.token = Some(TOKEN);
    checkpoint
}

fn report(result: RunResult) -> Report {
    Report::new(result, NUMBER, 0, 0)
}

fn failure(reason: &str) -> ScopeAction {
    ReportResult(report(RunResult::Failure(Label::truncated(reason))))
}

struct Call {
    scope: Scope,
    now: Instant,
}

impl Call {
    /// Returns a call whose ticket ends at 10 s, and whose grace starts at 9 s.
    fn granted(job: Option<JobOptions>) -> Self {
        let scope = match job {
            Some(job) => Scope::job(at(0), "k", &options(), job),
            None => Scope::new(at(0), &["k"], &options()),
        };
        let mut call = Self { scope, now: at(0) };
        call.scope.handle_input(at(0), ScopeInput::Acquired(Ok(TOKEN)));
        call.scope.handle_input(at(0), validity(10, Loss::Expired));
        call
    }

    fn working(job: Option<JobOptions>) -> Self {
        let mut call = Self::granted(job);
        let mut actions = call.actions();
        if let Some(job) = job {
            actions = call.reply(Ok(Checkpoint::default()));
            if job.is_at_most_once {
                assert_eq!(actions, [ScopeAction::Report(report(RunResult::Start))]);
                actions = call.reply(Ok(recorded(NUMBER)));
            }
        }
        assert_matches!(actions[..], [Start { token: TOKEN, .. }]);
        call
    }

    fn actions(&mut self) -> Vec<ScopeAction> {
        iter::from_fn(|| self.scope.poll_action(self.now)).collect()
    }

    fn input(&mut self, input: ScopeInput) -> Vec<ScopeAction> {
        self.scope.handle_input(self.now, input);
        self.actions()
    }

    fn reply(&mut self, result: Result<Checkpoint, CallError>) -> Vec<ScopeAction> {
        self.input(ScopeInput::Checkpoint(result))
    }

    fn released(&mut self, released: Released) -> Vec<ScopeAction> {
        self.input(ScopeInput::Released(Ok(released)))
    }

    fn timeout(&mut self, second: u64) -> Vec<ScopeAction> {
        self.now = at(second);
        self.scope.handle_timeout(self.now);
        self.actions()
    }

    fn end(&mut self, result: Result<(), &str>) -> Vec<ScopeAction> {
        self.scope.handle_work_end(self.now, result);
        self.actions()
    }

    fn stop(&mut self) -> Vec<ScopeAction> {
        self.scope.stop(self.now, "shutdown");
        self.actions()
    }
}

/// Returns the waits of a call's acquires, which fail with `errors` after 1 s each, and its last actions.
fn waits(wait: u64, errors: &[AcquireError]) -> (Vec<u64>, Vec<ScopeAction>) {
    let mut call = Call { scope: Scope::new(at(0), &["k"], &options().wait(secs(wait))), now: at(0) };
    let mut actions = call.actions();
    let mut waits = Vec::new();
    for error in errors {
        let [ScopeAction::Acquire(options)] = &actions[..] else { panic!("{actions:?}") };
        waits.push(options.acquire_options().wait.as_secs());
        call.now = call.now + secs(1);
        actions = call.input(ScopeInput::Acquired(Err(error.clone())));
    }
    (waits, actions)
}

#[test]
fn a_short_wait_tries_and_then_queues_for_the_rest() {
    let missed = |error| vec![Finish(ScopeOutcome::NotAcquired(error))];
    assert_eq!(waits(4, &[TIMEOUT, TIMEOUT]), (vec![0, 3], missed(TIMEOUT)));
    assert_eq!(waits(4, &[TIMEOUT, AcquireError::Finished]), (vec![0, 3], missed(TIMEOUT)));
    assert_eq!(waits(4, &[TIMEOUT, AcquireError::Busy]), (vec![0, 3], missed(AcquireError::Busy)));
    assert_eq!(waits(4, &[AcquireError::Busy]), (vec![0], missed(AcquireError::Busy)));
    assert_eq!(waits(1, &[TIMEOUT]), (vec![0], missed(TIMEOUT)));
    assert_eq!(waits(5, &[TIMEOUT]), (vec![5], missed(TIMEOUT)));
}

#[test]
fn work_does_not_start_in_the_grace() {
    let mut call = Call::granted(None);
    assert_eq!(call.timeout(9), [Discard, Finish(ScopeOutcome::Lost(Loss::Expired))]);
}

#[test]
fn a_renewal_postpones_the_signal_but_does_not_revoke_it() {
    let mut call = Call::working(None);
    assert_eq!(call.scope.poll_timeout(), Some(at(9)));
    call.input(validity(20, Loss::Expired));
    assert_eq!(call.timeout(18), []);
    assert_eq!(call.timeout(19), [Stop(Some(Loss::Expired))]);
    assert_eq!(call.scope.poll_timeout(), None);
    assert_eq!(call.input(validity(30, Loss::Expired)), []);
    assert_eq!(call.end(Ok(())), [Discard, Finish(ScopeOutcome::Lost(Loss::Expired))]);
}

#[test]
fn work_that_was_not_signalled_needs_only_a_valid_ticket() {
    let mut call = Call::working(None);
    call.now = at(9);
    assert_eq!(call.end(Ok(())), [Release]);
    let unconfirmed = ScopeInput::Released(Err(ReleaseError::Unconfirmed));
    assert_eq!(call.input(unconfirmed), [Finish(ScopeOutcome::Succeeded)]);

    let mut call = Call::working(None);
    call.now = at(10);
    assert_eq!(call.end(Ok(())), [Discard, Finish(ScopeOutcome::Lost(Loss::Expired))]);
}

#[test]
fn a_release_shows_a_loss_only_within_the_validity() {
    for (second, outcome) in [(9, ScopeOutcome::Lost(Loss::NotHeld)), (10, ScopeOutcome::Failed)] {
        let mut call = Call::working(None);
        assert_eq!(call.end(Err("error")), [Release]);
        call.now = at(second);
        assert_eq!(call.released(Released::NotHeld), [Finish(outcome)]);
    }
}

#[test]
fn an_invalid_job_sends_nothing() {
    let first = |options, job| Scope::job(at(0), "k", &options, job).poll_action(at(0));
    let failed = |error| Some(Finish(ScopeOutcome::CheckFailed(error)));
    assert_eq!(first(options(), JobOptions::new(0)), failed(CallError::BadNumber));
    assert_eq!(first(options().shared(), at_least_once()), failed(CallError::NotExclusive));
}

#[test]
fn the_wall_clock_stamps_reports_and_bounds_the_checkpoint() {
    for (stored, outcome) in
        [(100, ScopeOutcome::AlreadyDone(recorded(100))), (101, ScopeOutcome::ClockAhead(recorded(101)))]
    {
        let mut call = Call::granted(Some(at_least_once()));
        call.scope.handle_wall_clock(50, 80, Some(100));
        assert_eq!(call.actions(), [ScopeAction::Report(Report::new(RunResult::Success, 0, 0, 80))]);
        assert_eq!(call.reply(Ok(recorded(stored))), [Release]);
        assert_eq!(call.released(Released::NotHeld), [Finish(outcome)]);
    }
    let mut call = Call::working(Some(at_least_once()));
    call.scope.handle_wall_clock(51, 81, None);
    assert_eq!(call.end(Ok(())), [ScopeAction::Report(Report::new(RunResult::Success, NUMBER, 51, 81))]);
}

#[test]
fn a_server_without_jobs_gets_advances_and_no_results() {
    let mut call = Call::granted(Some(at_least_once()));
    call.actions();
    assert_eq!(call.reply(Err(CallError::Unsupported)), [ScopeAction::Advance(Report::default())]);
    call.reply(Ok(Checkpoint::default()));
    assert_eq!(call.end(Err("error")), [Release]);

    let mut job = at_least_once();
    job.requires_due_time = true;
    let mut call = Call::granted(Some(job));
    call.actions();
    assert_eq!(call.reply(Err(CallError::Unsupported)), [Release]);
    assert_eq!(
        call.released(Released::Released),
        [Finish(ScopeOutcome::CheckFailed(CallError::Unsupported))]
    );
}

#[test]
fn at_most_once_starts_only_after_its_own_timely_record() {
    let mut foreign = recorded(NUMBER);
    foreign.token = Token::new(8);
    for (second, reply) in [(0, Ok(foreign)), (0, Err(CallError::Unconfirmed)), (9, Ok(recorded(NUMBER)))] {
        let mut call = Call::granted(Some(at_most_once()));
        call.actions();
        call.reply(Ok(Checkpoint::default()));
        call.now = at(second);
        assert_eq!(call.reply(reply), [Release]);
        assert_eq!(call.released(Released::Released), [Finish(ScopeOutcome::NotRun)]);
    }
}

#[test]
fn only_the_record_of_the_number_decides_an_outcome() {
    let unconfirmed = CallError::Unconfirmed;
    let mut call = Call::working(Some(at_least_once()));
    call.end(Ok(()));
    assert_eq!(call.timeout(10), []);
    assert_eq!(call.reply(Err(unconfirmed)), [Discard, Finish(ScopeOutcome::Unrecorded(Some(unconfirmed)))]);

    for (result, request, outcome) in [
        (Ok(()), ReportResult(report(RunResult::Success)), ScopeOutcome::Ran(recorded(NUMBER))),
        (Err("error"), failure("error"), ScopeOutcome::Failed),
    ] {
        let mut call = Call::working(Some(at_most_once()));
        assert_eq!(call.end(result), [request]);
        assert_eq!(call.timeout(10), []);
        assert_eq!(call.reply(Err(unconfirmed)), [Warn(unconfirmed), Discard, Finish(outcome)]);
    }
}

#[test]
fn stopped_work_is_a_failure_whatever_it_returns() {
    let lost = ScopeOutcome::Lost(Loss::Expired);
    for (job, result, outcome) in [
        (at_least_once(), Ok(()), ScopeOutcome::Unrecorded(None)),
        (at_least_once(), Err("error"), lost.clone()),
        (at_most_once(), Ok(()), lost),
    ] {
        let mut call = Call::working(Some(job));
        call.now = at(10);
        assert_eq!(call.end(result), [failure("stopped")]);
        assert_eq!(call.reply(Ok(Checkpoint::default())), [Discard, Finish(outcome)]);
    }
}

#[test]
fn a_stop_is_reported_immediately_and_again_unless_that_was_confirmed() {
    let stopping = || {
        let mut call = Call::working(Some(at_least_once()));
        assert_eq!(call.timeout(9), [Stop(Some(Loss::Expired)), failure("stopped")]);
        call
    };
    let mut call = stopping();
    assert_eq!(call.reply(Ok(Checkpoint::default())), []);
    assert_eq!(call.end(Ok(())), [Discard, Finish(ScopeOutcome::Unrecorded(None))]);

    let mut call = stopping();
    assert_eq!(call.reply(Err(CallError::Unconfirmed)), [Warn(CallError::Unconfirmed)]);
    assert_eq!(call.end(Ok(())), [failure("stopped")]);

    assert_eq!(stopping().end(Ok(())), [failure("stopped")]);
}

#[test]
fn the_caller_can_stop_a_job_until_its_work_has_ended() {
    for (job, outcome) in [(at_least_once(), ScopeOutcome::Cancelled), (at_most_once(), ScopeOutcome::NotRun)]
    {
        let mut call = Call::granted(Some(job));
        call.actions();
        assert_eq!(call.stop(), [Release]);
        assert_eq!(call.released(Released::Released), [Finish(outcome)]);
    }

    let mut call = Call::working(Some(at_least_once()));
    assert_eq!(call.stop(), [Stop(None), failure("shutdown")]);
    call.reply(Ok(Checkpoint::default()));
    assert_eq!(call.end(Err("error")), [Release]);
    assert_eq!(call.released(Released::Released), [Finish(ScopeOutcome::Cancelled)]);

    let mut call = Call::working(Some(at_least_once()));
    call.end(Ok(()));
    assert_eq!(call.stop(), []);
    assert_eq!(call.reply(Ok(recorded(NUMBER))), [Release]);
}

/// Applies every sequence of five inputs after the grant.
#[test]
fn no_order_of_inputs_releases_running_work_or_finishes_twice() {
    const END: usize = 0;
    let inputs: [fn(&mut Call); 8] = [
        |call| call.scope.handle_work_end(call.now, Ok(())),
        |call| call.scope.stop(call.now, "shutdown"),
        |call| {
            call.now = call.now + secs(9);
            call.scope.handle_timeout(call.now);
        },
        |call| call.scope.handle_input(call.now, ScopeInput::Acquired(Ok(TOKEN))),
        |call| call.scope.handle_input(call.now, ScopeInput::Acquired(Err(TIMEOUT))),
        |call| call.scope.handle_input(call.now, ScopeInput::Checkpoint(Ok(Checkpoint::default()))),
        |call| call.scope.handle_input(call.now, ScopeInput::Checkpoint(Ok(recorded(NUMBER)))),
        |call| call.scope.handle_input(call.now, ScopeInput::Released(Ok(Released::NotHeld))),
    ];
    for job in [None, Some(at_least_once()), Some(at_most_once())] {
        for sequence in 0..inputs.len().pow(5) {
            let mut call = Call::granted(job);
            let mut seen = call.actions();
            let mut is_working = job.is_none();
            for position in 0..5 {
                let input = sequence / inputs.len().pow(position) % inputs.len();
                inputs[input](&mut call);
                is_working &= input != END;
                for action in call.actions() {
                    is_working |= matches!(action, Start { .. });
                    assert!(!(is_working && matches!(action, Release | Discard | Finish(_))), "{seen:?}");
                    assert!(!matches!(seen.last(), Some(Finish(_))), "{seen:?}");
                    seen.push(action);
                }
            }
            assert!(seen.iter().filter(|action| matches!(action, Start { .. })).count() <= 1, "{seen:?}");
        }
    }
}
