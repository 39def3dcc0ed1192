//! Passes pipes to the helper processes, whose standard streams belong to the command.

use std::ffi::OsStr;
use std::fs::File;
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd, RawFd};
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::time::Duration;

use nix::fcntl::{FcntlArg, FdFlag, OFlag, fcntl};
use nix::libc;
use nix::poll::PollTimeout;

/// Makes the child inherit `pipe`, and appends its number as an argument. Dropping `command` closes it here.
#[expect(unsafe_code, reason = "the standard library passes only the three standard streams")]
pub(super) fn pass(command: &mut Command, pipe: impl Into<OwnedFd>) {
    let pipe = pipe.into();
    command.arg(pipe.as_raw_fd().to_string());
    // SAFETY: the closure only calls `fcntl`, which is async-signal-safe.
    unsafe { command.pre_exec(move || Ok(fcntl(&pipe, FcntlArg::F_SETFD(FdFlag::empty())).map(drop)?)) };
}

/// Takes ownership of a pipe that the parent [passed](pass), and hides it from further children.
#[expect(unsafe_code, reason = "an inherited descriptor is known only by its number")]
pub(super) fn receive(argument: &OsStr) -> Option<File> {
    let fd: RawFd = argument.to_str()?.parse().ok().filter(|&fd| fd > libc::STDERR_FILENO)?;
    // SAFETY: an open descriptor without FD_CLOEXEC was inherited and has no owner yet, because this
    // function and the standard library set that flag on every descriptor that they own.
    unsafe {
        let is_inherited = libc::fcntl(fd, libc::F_GETFD) == 0;
        (is_inherited && libc::fcntl(fd, libc::F_SETFD, libc::FD_CLOEXEC) == 0).then(|| File::from_raw_fd(fd))
    }
}

/// Makes reads and writes fail instead of blocking.
pub(super) fn set_nonblocking(pipe: &File) -> nix::Result<()> {
    fcntl(pipe, FcntlArg::F_SETFL(OFlag::O_NONBLOCK)).map(drop)
}

/// Converts `span` to the timeout of a poll. Rounds up, because a poll that returns early would spin.
pub(super) fn poll_timeout(span: Duration) -> PollTimeout {
    let millis = span.as_nanos().div_ceil(1_000_000);
    PollTimeout::try_from(millis).unwrap_or(PollTimeout::MAX)
}
