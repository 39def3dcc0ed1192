//! The guard: a process that stops the command and its descendants even if `run` is killed or stopped.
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
use std::mem;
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

pub(crate) use self::handle::GUARD;
pub(super) use self::handle::{Guard, State};
use self::message::{Event, Instruction, Message as _};
pub(crate) use self::witness::IDLE;
use self::witness::Witness;
use super::lease::{Deadlines, StopSchedule, StopSignal, WindDown};
use super::processes::{GUARD_NAME, pid};
use super::reaper::Change;
use super::release::{KILLED, LEFTOVERS, ReleaseRequest, failure, success, take};
use super::target::{KillMode, Target};
use super::terminal::Terminal;
use super::{pipe, reaper, start};
use crate::clock::from_argument;
use crate::exit::say;
use crate::lock::signals::Hangup;
use crate::system::{self, SignalQueue};

/// The most children to reap between two checks of the deadline.
const REAP_BATCH: usize = 1024;

/// Runs the guard and returns its exit code.
pub(crate) fn main(arguments: impl Iterator<Item = OsString>) -> u8 {
    u8::from(guard(arguments).is_none())
}

fn guard(mut arguments: impl Iterator<Item = OsString>) -> Option<()> {
    let inherited_mask = step("block signals", SigSet::all().thread_swap_mask(SigmaskHow::SIG_BLOCK))?;
    // The guard is about to receive the secret.
    match system::hide_memory() {
        Err(Errno::ENOSYS) => {}
        result => step("hide its memory", result)?,
    }
    // `run` warns if this is unsupported.
    _ = system::adopt_orphans();
    _ = system::resume_when_orphaned();
    _ = system::set_name(GUARD_NAME);
    let mut next_pipe = || pipe::receive(&arguments.next()?);
    let mut instructions = next_pipe()?;
    let events = next_pipe()?;
    let launch = next_pipe()?;
    let _kill_switch = (next_pipe()?, next_pipe()?);
    let deadlines = read_deadlines(&mut instructions)?;
    let mut lock = ReleaseRequest::read(&mut instructions)?;
    // `run` makes the guard a group leader. One started by hand would signal the shell's group.
    if getpgrp() != getpid() {
        return None;
    }
    step("set up its pipes", pipe::set_nonblocking(&instructions).and(pipe::set_nonblocking(&events)))?;
    let signals = step("receive signals", SignalQueue::new())?;
    let command = pid(&step("create the command's process", start::spawn(launch, inherited_mask))?);
    step("create a process group", leave_group())?;
    step("change its directory to /", env::set_current_dir("/"))?;
    step("open /dev/null", close_streams())?;
    let mut supervisor = Supervisor {
        target: Target::new(getpid(), command),
        watch: StopSchedule::new(deadlines),
        instructions: Some(instructions),
        events,
        unsent: VecDeque::new(),
        signals,
        status: None,
        // Failing to start the witness is not fatal. Only the signals that the command handles then go unnoticed.
        witness: Terminal::open()
            .filter(|_| system::TRACKS_DESCENDANTS)
            .and_then(|_| Witness::start(getpid()).ok()),
        hangup: Hangup::default(),
        was_interrupted: false,
        has_signalled: false,
        awaits_leftovers: false,
        has_stopped_leftovers: false,
        is_childless: false,
        job: None,
        next_due: None,
    };
    supervisor.report(Event::Ready(command));
    if supervisor.supervise(&mut lock.until) {
        lock.release(supervisor.job_result());
    }
    Some(())
}

/// Reports a failed step of the start. `run` only sees that the guard has exited.
fn step<T>(action: &str, result: Result<T, impl Display>) -> Option<T> {
    result.map_err(|error| say(format_args!("the guard process cannot {action}: {error}"))).ok()
}

/// Reads the deadlines that [`Guard::send_lock`] writes.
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

/// Runs an idle process, which waits until the guard kills it or exits.
pub(crate) fn idle() -> u8 {
    io::stdin().lock().bytes().map_while(Result::ok).for_each(witness::discard);
    0
}

/// The state of the guard process.
struct Supervisor {
    target: Target,
    watch: StopSchedule,
    /// `None` once `run` has died.
    instructions: Option<File>,
    events: File,
    /// Events that did not fit in the pipe of a stopped `run`.
    unsent: VecDeque<Event>,
    signals: SignalQueue,
    status: Option<ExitStatus>,
    /// Only on a terminal, and until the command exits.
    witness: Option<Witness>,
    hangup: Hangup,
    /// `run` or the terminal asked the command to exit.
    was_interrupted: bool,
    /// The guard has signalled the command.
    has_signalled: bool,
    /// The command has succeeded, and the processes that it left are part of its work.
    awaits_leftovers: bool,
    /// The guard has signalled the processes that the command left.
    has_stopped_leftovers: bool,
    is_childless: bool,
    /// The number of the job that the command runs, unless that is a forced repeat.
    job: Option<u64>,
    /// The due time to record, once `run` has seen the job succeed.
    next_due: Option<u64>,
}

impl Supervisor {
    /// Enforces the lease, whose end `until` follows renewals. Returns whether to release the lock: `run` has
    /// died and no work is left.
    fn supervise(&mut self, until: &mut Instant) -> bool {
        let mut is_finished = false;
        loop {
            // Read the clock first, so that after a pause every queued renewal and exit is seen before
            // acting.
            let now = now();
            if !self.read_instructions(now, until) {
                return false;
            }
            if let Some(witness) = &mut self.witness {
                witness.poll();
            }
            self.relay_signals();
            self.reap();
            let act = self.watch.act(now);
            is_finished =
                is_finished || (self.watch.is_stopping() && self.target.confirm_finished(self.is_childless));
            if let Some(act) = act.filter(|_| !is_finished) {
                self.enforce(act);
            }
            if self.instructions.is_none()
                && (is_finished || (now >= *until && self.watch.is_kill_overdue(now)))
            {
                return is_finished;
            }
            self.flush();
            self.wait((!is_finished || !self.unsent.is_empty()).then(|| self.watch.sleep_interval(now)));
        }
    }

