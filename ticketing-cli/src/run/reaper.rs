//! Reaps child processes, including the orphans that a subreaper or PID 1 inherits.

use std::cell::Cell;
use std::future::pending;
use std::mem;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;

use nix::errno::Errno;
use nix::libc;
use nix::sys::signal::Signal;
use nix::unistd::{Pid, getpgid, getpgrp, getpid};
use rustix::process::{WaitId, WaitIdOptions, WaitOptions, waitid, waitpid};
use tokio::signal::unix::{SignalKind, signal};

use super::processes::{Process, ProcessTable};

/// A change in a child's state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Change {
    Stopped(Signal),
    Continued,
    Exited,
}

/// Returns a change of one of the kinds in `options`, without waiting for one.
pub(super) fn change(child: Pid, options: WaitIdOptions) -> nix::Result<Option<Change>> {
    let child = rustix::process::Pid::from_raw(child.as_raw()).ok_or(Errno::ECHILD)?;
    let status = waitid(WaitId::Pid(child), options | WaitIdOptions::NOHANG);
    let status = status.map_err(|error| Errno::from_raw(error.raw_os_error()))?;
    Ok(status.map(|status| match status.stopping_signal() {
        Some(number) => Change::Stopped(Signal::try_from(number).unwrap_or(Signal::SIGSTOP)),
        None if status.continued() => Change::Continued,
        None => Change::Exited,
    }))
}

/// Returns a child that has exited, without reaping it. Fails with `ECHILD` if the caller has no children.
#[expect(unsafe_code, reason = "nix cannot represent real-time signals, and rustix does not return the pid")]
pub(super) fn peek() -> nix::Result<Option<(Pid, ExitStatus)>> {
    // SAFETY: all zeros is a valid `siginfo_t`. `waitid` leaves it so, or fills in the fields of SIGCHLD.
    let (pid, code, value) = unsafe {
        let mut info: libc::siginfo_t = mem::zeroed();
        let flags = libc::WEXITED | libc::WNOHANG | libc::WNOWAIT;
        Errno::result(libc::waitid(libc::P_ALL, 0, &raw mut info, flags))?;
        (info.si_pid(), info.si_code, info.si_status())
    };
    let status = match code {
        libc::CLD_EXITED => value << 8,
        libc::CLD_DUMPED => value | 0x80,
        libc::CLD_KILLED => value,
        // No child has exited. Some systems also report a stopped child.
        _ => return Ok(None),
    };
    Ok((pid != 0).then(|| (Pid::from_raw(pid), ExitStatus::from_raw(status))))
}

/// Returns [`Process::leads_work_group`] for a child, which must not have been reaped.
pub(super) fn leads_work_group(child: Pid) -> bool {
    ProcessTable::open().is_some() && Process::read(child).is_some_and(|child| child.leads_work_group())
}

/// Reaps a child if it has exited.
pub(super) fn reap(child: Pid) -> Option<ExitStatus> {
    let child = rustix::process::Pid::from_raw(child.as_raw())?;
    let (_, status) = waitpid(Some(child), WaitOptions::NOHANG).ok()??;
    Some(ExitStatus::from_raw(status.as_raw()))
}

/// Reaps the children of `run`, except the monitor, whose pid reserves the command's process group ID.
#[derive(Debug)]
pub(super) struct Reaper {
    monitor: Pid,
    command: Cell<Option<Pid>>,
    /// The command's status, and whether it [led a group](leads_work_group).
    exit: Cell<Option<(ExitStatus, bool)>>,
}

impl Reaper {
    pub(super) const fn new(monitor: Pid) -> Self {
        Self { monitor, command: Cell::new(None), exit: Cell::new(None) }
    }

    /// Reaps children as they exit.
    pub(super) async fn run(&self) -> ! {
        if let Ok(mut exits) = signal(SignalKind::child()) {
            self.reap_all();
            while exits.recv().await.is_some() {
                self.reap_all();
            }
        }
        pending().await
    }

    /// Keeps the exit status of `command`, which becomes a child of `run` if the monitor dies.
    pub(super) fn watch(&self, command: Pid) {
        self.command.set(Some(command));
    }

    /// Reaps the children that have exited. Returns the command's exit if it has ever been among them.
    pub(super) fn reap_all(&self) -> Option<(ExitStatus, bool)> {
        while let Ok(Some((child, _))) = peek() {
            if child == self.monitor {
                // `peek` would return the dead monitor forever.
                self.other_children().into_iter().for_each(|child| self.reap(child));
                if let Some(command) = self.command.get() {
                    self.reap(command);
                }
                break;
            }
            self.reap(child);
        }
        self.exit.get()
    }

    fn reap(&self, child: Pid) {
        let is_command = self.command.get() == Some(child);
        let has_own_group = is_command && leads_work_group(child);
        if let Some(status) = reap(child)
            && is_command
        {
            self.command.set(None);
            self.exit.set(Some((status, has_own_group)));
        }
    }

    /// Returns the pids and process groups of `run` and of its children other than the monitor.
    ///
    /// Until the monitor begins to exit, the command started none of them. They come from a script that ended
    /// with `exec ticketing run`, or are orphans in a container.
    pub(super) fn unrelated(&self) -> Vec<Pid> {
        let children = self.other_children().into_iter();
        children.flat_map(|child| [Ok(child), getpgid(Some(child))]).flatten().chain([getpgrp()]).collect()
    }

    fn other_children(&self) -> Vec<Pid> {
        let mut children = ProcessTable::open().map_or_default(|table| table.children(getpid()));
        children.retain(|&child| child != self.monitor);
        children
    }
}
