//! Manages the foreground process group of the controlling terminal.

use std::fs::File;
use std::io::{self, IsTerminal as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::FileTypeExt as _;

use nix::sys::signal::{SigSet, Signal};
use nix::sys::termios::{SetArg, Termios, tcgetattr, tcsetattr};
use nix::unistd::{Pid, getpgrp, tcgetpgrp, tcsetpgrp};

use crate::dispositions::was_ignored;

/// The controlling terminal.
#[derive(Debug)]
pub(crate) struct Terminal {
    file: File,
    /// The terminal's modes, such as echo, at the time it was opened.
    modes: Option<Termios>,
}

impl Terminal {
    /// Opens the controlling terminal, if there is one.
    pub(crate) fn open() -> Option<Self> {
        let file = File::options().read(true).write(true).open("/dev/tty").ok()?;
        let modes = tcgetattr(&file).ok();
        Some(Self { file, modes })
    }

    /// Returns the foreground process group.
    pub(crate) fn foreground_group(&self) -> Option<Pid> {
        tcgetpgrp(&self.file).ok()
    }

    /// Returns whether `group` is in the foreground.
    pub(crate) fn is_foreground(&self, group: Pid) -> bool {
        self.foreground_group() == Some(group)
    }

    /// Returns whether the terminal has hung up, unless SIGHUP is ignored, as under `nohup`. Writes to it then fail,
    /// which can end a process before any SIGHUP arrives.
    pub(crate) fn has_hung_up(&self) -> bool {
        tcgetattr(&self.file).is_err() && !was_ignored(Signal::SIGHUP as i32)
    }

    /// Restores the saved modes, which a killed command could not do itself.
    pub(crate) fn restore(&self) {
        if let Some(modes) = &self.modes {
            match with_sigttou_blocked(|| tcsetattr(&self.file, SetArg::TCSADRAIN, modes)) {
                Ok(()) | Err(_) => {}
            }
        }
    }

    /// Puts the caller's own group into the foreground.
    pub(crate) fn take(&self) {
        self.give(getpgrp());
    }

    /// Puts `group` into the foreground. On failure, the group stays in the background.
    pub(crate) fn give(&self, group: Pid) {
        match with_sigttou_blocked(|| tcsetpgrp(&self.file, group)) {
            Ok(()) | Err(_) => {}
        }
    }
}

/// Runs `act` with SIGTTOU blocked, so that a background process can write to the terminal or change its
/// settings without being stopped.
pub(crate) fn with_sigttou_blocked<T>(act: impl FnOnce() -> T) -> T {
    let stop: SigSet = [Signal::SIGTTOU].into_iter().collect();
    let was_blocked = SigSet::thread_get_mask().is_ok_and(|mask| mask.contains(Signal::SIGTTOU));
    let is_blocked = stop.thread_block().is_ok();
    let done = act();
    if is_blocked && !was_blocked {
        match stop.thread_unblock() {
            Ok(()) | Err(_) => {}
        }
    }
    done
}

/// Returns whether the command's output goes to a terminal. Otherwise a hangup reaches its work only as SIGHUP.
pub(crate) fn writes_to_terminal() -> bool {
    io::stdout().is_terminal() || io::stderr().is_terminal()
}

/// Returns whether the command should get the terminal before it first accesses it.
///
/// It should not in a pipeline, where a pager or a prompt may need the terminal, nor in a script's background
/// job, where the script keeps running.
pub(crate) fn should_start_in_foreground() -> bool {
    let copy = io::stdout().as_fd().try_clone_to_owned();
    let is_piped = copy.and_then(|fd| File::from(fd).metadata()).is_ok_and(|metadata| {
        let kind = metadata.file_type();
        kind.is_fifo() || kind.is_socket()
    });
    // Scripts start background jobs with SIGINT ignored.
    io::stdin().is_terminal() && !is_piped && !was_ignored(Signal::SIGINT as i32)
}
