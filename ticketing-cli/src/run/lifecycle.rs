//! The state machine that decides when the command's processes are stopped, and knows why its work ended.
//!
//! `run` and its monitor each have a copy, and pass each other every [`Input`] with its time before they act on it. Inputs
//! can cross in the pipes, so the copies may get them in different orders. The tests list the pairs whose order matters.

use std::process::ExitStatus;
use std::time::Duration;

use ticketing_tokio::Instant;

use super::lease::{Deadlines, LINGER, StopSchedule, StopSignal};
use super::requests::{ExitRequest, ExitRequests};
use crate::lock::signals::Hangup;

/// What has become of the command's work. Once no process is left, this is the result.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum State {
    Running,
    /// The command was asked to exit, so even exit code 0 does not show that its work is complete.
    Interrupted,
    /// A supervisor signalled the command, because the lease was ending or `run` was killed.
    Terminated,
    Failed,
    /// The command has exited with 0, but `run` may still know of a request to exit.
    Exited,
    /// The command has succeeded, and its work is complete if its background work exits in this state.
    Waiting,
    /// The command has succeeded, and the processes that it left are only helpers.
    Complete,
    /// The command has succeeded, but its background work may have been cut short.
    Incomplete(Cause),
}

impl State {
    /// Returns whether the command has succeeded. It may then leave daemons, and otherwise no descendant.
    pub(super) const fn has_succeeded(self) -> bool {
        matches!(self, Self::Exited | Self::Waiting | Self::Complete | Self::Incomplete(_))
    }

    /// Returns whether the work was stopped because the lock could not be kept.
    pub(super) const fn is_lease_over(self) -> bool {
        matches!(self, Self::Terminated | Self::Incomplete(Cause::Lease))
    }
}

/// The first reason to end the wait for background work.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Cause {
    Timeout,
    Lease,
    Request,
}

/// How to treat the processes that the command leaves.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct LeftoverRule {
    /// How long they may take after a success or a requested stop.
    pub(crate) time: Duration,
    /// After a success, they are part of the command's work, and not helpers to stop.
    pub(crate) is_work: bool,
}

/// Something that a supervisor has seen, or is about to do.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Input {
    /// `run` forwards a request to exit, or the terminal has sent one to the command's process group.
    Request(ExitRequest),
    /// A supervisor has a request to exit that it does not forward. Its sender may have signalled the work too.
    Interrupt,
    /// `run` forwards SIGHUP, which may mean a reload.
    Hangup,
    /// A renewal was confirmed, and the lease now lasts until this instant.
    Renewed(Instant),
    /// The lock is lost, or `run` cannot wait for the command.
    Stop,
    RunKilled,
    /// Whether the exiting command leads a process group whose members are its work, and later that none is left.
    OwnGroup(bool),
    Exited(ExitStatus),
    /// `run` has seen the command exit, and has passed on the requests that came before.
    WindDown(LeftoverRule),
    /// A supervisor signals the command because of the lease.
    SignalCommand(StopSignal),
    /// A supervisor signals the processes that the command has left.
    SignalLeftovers(StopSignal, Cause),
}

#[derive(Debug)]
pub(super) struct Lifecycle {
    state: State,
    /// The command's status, once it has exited.
    status: Option<ExitStatus>,
    has_own_group: bool,
    hangup: Hangup,
    /// The strongest signal that either supervisor has sent.
    sent: Option<StopSignal>,
    /// The end of the lease. The schedule follows it until it is too late to postpone the signals.
    valid_until: Instant,
    requests: ExitRequests,
    schedule: StopSchedule,
}

impl Lifecycle {
    /// `lease` has the deadlines of a lease that ends at `valid_until`.
    pub(super) fn new(lease: Deadlines, valid_until: Instant) -> Self {
        Self {
            state: State::Running,
            status: None,
            has_own_group: false,
            hangup: Hangup::default(),
            sent: None,
            valid_until,
            requests: ExitRequests::default(),
            schedule: StopSchedule::new(lease),
        }
    }

    pub(super) const fn state(&self) -> State {
        self.state
    }

    pub(super) const fn status(&self) -> Option<ExitStatus> {
        self.status
    }

    pub(super) const fn has_own_group(&self) -> bool {
        self.has_own_group
    }

    pub(super) const fn valid_until(&self) -> Instant {
        self.valid_until
    }

