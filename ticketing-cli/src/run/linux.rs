//! The process facilities that only Linux has: subreapers, `/proc`, pidfds, signalfd and `F_SETSIG`.

use std::collections::HashMap;
use std::env;
use std::ffi::CStr;
use std::fs;
use std::io;
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

use nix::libc;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::prctl;
use nix::sys::signal::SigSet;
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::unistd::{Pid, getpid};
use rustix::io::Errno;
use rustix::process::{PidfdFlags, Signal, kill_process, pidfd_open, pidfd_send_signal};

/// Returns the path of the running binary, even if the file has since been replaced.
pub(super) fn program() -> PathBuf {
    let own = PathBuf::from("/proc/self/exe");
    if own.exists() { own } else { env::current_exe().unwrap_or(own) }
}

/// Makes the caller the parent of its orphaned descendants.
pub(super) fn adopt_orphans() -> nix::Result<()> {
    prctl::set_child_subreaper(true)
}

/// Hides the caller's memory from core dumps and debuggers.
pub(super) fn hide_memory() -> nix::Result<()> {
    prctl::set_dumpable(false)
}

/// Sets the name that `ps` shows and `pkill` matches.
pub(super) fn set_name(name: &CStr) -> nix::Result<()> {
    prctl::set_name(name)
}

/// Makes the kernel resume the caller if it is stopped when its parent dies.
pub(super) fn resume_when_orphaned() -> nix::Result<()> {
    prctl::set_pdeathsig(nix::sys::signal::SIGCONT)
}

/// Makes the kernel kill `group` once every process that holds both ends of an unused pipe has exited.
///
/// Whichever end closes first raises the I/O signal of the other. A parent-death signal would reach only the
/// command, and would also kill it when one supervisor is left.
#[expect(unsafe_code, reason = "neither nix nor rustix has these `fcntl` commands")]
pub(super) fn kill_on_close(ends: &[OwnedFd; 2], group: Pid) -> nix::Result<()> {
    /// From `asm-generic/fcntl.h`. The libc crate lacks it.
    const F_SETSIG: i32 = 10;
    let settings =
        [(libc::F_SETOWN, -group.as_raw()), (F_SETSIG, libc::SIGKILL), (libc::F_SETFL, libc::O_ASYNC)];
    for end in ends {
        for (command, value) in settings {
            // SAFETY: these commands take an integer and access no memory.
            nix::Error::result(unsafe { libc::fcntl(end.as_raw_fd(), command, value) })?;
        }
    }
    Ok(())
}

/// Returns the ignored signals, with bit 0 for signal 1.
pub(super) fn ignored_signals() -> Option<u64> {
    signal_mask("/proc/self/status", "SigIgn:")
}

/// Returns the signals that are pending for `process`, with bit 0 for signal 1.
pub(super) fn pending_signals(process: Pid) -> Option<u64> {
    ProcessTable::open().and_then(|_| signal_mask(&format!("/proc/{process}/status"), "ShdPnd:"))
}

fn signal_mask(path: &str, field: &str) -> Option<u64> {
    let status = fs::read_to_string(path).ok()?;
    let mask = status.lines().find_map(|line| line.strip_prefix(field))?;
    u64::from_str_radix(mask.trim(), 16).ok()
}

/// Returns the signals that other systems lack. Each one terminates a process by default.
pub(super) fn extra_signals() -> impl Iterator<Item = i32> {
    [libc::SIGPWR, libc::SIGSTKFLT].into_iter().chain(libc::SIGRTMIN()..=libc::SIGRTMAX())
}

/// The caller's blocked signals. The descriptor is readable while one is pending.
#[derive(Debug)]
pub(super) struct SignalQueue(SignalFd);

impl SignalQueue {
    pub(super) fn new() -> nix::Result<Self> {
        SignalFd::with_flags(&SigSet::all(), SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC).map(Self)
    }

    /// Returns the next pending signal.
    pub(super) fn pop(&self) -> Option<i32> {
        Some(self.0.read_signal().ok()??.ssi_signo.cast_signed())
    }
}

impl AsFd for SignalQueue {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// A reference to a process that stays valid when its pid is reused.
#[derive(Debug)]
pub(super) struct Handle(OwnedFd);

impl Handle {
    /// Fails if the process has been reaped, or if the kernel or a sandbox denies pidfds.
    pub(super) fn open(pid: Pid) -> io::Result<Self> {
        let pid = rustix::process::Pid::from_raw(pid.as_raw()).ok_or(Errno::INVAL)?;
        Ok(Self(pidfd_open(pid, PidfdFlags::empty())?))
    }

    pub(super) fn send(&self, signal: Signal) {
        _ = pidfd_send_signal(&self.0, signal);
    }

