//! Starts the command.
//!
//! The monitor creates the command's process as another instance of this binary, which waits on a pipe. `run`
//! sends the command only when both supervisors know the pid. The process then takes the terminal, checks the
//! clock and that `run` is alive, and calls `exec`.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, PipeWriter, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigSet, Signal};

use super::executable::explain;
use super::lease::Deadlines;
use super::pipe;
use super::release::{put, take};
use super::terminal::Terminal;
use crate::clock::{from_argument, to_argument};
use crate::dispositions::{become_command, set_mask, was_ignored};
use crate::exit::{INTERNAL, LEASE_OVER, say};
use crate::system;

/// The first argument that makes the program start a command.
pub(crate) const START: &str = "__start";

/// The variable with the holder's slot.
pub(super) const SLOT: &str = "TICKETING_SLOT";

/// The variables that describe the lock, in the order in which [`launch`] sends their values. An empty one is not set.
const VARIABLES: [&str; 6] =
    ["TICKETING_KEY", "TICKETING_KEYS", "TICKETING_FENCE", SLOT, "TICKETING_VALID_UNTIL", "TICKETING_NUMBER"];

/// The lock details passed to the command in its environment.
#[derive(Debug)]
pub(crate) struct LockInfo<'a> {
    pub(crate) key: &'a str,
    pub(crate) keys: &'a [String],
    pub(crate) fence: u64,
    /// `None` keeps the inherited value.
    pub(crate) slot: Option<u16>,
    pub(crate) valid_until: u64,
    pub(crate) number: Option<u64>,
}

/// Creates the process that becomes the command, in the caller's process group and with `mask` blocked.
pub(super) fn spawn(launch: File, mask: SigSet) -> io::Result<Child> {
    let mut process = Command::new(system::program());
    process.arg0("ticketing").arg(START);
    pipe::pass(&mut process, launch);
    set_mask(&mut process, mask);
    system::spawn_self(&mut process)
}

/// Tells that process to execute `command`. With `foreground`, it takes the terminal first.
pub(super) fn launch(
    mut pipe: &PipeWriter,
    command: &[OsString],
    info: &LockInfo<'_>,
    deadlines: Deadlines,
    foreground: bool,
) -> io::Result<()> {
    let mut fields = Vec::new();
    put(&mut fields, to_argument(deadlines.term_at).as_bytes());
    put(&mut fields, &[foreground, was_ignored(Signal::SIGPIPE as i32)].map(u8::from));
    let numbers = [Some(info.fence), info.slot.map(u64::from), Some(info.valid_until), info.number];
    let [fence, slot, until, number] = numbers.map(|number| number.map_or_default(|it| it.to_string()));
    for value in [info.key, &info.keys.join(" "), &fence, &slot, &until, &number] {
        put(&mut fields, value.as_bytes());
    }
    for word in command {
        put(&mut fields, word.as_bytes());
    }
    // The outer length ensures that a truncated command is never executed.
    let mut message = Vec::new();
    put(&mut message, &fields);
    pipe.write_all(&message)
}

/// Becomes the command. Returns an exit code if that fails.
pub(crate) fn main(mut arguments: impl Iterator<Item = OsString>) -> u8 {
    let Some(mut pipe) = arguments.next().and_then(|fd| pipe::receive(&fd)) else { return INTERNAL };
    let message = take(&mut pipe).unwrap_or_default();
    let mut rest = message.as_slice();
    let mut fields = std::iter::from_fn(|| take(&mut rest).map(OsString::from_vec));
    let term_at = fields.next().and_then(|field| from_argument(field.to_str()?));
    let switches = fields.next().unwrap_or_default();
    let values: Vec<OsString> = fields.by_ref().take(VARIABLES.len()).collect();
    let command: Vec<OsString> = fields.collect();
    let Some(term_at) = term_at else { return INTERNAL };
    let &[foreground, is_pipe_ignored] = switches.as_bytes() else { return INTERNAL };
    let Some(name) = command.first().cloned() else { return INTERNAL };
    if foreground == 1
        && let Some(terminal) = Terminal::open()
    {
        terminal.take();
    }
    // `run` keeps the pipe open for as long as it lives.
    if poll(&mut [PollFd::new(pipe.as_fd(), PollFlags::POLLIN)], PollTimeout::ZERO) == Ok(1) {
        return LEASE_OVER;
    }
    if ticketing_tokio::now() >= term_at {
        say(format_args!("the lease expired before the command started"));
        return LEASE_OVER;
    }
    let variables = VARIABLES.into_iter().zip(values).filter(|(_, value)| !value.is_empty());
    match become_command(command, variables, is_pipe_ignored == 1) {
        Ok(never) => match never {},
        Err(error) => {
            let failure = explain(&name, &error);
            say(format_args!("{}", failure.message));
            failure.code
        }
    }
}
