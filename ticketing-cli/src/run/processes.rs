//! Reads the process table from `/proc`, on systems that have one.

use std::array;
use std::collections::{BTreeSet, HashMap};
use std::ffi::CStr;
use std::fs;
use std::path::Path;
use std::process::Child;

use nix::errno::Errno;
use nix::libc::SIGTSTP;
use nix::unistd::{Pid, getpgid, getpid};
use rustix::process::{Signal, kill_process};
use ticketing_program::Escaped;
use ticketing_tokio::now;

use crate::dispositions::was_ignored;
use crate::system::{Handle, TRACKS_DESCENDANTS};

/// The kernel's flag in `/proc/PID/stat` for a process that has begun to exit.
const PF_EXITING: u32 = 0x4;

/// The unit of times in `/proc` (`USER_HZ`), on every architecture that Rust supports.
const TICK_MILLIS: u64 = 10;
/// The size of the highest pid (`PID_MAX_LIMIT`).
const PID_BITS: u32 = 22;

/// The most process names in one message.
pub(super) const MAX_NAMES: usize = 10;

/// The name of a monitor process. It must not match `pkill -f ticketing`, which would kill both supervisors.
/// It is the same in every version, because an outer `run` recognizes a nested one by it.
pub(super) const MONITOR_NAME: &CStr = c"lock-guard";

/// A set of signals as `/proc` shows it, with bit 0 for signal 1.
pub(super) type SignalMask = u64;

/// Returns the set of one signal.
pub(super) const fn mask(signal: i32) -> SignalMask {
    1 << (signal - 1)
}

/// Returns the signals that are pending for `process`.
pub(super) fn pending_signals(process: Pid) -> Option<SignalMask> {
    ProcessTable::open()?;
    let status = fs::read_to_string(format!("/proc/{process}/status")).ok()?;
    u64::from_str_radix(status.lines().find_map(|line| line.strip_prefix("ShdPnd:"))?.trim(), 16).ok()
}

/// A point in the order in which processes start: the clock tick since boot, and within that the pid.
///
/// The tick alone is too coarse, because a signal handler can start a process within a millisecond.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Moment(pub(super) u64);

impl Moment {
    pub(super) fn now() -> Self {
        let load = fs::read_to_string("/proc/loadavg").unwrap_or_default();
        let last_pid = load.split_ascii_whitespace().nth(4).and_then(|pid| pid.parse().ok());
        let tick = now().since_origin().as_millis() as u64 / TICK_MILLIS;
        Self::new(tick, last_pid.unwrap_or(0))
    }

    fn new(tick: u64, pid: u32) -> Self {
        Self((tick << PID_BITS) | u64::from(pid))
    }
}

/// The kernel's name for a process, padded with zeros. The default stands for processes that the table does not show.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Name(pub(super) [u8; 16]);

impl Name {
    pub(super) fn new(bytes: &[u8]) -> Self {
        Self(array::from_fn(|index| bytes.get(index).copied().unwrap_or(0)))
    }

    /// Returns the first word, because some programs append their arguments.
    fn word(&self) -> Option<String> {
        let name = String::from_utf8_lossy(&self.0);
        name.trim_end_matches('\0').split_whitespace().next().map(|word| Escaped(word).to_string())
    }
}

/// A snapshot of one process.
#[derive(Clone, Copy, Debug)]
pub(super) struct Process {
    pub(super) pid: Pid,
    pub(super) parent: Pid,
    pub(super) group: Pid,
    session: Pid,
    /// False for a zombie.
    pub(super) is_alive: bool,
    /// The process has begun to exit, and adopts no more orphans.
    pub(super) is_exiting: bool,
    pub(super) name: Name,
    /// The ignored signals, except real-time ones.
    pub(super) ignored: SignalMask,
    /// Distinguishes processes that had the same pid.
    start_time: u64,
}

impl Process {
    pub(super) fn read(pid: Pid) -> Option<Self> {
        let stat = fs::read(format!("/proc/{pid}/stat")).ok()?;
        // The name precedes these fields in parentheses, and may contain any byte.
        let name_start = stat.iter().position(|&byte| byte == b'(')? + 1;
        let name_end = stat.iter().rposition(|&byte| byte == b')')?;
        let fields = str::from_utf8(&stat[name_end + 1..]).ok()?;
        let fields: Vec<&str> = fields.split_ascii_whitespace().collect();
        let &[state, parent, group, session, _, _, flags, .., threads, _, start_time] = fields.get(..20)?
        else {
            return None;
        };
        Some(Self {
            pid,
            parent: Pid::from_raw(parent.parse().ok()?),
            group: Pid::from_raw(group.parse().ok()?),
            session: Pid::from_raw(session.parse().ok()?),
            // A process whose main thread has exited looks like a zombie while its other threads run.
            is_alive: !matches!((state, threads), ("Z" | "X", "0" | "1")),
            is_exiting: flags.parse::<u32>().ok()? & PF_EXITING != 0,
            name: Name::new(stat.get(name_start..name_end)?),
            ignored: fields.get(30).and_then(|ignored| ignored.parse().ok()).unwrap_or(0),
            start_time: start_time.parse().ok()?,
        })
    }