    pub(super) fn has_exited(&self) -> bool {
        poll(&mut [PollFd::new(self.0.as_fd(), PollFlags::POLLIN)], PollTimeout::ZERO) == Ok(1)
    }
}

/// A snapshot of one process.
#[derive(Clone, Copy, Debug)]
pub(super) struct Process {
    pub(super) pid: Pid,
    pub(super) parent: Pid,
    pub(super) group: Pid,
    /// False for a zombie.
    pub(super) is_alive: bool,
    /// Distinguishes processes that had the same pid.
    start_time: u64,
}

impl Process {
    pub(super) fn read(pid: Pid) -> Option<Self> {
        let stat = fs::read(format!("/proc/{pid}/stat")).ok()?;
        // The name precedes these fields in parentheses, and may contain any byte.
        let fields = str::from_utf8(stat.rsplit(|&byte| byte == b')').next()?).ok()?;
        let fields: Vec<&str> = fields.split_ascii_whitespace().collect();
        let &[state, parent, group, .., threads, _, start_time] = fields.get(..20)? else { return None };
        Some(Self {
            pid,
            parent: Pid::from_raw(parent.parse().ok()?),
            group: Pid::from_raw(group.parse().ok()?),
            // A process whose main thread has exited looks like a zombie while its other threads run.
            is_alive: !matches!((state, threads), ("Z" | "X", "0" | "1")),
            start_time: start_time.parse().ok()?,
        })
    }

    /// Returns whether the pid still belongs to this process.
    pub(super) fn exists(&self) -> bool {
        Self::read(self.pid).is_some_and(|current| current.start_time == self.start_time)
    }

    /// Signals this process, and not another that has reused its pid.
    pub(super) fn send(&self, signal: Signal) {
        // Opening the handle first leaves no gap after the check.
        match (Handle::open(self.pid), self.exists()) {
            (Ok(handle), true) => handle.send(signal),
            (Err(_), true) => {
                _ = rustix::process::Pid::from_raw(self.pid.as_raw()).map(|pid| kill_process(pid, signal));
            }
            (_, false) => {}
        }
    }
}

/// A view of the processes in the caller's PID namespace.
#[derive(Debug)]
pub(super) struct ProcessTable {
    /// The children of each process, on kernels that do not list them (no `CONFIG_PROC_CHILDREN`).
    scanned: Option<HashMap<Pid, Vec<Pid>>>,
}

impl ProcessTable {
    /// Returns `None` if `/proc` is missing or shows another namespace, whose pids mean other processes.
    pub(super) fn open() -> Option<Self> {
        if fs::read_link("/proc/self").ok()? != Path::new(&getpid().to_string()) {
            return None;
        }
        let lists_children = Path::new("/proc/thread-self/children").exists();
        Some(if lists_children { Self { scanned: None } } else { Self::scan() })
    }

    fn scan() -> Self {
        let mut children: HashMap<Pid, Vec<Pid>> = HashMap::new();
        for process in all_processes() {
            children.entry(process.parent).or_default().push(process.pid);
        }
        Self { scanned: Some(children) }
    }

    /// Returns the children of `parent`, including zombies. Some may be missed if `parent` reaps meanwhile.
    pub(super) fn children(&self, parent: Pid) -> Vec<Pid> {
        if let Some(children) = &self.scanned {
            return children.get(&parent).cloned().unwrap_or_default();
        }
        let mut children = Vec::new();
        for thread in fs::read_dir(format!("/proc/{parent}/task")).into_iter().flatten().flatten() {
            let list = fs::read_to_string(thread.path().join("children")).unwrap_or_default();
            children.extend(list.split_ascii_whitespace().flat_map(str::parse).map(Pid::from_raw));
        }
        children
    }

    /// Returns the members of a process group, including zombies.
    pub(super) fn members(&self, group: Pid) -> Vec<Process> {
        all_processes().filter(|process| process.group == group).collect()
    }
}

fn all_processes() -> impl Iterator<Item = Process> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| Process::read(Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)))
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader};
    use std::os::unix::process::ExitStatusExt as _;
    use std::process::{Command, Stdio};

    use super::*;
    use crate::run::guard::pid;

    #[test]
    fn children_are_found_with_and_without_kernel_lists_whatever_their_name() {
        let script = r"(printf 'a) Z 1 \377' > /proc/self/comm; echo; read line) ; true";
        let mut shell = Command::new("sh");
        shell.args(["-c", script]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut shell = shell.spawn().expect("a shell");
        BufReader::new(shell.stdout.take().expect("a pipe")).read_line(&mut String::new()).expect("a line");
        let children = ProcessTable::open().expect("/proc").children(pid(&shell));
        assert_eq!((children.len(), &children), (1, &ProcessTable::scan().children(pid(&shell))));
        let child = Process::read(children[0]).expect("the subshell");
        assert_eq!((child.parent, child.is_alive), (pid(&shell), true));
        shell.wait().expect("it exits");
    }

    #[test]
    fn a_process_that_reused_a_pid_is_not_signalled() {
        let mut child = Command::new("sleep").arg("600").spawn().expect("sleep");
        let current = Process::read(pid(&child)).expect("it exists");
        Process { start_time: current.start_time - 1, ..current }.send(Signal::KILL);
        current.send(Signal::TERM);
        assert_eq!(child.wait().expect("it exits").signal(), Some(libc::SIGTERM));
    }
}
