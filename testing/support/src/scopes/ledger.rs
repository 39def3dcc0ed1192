//! Checks the scoped calls of all clients against each other and against the durable checkpoints.

use std::collections::{BTreeMap, BTreeSet};

use ticketing_proto::checkpoint::Checkpoint;
use ticketing_proto::client::{JobOptions, Loss, ScopeOutcome};
use ticketing_proto::id::Token;

use super::{Progress, Script, ensure};

/// A situation that a batch of runs should reach.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mark {
    /// The work was signalled while its ticket was still valid.
    Grace,
    RenewalInGrace,
    ForcedRepeat,
    ConfirmedFailure,
    Succeeded,
    Failed,
    Lost,
    Cancelled,
    NotAcquired,
    Ran,
    AlreadyDone,
    RunningElsewhere,
    /// Stopped work returned a success.
    StillDue,
    UnconfirmedRecord,
    NotRun,
    CheckFailed,
}

/// What the servers know when a call makes progress.
pub struct Servers {
    /// The key's committed or synced checkpoint.
    pub durable: Checkpoint,
    /// Whether a server has restarted without its holds since it granted the call's.
    pub has_forgotten: bool,
}

#[derive(Default)]
pub struct Ledger {
    calls: Vec<Call>,
    /// The call that started with each token.
    by_token: BTreeMap<Token, usize>,
    /// The keys and numbers of the at-most-once runs that have started.
    claimed: BTreeSet<(String, u64)>,
}

#[derive(Default, Debug)]
struct Call {
    key: String,
    /// `None` if there is nothing to record.
    job: Option<JobOptions>,
    /// The durable number when the call began.
    floor: u64,
    token: Option<Token>,
    /// The checkpoint with which the work started.
    checkpoint: Checkpoint,
    is_working: bool,
    is_success: bool,
    is_cancelled: bool,
    /// Whether the work was signalled, or outlasted its ticket (`SC-7`).
    is_stopped: bool,
    /// Whether another holder started while the work ran.
    has_overlap: bool,
    has_warning: bool,
}

impl Ledger {
    /// Registers a call and returns its number.
    pub fn begin(&mut self, key: &str, script: &Script, durable: &Checkpoint) -> usize {
        self.calls.push(Call { key: key.into(), job: script.job, floor: durable.number, ..Call::default() });
        self.calls.len() - 1
    }

    /// Checks that any work under `key` has been signalled, now that `next` holds the key (`SC-3`).
    ///
    /// For a call and its token, `can_signal` returns whether its process is running, or `None` if it has exited or its
    /// hold is unrelated to `next`.
    pub fn check_next_holder(
        &mut self,
        key: &str,
        next: u64,
        can_signal: impl Fn(usize, Token) -> Option<bool>,
    ) -> Result<(), String> {
        for (number, call) in self.calls.iter_mut().enumerate() {
            if let Some(token) = call.token.filter(|token| call.is_working && token.value() != next)
                && call.key == key
                && let Some(is_running) = can_signal(number, token)
            {
                call.has_overlap = true;
                ensure!(call.is_stopped || !is_running, "SC-3: {next} starts before the signal of {call:?}");
            }
        }
        Ok(())
    }

    /// Checks a call's progress, and returns the situations that it shows.
    pub fn see(
        &mut self,
        number: usize,
        progress: &Progress,
        servers: &Servers,
    ) -> Result<Vec<Mark>, String> {
        self.check_credit(&servers.durable)?;
        let call = &mut self.calls[number];
        let mut marks = Vec::new();
        match *progress {
            Progress::Started { token, ref checkpoint } => {
                ensure!(call.token.is_none(), "SC-2: {call:?} starts twice");
                ensure!(call.job.is_some() == checkpoint.is_some(), "{call:?} starts with {checkpoint:?}");
                self.by_token.insert(token, number);
                call.token = Some(token);
                call.is_working = true;
                call.checkpoint = checkpoint.clone().unwrap_or_default();
                marks.extend(call.start_job(servers)?);
                if let Some(job) = call.job.filter(|job| job.is_at_most_once) {
                    let is_first = self.claimed.insert((call.key.clone(), job.number));
                    ensure!(is_first, "ON-3: {call:?} starts its number again");
                }
            }
            Progress::CallerStopped => call.is_cancelled = true,
            Progress::Signalled { loss, has_ticket } => {
                ensure!(loss.is_some() || call.is_cancelled, "SC-3: {call:?} is signalled without a cause");
                call.is_stopped = true;
                marks.extend((has_ticket && loss == Some(Loss::Expired)).then_some(Mark::Grace));
            }
            Progress::RenewedInGrace => marks.push(Mark::RenewalInGrace),
            Progress::WorkEnded { is_success, has_ticket } => {
                call.is_working = false;
                call.is_success = is_success;
                call.is_stopped |= !has_ticket;
            }
            Progress::Warned => call.has_warning = true,
            Progress::Finished(ref outcome) => {
                let mark = call.check_outcome(outcome, servers);
                let durable = &servers.durable;
                marks
                    .push(mark.ok_or_else(|| format!("{outcome:?} is false for {call:?} with {durable:?}"))?);
                marks.extend(call.check_failure(durable)?);
            }
        }
        Ok(marks)
    }

