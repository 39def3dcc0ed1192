//! The monitor: a process that stops the command and its descendants even if `run` is killed or stopped.
//!
//! It starts before the acquire, so a killed `run` never leaves a lock that no other process knows of. It is
//! the command's parent and a subreaper, so every descendant stays below it. It blocks all signals, and ends
//! up alone in a process group, so that killing the group of `run` or of the command does not affect it. End
//! of file on its pipe means that `run` has died.

mod handle;
mod message;
mod witness;

use std::collections::VecDeque;
use std::env;
use std::ffi::OsString;
use std::fmt::Display;
use std::fs::File;
use std::io::{self, Read as _};
use std::os::fd::AsFd as _;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigSet, SigmaskHow, Signal};
use nix::unistd::{dup2_stderr, dup2_stdin, dup2_stdout, getpgrp, getpid, setpgid};
use rustix::process::WaitIdOptions;
use ticketing_proto::checkpoint::Report;
use ticketing_tokio::{Instant, now};

pub(crate) use self::handle::MONITOR;
pub(super) use self::handle::{Monitor, MonitorState};
use self::message::Message;
pub(crate) use self::witness::IDLE;
use self::witness::Witness;
use super::lease::{Deadlines, StopSignal};
use super::lifecycle::{Cause, Input, Lifecycle, State};
use super::processes::{MAX_NAMES, MONITOR_NAME, pid};
use super::reaper::Change;
use super::release::{KILLED, LEASE_ENDED, LEFTOVERS, ReleaseRequest, failure, success, take};
use super::requests::ends_wait;
use super::target::Target;
use super::terminal::{Terminal, writes_to_terminal};
use super::{pipe, reaper, start};
use crate::clock::from_argument;
use crate::exit::say;
use crate::system::{self, SignalQueue};

/// The most children to reap between two checks of the deadline.
const REAP_BATCH: usize = 1024;

/// Runs the monitor and returns its exit code.
pub(crate) fn main(arguments: impl Iterator<Item = OsString>) -> u8 {
    u8::from(monitor(arguments).is_none())
}

fn monitor(mut arguments: impl Iterator<Item = OsString>) -> Option<()> {
    let inherited_mask = step("block signals", SigSet::all().thread_swap_mask(SigmaskHow::SIG_BLOCK))?;
    // The monitor is about to receive the secret.
    match system::hide_memory() {
        Err(Errno::ENOSYS) => {}
        result => step("hide its memory", result)?,
    }
    // `run` warns if this is unsupported.
    _ = system::adopt_orphans();
    _ = system::resume_when_orphaned();
    _ = system::set_name(MONITOR_NAME);
    let mut next_pipe = || pipe::receive(&arguments.next()?);
    let mut instructions = next_pipe()?;
    let events = next_pipe()?;
    let launch = next_pipe()?;
    let _kill_switch = (next_pipe()?, next_pipe()?);
    let deadlines = read_deadlines(&mut instructions)?;
    let mut lock = ReleaseRequest::read(&mut instructions)?;
    // `run` makes the monitor a group leader. One started by hand would signal the shell's group.
    if getpgrp() != getpid() {
        return None;
    }
    step("set up its pipes", pipe::set_nonblocking(&instructions).and(pipe::set_nonblocking(&events)))?;
    let signals = step("receive signals", SignalQueue::new())?;
    let command = pid(&step("create the command's process", start::spawn(launch, inherited_mask))?);
    step("create a process group", leave_group())?;
    step("change its directory to /", env::set_current_dir("/"))?;
    let writes_to_terminal = writes_to_terminal();
    step("open /dev/null", close_streams())?;
    let mut supervisor = Supervisor {
        target: Target::new(getpid(), command, Lifecycle::new(deadlines, lock.until)),
        instructions: Some(instructions),
        events,
        unsent: VecDeque::new(),
        signals,
        // Failing to start the witness is not fatal. Only the signals that the command handles then go unnoticed.
        witness: Terminal::open()
            .filter(|_| system::TRACKS_DESCENDANTS)
            .and_then(|_| Witness::start(getpid()).ok()),
        writes_to_terminal,
        terminal: None,
        is_finished: false,
        is_childless: false,
        job: None,
        next_due: None,
    };
    supervisor.report(Message::Ready(command));
    if supervisor.supervise() {
        lock.until = supervisor.target.lifecycle.valid_until();
        lock.release(supervisor.job_result());
    }
    Some(())
}

