//! The command at work: waits for its end, passes signals on, and stops it when the lease ends and the guard can't.

use std::io;
use std::mem;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Child, ExitStatus};
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::signal::{Signal, kill, killpg};
use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid};
use nix::unistd::{Pid, getpgrp};
use ticketing_tokio::{Instant, now};
use tokio::time::sleep;

use super::dispositions::stop_job;
use super::guard::{self, Guard};
use super::lease::{Act, Ends, Watch};
use super::lock::Held;
use super::signals::{Came, Signals};
use super::target::Target;
use super::terminal::Terminal;
use crate::clock::nap;

/// Between two times that a command is let go on which stops, where its job can't be stopped.
const UNSTOPPED: Duration = Duration::from_millis(50);
/// How much longer than it should need `run` waits for a guard that sweeps.
const SWEEP_GRACE: Duration = Duration::from_millis(100);

/// How often `run` looks at what was killed, and goes on.
const KILLED_NAP: Duration = Duration::from_millis(200);

/// How often `run` looks whether a group that is to end is gone.
const GROUP_NAP: Duration = Duration::from_millis(2);

/// The minimum time that `run` gives killed processes to exit, even after the lease has expired.
const EXIT_TIME: Duration = Duration::from_secs(1);

/// How the command ended.
#[derive(Debug)]
pub(crate) struct End {
    pub(crate) status: ExitStatus,
    /// It was told to end because of the lease before it had ended by itself, whatever its code then is; or others that it
    /// has left behind go on after the lease.
    pub(crate) lease_over: bool,
    /// It ended by an INT that came from the keyboard.
    pub(crate) interrupted: Option<Interrupt>,
    /// When that was seen.
    pub(crate) seen_at: Instant,
    pub(crate) others: Others,
    /// It ran as another user, so nobody here could end it.
    pub(crate) out_of_reach: bool,
}

/// What became of those of its group that the command has left behind.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Others {
    /// There was nobody.
    None,
    /// By a signal, or by themselves.
    Ended,
    /// They run as another user, and the lease is over.
    GoOn,
    /// They were killed, but had not exited when the lease expired.
    Dying,
}

/// An INT from the keyboard, by whom it was got.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Interrupt {
    /// By the command's group, which has the terminal, alone.
    OfCommand,
    /// By `run` and the others of its own group.
    OfJob,
}

/// A command that runs.
#[derive(Debug)]
pub(crate) struct Work<'a> {
    command: Child,
    guard: &'a mut Guard,
    held: &'a Held,
    target: Target,
    ends: Ends,
    /// The lease's end.
    valid_until: Instant,
    terminal: Option<Terminal>,
    /// An INT came to `run`, and from where.
    int: Option<Origin>,
    /// It runs as another user.
    out_of_reach: bool,
    /// It was told to stop because `run`'s job is to.
    is_stop_passed_on: bool,
    /// Nothing of the group is left.
    finished: bool,
}

/// Where an INT came from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Origin {
    /// From the keyboard: all of `run`'s own group got it.
    Keyboard,
    Elsewhere,
}

/// Whatever goes wrong in `run`: the lock is not given back while the command works.
impl Drop for Work<'_> {
    fn drop(&mut self) {
        if !self.finished {
            self.kill();
        }
    }
}

impl<'a> Work<'a> {
    pub(crate) fn new(
        command: Child,
        guard: &'a mut Guard,
        ends: Ends,
        valid_until: Instant,
        held: &'a Held,
        terminal: Option<Terminal>,
    ) -> Self {
        let mut target = Target::new(guard.group());
        let pid = guard::pid(&command);
        target.watch(pid);
        // A guard that is not there to hear it is missed soon.
        match guard.watch(pid) {
            Ok(()) | Err(_) => {}
        }
        Self {
            command,
            guard,
            held,
            target,
            ends,
            valid_until,
            terminal,
            int: None,
            out_of_reach: false,
            is_stop_passed_on: false,
            finished: false,
        }
    }

    /// Waits until the command and all of its group have ended.
    pub(crate) async fn finish(mut self, signals: &mut Signals, warn: &impl Fn(&str)) -> io::Result<End> {
        let (status, lease_over) = match self.wait(signals, warn).await {
            Ok(end) => end,
            Err(error) => {
                self.kill();
                self.end_group(signals, warn).await;
                return Err(error);
            }
        };
        let seen_at = now();
        // Whatever came until now was for the command.
        signals.has_interrupt = false;
        let interrupted = self.interrupt(status);
        self.take_terminal_back(status);
        signals.leave_stops();
        let others = self.sweep(signals, warn).await;
        let lease_over = lease_over || others == Others::GoOn;
        self.finished = true;
        Ok(End { status, lease_over, interrupted, seen_at, others, out_of_reach: self.out_of_reach })
    }

