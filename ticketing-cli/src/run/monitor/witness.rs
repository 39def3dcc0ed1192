//! Detects the signals that a terminal sends to the command's process group, which neither supervisor
//! receives.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command};

use nix::sys::signal::{SigSet, Signal};
use nix::unistd::{Pid, getpid};

use crate::dispositions::{set_mask, was_ignored};
use crate::run::pipe;
use crate::run::processes::{Moment, mask, pending_signals, pid};
use crate::run::requests::ExitRequest;
use crate::run::terminal::Terminal;
use crate::system;

/// The first argument of an idle process: the one that creates a process group for the monitor, or a
/// [`Witness`].
pub(crate) const IDLE: &str = "__refuge";

const INTERRUPTS: [Signal; 3] = [Signal::SIGINT, Signal::SIGQUIT, Signal::SIGHUP];

/// An idle member of the command's process group. It blocks all signals, so those sent to the group stay
/// pending until the monitor has seen them.
///
/// The kernel signals every member before any of them can exit, so the record is complete once the command
/// has exited. The witness exits if the monitor dies.
#[derive(Debug)]
pub(super) struct Witness {
    child: Child,
    /// Takes the numbers of the signals to [`discard`].
    seen: File,
    /// The last moment at which no interrupt was pending.
    quiet_at: Moment,
    /// A moment shortly before the last arrival of each interrupt.
    arrivals: BTreeMap<Signal, Moment>,
}

impl Witness {
    pub(super) fn start(group: Pid) -> io::Result<Self> {
        let (reader, writer) = io::pipe()?;
        let seen = File::from(OwnedFd::from(writer));
        pipe::set_nonblocking(&seen)?;
        let mut process = Command::new(system::program());
        process.arg0("lock-witness").arg(IDLE).process_group(group.as_raw()).stdin(reader);
        set_mask(&mut process, SigSet::all());
        Ok(Self { child: process.spawn()?, seen, quiet_at: Moment::now(), arrivals: BTreeMap::new() })
    }

    pub(super) fn pid(&self) -> Pid {
        pid(&self.child)
    }

    /// Dates the interrupts that have arrived since the last call.
    pub(super) fn poll(&mut self) {
        let now = Moment::now();
        let pending = pending_interrupts(self.pid());
        if pending.is_empty() {
            self.quiet_at = now;
        }
        for signal in pending {
            self.arrivals.insert(signal, self.quiet_at);
            // The next call repeats a failed write.
            drop(self.seen.write_all(&[signal as u8]));
        }
    }

    /// Kills and reaps the witness. Returns the terminal's requests to the group.
    pub(super) fn finish(mut self) -> Vec<ExitRequest> {
        self.poll();
        drop(self.child.kill().and_then(|()| self.child.wait()));
        // While the terminal is still there, SIGHUP may have been a request to reload.
        if Terminal::open().is_some() {
            self.arrivals.remove(&Signal::SIGHUP);
        }
        self.arrivals.into_iter().map(|(signal, at)| ExitRequest { signal, at }).collect()
    }
}

/// Runs in the witness. Discards a pending interrupt, so that its next arrival shows.
pub(super) fn discard(number: u8) {
    if let Some(signal) = pending_interrupts(getpid()).into_iter().find(|&signal| signal as u8 == number) {
        _ = SigSet::from(signal).wait();
    }
}

fn pending_interrupts(process: Pid) -> Vec<Signal> {
    let pending = pending_signals(process).unwrap_or(0);
    let is_pending = |&signal: &Signal| pending & mask(signal as i32) != 0 && !was_ignored(signal as i32);
    INTERRUPTS.into_iter().filter(is_pending).collect()
}
