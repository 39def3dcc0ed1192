//! A server process with limited memory.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{self, Child, Command, ExitStatus, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::peer::{Peer, fresh};

pub(crate) const MIO: &str = env!("CARGO_BIN_EXE_ticketing-mio");

pub(crate) enum Cap {
    Cgroup(PathBuf),
    DataSize(u64),
    AddressSpace(u64),
}

impl Cap {
    pub(crate) fn cgroup(bytes: u64) -> Self {
        let membership = fs::read_to_string("/proc/self/cgroup").expect("readable");
        let name = format!("ticketing-test-{}-{}", process::id(), fresh());
        let version_1 = membership.lines().find_map(|line| line.split_once(":memory:"));
        let (group, limit, swap) = match version_1 {
            Some((_, own)) => (format!("memory{own}/{name}"), "memory.limit_in_bytes", "memory.swappiness"),
            // In version 2, a group that has processes cannot limit its children.
            None => (name, "memory.max", "memory.swap.max"),
        };
        let group = Path::new("/sys/fs/cgroup").join(group);
        fs::create_dir(&group).expect("this test needs root and a writable cgroup file system");
        let cap = Self::Cgroup(group.clone());
        fs::write(group.join(limit), bytes.to_string()).expect("the memory controller is enabled");
        // The file is missing if the kernel has no swap.
        drop(fs::write(group.join(swap), "0"));
        cap
    }

    /// Returns the most memory that a cgroup has used, including sockets and cached files.
    pub(crate) fn peak_kib(&self) -> Option<u64> {
        let Self::Cgroup(group) = self else { return None };
        let files = ["memory.max_usage_in_bytes", "memory.peak"];
        let peak = files.iter().find_map(|name| fs::read_to_string(group.join(name)).ok())?;
        Some(peak.trim().parse::<u64>().expect("a number") >> 10)
    }

    /// Returns the shell command that applies the cap.
    fn command(&self) -> String {
        match self {
            Self::Cgroup(group) => format!("echo $$ >'{}/cgroup.procs'", group.display()),
            Self::DataSize(bytes) => format!("ulimit -d {}", bytes >> 10),
            Self::AddressSpace(bytes) => format!("ulimit -v {}", bytes >> 10),
        }
    }
}

impl Drop for Cap {
    fn drop(&mut self) {
        if let Self::Cgroup(group) = self {
            drop(fs::remove_dir(group));
        }
    }
}

/// It is killed on drop.
pub(crate) struct Server {
    child: Child,
    pub(crate) address: String,
}

impl Server {
    pub(crate) fn start(cap: &Cap, state_dir: &Path, arguments: &[&str]) -> Self {
        Self::start_command(cap, state_dir, &[&[MIO], arguments].concat())
    }

    pub(crate) fn start_command(cap: &Cap, state_dir: &Path, words: &[&str]) -> Self {
        // Otherwise the cgroup that happens to read the code first pays for it.
        fs::read(words[0]).expect("the program is built; test the whole workspace");
        let mut command = Command::new("sh");
        command.arg("-c").arg(format!("{} && exec \"$0\" \"$@\"", cap.command()));
        command.args(words).env_clear();
        command.args(["--listen", "127.0.0.1:0", "--log-level", "error", "--state-dir"]).arg(state_dir);
        let mut child = command.stdout(Stdio::piped()).spawn().expect("the program starts");
        let mut line = String::new();
        BufReader::new(child.stdout.as_mut().expect("piped")).read_line(&mut line).expect("readable");
        let (_, address) = line.trim_end().split_once("ready on ").expect("the ready line");
        Self { child, address: address.to_owned() }
    }

    pub(crate) fn connect(&self) -> Peer {
        Peer::connect(&self.address).expect("admitted")
    }

    /// Returns the most resident memory so far.
    pub(crate) fn peak_kib(&self) -> u64 {
        let status = fs::read_to_string(format!("/proc/{}/status", self.child.id())).expect("readable");
        let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).expect("the server is alive");
        peak.trim_end_matches("kB").trim().parse().expect("a number")
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(self.child.id().cast_signed()), signal).expect("signal sent");
    }

    pub(crate) fn stop(mut self, signal: Signal) -> ExitStatus {
        self.signal(signal);
        self.child.wait().expect("the server exits")
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // The process may have exited already.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}
