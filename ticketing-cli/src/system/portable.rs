//! The implementation for systems other than Linux. A facility that POSIX cannot provide fails with `ENOSYS`.

mod poller;

use std::cell::Cell;
use std::env;
use std::ffi::CStr;
use std::io::{self, PipeReader, Read as _, Write as _};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::PathBuf;
use std::sync::Arc;
use std::{iter, ptr};

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::libc;
use nix::sys::signal::{self, SigSet};
use nix::unistd::Pid;
use rustix::process::{Signal, getpgid, kill_process, kill_process_group, test_kill_process};

pub(crate) use self::poller::Poller;

/// Whether descendants that leave their process group can be found.
pub(crate) const TRACKS_DESCENDANTS: bool = false;

/// Returns the path of the running binary.
pub(crate) fn program() -> PathBuf {
    env::current_exe().unwrap_or_else(|_| PathBuf::from("ticketing"))
}

pub(crate) const fn adopt_orphans() -> nix::Result<()> {
    Err(Errno::ENOSYS)
}

/// A core size limit is no substitute, because the command would inherit it.
pub(crate) const fn hide_memory() -> nix::Result<()> {
    Err(Errno::ENOSYS)
}

pub(crate) const fn set_name(_: &CStr) -> nix::Result<()> {
    Err(Errno::ENOSYS)
}

pub(crate) const fn resume_when_orphaned() -> nix::Result<()> {
    Err(Errno::ENOSYS)
}

pub(crate) const fn kill_on_close(_: &[OwnedFd; 2], _: Pid) -> nix::Result<()> {
    Err(Errno::ENOSYS)
}

/// Returns the ignored signals, with bit 0 for signal 1.
#[expect(unsafe_code, reason = "nix cannot read a disposition without replacing it")]
pub(crate) fn ignored_signals() -> Option<u64> {
    let is_ignored = |&number: &i32| {
        let mut action = MaybeUninit::<libc::sigaction>::zeroed();
        // SAFETY: without a new action, `sigaction` only writes to `action`, for which all zeros is valid.
        unsafe {
            libc::sigaction(number, ptr::null(), action.as_mut_ptr()) == 0
                && action.assume_init().sa_sigaction == libc::SIG_IGN
        }
    };
    Some((1..=64).filter(is_ignored).fold(0, |mask, number| mask | 1 << (number - 1)))
}

/// Returns the terminating signals beyond those that all systems have.
pub(crate) fn extra_signals() -> impl Iterator<Item = i32> {
    iter::empty()
}

/// The caller's blocked signals. The descriptor is readable while one is pending.
#[derive(Debug)]
pub(crate) struct SignalQueue(PipeReader);

impl SignalQueue {
    /// Starts a thread that moves signals into a pipe. Every thread must block all signals.
    pub(crate) fn new() -> io::Result<Self> {
        // BSD kernels discard a blocked SIGCHLD unless it has a handler.
        signal_hook::flag::register(libc::SIGCHLD, Arc::default())?;
        let (reader, mut writer) = io::pipe()?;
        fcntl(&reader, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
        let can_block = |name: &signal::Signal| !matches!(*name, signal::SIGKILL | signal::SIGSTOP);
        let signals: SigSet = signal::Signal::iterator().filter(can_block).collect();
        ticketing_program::spawn_thread("signals", move || {
            while signals.wait().is_ok_and(|name| writer.write_all(&[name as u8]).is_ok()) {}
        })?;
        Ok(Self(reader))
    }

    /// Returns the next pending signal.
    pub(crate) fn pop(&self) -> Option<i32> {
        let mut number = [0];
        (&self.0).read_exact(&mut number).ok().map(|()| number[0].into())
    }
}

impl AsFd for SignalQueue {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// A process, known by its pid.
///
/// The pid can be reused once the process is reaped, so the handle is disabled as soon as it finds it free.
#[derive(Debug)]
pub(crate) struct Handle(Cell<Option<rustix::process::Pid>>);

impl Handle {
    pub(crate) fn open(pid: Pid) -> io::Result<Self> {
        let pid = rustix::process::Pid::from_raw(pid.as_raw()).ok_or(io::ErrorKind::InvalidInput)?;
        Ok(Self(Cell::new(Some(pid))))
    }

    /// Signals the process. If it leads a process group, as `timeout` does, signals that group, because its
    /// members cannot be found in any other way.
    pub(crate) fn send(&self, signal: Signal) {
        match self.pid() {
            Some(pid) if getpgid(Some(pid)) == Ok(pid) => _ = kill_process_group(pid, signal),
            Some(pid) => _ = kill_process(pid, signal),
            None => {}
        }
    }

    /// Returns whether the process is known to have exited. A zombie does not count.
    pub(crate) fn has_exited(&self) -> bool {
        self.pid().is_none()
    }

    fn pid(&self) -> Option<rustix::process::Pid> {
        self.0.set(self.0.get().filter(|&pid| test_kill_process(pid) != Err(rustix::io::Errno::SRCH)));
        self.0.get()
    }
}
