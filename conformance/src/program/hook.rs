//! Runs the shell commands that stop, start, pause and resume a node.

use std::collections::HashMap;
use std::io::{self, Read as _, Seek as _};
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

/// The longest time that a command may take.
const LIMIT: Duration = Duration::from_secs(40);

/// Runs `command` with `node` in `$NODE`. A failure includes the last line that the command printed.
pub(crate) fn run(command: &str, node: &str) -> io::Result<()> {
    complete(shell(command, node), command, "")
}

/// Like [`run`], for a command that leaves a node running.
pub(crate) fn launch(command: &str, node: &str) -> io::Result<()> {
    let advice = " (--start must leave the server in the background, and cannot prompt on the terminal)";
    complete(detached_shell(command, node), command, advice)
}

/// `advice` follows the error of a command that does not exit.
fn complete(mut shell: Command, command: &str, advice: &str) -> io::Result<()> {
    // Unlike a pipe, a file needs no reader, so a server that the command leaves running can inherit it.
    let mut output = tempfile::Builder::new().append(true).tempfile()?.into_file();
    let mut child = shell.stdout(output.try_clone()?).stderr(output.try_clone()?).spawn()?;
    let deadline = Instant::now() + LIMIT;
    let cause = loop {
        match child.try_wait()? {
            Some(status) if status.success() => return Ok(()),
            Some(status) => break status.to_string(),
            None if Instant::now() < deadline => thread::sleep(Duration::from_millis(2)),
            None => {
                end(child)?;
                break format!("still running after {LIMIT:?}{advice}");
            }
        }
    };
    let mut printed = Vec::new();
    output.rewind()?;
    output.read_to_end(&mut printed)?;
    let printed = String::from_utf8_lossy(&printed);
    let last_line = printed.trim_end().lines().last().map_or_default(|line| format!(": {line}"));
    Err(io::Error::other(format!("`{command}`: {cause}{last_line}")))
}

fn shell(script: &str, node: &str) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", script]).env("NODE", node).stdin(Stdio::null());
    command
}

/// Returns a shell for work that must outlive the suite. Ctrl-C does not reach its process group, and it cannot
/// prompt on the terminal.
#[cfg(unix)]
fn detached_shell(script: &str, node: &str) -> Command {
    use std::os::unix::process::CommandExt as _;

    let mut command = shell(script, node);
    command.process_group(0);
    command
}

#[cfg(not(unix))]
use shell as detached_shell;

fn end(mut child: Child) -> io::Result<()> {
    child.kill()?;
    child.wait().map(drop)
}

/// Pauses nodes, and has them resumed even if this process is killed.
pub(crate) struct Pauser {
    pause: String,
    resume: String,
    /// For each paused node, a shell that resumes it when its input ends.
    guards: Mutex<HashMap<String, Child>>,
}

impl Pauser {
    pub(crate) fn new(pause: String, resume: String) -> Self {
        Self { pause, resume, guards: Mutex::default() }
    }

    pub(crate) fn pause(&self, node: &str) -> io::Result<()> {
        let script = format!("trap '' HUP INT QUIT TERM; read -r _\n{}", self.resume);
        let guard = detached_shell(&script, node)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;
        self.guards.lock().unwrap_or_else(PoisonError::into_inner).insert(node.to_owned(), guard);
        run(&self.pause, node)
    }

    pub(crate) fn resume(&self, node: &str) -> io::Result<()> {
        run(&self.resume, node)?;
        let guard = self.guards.lock().unwrap_or_else(PoisonError::into_inner).remove(node);
        guard.map_or(Ok(()), end)
    }
}