    pub(super) const fn requests(&self) -> &ExitRequests {
        &self.requests
    }

    /// Returns whether the work is to end, even if no signal is due yet.
    pub(super) const fn is_stopping(&self) -> bool {
        self.schedule.is_stopping()
    }

    /// Returns whether the end of the lease, or an [`Input::Stop`], calls for a signal.
    pub(super) fn is_lease_ending(&self, now: Instant) -> bool {
        self.schedule.is_lease_ending(now)
    }

    /// Returns whether killed processes have had enough time to exit.
    pub(super) fn is_kill_overdue(&self, now: Instant) -> bool {
        self.schedule.is_kill_overdue(now)
    }

    /// Returns how long to sleep before the next call of [`poll_signal`](Self::poll_signal).
    pub(super) fn sleep_interval(&self, now: Instant) -> Duration {
        self.schedule.sleep_interval(now)
    }

    /// Returns the input for a lease that now ends at `valid_until`, unless that is known or too late.
    pub(super) fn renewal(&self, valid_until: Instant) -> Option<Input> {
        (valid_until > self.valid_until && !self.schedule.is_final()).then_some(Input::Renewed(valid_until))
    }

    pub(super) fn handle_input(&mut self, now: Instant, input: Input) {
        match input {
            Input::Request(request) => self.requests.record(request),
            Input::Hangup => self.hangup.record(now),
            Input::Renewed(valid_until) => {
                self.schedule.extend(valid_until.saturating_since(self.valid_until));
                self.valid_until = self.valid_until.max(valid_until);
            }
            Input::OwnGroup(exists) => self.has_own_group = exists,
            Input::Exited(status) => {
                self.status = Some(status);
                self.requests.note_command_exit();
            }
            Input::SignalCommand(signal) | Input::SignalLeftovers(signal, _) => {
                self.sent = self.sent.max(Some(signal));
            }
            _ => {}
        }
        self.state = match (self.state, input) {
            (State::Terminated, _) | (_, Input::SignalCommand(_)) => State::Terminated,
            (_, Input::Request(_)) | (State::Exited, Input::Interrupt) => State::Interrupted,
            (_, Input::Hangup) if self.status.is_some() => State::Interrupted,
            (State::Running, Input::Exited(_)) if self.hangup.explains_exit(now) => State::Interrupted,
            (State::Running, Input::Exited(status)) if status.success() => State::Exited,
            (State::Running, Input::Exited(_)) => State::Failed,
            (State::Exited | State::Incomplete(_), Input::WindDown(rule)) if !rule.is_work => State::Complete,
            (State::Exited, Input::WindDown(_)) => State::Waiting,
            (State::Waiting, Input::Interrupt) => State::Incomplete(Cause::Request),
            (State::Exited | State::Waiting, Input::SignalLeftovers(_, cause)) => State::Incomplete(cause),
            (state, _) => state,
        };
        match (self.state, input) {
            // The processes of a success that `run` has seen keep their time.
            (State::Waiting | State::Complete | State::Incomplete(_), Input::RunKilled) => {}
            (_, Input::Stop | Input::RunKilled) => self.schedule.stop_now(now),
            (State::Waiting, Input::WindDown(rule)) => self.schedule.stop_after(now, rule.time),
            (State::Interrupted, Input::WindDown(rule)) => self.schedule.stop_within(now, rule.time),
            (_, Input::WindDown(_)) | (State::Incomplete(_), Input::Interrupt) => {
                self.schedule.stop_after(now, LINGER);
            }
            _ => {}
        }
    }

    /// Returns the signal that is due. The two supervisors send one SIGTERM in all, and repeat SIGKILL.
    pub(super) fn poll_signal(&mut self, now: Instant) -> Option<StopSignal> {
        self.schedule.act(now).filter(|&signal| signal == StopSignal::Kill || self.sent.is_none())
    }

    /// Returns the input that must precede `signal`, unless that is a repeat.
    pub(super) fn announcement(&self, now: Instant, signal: StopSignal) -> Option<Input> {
        let cause = if self.schedule.is_lease_ending(now) { Cause::Lease } else { Cause::Timeout };
        match self.status {
            _ if self.sent >= Some(signal) => None,
            Some(_) => Some(Input::SignalLeftovers(signal, cause)),
            None => Some(Input::SignalCommand(signal)),
        }
    }
}

#[cfg(test)]
mod tests;
