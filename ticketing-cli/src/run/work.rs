//! Supervises the running command: waits for its exit, forwards signals, and enforces the lease if the monitor
//! cannot.

use std::collections::BTreeSet;
use std::io;
use std::mem;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, getpgrp, getpid};
use rustix::process::WaitIdOptions;
use ticketing_tokio::{Instant, now};
use tokio::sync::Notify;
use tokio::task::yield_now;
use tokio::time::sleep;

use super::lease::{LINGER, StopSignal};
use super::lifecycle::{Input, LeftoverRule, Lifecycle, State};
use super::monitor::{Monitor, MonitorState};
use super::processes::{Moment, Name, Process, list};
use super::reaper::{Change, Reaper, change};
use super::requests::{ExitRequest, ends_wait};
use super::target::{Target, is_gone};
use super::terminal::{Terminal, writes_to_terminal};
use crate::dispositions::suspend;
use crate::lock::client::Held;
use crate::lock::signals::{self, SignalEvent, Signals};
use crate::system;

/// The delay before resuming a stopped command, which avoids a busy loop if `run`'s own job cannot be
/// stopped.
const RESUME_DELAY: Duration = Duration::from_millis(50);

/// The argument of `kill` for the caller's process group.
const OWN_JOB: Pid = Pid::from_raw(0);

/// The outcome of the command.
#[derive(Debug)]
pub(crate) struct End {
    pub(crate) status: ExitStatus,
    pub(crate) state: State,
    /// The work was signalled because of the lease, whatever the exit code, or left processes that outlived the lease.
    pub(crate) lease_over: bool,
    /// The command was killed by Ctrl-C.
    pub(crate) interrupted: Option<Interrupt>,
    /// The command failed after a Ctrl-C that only its own process group received.
    pub(crate) failed_after_ctrl_c: bool,
    /// The time at which `run` noticed the exit.
    pub(crate) seen_at: Instant,
    pub(crate) others: Leftovers,
    /// The leftover processes that had to be signalled.
    pub(crate) stopped: BTreeSet<Name>,
    /// The command succeeded, but its background work may have been cut short.
    pub(crate) is_incomplete: bool,
    /// The command ran as another user, so it could not be signalled.
    pub(crate) out_of_reach: bool,
}

/// The outcome for the other processes that had to exit with the command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Leftovers {
    /// There were no such processes, or they have exited.
    None,
    /// They belong to another user and were still running when the lease expired.
    StillRunning,
    /// They were killed, but had not exited when the lease expired.
    Dying,
}

/// The process group that received a Ctrl-C.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Interrupt {
    /// Only the command's group, which was in the foreground.
    OfCommand,
    /// `run`'s own group.
    OfJob,
}

/// A running command.
#[derive(Debug)]
pub(crate) struct Work<'a> {
    monitor: &'a mut Monitor,
    reaper: &'a Reaper,
    held: &'a Held,
    target: Target,
    /// The last result of [`Reaper::unrelated`] from before the monitor began to exit.
    unrelated: Vec<Pid>,
    terminal: Option<Terminal>,
    /// The origin of the last SIGINT that `run` received.
    int: Option<Origin>,
    /// The command runs as another user.
    out_of_reach: bool,
    /// `run` received a stop signal and forwarded it to the command.
    is_stop_forwarded: bool,
    /// No work is left.
    finished: bool,
}

/// The origin of a SIGINT.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Origin {
    /// Ctrl-C, which signals all of `run`'s process group.
    Keyboard,
    Elsewhere,
}

/// Kills the command on an error or panic, so that the lock is never released while the command runs.
impl Drop for Work<'_> {
    fn drop(&mut self) {
        if !self.finished {
            self.target.kill();
        }
    }
}

impl<'a> Work<'a> {
    /// Takes charge of `command`, which has not started yet.
    pub(super) fn new(
        command: Pid,
        monitor: &'a mut Monitor,
        reaper: &'a Reaper,
        lifecycle: Lifecycle,
        held: &'a Held,
        terminal: Option<Terminal>,
    ) -> Self {
        reaper.watch(command);
        // The command has no descendants yet, and it stays below the monitor until that has died.
        let unrelated = reaper.unrelated();
        let unrelated = (monitor.state() != MonitorState::Dead).then_some(unrelated);
        Self {
            target: Target::new(monitor.pid(), command, lifecycle),
            monitor,
            reaper,
            held,
            unrelated: unrelated.unwrap_or_else(|| vec![getpgrp()]),
            terminal,
            int: None,
            out_of_reach: false,
            is_stop_forwarded: false,
            finished: false,
        }
    }