    /// Checks that only work that has succeeded under its lock is recorded as a success (`SC-7`, `SC-10`).
    fn check_credit(&self, durable: &Checkpoint) -> Result<(), String> {
        let Some(&number) = durable.token.and_then(|token| self.by_token.get(&token)) else { return Ok(()) };
        let call = &self.calls[number];
        let is_claimed = call.job.is_some_and(|job| job.is_at_most_once);
        let is_only_claim = is_claimed && (durable.is_started || durable.failure.is_some());
        let is_earned = call.job.is_some() && call.is_success && call.is_undisturbed();
        ensure!(is_only_claim || is_earned, "SC-7: {durable:?} is recorded for {call:?}");
        Ok(())
    }
}

impl Call {
    fn is_undisturbed(&self) -> bool {
        self.token.is_some() && !self.is_stopped && !self.has_overlap
    }

    /// Returns whether a checkpoint is durable, and no older than the call (`CP-3`).
    fn is_current(&self, checkpoint: &Checkpoint, durable: &Checkpoint) -> bool {
        (self.floor..=durable.number).contains(&checkpoint.number)
    }

    /// Checks that a job's number is due, is claimed by this run, or is forced (`ON-1`, `ON-3`, `SC-10`).
    fn start_job(&mut self, Servers { durable, has_forgotten }: &Servers) -> Result<Option<Mark>, String> {
        let Some(job) = self.job else { return Ok(None) };
        let checkpoint = &self.checkpoint;
        let is_latest = checkpoint.number == durable.number || *has_forgotten;
        ensure!(self.is_current(checkpoint, durable) && is_latest, "CP-3: {self:?} starts with {durable:?}");
        let is_claimed = checkpoint.number == job.number && checkpoint.token == self.token;
        if checkpoint.number >= job.number && !is_claimed {
            ensure!(job.is_forced, "ON-1: {self:?} runs a recorded number");
            self.job = None;
            return Ok(Some(Mark::ForcedRepeat));
        }
        ensure!(is_claimed == job.is_at_most_once, "ON-3: {self:?} starts with the wrong claim");
        Ok(None)
    }

    /// Returns the outcome's mark if the outcome is true (`SC-6`, `SC-7`, `SC-9`).
    fn check_outcome(&self, outcome: &ScopeOutcome, servers: &Servers) -> Option<Mark> {
        let has_started = self.token.is_some();
        let has_succeeded = self.is_success && self.is_undisturbed();
        let is_claimed = self.job.is_some_and(|job| job.is_at_most_once);
        let must_record = self.job.is_some() && !is_claimed;
        let is_recorded = |checkpoint: &Checkpoint| {
            let has_number = self.job.is_some_and(|job| checkpoint.number >= job.number);
            has_number && self.is_current(checkpoint, &servers.durable)
        };
        let (mark, is_true) = match outcome {
            ScopeOutcome::Succeeded => (Mark::Succeeded, has_succeeded && self.job.is_none()),
            ScopeOutcome::Failed => (Mark::Failed, !self.is_success && self.is_undisturbed()),
            ScopeOutcome::Lost(_) => (Mark::Lost, !has_started || self.is_stopped || servers.has_forgotten),
            ScopeOutcome::Cancelled => {
                (Mark::Cancelled, self.is_cancelled && (!has_started || self.is_stopped))
            }
            ScopeOutcome::NotAcquired(_) => (Mark::NotAcquired, !has_started),
            ScopeOutcome::Ran(it) => (Mark::Ran, has_succeeded && is_recorded(it) && it.token == self.token),
            ScopeOutcome::AlreadyDone(it) => (Mark::AlreadyDone, !has_started && is_recorded(it)),
            ScopeOutcome::RunningElsewhere(_) => (Mark::RunningElsewhere, !has_started && self.job.is_some()),
            ScopeOutcome::Unrecorded(None) => {
                (Mark::StillDue, must_record && self.is_success && self.is_stopped)
            }
            ScopeOutcome::Unrecorded(Some(_)) => (Mark::UnconfirmedRecord, must_record && has_succeeded),
            ScopeOutcome::NotRun => (Mark::NotRun, !has_started && is_claimed),
            ScopeOutcome::CheckFailed(_) => (Mark::CheckFailed, !has_started && self.job.is_some()),
            _ => return None,
        };
        is_true.then_some(mark)
    }

    /// Checks that the failure of a job that did not warn is durable or superseded, and counts once (`JB-6`, `JB-13`).
    fn check_failure(&self, durable: &Checkpoint) -> Result<Option<Mark>, String> {
        let has_failed = self.token.is_some() && (!self.is_success || self.is_stopped);
        if self.job.is_none() || !has_failed || self.has_warning {
            return Ok(None);
        }
        let count = |it: &Checkpoint| it.failure.as_ref().map_or(0, |failure| failure.count.get());
        let is_durable = if durable.failure.as_ref().is_some_and(|failure| failure.token == self.token) {
            count(durable) == count(&self.checkpoint) + 1 && durable.due > 0
        } else {
            count(durable) > count(&self.checkpoint) + 1 || durable.number > self.checkpoint.number
        };
        ensure!(is_durable, "JB-13: the failure of {self:?} is not in {durable:?}");
        Ok(Some(Mark::ConfirmedFailure))
    }
}
