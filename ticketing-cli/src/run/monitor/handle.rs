//! `run`'s side of the monitor.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::File;
use std::future::pending;
use std::io::{self, PipeReader, Write as _};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command};
use std::time::Duration;

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::signal::{SigSet, Signal, kill};
use nix::unistd::Pid;
use rustix::process::WaitIdOptions;
use ticketing_program::SECRET_VARIABLES;
use ticketing_tokio::{Instant, now};
use tokio::net::unix::pipe::Receiver;

use super::message::Message;
use crate::clock::to_argument;
use crate::dispositions::set_mask;
use crate::run::lease::Deadlines;
use crate::run::lifecycle::{Input, Lifecycle};
use crate::run::pipe;
use crate::run::processes::{MONITOR_NAME, Name, pid};
use crate::run::reaper::{self, Change};
use crate::run::release::{ReleaseRequest, put};
use crate::system;

/// The first argument that makes the program a monitor.
pub(crate) const MONITOR: &str = "__monitor";
/// How long the monitor may take to get ready once it knows of the lock.
const START: Duration = Duration::from_secs(5);
/// The most that one wait counts towards [`START`], because a freeze of this process can stop the monitor too.
const START_STEP: Duration = Duration::from_secs(1);
/// How long `run` waits for a monitor that has been told to exit.
const END: Duration = Duration::from_secs(1);
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(1);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::run) enum MonitorState {
    Running,
    Stopped,
    Dead,
}

/// `run`'s handle on its monitor.
#[derive(Debug)]
pub(in crate::run) struct Monitor {
    /// Reaped last, to reserve the command's process group ID.
    child: Child,
    instructions: File,
    /// `None` after the monitor has exited.
    events: Option<Receiver>,
    /// Shared with the monitor. See [`system::kill_on_close`].
    kill_switch: [OwnedFd; 2],
    /// The leftover processes that a supervisor has signalled.
    pub(in crate::run) signalled: BTreeSet<Name>,
    /// The signal that has stopped the command.
    pub(in crate::run) suspended: Option<Signal>,
    /// The command and all its descendants have exited.
    pub(in crate::run) is_childless: bool,
}

impl Monitor {
    /// Starts a monitor that knows of no lock yet. The command's process will read from `launch`.
    pub(in crate::run) fn start(launch: PipeReader) -> io::Result<Self> {
        let (instruction_reader, instructions) = io::pipe()?;
        let (events, event_writer) = io::pipe()?;
        let instructions = File::from(OwnedFd::from(instructions));
        let events = Some(Receiver::from_owned_fd(events.into())?);
        // The command inherits its environment, directory and standard streams through the monitor.
        let mut monitor = Command::new(system::program());
        monitor.arg0(OsStr::from_bytes(MONITOR_NAME.to_bytes())).arg(MONITOR).process_group(0);
        for variable in SECRET_VARIABLES {
            monitor.env_remove(variable);
        }
        pipe::pass(&mut monitor, instruction_reader);
        pipe::pass(&mut monitor, event_writer);
        pipe::pass(&mut monitor, launch);
        let kill_switch = io::pipe().map(|(reader, writer)| [OwnedFd::from(reader), writer.into()])?;
        for end in &kill_switch {
            pipe::pass(&mut monitor, end.try_clone()?);
        }
        set_mask(&mut monitor, SigSet::thread_get_mask()?);
        let child = system::spawn_self(&mut monitor)?;
        // This is only a last resort, so a sandbox that denies it is no reason to fail.
        _ = system::kill_on_close(&kill_switch, pid(&child));
        let signalled = BTreeSet::new();
        Ok(Self { child, instructions, events, kill_switch, signalled, suspended: None, is_childless: false })
    }

    /// Tells the monitor of the lock, which it will release if `run` dies.
    pub(in crate::run) fn send_lock(&mut self, deadlines: Deadlines, lock: &ReleaseRequest) {
        let Deadlines { term_at, kill_at, grace } = deadlines;
        let mut bytes = Vec::new();
        for at in [term_at, kill_at, Instant::from_origin(grace)] {
            put(&mut bytes, to_argument(at).as_bytes());
        }
        bytes.extend(lock.encode());
        // `wait_until_ready` detects a dead monitor.
        drop(self.instructions.write_all(&bytes));
    }