    /// Waits until the command and the processes that must exit with it have exited. Notifies `lease_stop` as soon as
    /// the command has been signalled because of the lease, or its background work has been signalled. Calls
    /// `on_success` before waiting for the other processes if the command succeeded by itself.
    pub(crate) async fn finish(
        mut self,
        rule: LeftoverRule,
        signals: &mut Signals,
        lease_stop: &Notify,
        on_success: impl FnOnce(&Monitor),
        warn: &impl Fn(&str),
    ) -> io::Result<End> {
        let status = match self.wait(signals, lease_stop, warn).await {
            Ok(status) => status,
            Err(error) => {
                self.share(Input::Stop);
                self.sweep(signals, lease_stop, warn).await;
                return Err(error);
            }
        };
        let seen_at = now();
        // Any earlier SIGINT was meant for the command.
        signals.has_interrupt = false;
        let interrupted = self.interrupt(status);
        let failed_after_ctrl_c = !status.success() && self.has_caller_missed_ctrl_c();
        let foreground = self.terminal.as_ref().and_then(Terminal::foreground_group);
        self.take_terminal_back(foreground, status);
        signals.restore_job_control();
        if self.state() == State::Exited {
            // A service manager signals the command too, which can exit before `run` has read its own signal. A later
            // signal does not undo the success (`SC-9`).
            yield_now().await;
            let has_hangup = signals.note_pending().await;
            if has_hangup || signals.has_exit_request {
                self.share(Input::Interrupt);
            }
        }
        self.share(Input::WindDown(rule));
        if self.state().has_succeeded() {
            on_success(self.monitor);
        }
        let others = self.sweep(signals, lease_stop, warn).await;
        let state = self.state();
        if !state.has_succeeded() {
            // A descendant's job may have had the terminal.
            self.take_terminal_back(foreground, status);
        }
        self.finished = true;
        Ok(End {
            status,
            state,
            lease_over: state.is_lease_over() || others == Leftovers::StillRunning,
            interrupted,
            failed_after_ctrl_c,
            seen_at,
            others,
            stopped: mem::take(&mut self.monitor.signalled),
            is_incomplete: matches!(state, State::Incomplete(_)),
            out_of_reach: self.out_of_reach,
        })
    }

    /// Waits for the command, and returns its status.
    async fn wait(
        &mut self,
        signals: &mut Signals,
        lease_stop: &Notify,
        warn: &impl Fn(&str),
    ) -> io::Result<ExitStatus> {
        let mut missed_monitor = false;
        loop {
            let state = self.observe(signals);
            if self.state() == State::Terminated {
                lease_stop.notify_one();
            }
            if let Some(status) = self.target.lifecycle.status() {
                return Ok(status);
            }
            if state == MonitorState::Dead {
                self.observe_stop()?;
            }
            if let Some(signal) = self.monitor.suspended.take() {
                self.follow_stop(signal).await;
                continue;
            }
            if !self.out_of_reach && kill(self.target.command(), None) == Err(Errno::EPERM) {
                self.out_of_reach = true;
                // `run` cannot forward keyboard signals to this command, so let the terminal send them
                // directly.
                if let Some(terminal) =
                    self.terminal.as_ref().filter(|terminal| terminal.is_foreground(getpgrp()))
                {
                    terminal.give(self.target.group());
                }
                warn(
                    "the command runs as another user and cannot be stopped when the lease expires; \
                     start `ticketing run` as that user",
                );
            }
            let monitored = state == MonitorState::Running;
            if !monitored && !mem::replace(&mut missed_monitor, true) {
                warn("the monitor process was killed or stopped; enforcing the lease without it");
            }
            self.follow_lock();
            let now = now();
            let act = self.target.lifecycle.poll_signal(now);
            let has_exited = self.target.has_command_exited();
            match act {
                Some(StopSignal::Term) if monitored => {}
                // The command exited by itself, and its status decides what else must exit.
                Some(_) if has_exited && self.state() != State::Terminated => {}
                Some(act) => self.enforce(now, act),
                None => {}
            }
            // Only the monitor can collect the command's status. Only a pidfd shows an exit before that.
            let may_have_exited = has_exited || !system::TRACKS_DESCENDANTS;
            if state == MonitorState::Stopped && (may_have_exited || act == Some(StopSignal::Kill)) {
                self.monitor.resume();
            }
            match self.next_signal(signals, now).await {
                Some(SignalEvent::Forward(signal)) => self.forward(signal),
                Some(SignalEvent::JobControl(signal)) => self.forward_job_control(signal),
                Some(SignalEvent::Child) | None => {}
            }
        }
    }

