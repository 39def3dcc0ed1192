//! Detects the signals that a terminal sends to the command's process group, which neither supervisor
//! receives.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};

use nix::sys::signal::{SigSet, Signal};
use nix::unistd::Pid;

use super::{IDLE, pid};
use crate::dispositions::{set_mask, was_ignored};
use crate::run::processes::pending_signals;
use crate::run::terminal::Terminal;
use crate::system;

/// An idle member of the command's process group. It blocks all signals, so those sent to the group stay
/// pending.
///
/// The kernel signals every member before any of them can exit, so the record is complete once the command
/// has exited. The witness exits if the guard dies.
#[derive(Debug)]
pub(super) struct Witness(Child);

impl Witness {
    pub(super) fn start(group: Pid) -> io::Result<Self> {
        let mut process = Command::new(system::program());
        process.arg0("lock-witness").arg(IDLE).process_group(group.as_raw()).stdin(Stdio::piped());
        set_mask(&mut process, SigSet::all());
        process.spawn().map(Self)
    }

    pub(super) fn pid(&self) -> Pid {
        pid(&self.0)
    }

    /// Kills and reaps the witness. Returns whether the terminal has interrupted the group.
    pub(super) fn finish(mut self) -> bool {
        let pending = pending_signals(self.pid()).unwrap_or(0);
        drop(self.0.kill().and_then(|()| self.0.wait()));
        let received =
            |signal: Signal| pending & (1 << (signal as i32 - 1)) != 0 && !was_ignored(signal as i32);
        // While the terminal is still there, SIGHUP may have been a request to reload.
        received(Signal::SIGINT)
            || received(Signal::SIGQUIT)
            || (received(Signal::SIGHUP) && Terminal::open().is_none())
    }
}