/// Reports a failed step of the start. `run` only sees that the monitor has exited.
fn step<T>(action: &str, result: Result<T, impl Display>) -> Option<T> {
    result.map_err(|error| say(format_args!("the monitor process cannot {action}: {error}"))).ok()
}

/// Reads the deadlines that [`Monitor::send_lock`] writes.
fn read_deadlines(from: &mut File) -> Option<Deadlines> {
    let mut next = || from_argument(&String::from_utf8(take(from)?).ok()?);
    Some(Deadlines { term_at: next()?, kill_at: next()?, grace: next()?.since_origin() })
}

/// Leaves the process group to the command.
fn leave_group() -> io::Result<()> {
    // The only group that a process can create has its own pid as the ID, and the command is using that one.
    let mut idle = Command::new(system::program());
    idle.arg0("ticketing").arg(IDLE).process_group(0).stdin(Stdio::piped());
    let mut idle = system::spawn_self(&mut idle)?;
    setpgid(getpid(), pid(&idle))?;
    idle.kill()?;
    idle.wait().map(drop)
}

/// Leaves the standard streams to the command.
fn close_streams() -> io::Result<()> {
    let null = File::options().read(true).write(true).open("/dev/null")?;
    Ok(dup2_stdin(&null).and(dup2_stdout(&null)).and(dup2_stderr(&null))?)
}

/// Runs an idle process, which waits until the monitor kills it or exits.
pub(crate) fn idle() -> u8 {
    io::stdin().lock().bytes().map_while(Result::ok).for_each(witness::discard);
    0
}

/// The state of the monitor process.
struct Supervisor {
    target: Target,
    /// `None` once `run` has died.
    instructions: Option<File>,
    events: File,
    /// Events that did not fit in the pipe of a stopped `run`.
    unsent: VecDeque<Message>,
    signals: SignalQueue,
    /// Only on a terminal, and until the command exits.
    witness: Option<Witness>,
    writes_to_terminal: bool,
    /// That terminal, if it was still there when the command exited.
    terminal: Option<Terminal>,
    /// No process is left to wait for.
    is_finished: bool,
    is_childless: bool,
    /// The number of the job that the command runs, unless that is a forced repeat.
    job: Option<u64>,
    /// The due time to record, once `run` has seen the job succeed.
    next_due: Option<u64>,
}

impl Supervisor {
    /// Enforces the lease. Returns whether to release the lock: `run` has died and no work is left.
    fn supervise(&mut self) -> bool {
        loop {
            // Read the clock first, so that after a pause every queued renewal and exit is seen before
            // acting.
            let now = now();
            if !self.read_instructions(now) {
                return false;
            }
            if let Some(witness) = &mut self.witness {
                witness.poll();
            }
            self.read_signals();
            self.reap();
            if self.target.has_own_group_ended() {
                self.share(Input::OwnGroup(false));
            }
            self.target.kill_idle();
            let act = self.target.lifecycle.poll_signal(now);
            if !self.is_finished && self.target.lifecycle.is_stopping() {
                let is_finished = self.target.confirm_finished(self.is_childless);
                // A request to exit that has just ended the processes still counts.
                self.read_signals();
                self.is_finished = is_finished;
            }
            if let Some(act) = act.filter(|_| !self.is_finished) {
                self.enforce(now, act);
            }
            self.flush();
            let lifecycle = &self.target.lifecycle;
            if self.instructions.is_none()
                && (self.is_finished || (now >= lifecycle.valid_until() && lifecycle.is_kill_overdue(now)))
            {
                return self.is_finished;
            }
            self.wait((!self.is_finished || !self.unsent.is_empty()).then(|| lifecycle.sleep_interval(now)));
        }
    }

    /// Returns the job's result, if it is known (`JB-6`). The server ignores it if `run` has recorded one (`JB-15`).
    fn job_result(&self) -> Option<Report> {
        let number = self.job?;
        let state = self.target.lifecycle.state();
        if !state.has_succeeded() {
            return Some(failure(number, KILLED));
        }
        self.next_due.map(|due| match state {
            State::Incomplete(Cause::Lease) => failure(number, LEASE_ENDED),
            State::Incomplete(_) => failure(number, LEFTOVERS),
            _ => success(number, due),
        })
    }

