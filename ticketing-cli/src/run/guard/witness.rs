//! Detects the signals that a terminal sends to the command's process group, which neither supervisor
//! receives.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};

use nix::sys::signal::{SigSet, Signal};
use nix::unistd::Pid;

use super::{IDLE, pid};
use crate::dispositions::{set_mask, was_ignored};
use crate::run::processes::{SignalMask, mask, pending_signals};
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

    /// Kills and reaps the witness. Returns the signals with which the terminal has interrupted the group.
    pub(super) fn finish(mut self) -> SignalMask {
        let pending = pending_signals(self.pid()).unwrap_or(0);
        drop(self.0.kill().and_then(|()| self.0.wait()));
        // While the terminal is still there, SIGHUP may have been a request to reload.
        let hangup = Terminal::open().is_none().then_some(Signal::SIGHUP);
        let interrupts =
            [Signal::SIGINT, Signal::SIGQUIT].into_iter().chain(hangup).map(|signal| signal as i32);
        pending & interrupts.filter(|&signal| !was_ignored(signal)).map(mask).sum::<SignalMask>()
    }
}