    /// Returns the job's result, if it is known (`JB-6`). The server ignores it if `run` has recorded one (`JB-15`).
    fn job_result(&self) -> Option<Report> {
        let number = self.job?;
        match self.target.kill_mode {
            KillMode::All => Some(failure(number, KILLED)),
            KillMode::Group if self.awaits_leftovers && self.has_stopped_leftovers => {
                Some(failure(number, LEFTOVERS))
            }
            KillMode::Group => self.next_due.map(|due| success(number, due)),
        }
    }

    /// Applies the waiting orders. Returns `false` if the guard is to exit.
    fn read_instructions(&mut self, now: Instant, until: &mut Instant) -> bool {
        while let Some(instructions) = &self.instructions {
            match Instruction::read(instructions) {
                Ok(None) => break,
                Ok(Some(Instruction::Extend(valid_until))) => {
                    self.watch.extend(valid_until.saturating_since(*until));
                    *until = valid_until.max(*until);
                }
                Ok(Some(Instruction::Stop)) => self.watch.stop_now(now),
                Ok(Some(Instruction::WindDown(how))) => {
                    self.awaits_leftovers |= matches!(how, WindDown::Finish(_));
                    self.watch.wind_down(now, how);
                }
                Ok(Some(Instruction::Request(request))) => self.target.requests.record(request),
                Ok(Some(Instruction::Terminated)) => self.target.note_terminated(),
                Ok(Some(Instruction::Job(number))) => self.job = Some(number),
                Ok(Some(Instruction::Succeeded(due))) => self.next_due = Some(due),
                Ok(Some(Instruction::Interrupted)) => self.was_interrupted = true,
                Ok(Some(Instruction::Hangup)) if self.status.is_some() => self.was_interrupted = true,
                Ok(Some(Instruction::Hangup)) => self.hangup.record(now),
                Ok(Some(Instruction::Exit)) => return false,
                Err(_) => {
                    self.instructions = None;
                    // The background work of a success, or of a job that will be recorded, keeps its time.
                    if !self.awaits_leftovers && self.next_due.is_none() {
                        self.watch.stop_now(now);
                    }
                }
            }
        }
        true
    }

    /// Passes signals on to `run`, because those sent to the command's parent, as in `kill $PPID`, are meant
    /// for it.
    fn relay_signals(&mut self) {
        while let Some(signal) = self.signals.pop() {
            if signal != Signal::SIGCHLD as i32 && self.status.is_none() {
                self.report_if_possible(Event::Signalled(signal));
            }
        }
    }

    fn reap(&mut self) {
        if self.status.is_none() {
            match reaper::change(self.target.command(), WaitIdOptions::STOPPED | WaitIdOptions::CONTINUED) {
                Ok(Some(Change::Stopped(signal))) => self.report_if_possible(Event::Suspended(Some(signal))),
                Ok(Some(Change::Continued)) => self.report_if_possible(Event::Suspended(None)),
                _ => {}
            }
        }
        for _ in 0..REAP_BATCH {
            match reaper::peek() {
                Ok(Some((child, status))) => {
                    // Report first: if the guard dies in between, `run` inherits the zombie. Without a
                    // process table, however, `run` would take the zombie for a leftover process.
                    if !system::TRACKS_DESCENDANTS {
                        reaper::reap(child);
                    }
                    if child == self.target.command() && self.status.is_none() {
                        self.note_exit(status);
                    }
                    self.witness.take_if(|witness| witness.pid() == child);
                    reaper::reap(child);
                }
                Err(Errno::ECHILD) if !self.is_childless => {
                    self.is_childless = true;
                    self.report(Event::Childless);
                }
                Ok(None) | Err(_) => break,
            }
        }
        if let Some(status) = self.status {
            self.target.kill_mode = KillMode::after(status, self.was_interrupted || self.has_signalled);
        }
    }

    fn note_exit(&mut self, status: ExitStatus) {
        // The witness goes first, so that `run` does not take it for a leftover process.
        let requests = self.witness.take().map(Witness::finish).unwrap_or_default();
        if !requests.is_empty() || self.hangup.explains_exit(now()) {
            self.was_interrupted = true;
            self.report(Event::Interrupted);
        }
        for request in requests {
            self.target.requests.record(request);
            self.report(Event::Request(request));
        }
        self.target.requests.note_command_exit();
        self.status = Some(status);
        self.report(Event::Exited(status));
    }

    fn enforce(&mut self, act: StopSignal) {
        if self.status.is_none() && !mem::replace(&mut self.has_signalled, true) {
            // Report first, so that `run` knows why the command exited.
            self.report(Event::Terminating);
        }
        if self.status.is_some() && !mem::replace(&mut self.has_stopped_leftovers, true) {
            self.report(Event::StoppingLeftovers);
        }
        if act == StopSignal::Term {
            self.report(Event::Terminated);
        }
        self.target.apply(act);
    }

    fn report(&mut self, event: Event) {
        self.unsent.push_back(event);
        self.flush();
    }

    /// Reports an event that the command can cause any number of times, unless `run` has fallen behind.
    fn report_if_possible(&mut self, event: Event) {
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
