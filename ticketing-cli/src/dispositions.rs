//! Gives the command the signal dispositions that it would have inherited without `run` in between.
//!
//! Two things interfere. The standard library ignores SIGPIPE before `main`, and resets SIGPIPE and the
//! signal mask in each child. Also, glibc's `posix_spawn` leaves its two internal signals (32 and 33)
//! ignored. This module therefore records the inherited dispositions before `main`, forces `fork`, and calls
//! `exec` directly.

use std::env;
use std::ffi::{CString, OsString};
use std::io;
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};

use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, Signal, kill, sigaction, signal};
use nix::unistd::{Pid, execvp};

use crate::system;

/// The signals that were ignored when the program started, one bit each.
static IGNORED: AtomicU64 = AtomicU64::new(0);

#[expect(unsafe_code, reason = "the dispositions must be read before the standard library changes them")]
// SAFETY: the loader calls the functions in this section before `main`. The C ABI allows `note` to ignore
// any arguments.
#[used]
#[cfg_attr(not(target_vendor = "apple"), unsafe(link_section = ".init_array"))]
#[cfg_attr(target_vendor = "apple", unsafe(link_section = "__DATA,__mod_init_func"))]
static NOTE: extern "C" fn() = note;

/// Records the ignored signals. Assumes that there are none if they cannot be read.
extern "C" fn note() {
    IGNORED.store(system::ignored_signals().unwrap_or(0), Ordering::Relaxed);
}

/// Whether a signal was ignored when the program started.
pub(crate) fn was_ignored(signal: i32) -> bool {
    (1..=64).contains(&signal) && IGNORED.load(Ordering::Relaxed) & (1 << (signal - 1)) != 0
}

/// Restores a signal's default action and returns the previous one.
#[expect(unsafe_code, reason = "tokio never uninstalls its signal handlers")]
pub(crate) fn reset(name: Signal) -> nix::Result<SigAction> {
    let default = SigAction::new(SigHandler::SigDfl, SaFlags::empty(), SigSet::empty());
    // SAFETY: this installs no handler.
    unsafe { sigaction(name, &default) }
}

/// Stops `processes`, which include the caller, with SIGTSTP and returns once the caller is resumed. The
/// signal has no effect in an orphaned process group, or if it was ignored at startup.
#[expect(unsafe_code, reason = "the handler must be removed temporarily for the signal to stop the process")]
pub(crate) fn suspend(processes: Pid) -> nix::Result<()> {
    if was_ignored(Signal::SIGTSTP as i32) {
        return Ok(());
    }
    let before = reset(Signal::SIGTSTP)?;
    // This call returns when the process is resumed.
    let stopped = kill(processes, Signal::SIGTSTP);
    // SAFETY: this restores the handler that was installed before.
    unsafe { sigaction(Signal::SIGTSTP, &before) }?;
    stopped
}

/// Sets the signal mask of a child. This also makes the standard library use `fork` instead of `posix_spawn`.
#[expect(unsafe_code, reason = "only `pre_exec` can set a child's signal mask")]
pub(crate) fn set_mask(command: &mut Command, mask: SigSet) {
    // SAFETY: the closure only sets the signal mask, which is async-signal-safe.
    unsafe { command.pre_exec(move || Ok(mask.thread_set_mask()?)) };
}

/// Executes a command with additional `variables`, and sets whether it ignores SIGPIPE. The caller must be
/// single-threaded.
#[expect(unsafe_code, reason = "`CommandExt::exec` would reset the signal state")]
pub(crate) fn become_command(
    command: Vec<OsString>,
    variables: impl Iterator<Item = (&'static str, OsString)>,
    is_pipe_ignored: bool,
) -> io::Result<!> {
    for (name, value) in variables {
        // SAFETY: no other thread exists that could read the environment.
        unsafe { env::set_var(name, value) };
    }
    let handler = if is_pipe_ignored { SigHandler::SigIgn } else { SigHandler::SigDfl };
    // SAFETY: this installs no handler, and nothing relies on the previous one.
    unsafe { signal(Signal::SIGPIPE, handler) }?;
    let arguments: Result<Vec<CString>, _> =
        command.into_iter().map(|argument| CString::new(argument.into_vec())).collect();
    let arguments = arguments?;
    execvp(arguments.first().ok_or(io::ErrorKind::InvalidInput)?, &arguments).map_err(io::Error::from)
}
