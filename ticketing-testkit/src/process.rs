//! Re-executes the test binary as a child process that a test can pause, resume or run under resource limits.

use std::env;
use std::fs;
use std::io::{BufRead as _, BufReader, Lines};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::adapter::Adapter;
use crate::peer::PATIENCE;

/// The environment variable that carries the child's argument.
const ASKED: &str = "TICKETING_TEST_PROCESS";

/// Returns the argument given to [`command`] if this is the child process, and `None` in the parent test.
pub fn asked() -> Option<String> {
    env::var(ASKED).ok()
}

/// Returns a command that runs only `test`, as generated in `module` for `adapter` by
/// [`on_each_adapter`](crate::on_each_adapter). In the child, [`asked`] returns `what`.
pub fn command(module: &str, test: &str, adapter: Adapter, what: &str) -> Command {
    let (_, module) = module.split_once("::").expect("a path below the crate root");
    let mut command = Command::new(env::current_exe().expect("the path of the test binary"));
    command.args(["--exact", &format!("{module}::on_{}::{test}", adapter.name().replace('-', "_"))]);
    command
        .args(["--nocapture", "--include-ignored"])
        .env(ASKED, what)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped());
    command
}

/// A child process that is killed on drop.
#[derive(Debug)]
pub struct Process(pub Child);

impl Process {
    pub fn start(mut command: Command) -> Self {
        Self(command.spawn().expect("the process starts"))
    }

    /// Takes the child's stdout as lines.
    pub fn lines(&mut self) -> Lines<BufReader<ChildStdout>> {
        BufReader::new(self.0.stdout.take().expect("stdout is piped and not yet taken")).lines()
    }

    /// Sends SIGSTOP and waits until the process has stopped.
    pub fn stop(&self) {
        self.signal(Signal::SIGSTOP);
        let start = Instant::now();
        while self.state() != Some('T') {
            assert!(start.elapsed() < PATIENCE, "it does not stop");
            thread::sleep(Duration::from_millis(2));
        }
    }

    pub fn go_on(&self) {
        self.signal(Signal::SIGCONT);
    }

    fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(i32::try_from(self.0.id()).expect("a pid")), signal).expect("the process exists");
    }

    fn state(&self) -> Option<char> {
        let stat = fs::read_to_string(format!("/proc/{}/stat", self.0.id())).expect("the process exists");
        stat.rsplit(')').next()?.trim_start().chars().next()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
