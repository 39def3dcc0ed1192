//! Supervises the running command: waits for its exit, forwards signals, and enforces the lease if the guard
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

use super::guard::{Guard, State};
use super::lease::{LINGER, StopSchedule, StopSignal, WindDown};
use super::processes::{Moment, Process, list};
use super::reaper::{Change, Reaper, change};
use super::requests::ExitRequest;
use super::target::{KillMode, Target, is_gone};
use super::terminal::Terminal;
use crate::dispositions::suspend;
use crate::lock::client::Held;
use crate::lock::signals::{self, Hangup, SignalEvent, Signals};
use crate::system;

/// The delay before resuming a stopped command, which avoids a busy loop if `run`'s own job cannot be
/// stopped.
const RESUME_DELAY: Duration = Duration::from_millis(50);

/// How often to read the names of leftover processes, which can take a scan of all the host's processes.
const NAMES_INTERVAL: Duration = Duration::from_secs(1);
/// From this long before a signal, the names are read on every check.
const NAMES_AHEAD: Duration = Duration::from_millis(100);

/// The argument of `kill` for the caller's process group.
const OWN_JOB: Pid = Pid::from_raw(0);

/// The outcome of the command.
#[derive(Debug)]
pub(crate) struct End {
    pub(crate) status: ExitStatus,
    /// The command was signalled because of the lease, whatever its exit code, or it left processes that
    /// outlived the lease.
    pub(crate) lease_over: bool,
    /// The command was killed by Ctrl-C.
    pub(crate) interrupted: Option<Interrupt>,
    /// The command failed after a Ctrl-C that only its own process group received.
    pub(crate) failed_after_ctrl_c: bool,
    /// The command was asked to exit, so even its success does not show that its work is complete.
    pub(crate) was_interrupted: bool,
    /// The time at which `run` noticed the exit.
    pub(crate) seen_at: Instant,
    pub(crate) others: Leftovers,
    /// The known names of the leftover processes that had to be signalled, if there were any.
    pub(crate) stopped: Option<BTreeSet<String>>,
    /// The command succeeded, but its background work had to be signalled.
    pub(crate) is_incomplete: bool,
    /// The command ran as another user, so it could not be signalled.
    pub(crate) out_of_reach: bool,
}

