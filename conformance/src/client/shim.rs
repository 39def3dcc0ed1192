//! Starts shims and exchanges lines with them.

use std::ffi::OsString;
use std::io::{self, BufRead as _, BufReader, PipeReader, PipeWriter, Read, Write};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use super::protocol::ShimResponse;
use super::timeline::{Event, Timeline};
use crate::detached;
use crate::transcript::Transcript;

/// The exit code of a shim that does not support a command or option.
pub(super) const NOT_IMPLEMENTED: i32 = 89;
/// How long the last lines on stderr may take after the shim has exited. A child of the shim may keep the pipe open.
const STDERR_GRACE: Duration = Duration::from_secs(1);
/// The names of a shim's output streams in a transcript.
const STDOUT: &str = "stdout";
const STDERR: &str = "stderr";

/// Starts a new shim for each case.
pub trait Launch: Send + Sync {
    /// Starts a shim.
    ///
    /// # Errors
    /// Returns an error if the shim cannot be started.
    fn launch(&self) -> io::Result<Shim>;
}

impl<F: Fn() -> io::Result<Shim> + Send + Sync> Launch for F {
    fn launch(&self) -> io::Result<Shim> {
        self()
    }
}

/// A running shim, which reads commands and writes responses as JSON lines.
pub struct Shim {
    commands: Box<dyn Write + Send>,
    answers: Box<dyn Read + Send>,
    stderr_pipe: Option<Box<dyn Read + Send>>,
    child: Option<Child>,
}

impl Shim {
    /// Runs `serve` as a shim on a new thread. It must read commands from the first pipe, write responses to
    /// the second, and return at EOF.
    ///
    /// # Errors
    /// Returns the OS error if the pipes or the thread cannot be created.
    pub fn on_thread(
        serve: impl FnOnce(BufReader<PipeReader>, PipeWriter) + Send + 'static,
    ) -> io::Result<Self> {
        let (commands, their_commands) = io::pipe()?;
        let (their_answers, answers) = io::pipe()?;
        thread::Builder::new()
            .name("shim".to_owned())
            .spawn(move || serve(BufReader::new(commands), answers))?;
        Ok(Self::new(their_commands, their_answers))
    }

    /// Wraps a shim that is already running. The suite writes to `commands` and reads from `answers`. The
    /// shim must exit at EOF.
    pub fn new(commands: impl Write + Send + 'static, answers: impl Read + Send + 'static) -> Self {
        Self { commands: Box::new(commands), answers: Box::new(answers), stderr_pipe: None, child: None }
    }
}

impl std::fmt::Debug for Shim {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Shim").field("child", &self.child).finish_non_exhaustive()
    }
}

/// A shim executable, started once per case.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Program {
    name: OsString,
    arguments: Vec<OsString>,
}

impl Program {
    /// Creates a launcher from an executable and its arguments.
    pub fn new(name: impl Into<OsString>, arguments: impl IntoIterator<Item = impl Into<OsString>>) -> Self {
        Self { name: name.into(), arguments: arguments.into_iter().map(Into::into).collect() }
    }
}

impl Launch for Program {
    fn launch(&self) -> io::Result<Shim> {
        let mut command = Command::new(&self.name);
        command.args(&self.arguments);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn()?;
        let missing = || io::Error::other("cannot open a pipe to the shim");
        Ok(Shim {
            commands: Box::new(child.stdin.take().ok_or_else(missing)?),
            answers: Box::new(child.stdout.take().ok_or_else(missing)?),
            stderr_pipe: child.stderr.take().map(|stderr| Box::new(stderr) as Box<dyn Read + Send>),
            child: Some(child),
        })
    }
}

/// Limits how many shims start concurrently. Starting is expensive, and would otherwise starve the running cases.
pub(super) struct StartPermit(());

/// The number of shims that are starting, in the whole process.
static STARTING: (Mutex<usize>, Condvar) = (Mutex::new(0), Condvar::new());

