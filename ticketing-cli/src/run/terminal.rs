//! The controlling terminal: whose process group is in its foreground.

use std::fs::File;
use std::io::{self, IsTerminal as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::FileTypeExt as _;

use nix::sys::signal::{SigSet, Signal};
use nix::sys::termios::{SetArg, Termios, tcgetattr, tcsetattr};
use nix::unistd::{Pid, getpgrp, tcgetpgrp, tcsetpgrp};

use super::dispositions::was_ignored;

/// The controlling terminal.
#[derive(Debug)]
pub(crate) struct Terminal {
    file: File,
    /// How it was: whether it echoes, and the like.
    modes: Option<Termios>,
}

impl Terminal {
    /// The terminal, if there is one.
    pub(crate) fn open() -> Option<Self> {
        let file = File::options().read(true).write(true).open("/dev/tty").ok()?;
        let modes = tcgetattr(&file).ok();
        Some(Self { file, modes })
    }

    /// The group in the foreground.
    pub(crate) fn holder(&self) -> Option<Pid> {
        tcgetpgrp(&self.file).ok()
    }

    /// Whether this group is in the foreground.
    pub(crate) fn is_held_by(&self, group: Pid) -> bool {
        self.holder() == Some(group)
    }

    /// Has it be as it was: what has changed it was killed and could not do that.
    pub(crate) fn restore(&self) {
        if let Some(modes) = &self.modes {
            match from_behind(|| tcsetattr(&self.file, SetArg::TCSADRAIN, modes)) {
                Ok(()) | Err(_) => {}
            }
        }
    }

    /// Puts the caller's own group into the foreground.
    pub(crate) fn take(&self) {
        self.give(getpgrp());
    }

    /// Puts a group into the foreground. What fails is left as it is: the group then runs in the background.
    pub(crate) fn give(&self, group: Pid) {
        match from_behind(|| tcsetpgrp(&self.file, group)) {
            Ok(()) | Err(_) => {}
        }
    }
}

/// Does something with the terminal that a caller in the background would be stopped for, as for a word to it.
pub(crate) fn from_behind<T>(act: impl FnOnce() -> T) -> T {
    // Where this signal is blocked, the system lets it be done.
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

/// Whether a command is to have the terminal before it asks for it. Others of a pipeline may use that themselves, like a
/// pager behind it or a question in front of it; and a script goes on beside what it has put into the background.
pub(crate) fn is_for_command() -> bool {
    let copy = io::stdout().as_fd().try_clone_to_owned();
    let is_piped = copy.and_then(|fd| File::from(fd).metadata()).is_ok_and(|metadata| {
        let kind = metadata.file_type();
        kind.is_fifo() || kind.is_socket()
    });
    // Scripts have INT ignored in the background.
    io::stdin().is_terminal() && !is_piped && !was_ignored(Signal::SIGINT as i32)
}