    pub(super) fn started(&self) -> Moment {
        Moment::new(self.start_time, self.pid.as_raw().cast_unsigned())
    }

    pub(super) fn is_named(&self, name: &CStr) -> bool {
        self.name == Name::new(name.to_bytes())
    }

    /// Returns whether this is the daemon of git's `credential.helper=cache`, which stays in its caller's process group.
    pub(super) fn is_credential_cache(&self) -> bool {
        let arguments = || fs::read(format!("/proc/{}/cmdline", self.pid)).unwrap_or_default();
        // Before version 2.29, the daemon was a program of its own.
        let is_daemon = |word: &[u8]| word.ends_with(b"credential-cache--daemon");
        self.name.0.starts_with(b"git") && arguments().split(|&byte| byte == 0).take(2).any(is_daemon)
    }

    /// Returns whether the process leads a group for its work, as `timeout` does, and is neither a daemon nor an
    /// interactive shell. Such a shell ignores SIGTSTP, and most also return to their first group as they exit.
    pub(super) fn leads_work_group(&self) -> bool {
        let is_shell = self.ignored & mask(SIGTSTP) != 0 && !was_ignored(SIGTSTP);
        self.group == self.pid && self.session != self.pid && !is_shell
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
        if !TRACKS_DESCENDANTS || fs::read_link("/proc/self").ok()? != Path::new(&getpid().to_string()) {
            return None;
        }
        let lists_children = Path::new("/proc/thread-self/children").exists();
        Some(if lists_children { Self { scanned: None } } else { Self::scan() })
    }

    fn scan() -> Self {
        let mut children: HashMap<Pid, Vec<Pid>> = HashMap::new();
        for process in all_pids().filter_map(Process::read) {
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

    /// Returns the members of a process group, including zombies. `None` stands for a listed process that has vanished,
    /// which may have been a member, and may have started another.
    pub(super) fn members(&self, group: Pid) -> Vec<Option<Process>> {
        // `getpgid` is much faster than reading `/proc`, which leaves the host's other processes little time to vanish.
        let may_be_member = |&pid: &Pid| match getpgid(Some(pid)) {
            Ok(its_group) => its_group == group,
            Err(error) => error == Errno::ESRCH,
        };
        all_pids().filter(may_be_member).map(Process::read).collect()
    }
}

fn all_pids() -> impl Iterator<Item = Pid> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).map(Pid::from_raw)
}

/// Returns process names in parentheses after a space, if there are any.
pub(super) fn list(names: &BTreeSet<Name>) -> String {
    let mut names: Vec<_> = names.iter().filter_map(Name::word).collect();
    names.dedup();
    if names.is_empty() {
        return String::new();
    }
    let rest = if names.len() > MAX_NAMES { " and others" } else { "" };
    names.truncate(MAX_NAMES);
    format!(" ({}{rest})", names.join(", "))
}

/// Returns a child's pid.
pub(super) fn pid(child: &Child) -> Pid {
    Pid::from_raw(i32::try_from(child.id()).expect("a pid is a positive i32"))
}

#[cfg(all(test, not(portable)))]
mod tests {
    use std::io::{BufRead as _, BufReader};
    use std::os::unix::process::ExitStatusExt as _;
    use std::process::{Command, Stdio};

    use nix::sys::wait::{Id, WaitPidFlag, waitid};

    use super::*;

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
    fn a_process_is_exiting_only_after_it_was_killed() {
        let mut child = Command::new("sleep").arg("600").spawn().expect("sleep");
        let process = pid(&child);
        assert!(!Process::read(process).expect("it exists").is_exiting);
        child.kill().expect("it exists");
        waitid(Id::Pid(process), WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT).expect("it exits");
        assert!(Process::read(process).expect("a zombie").is_exiting);
        child.wait().expect("it has exited");
    }

    #[test]
    fn a_process_starts_between_the_moments_around_it() {
        let before = Moment::now();
        let mut child = Command::new("true").spawn().expect("true");
        let after = Moment::now();
        let started = Process::read(pid(&child)).expect("it exists").started();
        child.wait().expect("it exits");
        assert!(before < started && started <= after, "{before:?} {started:?} {after:?}");
    }

    #[test]
    fn a_process_that_reused_a_pid_is_not_signalled() {
        let mut child = Command::new("sleep").arg("600").spawn().expect("sleep");
        let current = Process::read(pid(&child)).expect("it exists");
        Process { start_time: current.start_time - 1, ..current }.send(Signal::KILL);
        current.send(Signal::TERM);
        assert_eq!(child.wait().expect("it exits").signal(), Some(nix::libc::SIGTERM));
    }
}