impl StartPermit {
    /// Waits until there are fewer starts than CPUs, but for at most `timeout`.
    pub(super) fn wait(timeout: Duration) -> Self {
        let limit = thread::available_parallelism().map_or(1, usize::from);
        let (count, changed) = &STARTING;
        let count = count.lock().unwrap_or_else(PoisonError::into_inner);
        let waited = changed.wait_timeout_while(count, timeout, |count| *count >= limit);
        *waited.unwrap_or_else(PoisonError::into_inner).0 += 1;
        Self(())
    }
}

impl Drop for StartPermit {
    fn drop(&mut self) {
        let (count, changed) = &STARTING;
        *count.lock().unwrap_or_else(PoisonError::into_inner) -= 1;
        changed.notify_one();
    }
}

/// A shim whose responses are added to the timeline. Dropping this value kills the shim's process.
pub(super) struct RunningShim {
    commands: Option<Box<dyn Write + Send>>,
    child: Arc<Mutex<Option<Child>>>,
}

impl RunningShim {
    pub(super) fn new(shim: Shim, timeline: &Arc<Timeline>, transcript: &Transcript) -> Self {
        let Shim { commands, answers, stderr_pipe, child } = shim;
        let stderr_ended = stderr_pipe.map(|pipe| {
            let transcript = transcript.clone();
            detached::spawn(move || lines(pipe).for_each(|line| transcript.event(STDERR, line)))
        });
        let child = Arc::new(Mutex::new(child));
        let timeline = Arc::clone(timeline);
        let transcript = transcript.clone();
        let to_reap = Arc::clone(&child);
        thread::spawn(move || {
            for line in lines(answers) {
                let at = Instant::now();
                match serde_json::from_str::<ShimResponse>(&line) {
                    Ok(answer) => {
                        transcript.event("shim", format!("response {line}"));
                        timeline.add(at, Event::Completed(ShimResponse { line, ..answer }));
                    }
                    Err(error) => {
                        transcript.event(STDOUT, format!("invalid response ({error}): {line}"));
                    }
                }
            }
            let code = reap(&to_reap);
            if let Some(ended) = stderr_ended {
                _ = ended.recv_timeout(STDERR_GRACE);
            }
            transcript
                .event("shim", code.map_or("exited".to_owned(), |code| format!("exited with code {code}")));
            timeline.add(Instant::now(), Event::Exited(code));
        });
        Self { commands: Some(commands), child }
    }

    pub(super) fn is_process(&self) -> bool {
        self.child.lock().unwrap_or_else(PoisonError::into_inner).is_some()
    }

    /// Writes one command line.
    pub(super) fn send(&mut self, line: &str) -> io::Result<()> {
        let commands = self.commands.as_mut().ok_or(io::ErrorKind::BrokenPipe)?;
        commands.write_all(format!("{line}\n").as_bytes())?;
        commands.flush()
    }
}

impl Drop for RunningShim {
    fn drop(&mut self) {
        self.commands = None;
        if let Some(child) = self.child.lock().unwrap_or_else(PoisonError::into_inner).as_mut() {
            // The process may already have exited.
            _ = child.kill();
        }
    }
}

/// Reads lines until the end of a pipe, even if they are not UTF-8.
fn lines(pipe: impl Read) -> impl Iterator<Item = String> {
    let lines = BufReader::new(pipe).split(b'\n').map_while(Result::ok);
    lines.map(|line| String::from_utf8_lossy(&line).trim_end().to_owned())
}

/// Returns the last lines that a shim has printed besides its responses. Each starts with a newline.
pub(super) fn stray_output(transcript: &Transcript) -> String {
    const MAX_LINES: usize = 40;
    let mut lines = transcript.lines();
    lines.retain(|line| [STDOUT, STDERR].contains(&line.who.as_str()));
    let shown = &lines[lines.len().saturating_sub(MAX_LINES)..];
    shown.iter().map(|line| format!("\n    {}: {}", line.who, line.meaning)).collect()
}

/// Waits for a child that has closed its stdout, and returns its exit code.
fn reap(child: &Mutex<Option<Child>>) -> Option<i32> {
    loop {
        let mut child = child.lock().unwrap_or_else(PoisonError::into_inner);
        match child.as_mut()?.try_wait() {
            Ok(Some(status)) => return status.code(),
            Ok(None) => {}
            Err(_) => return None,
        }
        drop(child);
        thread::sleep(Duration::from_millis(10));
    }
}
