//! How the command starts: in the guard's process group, through `ticketing` once more, which looks at the clock and
//! at its parent a last time and then becomes the command.
//!
//! So there is no moment at which the command could run outside of the group or before the terminal is its own, and
//! none between that last look and its first instruction but the exec itself.

use std::env;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use nix::sys::signal::Signal;
use nix::unistd::{Pid, getpid, getppid};

use super::dispositions::{become_command, keep_mask, was_ignored};
use super::lease::Ends;
use super::program;
use super::terminal::Terminal;
use crate::clock::{from_argument, to_argument};
use crate::exit::{INTERNAL, LEASE_OVER, NOT_EXECUTABLE, NOT_FOUND, say};
use ticketing_program::Escaped;
use ticketing_program::SECRET_VARIABLES;

/// The first argument that makes the program start a command.
pub(crate) const START: &str = "__start";

/// As much of a script's first line as the system looks at.
const LONGEST_FIRST_LINE: u64 = 256;

/// What the command learns about its lock.
#[derive(Debug)]
pub(crate) struct LockInfo<'a> {
    pub(crate) key: &'a str,
    pub(crate) keys: &'a [String],
    pub(crate) fence: u64,
    pub(crate) valid_until: u64,
}

/// Starts a command in `group`; with `foreground`, the terminal is given to the group before the command runs.
pub(crate) fn start(
    command: &[OsString],
    info: &LockInfo<'_>,
    group: Pid,
    ends: Ends,
    foreground: bool,
) -> io::Result<Child> {
    let switches = [foreground, was_ignored(Signal::SIGPIPE)].map(|switch| u8::from(switch).to_string());
    let mut starting = Command::new(program());
    for variable in SECRET_VARIABLES {
        starting.env_remove(variable);
    }
    keep_mask(&mut starting)?;
    starting
        .arg0("ticketing")
        .arg(START)
        .args([to_argument(ends.term_at), getpid().to_string()])
        .args(switches)
        .args(command)
        .env("TICKETING_KEY", info.key)
        .env("TICKETING_KEYS", info.keys.join(" "))
        .env("TICKETING_FENCE", info.fence.to_string())
        .env("TICKETING_VALID_UNTIL", info.valid_until.to_string())
        .process_group(group.as_raw())
        .spawn()
}

/// What the program does to become a command. Returns, with an exit code, only when it can't.
pub(crate) fn main(mut arguments: impl Iterator<Item = OsString>) -> u8 {
    let mut number = || arguments.next()?.into_string().ok();
    let parsed = (|| {
        let term_at = from_argument(&number()?)?;
        let parent = Pid::from_raw(number()?.parse().ok()?);
        Some((term_at, parent, number()? == "1", number()? == "1"))
    })();
    let command: Vec<OsString> = arguments.collect();
    let (Some((term_at, parent, foreground, is_pipe_ignored)), Some(name)) =
        (parsed, command.first().cloned())
    else {
        return INTERNAL;
    };
    if foreground && let Some(terminal) = Terminal::open() {
        terminal.take();
    }
    // Without its parent nobody keeps the lock or takes the exit code.
    if getppid() != parent {
        return LEASE_OVER;
    }
    if ticketing_tokio::now() >= term_at {
        say(format_args!("the lease expired before the command started"));
        return LEASE_OVER;
    }
    match become_command(command, is_pipe_ignored) {
        Ok(never) => match never {},
        Err(error) => report(&name, &error),
    }
}

fn report(command: &OsStr, error: &io::Error) -> u8 {
    let shown = command.to_string_lossy();
    let shown = Escaped(&shown);
    if error.kind() != io::ErrorKind::NotFound {
        say(format_args!("{shown}: cannot execute: {error}"));
        return NOT_EXECUTABLE;
    }
    match find(command) {
        // It is there, so what is not there is what it names to be run by.
        Some(file) => {
            let interpreter = interpreter(&file).unwrap_or_default();
            let named = if interpreter.is_empty() { "" } else { " " };
            say(format_args!("{shown}: interpreter{named}{} not found", Escaped(&interpreter)));
            NOT_EXECUTABLE
        }
        None => {
            say(format_args!("{shown}: not found"));
            NOT_FOUND
        }
    }
}

/// The file that a command's name stands for.
pub(super) fn find(command: &OsStr) -> Option<PathBuf> {
    let is_path = command.as_bytes().contains(&b'/');
    let path = if is_path { OsString::new() } else { env::var_os("PATH").unwrap_or_default() };
    env::split_paths(&path).map(|directory| directory.join(command)).find(|file| file.is_file())
}

/// What the first line of a script names to be run by.
fn interpreter(script: &Path) -> Option<String> {
    let mut start = Vec::new();
    File::open(script).ok()?.take(LONGEST_FIRST_LINE).read_to_end(&mut start).ok()?;
    let line = start.strip_prefix(b"#!")?.split(|&byte| byte == b'\n').next()?;
    let words = line.split(|byte| b" \t".contains(byte));
    words.map(|word| String::from_utf8_lossy(word).into_owned()).find(|word| !word.is_empty())
}