/// How to treat the processes that the command leaves.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeftoverRule {
    /// How long they may take after a success or a requested stop.
    pub(crate) time: Duration,
    /// After a success, they are part of the command's work, and not helpers to stop.
    pub(crate) is_work: bool,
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
    guard: &'a mut Guard,
    reaper: &'a Reaper,
    held: &'a Held,
    target: Target,
    watch: StopSchedule,
    /// The last result of [`Reaper::unrelated`] from before the guard began to exit.
    unrelated: Vec<Pid>,
    /// The end of the last confirmed lease.
    valid_until: Instant,
    terminal: Option<Terminal>,
    /// The origin of the last SIGINT that `run` received.
    int: Option<Origin>,
    /// The command runs as another user.
    out_of_reach: bool,
    /// `run` received a stop signal and forwarded it to the command.
    is_stop_forwarded: bool,
    /// The command was asked to exit.
    was_interrupted: bool,
    /// A forwarded signal or the terminal asked for that.
    is_stop_requested: bool,
    hangup: Hangup,
    /// The server no longer has the lock.
    is_lost: bool,
    /// See [`End::stopped`].
    stopped: Option<BTreeSet<String>>,
    /// When `run` began to wait for the background work of a successful command.
    awaited_since: Option<Instant>,
    /// `run` has signalled the processes that the command left, or got a request to exit that may have reached them.
    has_stopped_leftovers: bool,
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
    /// Takes charge of `command`, which has not started yet. `watch` has the deadlines for `valid_until`.
    pub(super) fn new(
        command: Pid,
        guard: &'a mut Guard,
        reaper: &'a Reaper,
        watch: StopSchedule,
        valid_until: Instant,
        held: &'a Held,
        terminal: Option<Terminal>,
    ) -> Self {
        reaper.watch(command);
        // The command has no descendants yet, and it stays below the guard until that has died.
        let unrelated = Some(reaper.unrelated()).filter(|_| guard.state() != State::Dead);
        Self {
            target: Target::new(guard.pid(), command),
            guard,
            reaper,
            held,
            watch,
            unrelated: unrelated.unwrap_or_else(|| vec![getpgrp()]),
            valid_until,
            terminal,
            int: None,
            out_of_reach: false,
            is_stop_forwarded: false,
            was_interrupted: false,
            is_stop_requested: false,
            hangup: Hangup::default(),
            is_lost: false,
            stopped: None,
            awaited_since: None,
            has_stopped_leftovers: false,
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
        on_success: impl FnOnce(&Guard),
        warn: &impl Fn(&str),
    ) -> io::Result<End> {
        let (status, lease_over) = match self.wait(signals, lease_stop, warn).await {
            Ok(end) => end,
            Err(error) => {
                self.stop_now();
                self.sweep(signals, lease_stop, warn).await;
                return Err(error);
            }
        };
        let seen_at = now();
        // Any earlier SIGINT was meant for the command.
        signals.has_interrupt = false;
        let interrupted = self.interrupt(status);
        let failed_after_ctrl_c = !status.success() && self.has_caller_missed_ctrl_c();
        for &request in &self.guard.observed.requests {
            self.target.requests.record(request);
        }
        self.target.requests.note_command_exit();
        self.is_stop_requested |= self.guard.observed.was_interrupted || self.hangup.explains_exit(seen_at);
        self.was_interrupted |= self.is_stop_requested;
        self.target.kill_mode = KillMode::after(status, self.was_interrupted || lease_over);
        let foreground = self.terminal.as_ref().and_then(Terminal::foreground_group);
        self.take_terminal_back(foreground, status);
        signals.restore_job_control();
        if self.target.kill_mode == KillMode::Group {
            // A service manager signals the command too, which can exit before `run` has read its own signal. A later
            // signal does not undo the success (`SC-9`).
            yield_now().await;
            signals.note_pending().await;
            self.was_interrupted = signals.has_exit_request;
        }
        let has_succeeded = self.target.kill_mode == KillMode::Group && !self.was_interrupted;
        if has_succeeded && rule.is_work {
            self.awaited_since = Some(seen_at);
            self.wind_down(WindDown::Finish(rule.time));
        } else {
            self.wind_down(if self.is_stop_requested {
                WindDown::CleanUp(rule.time)
            } else {
                WindDown::Linger
            });
        }
        if has_succeeded {
            on_success(self.guard);
        }
        let others = self.sweep(signals, lease_stop, warn).await;
        if self.target.kill_mode == KillMode::All {
            // A descendant's job may have had the terminal.
            self.take_terminal_back(foreground, status);
        }
        let lease_over = lease_over || others == Leftovers::StillRunning;
        self.finished = true;
        let Self { was_interrupted, out_of_reach, .. } = self;
        let is_incomplete = self.is_incomplete();
        let mut stopped = self.stopped.take();
        if self.awaited_since.is_some() {
            // A deadline can pass while `run` is suspended, so only a signal shows that the work was cut short.
            stopped = is_incomplete.then(|| stopped.unwrap_or_default());
        }
        Ok(End {
            status,
            lease_over,
            interrupted,
            failed_after_ctrl_c,
            was_interrupted,
            seen_at,
            others,
            stopped,
            is_incomplete,
            out_of_reach,
        })
    }

    /// Waits for the command. Returns its status, and whether it was signalled because of the lease.
    async fn wait(
        &mut self,
        signals: &mut Signals,
        lease_stop: &Notify,
        warn: &impl Fn(&str),
    ) -> io::Result<(ExitStatus, bool)> {
        let mut missed_guard = false;
        let mut was_signalled = false;
        loop {
            let state = self.observe(signals);
            was_signalled |= self.guard.observed.was_terminated;
            if was_signalled {
                lease_stop.notify_one();
            }
            if let Some(status) = self.guard.observed.status {
                return Ok((status, was_signalled));
            }
            if state == State::Dead {
                self.observe_stop()?;
            }
            if let Some(signal) = self.guard.observed.suspended.take() {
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
            let guarded = state == State::Running;
            if !guarded && !mem::replace(&mut missed_guard, true) {
                warn("the guard process was killed or stopped; enforcing the lease without it");
            }
            self.follow_lock();
            let now = now();
            let act = self.watch.act(now);
            let has_exited = self.target.has_command_exited();
            match act {
                Some(StopSignal::Term) if guarded => {}
                // The command exited by itself, and its status decides what else must exit.
                Some(_) if has_exited && !was_signalled => {}
                Some(act) => {
                    was_signalled = true;
                    lease_stop.notify_one();
                    self.note_interrupt();
                    self.apply(act);
                }
                None => {}
            }
            // Only the guard can collect the command's status. Only a pidfd shows an exit before that.
            let may_have_exited = has_exited || !system::TRACKS_DESCENDANTS;
            if state == State::Stopped && (may_have_exited || act == Some(StopSignal::Kill)) {
                self.guard.resume();
            }
            match self.next_signal(signals, now).await {
                Some(SignalEvent::Forward(signal)) => self.forward(signal),
                Some(SignalEvent::JobControl(signal)) => self.forward_job_control(signal),
                Some(SignalEvent::Child) | None => {}
            }
        }
    }

    /// Reads the guard's events and, if the guard is dead, takes over as the command's parent.
    fn observe(&mut self, signals: &mut Signals) -> State {
        self.update_unrelated();
        let state = self.guard.state();
        self.guard.read_events().into_iter().for_each(|signal| signals.relay(signal));
        if self.guard.observed.has_sent_term {
            self.target.note_terminated();
        }
        if state == State::Dead {
            self.target.adopt(self.unrelated.clone());
            self.guard.observed.status = self.guard.observed.status.or(self.reaper.reap_all());
            self.guard.observed.is_childless = !self.target.has_adopted_children();
        }
        state
    }

    /// Records which children of `run` the command did not start.
    ///
    /// The kernel passes the command's orphans to `run` as soon as the guard begins to exit, which is before
    /// `run` can wait for it. New children are therefore recorded only if the guard is not exiting after they
    /// were listed. If `hidepid` hides the guard, they count as the command's, which is safe for the lock.
    fn update_unrelated(&mut self) {
        let current = self.reaper.unrelated();
        // Some sandboxes, such as gVisor, report no process flags.
        if Process::read(self.guard.pid()).is_some_and(|guard| !guard.is_exiting)
            && self.guard.state() != State::Dead
        {
            self.unrelated = current;
        } else {
            // The command may reuse the pids of unrelated processes that have exited.
            self.unrelated.retain(|id| current.contains(id));
        }
    }

    /// Checks whether the command has stopped, in place of a dead guard. Fails if it is not a child of `run`.
    fn observe_stop(&mut self) -> nix::Result<()> {
        let command = self.target.command();
        if change(command, WaitIdOptions::EXITED | WaitIdOptions::NOWAIT) == Err(Errno::ECHILD) {
            return Err(Errno::ECHILD);
        }
        if let Ok(Some(Change::Stopped(signal))) = change(command, WaitIdOptions::STOPPED) {
            self.guard.observed.suspended = Some(signal);
        }
        Ok(())
    }

    /// Waits for a signal. Returns `None` on an event from the guard, or when the deadlines need another
    /// check.
    async fn next_signal(&self, signals: &mut Signals, now: Instant) -> Option<SignalEvent> {
        tokio::select! {
            event = signals.next() => Some(event),
            () = self.guard.changed() => None,
            () = sleep(self.watch.sleep_interval(now)) => None,
        }
    }

    fn note_interrupt(&mut self) {
        if !mem::replace(&mut self.was_interrupted, true) {
            self.guard.note_interrupt();
        }
    }

    /// Tells both supervisors that `signal` is about to ask the command's process group to exit.
    fn note_request(&mut self, signal: Signal) {
        self.is_stop_requested = true;
        self.note_interrupt();
        let request = ExitRequest { signal, at: Moment::now() };
        self.target.requests.record(request);
        self.guard.note_request(request);
    }

    /// Makes both supervisors stop the work now.
    fn stop_now(&mut self) {
        self.watch.stop_now(now());
        self.guard.stop();
    }

    /// Makes both supervisors stop the processes that the command has left. With `hidepid`, only the guard can list
    /// its children.
    fn wind_down(&mut self, how: WindDown) {
        self.watch.wind_down(now(), how);
        self.guard.wind_down(how);
    }

    /// Returns whether a signal may have cut short the background work of a successful command.
    fn is_incomplete(&self) -> bool {
        self.awaited_since.is_some()
            && (self.has_stopped_leftovers || self.guard.observed.has_stopped_leftovers)
    }

    /// Sends a signal of the schedule, which the guard then does not repeat.
    fn apply(&mut self, act: StopSignal) {
        if act == StopSignal::Term {
            self.guard.note_terminated();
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
            self.note_request(name);
        } else if signal == signals::Signal::HUP {
            self.hangup.record(now());
            self.guard.note_hangup();
        }
        self.send(signal);
    }

    fn send(&self, signal: impl Into<signals::Signal>) {
        self.target.send(signal.into().into());
    }

    /// Passes a renewal or the loss of the lock on to both supervisors.
    fn follow_lock(&mut self) {
        self.follow_renewal();
        if self.held.is_lost() && !mem::replace(&mut self.is_lost, true) {
            self.stop_now();
        }
    }

    /// Moves the deadlines of both supervisors to the last confirmed lease.
    pub(super) fn follow_renewal(&mut self) {
        let by = self.held.valid_until().saturating_since(self.valid_until);
        if !by.is_zero() && self.watch.extend(by) {
            self.valid_until = self.valid_until + by;
            self.guard.extend(self.valid_until);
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
        let was_witnessed =
            self.guard.observed.requests.iter().any(|request| request.signal == Signal::SIGINT);
        was_witnessed && self.int.is_none() && self.is_command_in_foreground()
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
        // The guard's signal can end a process before `run` wakes up, so read the names ahead of each deadline.
        let mut upcoming = None;
        let mut read_names_at = now();
        let mut has_warned = false;
        let mut has_waited = false;
        let mut announce_at = self.awaited_since.map(|since| since + LINGER);
        loop {
            let state = self.observe(signals);
            if state == State::Stopped {
                self.guard.resume();
            }
            self.follow_lock();
            // Read the clock first, so that after a pause an exit is seen before the deadline that followed it.
            let now = now();
            let is_finished = self.target.confirm_finished(self.guard.observed.is_childless);
            let must_announce = announce_at.take_if(|at| now >= *at).is_some();
            let is_signal_near = self.watch.next() <= now + NAMES_AHEAD;
            let current = if is_finished {
                None
            } else if is_signal_near || must_announce || now >= read_names_at {
                // The first check after a signal reads the names for the next one.
                read_names_at = if is_signal_near { now } else { now + NAMES_INTERVAL };
                self.target.names_reached_by(self.watch.next_signal())
            } else {
                upcoming.take()
            };
            let act = self.watch.act(now);
            if act.is_none() {
                upcoming = current;
            } else if let Some(names) = upcoming.take().or(current) {
                self.stopped.get_or_insert_default().extend(names);
            }
            if is_finished {
                // The guard reports before it signals, so this finds a signal that has just ended the processes.
                self.observe(signals);
                if has_waited && self.awaited_since.is_some() {
                    // A service manager signals the background work too, which can exit before `run` reads its signal.
                    yield_now().await;
                    signals.note_pending().await;
                    self.has_stopped_leftovers |= signals.has_exit_request;
                }
                return Leftovers::None;
            }
            has_waited = true;
            if must_announce && let Some(names) = &upcoming {
                warn(&format!("waiting for the processes that the command left running{}", list(names)));
            }
            if let Some(act) = act.filter(|&act| act == StopSignal::Kill || state == State::Dead) {
                self.has_stopped_leftovers = true;
                self.apply(act);
            }
            if self.is_incomplete() {
                lease_stop.notify_one();
            }
            if self.watch.is_kill_overdue(now) {
                let is_still_running = self.target.has_others_out_of_reach();
                if is_still_running && !mem::replace(&mut has_warned, true) {
                    warn(
                        "cannot stop leftover processes owned by another user; holding the lock until \
                         they exit or the lease expires",
                    );
                }
                if now >= self.valid_until {
                    return if is_still_running { Leftovers::StillRunning } else { Leftovers::Dying };
                }
            }
            match self.next_signal(signals, now).await {
                // A clean-up can be long, and a second request may cut it short.
                Some(SignalEvent::Forward(signal)) if self.is_stop_requested => self.forward(signal),
                // Otherwise the request only shortens the wait.
                Some(SignalEvent::Forward(signal)) if signal.is_exit_request() => {
                    self.wind_down(WindDown::Linger);
                }
                _ => {}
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
