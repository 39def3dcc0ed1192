//! This test program once more, as a process that can be stopped and go on, or be short of something.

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

/// What a process that was started so finds in its environment.
const ASKED: &str = "TICKETING_TEST_PROCESS";

/// Returns the argument given to [`command`] if this is the child process, and `None` in the parent test.
pub fn asked() -> Option<String> {
    env::var(ASKED).ok()
}

/// The command that runs one test alone, whose [`asked`] gives `what`. It is the one that
/// [`on_each_adapter`](crate::on_each_adapter) has made in `module` for the adapter.
pub fn command(module: &str, test: &str, adapter: Adapter, what: &str) -> Command {
    let (_, module) = module.split_once("::").expect("a module below the program's");
    let mut command = Command::new(env::current_exe().expect("the system knows it"));
    command.args(["--exact", &format!("{module}::on_{}::{test}", adapter.name().replace('-', "_"))]);
    command
        .args(["--nocapture", "--include-ignored"])
        .env(ASKED, what)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped());
    command
}

/// A process that ends with the test.
#[derive(Debug)]
pub struct Process(pub Child);

impl Process {
    pub fn start(mut command: Command) -> Self {
        Self(command.spawn().expect("it can be started"))
    }

    /// What it writes.
    pub fn lines(&mut self) -> Lines<BufReader<ChildStdout>> {
        BufReader::new(self.0.stdout.take().expect("nobody has it yet")).lines()
    }

    /// Returns when no thread of it runs any more.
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
        kill(Pid::from_raw(i32::try_from(self.0.id()).expect("a pid")), signal).expect("it is there");
    }

    fn state(&self) -> Option<char> {
        let stat = fs::read_to_string(format!("/proc/{}/stat", self.0.id())).expect("it is there");
        stat.rsplit(')').next()?.trim_start().chars().next()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // One that is gone already is as good.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