    async fn wait(&mut self, signals: &mut Signals, warn: &impl Fn(&str)) -> io::Result<(ExitStatus, bool)> {
        let mut watch = Watch::new(self.ends);
        let mut missed_guard = false;
        let mut is_lost = false;
        let mut was_signalled = false;
        let mut least_nap = Duration::from_millis(1);
        loop {
            if let Some(status) = self.command.try_wait()? {
                return Ok((status, was_signalled || self.guard.has_stopped_command()));
            }
            if !self.out_of_reach && kill(guard::pid(&self.command), None) == Err(Errno::EPERM) {
                self.out_of_reach = true;
                // What the keyboard says can't be passed on.
                if let Some(terminal) =
                    self.terminal.as_ref().filter(|terminal| terminal.is_held_by(getpgrp()))
                {
                    terminal.give(self.target.group());
                }
                warn(
                    "the command runs as another user and cannot be stopped when the lease expires; \
                     start `ticketing run` as that user",
                );
            }
            let guarded = self.guard.is_well();
            // Of a command that can't be ended only the guard ends.
            if !(guarded || missed_guard || self.out_of_reach) {
                missed_guard = true;
                warn("the guard process was killed or stopped; enforcing the lease without it");
            }
            self.follow_renewal(&mut watch);
            let now = now();
            if self.held.is_lost() && !mem::replace(&mut is_lost, true) {
                watch.end_now(now);
                self.guard.stop();
            }
            match watch.act(now) {
                Some(Act::Term) if guarded => {}
                Some(act) => {
                    // `run` may have been stopped since it looked: what matters is how it is now.
                    was_signalled |= !self.target.has_command_ended();
                    match act {
                        Act::Term => self.target.term(),
                        Act::Kill => {
                            self.kill();
                            // One that can't be ended is only waited for.
                            least_nap = KILLED_NAP;
                        }
                    }
                }
                None => {}
            }
            tokio::select! {
                came = signals.next() => match came {
                    Came::PassOn(signal) => {
                        if signal == Signal::SIGINT {
                            self.int = Some(self.origin());
                        }
                        self.target.send(signal);
                    }
                    Came::Stop(signal) => self.pass_stop_on(signal),
                    Came::Child => self.follow_stop().await,
                },
                () = sleep(nap(now, watch.next()).max(least_nap)) => {}
            }
        }
    }

    /// Moves the deadlines of both supervisors to the last confirmed lease.
    fn follow_renewal(&mut self, watch: &mut Watch) {
        let by = self.held.valid_until().saturating_since(self.valid_until);
        if !by.is_zero() && watch.extend(by) {
            self.valid_until = self.valid_until + by;
            self.ends.kill_at = self.ends.kill_at + by;
            self.guard.extend(self.valid_until);
        }
    }

    /// Job control, when the terminal stops `run`'s own job.
    fn pass_stop_on(&mut self, signal: Signal) {
        let Some(terminal) = &self.terminal else { return };
        let has_command_terminal = terminal.is_held_by(self.target.group());
        if signal == Signal::SIGTSTP || !(has_command_terminal || terminal.is_held_by(getpgrp())) {
            // When the command has stopped, `run` does.
            self.is_stop_passed_on = true;
            self.target.send(Signal::SIGTSTP);
            return;
        }
        // Others of the job want the terminal, and have been stopped until they have it.
        if has_command_terminal {
            terminal.take();
        }
        let_job_go_on();
    }

    /// Job control: when the terminal stops the command, `run` stops with its own job, so that the shell notices;
    /// when the shell lets that go on, so does the command.
    async fn follow_stop(&mut self) {
        let Some(terminal) = &self.terminal else { return };
        let Some(signal) = stop_signal(guard::pid(&self.command)) else { return };
        let had_terminal = terminal.is_held_by(self.target.group());
        let wants_terminal = matches!(signal, Signal::SIGTTIN | Signal::SIGTTOU);
        let is_told = mem::take(&mut self.is_stop_passed_on) || had_terminal;
        if signal == Signal::SIGSTOP && !is_told {
            // Somebody stopped it by hand, and will let it go on by hand. Told by the keyboard, some do that to themselves.
            return;
        }
        if !(wants_terminal && terminal.is_held_by(getpgrp())) {
            if had_terminal {
                terminal.take();
            }
            match stop_job() {
                Ok(()) | Err(_) => sleep(UNSTOPPED).await,
            }
        }
        if (had_terminal || wants_terminal) && terminal.is_held_by(getpgrp()) {
            terminal.give(self.target.group());
        }
        self.target.send(Signal::SIGCONT);
    }