    /// Reads the monitor's events and, if the monitor is dead, takes over as the command's parent.
    fn observe(&mut self, signals: &mut Signals) -> MonitorState {
        self.update_unrelated();
        let state = self.monitor.state();
        self.monitor
            .read_events(&mut self.target.lifecycle)
            .into_iter()
            .for_each(|signal| signals.relay(signal));
        if state == MonitorState::Dead {
            self.target.adopt(self.unrelated.clone());
            if let Some((status, has_own_group)) = self.reaper.reap_all()
                && self.target.lifecycle.status().is_none()
            {
                self.share(Input::OwnGroup(has_own_group));
                self.share(Input::Exited(status));
            }
            if self.target.has_own_group_ended() {
                self.share(Input::OwnGroup(false));
            }
            self.target.kill_idle();
            self.monitor.is_childless = !self.target.has_adopted_children();
        }
        state
    }

    /// Records which children of `run` the command did not start.
    ///
    /// The kernel passes the command's orphans to `run` as soon as the monitor begins to exit, which is before
    /// `run` can wait for it. New children are therefore recorded only if the monitor is not exiting after they
    /// were listed. If `hidepid` hides the monitor, they count as the command's, which is safe for the lock.
    fn update_unrelated(&mut self) {
        let current = self.reaper.unrelated();
        // Some sandboxes, such as gVisor, report no process flags.
        if Process::read(self.monitor.pid()).is_some_and(|monitor| !monitor.is_exiting)
            && self.monitor.state() != MonitorState::Dead
        {
            self.unrelated = current;
        } else {
            // The command may reuse the pids of unrelated processes that have exited.
            self.unrelated.retain(|id| current.contains(id));
        }
    }

    /// Checks whether the command has stopped, in place of a dead monitor. Fails if it is not a child of `run`.
    fn observe_stop(&mut self) -> nix::Result<()> {
        let command = self.target.command();
        if change(command, WaitIdOptions::EXITED | WaitIdOptions::NOWAIT) == Err(Errno::ECHILD) {
            return Err(Errno::ECHILD);
        }
        if let Ok(Some(Change::Stopped(signal))) = change(command, WaitIdOptions::STOPPED) {
            self.monitor.suspended = Some(signal);
        }
        Ok(())
    }

    /// Waits for a signal. Returns `None` on an event from the monitor, or when the deadlines need another
    /// check.
    async fn next_signal(&self, signals: &mut Signals, now: Instant) -> Option<SignalEvent> {
        tokio::select! {
            event = signals.next() => Some(event),
            () = self.monitor.changed() => None,
            () = sleep(self.target.lifecycle.sleep_interval(now)) => None,
        }
    }

    const fn state(&self) -> State {
        self.target.lifecycle.state()
    }

    /// Passes an input to the lifecycles of both supervisors.
    fn share(&mut self, input: Input) {
        let now = now();
        self.target.lifecycle.handle_input(now, input);
        self.monitor.share(now, input);
    }

    /// Sends a signal of the schedule in the monitor's place.
    fn enforce(&mut self, now: Instant, act: StopSignal) {
        if let Some(input) = self.target.lifecycle.announcement(now, act) {
            self.monitor.signalled.extend(self.target.names_reached_by(act));
            self.share(input);
        }
        self.target.apply(act);
    }