    /// Applies the waiting orders. Returns `false` if the monitor is to exit.
    fn read_instructions(&mut self, now: Instant) -> bool {
        let lifecycle = &mut self.target.lifecycle;
        while let Some(instructions) = &self.instructions {
            match Message::read(instructions) {
                Ok(None) => break,
                Ok(Some(Message::Input(at, input))) => lifecycle.handle_input(at, input),
                Ok(Some(Message::Job(number))) => self.job = Some(number),
                Ok(Some(Message::Succeeded(due))) => self.next_due = Some(due),
                Ok(Some(Message::Exit)) => return false,
                Ok(Some(_)) | Err(_) => {
                    self.instructions = None;
                    lifecycle.handle_input(now, Input::RunKilled);
                }
            }
        }
        true
    }

    /// Passes signals on to `run`, because those sent to the command's parent, as in `kill $PPID`, are meant
    /// for it. During the wait for background work, when `run` may be dead, acts on a request to exit.
    fn read_signals(&mut self) {
        let mut has_request = self.terminal.as_ref().is_some_and(Terminal::has_hung_up);
        while let Some(signal) = self.signals.pop() {
            has_request |= ends_wait(signal);
            if signal != Signal::SIGCHLD as i32 && self.target.lifecycle.status().is_none() {
                self.report_if_possible(Message::Signalled(signal));
            }
        }
        if has_request && !self.is_finished && self.target.lifecycle.state() == State::Waiting {
            self.share(Input::Interrupt);
        }
    }

    fn reap(&mut self) {
        if self.target.lifecycle.status().is_none() {
            match reaper::change(self.target.command(), WaitIdOptions::STOPPED | WaitIdOptions::CONTINUED) {
                Ok(Some(Change::Stopped(signal))) => {
                    self.report_if_possible(Message::Suspended(Some(signal)));
                }
                Ok(Some(Change::Continued)) => self.report_if_possible(Message::Suspended(None)),
                _ => {}
            }
        }
        for _ in 0..REAP_BATCH {
            match reaper::peek() {
                Ok(Some((child, status))) => {
                    // Report first: if the monitor dies in between, `run` inherits the zombie. Without a
                    // process table, however, `run` would take the zombie for a leftover process.
                    if !system::TRACKS_DESCENDANTS {
                        reaper::reap(child);
                    }
                    if child == self.target.command() && self.target.lifecycle.status().is_none() {
                        self.note_exit(status);
                    }
                    self.witness.take_if(|witness| witness.pid() == child);
                    reaper::reap(child);
                }
                Err(Errno::ECHILD) if !self.is_childless => {
                    self.is_childless = true;
                    self.report(Message::Childless);
                }
                Ok(None) | Err(_) => break,
            }
        }
    }

    fn note_exit(&mut self, status: ExitStatus) {
        // The witness goes first, so that `run` does not take it for a leftover process.
        for request in self.witness.take().map_or_default(Witness::finish) {
            self.share(Input::Request(request));
        }
        self.terminal = Terminal::open().filter(|_| self.writes_to_terminal);
        self.share(Input::OwnGroup(reaper::leads_work_group(self.target.command())));
        self.share(Input::Exited(status));
    }

    /// Reports a signal and then sends it, so that `run` knows of it by the time that it sees the effect.
    fn enforce(&mut self, now: Instant, act: StopSignal) {
        if let Some(input) = self.target.lifecycle.announcement(now, act) {
            // One name more than a message shows tells `run` that there are others.
            for name in self.target.names_reached_by(act).into_iter().take(MAX_NAMES + 1) {
                self.report(Message::Stopping(name));
            }
            self.share(input);
        }
        self.target.apply(act);
    }

    /// Passes an input to the lifecycles of both supervisors.
    fn share(&mut self, input: Input) {
        let now = now();
        self.target.lifecycle.handle_input(now, input);
        self.report(Message::Input(now, input));
    }

    fn report(&mut self, event: Message) {
        self.unsent.push_back(event);
        self.flush();
    }

    /// Reports an event that the command can cause any number of times, unless `run` has fallen behind.
    fn report_if_possible(&mut self, event: Message) {
        if self.unsent.is_empty() {
            self.report(event);
        }
    }

    fn flush(&mut self) {
        while self.unsent.front().is_some_and(|event| event.write(&self.events).is_ok()) {
            self.unsent.pop_front();
        }
    }

    /// Waits for an order or a signal, such as SIGCHLD, for at most `limit`.
    fn wait(&self, limit: Option<Duration>) {
        let sources = self.instructions.iter().map(File::as_fd).chain([self.signals.as_fd()]);
        let mut sources: Vec<_> = sources.map(|fd| PollFd::new(fd, PollFlags::POLLIN)).collect();
        _ = poll(&mut sources, limit.map_or(PollTimeout::NONE, pipe::poll_timeout));
    }
}