    fn kill(&mut self) {
        // By its own handle as well: where the system has none that the target could use, the command still ends.
        match self.command.kill() {
            Ok(()) | Err(_) => self.target.kill(),
        }
    }

    /// Where an INT came from that `run` gets now.
    fn origin(&self) -> Origin {
        match &self.terminal {
            Some(terminal) if terminal.is_held_by(getpgrp()) => Origin::Keyboard,
            _ => Origin::Elsewhere,
        }
    }

    /// Whether the command was ended by an INT from the keyboard, and who else has got that.
    fn interrupt(&self, status: ExitStatus) -> Option<Interrupt> {
        if status.signal() != Some(Signal::SIGINT as i32) {
            return None;
        }
        match self.int {
            Some(Origin::Keyboard) => Some(Interrupt::OfJob),
            Some(Origin::Elsewhere) => None,
            None => self.terminal.as_ref()?.is_held_by(self.target.group()).then_some(Interrupt::OfCommand),
        }
    }

    /// Takes the terminal back from the command's group, or from one that is gone, as a killed shell's.
    fn take_terminal_back(&self, status: ExitStatus) {
        if let Some(terminal) = &self.terminal
            && terminal.holder().is_some_and(|group| group == self.target.group() || is_gone(group))
        {
            terminal.take();
            if status.signal().is_some() {
                terminal.restore();
            }
            let_job_go_on();
        }
    }

    /// Ends what is left of the group, and waits until nobody of it is alive, or the lease is over.
    async fn sweep(&mut self, signals: &mut Signals, warn: &impl Fn(&str)) -> Others {
        let mut others = Others::None;
        if self.guard.is_well() && self.guard.sweep().is_ok() {
            let give_up = self.ends.kill_at.min(now() + self.ends.grace + SWEEP_GRACE);
            others = loop {
                match self.guard.has_swept() {
                    Some(false) => break Others::None,
                    Some(true) => break Others::Ended,
                    None if now() >= give_up || !self.guard.is_well() => break Others::Ended,
                    None => pause(signals, now() + GROUP_NAP).await,
                }
            };
        }
        // A guard that gave up has left that to do.
        self.end_group(signals, warn).await.unwrap_or(others)
    }

    /// Sends KILL to the group and waits until nobody of it is alive, at most until the lease's end: a process may
    /// take its time to die, and until then what it does must be covered by the lock. Returns what is left of the
    /// group, if anything.
    async fn end_group(&self, signals: &mut Signals, warn: &impl Fn(&str)) -> Option<Others> {
        self.target.kill();
        let exit_by = now() + EXIT_TIME;
        let mut is_told = false;
        while !self.target.is_group_empty() {
            let goes_on = self.target.has_others_out_of_reach();
            if now() >= self.valid_until && (goes_on || now() >= exit_by) {
                return Some(if goes_on { Others::GoOn } else { Others::Dying });
            }
            if goes_on && !is_told {
                is_told = true;
                warn(
                    "cannot stop leftover processes owned by another user; holding the lock until \
                     they exit or the lease expires",
                );
            }
            pause(signals, now() + if is_told { KILLED_NAP } else { GROUP_NAP }).await;
        }
        None
    }
}

/// Sleeps towards a point, or less. Signals have nobody left to go to, and are noted.
async fn pause(signals: &mut Signals, towards: Instant) {
    tokio::select! {
        _ = signals.next() => {}
        () = sleep(nap(now(), towards).max(Duration::from_millis(1))) => {}
    }
}

/// Has those of `run`'s own job go on that were stopped when they wanted the terminal.
fn let_job_go_on() {
    match kill(Pid::from_raw(0), Signal::SIGCONT) {
        Ok(()) | Err(_) => {}
    }
}

/// Whether nobody is in a group.
fn is_gone(group: Pid) -> bool {
    killpg(group, None) == Err(Errno::ESRCH)
}

/// By which signal a child was stopped, if it was since the last look.
fn stop_signal(child: Pid) -> Option<Signal> {
    match waitid(Id::Pid(child), WaitPidFlag::WSTOPPED | WaitPidFlag::WNOHANG) {
        Ok(WaitStatus::Stopped(_, signal)) => Some(signal),
        _ => None,
    }
}