    fn forward(&mut self, signal: signals::Signal) {
        if signal == signals::Signal::INT {
            self.int = Some(self.origin());
        }
        if signal.is_exit_request()
            && let Ok(name) = Signal::try_from(signal.number())
        {
            self.share(Input::Request(ExitRequest { signal: name, at: Moment::now() }));
        } else if signal == signals::Signal::HUP {
            self.share(Input::Hangup);
        }
        self.send(signal);
    }

    fn send(&self, signal: impl Into<signals::Signal>) {
        self.target.send(signal.into().into());
    }

    /// Passes a renewal or the loss of the lock on to both supervisors.
    fn follow_lock(&mut self) {
        self.follow_renewal();
        if self.held.is_lost() && !self.target.lifecycle.is_lease_ending(now()) {
            self.share(Input::Stop);
        }
    }

    /// Moves the deadlines of both supervisors to the last confirmed lease.
    pub(super) fn follow_renewal(&mut self) {
        if let Some(input) = self.target.lifecycle.renewal(self.held.valid_until()) {
            self.share(input);
        }
    }

    /// Handles a job control signal that `run` received.
    fn forward_job_control(&mut self, signal: Signal) {
        let Some(terminal) = &self.terminal else {
            // Without a terminal, these signals come from `kill`. Some servers use them as commands.
            self.is_stop_forwarded = signal != Signal::SIGCONT;
            return self.send(signal);
        };
        // `follow_stop` resumes the command, after it has handed over the terminal.
        if signal == Signal::SIGCONT {
            return;
        }
        let has_command_terminal = terminal.is_foreground(self.target.group());
        if signal == Signal::SIGTSTP || !(has_command_terminal || terminal.is_foreground(getpgrp())) {
            // `follow_stop` suspends `run` once the command has stopped.
            self.is_stop_forwarded = true;
            self.send(Signal::SIGTSTP);
            return;
        }
        // Another process in `run`'s job was stopped for accessing the terminal. Give it the terminal and
        // resume it.
        if has_command_terminal {
            terminal.take();
        }
        resume_own_job();
    }

    /// Mirrors a stop of the command by suspending `run`'s own job, so that the shell notices. Resumes the
    /// command when the shell resumes the job.
    async fn follow_stop(&mut self, signal: Signal) {
        let Some(terminal) = &self.terminal else {
            if mem::take(&mut self.is_stop_forwarded) {
                // The SIGCONT that resumes `run` is forwarded too.
                _ = suspend(getpid());
            }
            return;
        };
        let had_terminal = terminal.is_foreground(self.target.group());
        let wants_terminal = matches!(signal, Signal::SIGTTIN | Signal::SIGTTOU);
        let is_told = mem::take(&mut self.is_stop_forwarded) || had_terminal;
        if signal == Signal::SIGSTOP && !is_told {
            // The sender of this SIGSTOP will also resume the command. After Ctrl-Z, however, some programs
            // send SIGSTOP to themselves, and that does stop the job.
            return;
        }
        if !(wants_terminal && terminal.is_foreground(getpgrp())) {
            if had_terminal {
                terminal.take();
            }
            match suspend(OWN_JOB) {
                Ok(()) | Err(_) => sleep(RESUME_DELAY).await,
            }
        }
        if (had_terminal || wants_terminal) && terminal.is_foreground(getpgrp()) {
            terminal.give(self.target.group());
        }
        self.send(Signal::SIGCONT);
    }

    /// Returns the origin of a SIGINT that `run` has just received.
    fn origin(&self) -> Origin {
        match &self.terminal {
            Some(terminal) if terminal.is_foreground(getpgrp()) => Origin::Keyboard,
            _ => Origin::Elsewhere,
        }
    }

    /// Returns which process group received the Ctrl-C, if one killed the command.
    fn interrupt(&self, status: ExitStatus) -> Option<Interrupt> {
        if status.signal() != Some(Signal::SIGINT as i32) {
            return None;
        }
        match self.int {
            Some(Origin::Keyboard) => Some(Interrupt::OfJob),
            Some(Origin::Elsewhere) => None,
            None => self.is_command_in_foreground().then_some(Interrupt::OfCommand),
        }
    }

