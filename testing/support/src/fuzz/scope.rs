//! Gives a `Scope` arbitrary inputs in any order, and checks its actions against `conformance/SCOPES.md`.

use std::time::Duration;

use arbitrary::{Result, Unstructured};
use ticketing_proto::checkpoint::{Checkpoint, Report, RunResult};
use ticketing_proto::client::{
    AcquireError, CallError, JobOptions, LockOptions, Loss, ReleaseError, Released, Scope, ScopeAction,
    ScopeInput, ScopeOutcome,
};
use ticketing_proto::id::Token;
use ticketing_proto::time::Instant;

/// More than the actions that remain at any point of a call.
const MAX_ACTIONS: usize = 12;

/// Checks every action, and that the call finishes once its work has ended and its requests are answered.
pub fn scope(data: &[u8]) {
    let u = &mut Unstructured::new(data);
    let Ok(mut driver) = Driver::new(u) else { return };
    while !u.is_empty() && driver.step(u).is_ok() {}
    driver.finish();
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Work {
    NotStarted,
    Running,
    Succeeded,
    Failed,
    /// It ended after its signal or its ticket did.
    Stopped {
        is_success: bool,
    },
}

/// A scope, and what its driver has supplied and seen.
#[derive(Debug)]
struct Driver {
    scope: Scope,
    job: Option<JobOptions>,
    /// The time to supply, which may go backwards.
    clock: Instant,
    /// The latest time supplied.
    now: Instant,
    signal_at: Instant,
    valid_until: Instant,
    loss: Loss,
    /// The unanswered request.
    pending: Option<ScopeAction>,
    acquires: usize,
    work: Work,
    seen: Seen,
}

#[derive(Default, Debug)]
struct Seen {
    /// A grant, even one that nothing asked for.
    any_grant: bool,
    awaited_grant: bool,
    claim: bool,
    repeat: bool,
    caller_stop: bool,
    due_signal: bool,
    signal: bool,
    confirmed_record: bool,
    release: bool,
    missing_hold: bool,
    outcome: bool,
}

fn token(value: u64) -> Token {
    Token::new(value).expect("not 0")
}

fn span(u: &mut Unstructured<'_>) -> Result<Duration> {
    Ok(Duration::from_millis(100 * u64::from(u.arbitrary::<u8>()?)))
}

fn checkpoint_reply(u: &mut Unstructured<'_>) -> Result<ScopeInput> {
    let errors = [CallError::Unsupported, CallError::Unconfirmed, CallError::NotHeld, CallError::Closed];
    if u.ratio(1, 3)? {
        return Ok(ScopeInput::Checkpoint(Err(*u.choose(&errors)?)));
    }
    let mut checkpoint = Checkpoint::default();
    checkpoint.number = u.int_in_range(0..=3)?;
    checkpoint.token = Token::new(u.int_in_range(0..=2)?);
    Ok(ScopeInput::Checkpoint(Ok(checkpoint)))
}

impl Driver {
    fn new(u: &mut Unstructured<'_>) -> Result<Self> {
        let now = Instant::ORIGIN;
        let options = LockOptions::renewing().wait(span(u)?);
        let flags: u8 = u.arbitrary()?;
        let mut job = JobOptions::new(u.int_in_range(0..=3)?);
        job.is_at_most_once = flags & 2 != 0;
        job.is_forced = flags & 4 != 0;
        job.requires_due_time = flags & 8 != 0;
        let job = (flags & 1 != 0).then_some(job);
        let scope = match job {
            Some(job) => Scope::job(now, "k", &options, job),
            None => Scope::new(now, &["k"], &options),
        };
        Ok(Self {
            scope,
            job,
            clock: now,
            now,
            signal_at: now,
            valid_until: now,
            loss: Loss::Expired,
            pending: None,
            acquires: 0,
            work: Work::NotStarted,
            seen: Seen::default(),
        })
    }

    /// Returns the time for a call of the scope.
    fn read_clock(&mut self) -> Instant {
        self.now = self.now.max(self.clock);
        self.clock
    }

    fn step(&mut self, u: &mut Unstructured<'_>) -> Result<()> {
        match u.int_in_range(0..=15)? {
            0..=3 => self.poll(),
            4 => self.clock = self.now + span(u)?,
            5 => self.clock = Instant::from_origin(self.now.since_origin().saturating_sub(span(u)?)),
            6 => {
                let signal_at = self.clock + span(u)?;
                let until = self.clock + span(u)?;
                let loss = *u.choose(&[Loss::Expired, Loss::NotHeld, Loss::MaxHold, Loss::Closed])?;
                self.supply(ScopeInput::Validity { signal_at, until, loss });
            }
            7 => self.supply(ScopeInput::Acquired(Ok(token(1)))),
            8 => {
                let timeout = AcquireError::Timeout { unreached: None };
                let errors = [timeout, AcquireError::Finished, AcquireError::Unsupported, AcquireError::Busy];
                self.supply(ScopeInput::Acquired(Err(u.choose(&errors)?.clone())));
            }
            9..=10 => self.supply(checkpoint_reply(u)?),
            11 => {
                let results = [Ok(Released::Released), Ok(Released::NotHeld), Err(ReleaseError::Unconfirmed)];
                self.supply(ScopeInput::Released(*u.choose(&results)?));
            }
            12 => self.handle_timeout(),
            13 => self.end_work(u.arbitrary()?),
            14 => self.stop(),
            _ => {
                let highest_number = *u.choose(&[None, Some(0), Some(2)])?;
                self.scope.handle_wall_clock(u.arbitrary()?, u.arbitrary()?, highest_number);
            }
        }
        Ok(())
    }

    fn supply(&mut self, input: ScopeInput) {
        match (&input, &self.pending) {
            (&ScopeInput::Validity { signal_at, until, loss }, _) => {
                self.signal_at = signal_at.min(until);
                self.valid_until = until;
                self.loss = loss;
            }
            (ScopeInput::Acquired(result), Some(ScopeAction::Acquire(_))) => {
                self.seen.awaited_grant |= result.is_ok();
                self.pending = None;
            }
            (
                ScopeInput::Checkpoint(result),
                Some(
                    ScopeAction::Report(report)
                    | ScopeAction::Advance(report)
                    | ScopeAction::ReportResult(report),
                ),
            ) => {
                self.seen.confirmed_record |= result.is_ok() && is_record(report);
                self.pending = None;
            }
            (ScopeInput::Released(result), Some(ScopeAction::Release)) => {
                self.seen.missing_hold = *result == Ok(Released::NotHeld);
                self.pending = None;
            }
            _ => {}
        }
        self.seen.any_grant |= matches!(input, ScopeInput::Acquired(Ok(_)));
        let now = self.read_clock();
        self.scope.handle_input(now, input);
    }

    fn handle_timeout(&mut self) {
        let now = self.read_clock();
        self.seen.due_signal |= self.work == Work::Running && self.now >= self.signal_at;
        self.scope.handle_timeout(now);
    }

    fn end_work(&mut self, is_success: bool) {
        let now = self.read_clock();
        if self.work == Work::Running {
            self.pending = None;
            self.work = match is_success {
                _ if self.seen.due_signal || self.now >= self.valid_until => Work::Stopped { is_success },
                true => Work::Succeeded,
                false => Work::Failed,
            };
        }
        self.scope.handle_work_end(now, is_success.ok_or("error"));
    }

    fn stop(&mut self) {
        let now = self.read_clock();
        self.seen.caller_stop |= matches!(self.work, Work::NotStarted | Work::Running);
        self.seen.due_signal |= self.work == Work::Running;
        if self.work == Work::NotStarted {
            self.pending.take_if(|it| !matches!(it, ScopeAction::ReportResult(_) | ScopeAction::Release));
        }
        self.scope.stop(now, "shutdown");
    }

    fn poll(&mut self) {
        let now = self.read_clock();
        let Some(action) = self.scope.poll_action(now) else {
            let is_working = self.work == Work::Running;
            assert!(is_working || self.pending.is_some() || self.seen.outcome, "it is stuck: {self:?}");
            assert!(!is_working || self.seen.due_signal == self.seen.signal, "SC-3: {self:?}");
            let timeout = (is_working && !self.seen.signal).then_some(self.signal_at);
            return assert_eq!(self.scope.poll_timeout(), timeout, "SC-3: {self:?}");
        };
        assert!(!self.seen.outcome, "SC-6: {action:?} follows the outcome: {self:?}");
        assert!(self.permits(&action), "{action:?} is wrong: {self:?}");
        match &action {
            ScopeAction::Start { checkpoint, .. } => {
                self.seen.repeat = self.is_repeat(checkpoint.as_ref());
                self.work = Work::Running;
            }
            ScopeAction::Stop(_) => self.seen.signal = true,
            ScopeAction::Finish(_) => self.seen.outcome = true,
            ScopeAction::Acquire(_) => self.acquires += 1,
            ScopeAction::Report(report) | ScopeAction::Advance(report) => {
                self.seen.claim |= report.result == RunResult::Start;
            }
            ScopeAction::Release | ScopeAction::Discard => {
                self.seen.release = true;
                self.seen.missing_hold = self.loss == Loss::NotHeld && self.now >= self.valid_until;
            }
            _ => {}
        }
        if is_request(&action) {
            assert_eq!(self.pending, None, "{action:?} is a second request: {self:?}");
            self.pending = Some(action);
        }
    }

    fn is_repeat(&self, checkpoint: Option<&Checkpoint>) -> bool {
        !self.seen.claim && self.job.zip(checkpoint).is_some_and(|(job, it)| it.number >= job.number)
    }

    fn permits(&self, action: &ScopeAction) -> bool {
        let seen = &self.seen;
        let has_lock = seen.any_grant && !seen.release;
        match action {
            // SC-1
            ScopeAction::Acquire(_) => self.acquires < 2 && !seen.awaited_grant && !seen.caller_stop,
            // SC-2
            ScopeAction::Start { checkpoint, .. } => {
                let is_in_time = self.now < self.signal_at && !seen.caller_stop;
                has_lock && self.work == Work::NotStarted && is_in_time && self.is_due(checkpoint.as_ref())
            }
            // SC-3
            ScopeAction::Stop(loss) => {
                let has_cause = seen.due_signal && (loss.is_some() || seen.caller_stop);
                self.work == Work::Running && !seen.signal && has_cause
            }
            ScopeAction::Report(report)
            | ScopeAction::Advance(report)
            | ScopeAction::ReportResult(report) => has_lock && !seen.repeat && self.is_true_report(report),
            // SC-5
            ScopeAction::Release | ScopeAction::Discard => has_lock && self.work != Work::Running,
            ScopeAction::Warn(_) => self.job.is_some(),
            ScopeAction::Finish(outcome) => {
                (seen.release || !seen.awaited_grant) && self.is_true_outcome(outcome)
            }
            _ => false,
        }
    }

    /// Returns whether the work may start with this checkpoint (`ON-1`, `ON-3`, `SC-10`).
    fn is_due(&self, checkpoint: Option<&Checkpoint>) -> bool {
        match (self.job, checkpoint) {
            (None, None) => true,
            (Some(job), Some(_)) if self.is_repeat(checkpoint) => job.is_forced,
            (Some(job), Some(it)) if job.is_at_most_once => {
                it.number == job.number && it.token == Some(token(1))
            }
            (Some(job), Some(it)) => it.number < job.number,
            _ => false,
        }
    }

    /// `SC-7`, `SC-8`
    fn is_true_report(&self, report: &Report) -> bool {
        let Some(job) = self.job else { return false };
        match report.result {
            _ if report.number == 0 => self.work == Work::NotStarted,
            _ if report.number != job.number => false,
            RunResult::Start => job.is_at_most_once && self.work == Work::NotStarted,
            RunResult::Success => self.work == Work::Succeeded,
            _ => self.work != Work::Succeeded && (self.work != Work::Running || self.seen.signal),
        }
    }

    /// `SC-6`, `SC-7`, `SC-9`
    fn is_true_outcome(&self, outcome: &ScopeOutcome) -> bool {
        let seen = &self.seen;
        let job = self.job.filter(|_| !seen.repeat);
        let is_claimed = job.is_some_and(|job| job.is_at_most_once);
        let must_record = job.is_some() && !is_claimed;
        match (self.work, outcome) {
            (Work::Succeeded, ScopeOutcome::Succeeded) => job.is_none(),
            (Work::Succeeded, ScopeOutcome::Ran(_)) => is_claimed || seen.confirmed_record,
            (Work::Succeeded, ScopeOutcome::Unrecorded(Some(_))) => must_record && !seen.confirmed_record,
            (Work::Succeeded, ScopeOutcome::Lost(Loss::NotHeld)) => job.is_none() && seen.missing_hold,
            (Work::Failed, ScopeOutcome::Failed) => true,
            (Work::Failed, ScopeOutcome::Lost(Loss::NotHeld)) => seen.missing_hold,
            (Work::Stopped { is_success: true }, _) if must_record => {
                *outcome == ScopeOutcome::Unrecorded(None)
            }
            (Work::Stopped { .. } | Work::NotStarted, ScopeOutcome::Lost(_)) => seen.any_grant,
            (Work::Stopped { .. } | Work::NotStarted, ScopeOutcome::Cancelled) => seen.caller_stop,
            (Work::NotStarted, ScopeOutcome::AlreadyDone(it)) => {
                job.is_some_and(|job| it.number >= job.number && !job.is_forced)
            }
            (Work::NotStarted, ScopeOutcome::NotAcquired(_) | ScopeOutcome::RunningElsewhere(_)) => {
                !seen.awaited_grant
            }
            (Work::NotStarted, ScopeOutcome::NotRun) => is_claimed,
            (Work::NotStarted, ScopeOutcome::ClockAhead(_) | ScopeOutcome::CheckFailed(_)) => job.is_some(),
            _ => false,
        }
    }

    /// Ends the work and fails every request, until the outcome arrives.
    fn finish(&mut self) {
        for _ in 0..MAX_ACTIONS {
            self.poll();
            self.end_work(true);
            self.supply(ScopeInput::Acquired(Err(AcquireError::Busy)));
            self.supply(ScopeInput::Checkpoint(Err(CallError::Unconfirmed)));
            self.supply(ScopeInput::Released(Err(ReleaseError::Unconfirmed)));
        }
        assert!(self.seen.outcome, "it never finishes: {self:?}");
    }
}

fn is_record(report: &Report) -> bool {
    report.result == RunResult::Success && report.number > 0
}

/// Returns whether the action needs a reply.
const fn is_request(action: &ScopeAction) -> bool {
    matches!(
        action,
        ScopeAction::Acquire(_)
            | ScopeAction::Report(_)
            | ScopeAction::Advance(_)
            | ScopeAction::ReportResult(_)
            | ScopeAction::Release
    )
}
