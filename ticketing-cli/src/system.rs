//! The operating system facilities that POSIX lacks.
//!
//! The rest of the crate uses only POSIX. There are two implementations: `linux`, and `portable` for macOS.
//! Building with `TICKETING_PORTABLE=1` selects the portable one on Linux, for tests.

#[cfg(not(portable))]
mod linux;
#[cfg(portable)]
mod portable;

use std::io::{self, ErrorKind};
use std::path::Path;
use std::process::{Child, Command};

#[cfg(not(portable))]
use self::linux as selected;
#[cfg(portable)]
use self::portable as selected;
pub(crate) use self::selected::{
    Handle, Poller, SignalQueue, TRACKS_DESCENDANTS, adopt_orphans, extra_signals, hide_memory,
    ignored_signals, kill_on_close, program, resume_when_orphaned, set_name,
};

/// Starts another instance of [`program`]. An error names the file, and explains the two usual causes.
pub(crate) fn spawn_self(command: &mut Command) -> io::Result<Child> {
    command.spawn().map_err(|error| {
        let file = Path::new(command.get_program());
        let cause = match error.kind() {
            ErrorKind::NotFound if file.starts_with("/proc") => "; /proc must be mounted",
            ErrorKind::WouldBlock => "; a limit on the number of processes is reached",
            _ => "",
        };
        io::Error::new(error.kind(), format!("cannot execute {}: {error}{cause}", file.display()))
    })
}