    /// Returns whether the command's group has the terminal, and received a SIGINT that `run` did not forward.
    fn has_caller_missed_ctrl_c(&self) -> bool {
        self.target.lifecycle.requests().has(Signal::SIGINT)
            && self.int.is_none()
            && self.is_command_in_foreground()
    }

    fn is_command_in_foreground(&self) -> bool {
        self.terminal.as_ref().is_some_and(|terminal| terminal.is_foreground(self.target.group()))
    }

    /// Takes the terminal back if `foreground` still has it and is the command's group, or one that is gone.
    fn take_terminal_back(&self, foreground: Option<Pid>, status: ExitStatus) {
        if let Some((terminal, group)) = self.terminal.as_ref().zip(foreground)
            && terminal.is_foreground(group)
            && ([self.target.group(), self.target.command()].contains(&group) || is_gone(group))
        {
            terminal.take();
            if status.signal().is_some() {
                terminal.restore();
            }
            resume_own_job();
        }
    }

    /// Terminates the remaining processes in scope. Waits until they have exited or the lease has expired,
    /// because a killed process can take time to die.
    async fn sweep(&mut self, signals: &mut Signals, lease_stop: &Notify, warn: &impl Fn(&str)) -> Leftovers {
        let terminal = Terminal::open().filter(|_| writes_to_terminal());
        let mut has_warned = false;
        let mut has_waited = false;
        let mut announce_at = Some(now() + LINGER);
        loop {
            let state = self.observe(signals);
            if state == MonitorState::Stopped {
                self.monitor.resume();
            }
            self.follow_lock();
            // Read the clock first, so that after a pause an exit is seen before the deadline that followed it.
            let now = now();
            let is_finished = self.target.confirm_finished(self.monitor.is_childless);
            if is_finished {
                // The monitor reports before it signals, so this finds a signal that has just ended the processes.
                self.observe(signals);
            }
            if has_waited && self.state() == State::Waiting {
                // A service manager or a hangup can end the background work before `run` has read its own signal.
                let mut has_hangup = terminal.as_ref().is_some_and(Terminal::has_hung_up);
                if is_finished {
                    yield_now().await;
                    has_hangup |= signals.note_pending().await;
                }
                if has_hangup || signals.has_exit_request {
                    self.share(Input::Interrupt);
                }
            }
            if is_finished {
                return Leftovers::None;
            }
            has_waited = true;
            if self.state() == State::Waiting && announce_at.take_if(|at| now >= *at).is_some() {
                let names = list(&self.target.names_reached_by(StopSignal::Term));
                warn(&format!("waiting for the processes that the command left running{names}"));
            }
            let act = self.target.lifecycle.poll_signal(now);
            if let Some(act) = act.filter(|&act| act == StopSignal::Kill || state == MonitorState::Dead) {
                self.enforce(now, act);
            }
            if matches!(self.state(), State::Incomplete(_)) {
                lease_stop.notify_one();
            }
            if self.target.lifecycle.is_kill_overdue(now) {
                let is_still_running = self.target.has_others_out_of_reach();
                if is_still_running && !mem::replace(&mut has_warned, true) {
                    warn(
                        "cannot stop leftover processes owned by another user; holding the lock until \
                         they exit or the lease expires",
                    );
                }
                if now >= self.target.lifecycle.valid_until() {
                    return if is_still_running { Leftovers::StillRunning } else { Leftovers::Dying };
                }
            }
            if let Some(SignalEvent::Forward(signal)) = self.next_signal(signals, now).await {
                match self.state() {
                    // A clean-up can be long, and a second request may cut it short.
                    State::Interrupted | State::Terminated => self.forward(signal),
                    State::Waiting if ends_wait(signal.number()) => self.share(Input::Interrupt),
                    _ => {}
                }
            }
        }
    }
}

/// Resumes the processes in `run`'s job that were stopped for accessing the terminal.
fn resume_own_job() {
    _ = kill(OWN_JOB, Signal::SIGCONT);
}

/// Passes on a Ctrl-C to `run`'s job, which includes a calling script. `run` survives, because tokio never removes a
/// signal handler.
pub(super) fn interrupt_own_job() {
    _ = kill(OWN_JOB, Signal::SIGINT);
}