    /// Waits for the monitor to create the command's process, and returns its pid.
    pub(in crate::run) fn wait_until_ready(&self) -> io::Result<Pid> {
        pipe::set_nonblocking(&self.instructions)?;
        let events = self.events.as_ref().ok_or(io::ErrorKind::BrokenPipe)?;
        let mut left = START;
        loop {
            match Message::read(events) {
                Ok(Some(Message::Ready(command))) => return Ok(command),
                Ok(None) if left.is_zero() => {
                    return Err(io::Error::new(io::ErrorKind::TimedOut, "startup timed out"));
                }
                Ok(None) => {
                    let began = now();
                    let mut readable = [PollFd::new(events.as_fd(), PollFlags::POLLIN)];
                    _ = poll(&mut readable, pipe::poll_timeout(START_STEP));
                    left = left.saturating_sub(now().saturating_since(began).min(START_STEP));
                }
                Ok(Some(_)) | Err(_) => return Err(io::Error::other("it exited during startup")),
            }
        }
    }

    /// Applies the monitor's reports. Returns the signals that were sent to the monitor.
    pub(in crate::run) fn read_events(&mut self, lifecycle: &mut Lifecycle) -> Vec<i32> {
        let mut signals = Vec::new();
        while let Some(events) = &self.events {
            match Message::read(events) {
                Ok(Some(Message::Input(at, input))) => lifecycle.handle_input(at, input),
                Ok(Some(Message::Stopping(name))) => _ = self.signalled.insert(name),
                Ok(Some(Message::Suspended(signal))) => self.suspended = signal,
                Ok(Some(Message::Signalled(signal))) => signals.push(signal),
                Ok(Some(Message::Childless)) => self.is_childless = true,
                Ok(_) => break,
                Err(_) => self.events = None,
            }
        }
        signals
    }

    /// Waits until there may be new events. Call [`read_events`](Self::read_events) next. Cancel-safe.
    pub(in crate::run) async fn changed(&self) {
        let Some(events) = &self.events else { return pending().await };
        drop(events.readable().await);
        // `read_events` bypasses tokio, so clear the readiness here.
        drop(events.try_io(|| Err::<(), _>(io::ErrorKind::WouldBlock.into())));
    }

    /// Returns the monitor's pid, which is also the ID of the command's process group.
    pub(in crate::run) fn pid(&self) -> Pid {
        pid(&self.child)
    }

    pub(in crate::run) fn state(&self) -> MonitorState {
        let options = WaitIdOptions::EXITED | WaitIdOptions::STOPPED | WaitIdOptions::NOWAIT;
        match reaper::change(self.pid(), options) {
            Ok(None | Some(Change::Continued)) => MonitorState::Running,
            Ok(Some(Change::Stopped(_))) => MonitorState::Stopped,
            _ => MonitorState::Dead,
        }
    }

    /// Resumes a stopped monitor.
    pub(in crate::run) fn resume(&self) {
        _ = kill(self.pid(), Signal::SIGCONT);
    }

    /// Reports a renewal while `run` has no lifecycle. A monitor that misses one keeps its earlier deadline, which is safe.
    pub(in crate::run) fn note_renewal(&self, valid_until: Instant) {
        self.share(now(), Input::Renewed(valid_until));
    }

    /// Passes an input on to the monitor's lifecycle. If the monitor is gone, `run` sends the signals itself.
    pub(in crate::run) fn share(&self, at: Instant, input: Input) {
        drop(Message::Input(at, input).write(&self.instructions));
    }

    /// Reports that the command is a job that is due, whose result the monitor will record if `run` dies.
    pub(in crate::run) fn note_job(&self, number: u64) {
        drop(Message::Job(number).write(&self.instructions));
    }

    /// Reports that the job has succeeded, with the due time to record.
    pub(in crate::run) fn note_success(&self, due: u64) {
        drop(Message::Succeeded(due).write(&self.instructions));
    }

    /// Tells the monitor to exit, and reaps it.
    pub(in crate::run) fn end(mut self) {
        // Disarm the switch, which is only for supervisors that are killed.
        for end in &self.kill_switch {
            _ = fcntl(end, FcntlArg::F_SETFL(OFlag::empty()));
        }
        let until = now() + END;
        let is_told = Message::Exit.write(&self.instructions).is_ok();
        // A monitor that knows of no lock exits at end of file.
        drop(self.instructions);
        while matches!(self.child.try_wait(), Ok(None)) && is_told && now() < until {
            std::thread::sleep(EXIT_POLL_INTERVAL);
        }
    }
}
