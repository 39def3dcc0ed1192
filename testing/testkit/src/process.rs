//! Child processes that a test can pause and resume, including copies of the test binary.

use std::io::{BufRead as _, BufReader, Lines};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::{env, thread};

use crate::adapter::Adapter;

/// The environment variable that carries the child's argument.
const ARGUMENT_VARIABLE: &str = "TICKETING_TEST_PROCESS";

/// Returns the argument given to [`command`] if this is the child process, and `None` in the parent test.
pub fn child_argument() -> Option<String> {
    env::var(ARGUMENT_VARIABLE).ok()
}

/// Returns a command that runs only `test`, as generated in `module` for `adapter` by
/// [`on_each_adapter`](crate::on_each_adapter). In the child, [`child_argument`] returns `argument`.
pub fn command(module: &str, test: &str, adapter: Adapter, argument: &str) -> Command {
    let (_, module) = module.split_once("::").expect("a path below the crate root");
    command_for(&format!("{module}::on_{}::{test}", adapter.name().replace('-', "_")), argument)
}

fn command_for(test: &str, argument: &str) -> Command {
    let mut command = Command::new(env::current_exe().expect("the path of the test binary"));
    command
        .args(["--exact", test, "--nocapture", "--include-ignored"])
        .env(ARGUMENT_VARIABLE, argument)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped());
    command
}

/// Raises this process's limit on open files to the hard limit. The usual 1,024 is too low for concurrent
/// conformance runs.
pub fn raise_open_file_limit() {
    #[cfg(unix)]
    {
        use nix::sys::resource::{Resource, getrlimit, setrlimit};

        let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE).expect("the limit can be read");
        setrlimit(Resource::RLIMIT_NOFILE, hard, hard).expect("the soft limit can be raised");
    }
}

/// Runs the calling test in a child process, so that it has global state to itself. Returns `true` once the
/// child has passed. Returns `false` in the child, which must continue with the test.
#[must_use]
pub fn passed_in_child() -> bool {
    if child_argument().is_some() {
        return false;
    }
    let thread = thread::current();
    let test = thread.name().expect("the harness names each thread after its test");
    let output = command_for(test, "").output().expect("the test binary starts");
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    print!("{stdout}{stderr}");
    // A wrong name would select no test and succeed.
    assert!(output.status.success() && stdout.contains("ok. 1 passed"), "{test} failed in its child process");
    true
}

/// A child process that is killed on drop.
#[derive(Debug)]
pub struct Process(pub Child);

impl Process {
    pub fn start(mut command: Command) -> Self {
        Self(command.spawn().unwrap_or_else(|error| panic!("failed to start {command:?}: {error}")))
    }

    /// Starts a process with piped stdin and stdout, and discards its stderr. The open stdin keeps programs
    /// such as `openssl` from exiting at EOF.
    pub fn start_piped(mut command: Command) -> Self {
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        Self::start(command)
    }

    #[cfg(unix)]
    pub fn signal(&self, signal: nix::sys::signal::Signal) {
        let pid = nix::unistd::Pid::from_raw(self.0.id().cast_signed());
        nix::sys::signal::kill(pid, signal).expect("the process exists");
    }

    /// Takes the child's stdout as lines.
    pub fn lines(&mut self) -> Lines<BufReader<ChildStdout>> {
        BufReader::new(self.0.stdout.take().expect("stdout is piped and not yet taken")).lines()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[cfg(unix)]
mod pause {
    use std::time::{Duration, Instant};
    use std::{fs, thread};

    use nix::sys::signal::Signal;

    use crate::peer::TEST_TIMEOUT;

    impl super::Process {
        /// Sends SIGSTOP and waits until the process has stopped.
        pub fn stop(&self) {
            self.signal(Signal::SIGSTOP);
            let start = Instant::now();
            while self.state() != Some('T') {
                assert!(start.elapsed() < TEST_TIMEOUT, "the process did not stop");
                thread::sleep(Duration::from_millis(2));
            }
        }

        pub fn resume(&self) {
            self.signal(Signal::SIGCONT);
        }

        fn state(&self) -> Option<char> {
            let stat = fs::read_to_string(format!("/proc/{}/stat", self.0.id())).expect("the process exists");
            stat.rsplit(')').next()?.trim_start().chars().next()
        }
    }
}
