//! What becomes of signals in the command: the same as if whoever started `run` had started it.
//!
//! Two things stand in the way. The standard library has SIGPIPE ignored before `main`, and in each child it sets that
//! signal and the mask to their defaults. And glibc's `posix_spawn` has the two signals ignored that it uses itself
//! (32 and 33). So what was inherited is noted before `main`, the command is forked, and it is executed without the
//! standard library.

use std::convert::Infallible;
use std::env;
use std::ffi::{CString, OsString};
use std::io;
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};

use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, Signal, kill, sigaction, signal};
use nix::unistd::{Pid, execvp};

use super::linux;

/// The signals that were ignored when the program started, one bit each.
static IGNORED: AtomicU64 = AtomicU64::new(0);

#[expect(unsafe_code, reason = "only here it can be seen before the standard library changes it")]
// SAFETY: the functions of this section are called before `main`, with no arguments or with some that are not used.
#[used]
#[unsafe(link_section = ".init_array")]
static NOTE: extern "C" fn() = note;

/// Where the system does not say, none is ignored.
extern "C" fn note() {
    IGNORED.store(linux::ignored_signals().unwrap_or(0), Ordering::Relaxed);
}

/// Whether a signal was ignored when the program started.
pub(crate) fn was_ignored(signal: i32) -> bool {
    (1..=64).contains(&signal) && IGNORED.load(Ordering::Relaxed) & (1 << (signal - 1)) != 0
}

/// Has a signal do again what it does to a program that does not take it, and gives what it did before.
#[expect(unsafe_code, reason = "the runtime that takes signals never gives them back")]
pub(crate) fn reset(name: Signal) -> nix::Result<SigAction> {
    let default = SigAction::new(SigHandler::SigDfl, SaFlags::empty(), SigSet::empty());
    // SAFETY: it installs no handler.
    unsafe { sigaction(name, &default) }
}

/// Stops `processes`, which include the caller, with SIGTSTP and returns once the caller is resumed. The signal has no
/// effect in an orphaned process group, or if it was ignored at startup.
#[expect(unsafe_code, reason = "what takes the signal is in the way, and is to be there again afterwards")]
pub(crate) fn suspend(processes: Pid) -> nix::Result<()> {
    if was_ignored(Signal::SIGTSTP as i32) {
        return Ok(());
    }
    let before = reset(Signal::SIGTSTP)?;
    // It returns when the caller goes on.
    let stopped = kill(processes, Signal::SIGTSTP);
    // SAFETY: the handler is the one that was there.
    unsafe { sigaction(Signal::SIGTSTP, &before) }?;
    stopped
}

/// Sets the signal mask of a child. This also makes the standard library use `fork` instead of `posix_spawn`.
#[expect(unsafe_code, reason = "the standard library has no other way to keep them")]
pub(crate) fn set_mask(command: &mut Command, mask: SigSet) {
    // SAFETY: between fork and exec it does nothing but set the mask, which is async-signal-safe.
    unsafe { command.pre_exec(move || Ok(mask.thread_set_mask()?)) };
}

/// Executes a command with additional `variables`, and sets whether it ignores SIGPIPE. The caller must be
/// single-threaded.
#[expect(unsafe_code, reason = "the standard library would set what it thinks right")]
pub(crate) fn become_command(
    command: Vec<OsString>,
    variables: impl Iterator<Item = (&'static str, OsString)>,
    is_pipe_ignored: bool,
) -> io::Result<Infallible> {
    for (name, value) in variables {
        // SAFETY: no other thread exists that could read the environment.
        unsafe { env::set_var(name, value) };
    }
    let handler = if is_pipe_ignored { SigHandler::SigIgn } else { SigHandler::SigDfl };
    // SAFETY: it installs no handler, and nobody relies on the one that was there.
    unsafe { signal(Signal::SIGPIPE, handler) }?;
    let arguments: Result<Vec<CString>, _> =
        command.into_iter().map(|argument| CString::new(argument.into_vec())).collect();
    let arguments = arguments?;
    Ok(execvp(arguments.first().ok_or(io::ErrorKind::InvalidInput)?, &arguments)?)
}
