//! The inputs that all stages of `run` share, and the way in which it exits.

use std::ffi::OsString;

use nix::unistd::getpgrp;
use ticketing_program::Escaped;
use ticketing_tokio::Instant;

use super::args::RunArgs;
use super::job::PlannedJob;
use super::lease::Deadlines;
use super::terminal::{self, Terminal};
use super::work::Interrupt;
use crate::destination::Destination;
use crate::exit;
use crate::lock::acquire::Verbosity;
use crate::lock::plan::Plan;
use crate::lock::request::Request;
use crate::lock::signals;

/// The way in which `run` exits.
pub(super) enum End {
    Code(u8),
    /// Pass on the Ctrl-C that only the command received, and then exit normally.
    CodeAfterCtrlC(u8),
    /// Die by SIGINT after Ctrl-C, so that the calling shell aborts its script.
    Interrupted(Interrupt),
}

/// The validated inputs of one `ticketing run`.
pub(super) struct Run<'a> {
    pub(super) args: &'a RunArgs,
    pub(super) request: Request,
    pub(super) job: Option<PlannedJob>,
    pub(super) command: Vec<OsString>,
    pub(super) plan: Plan,
    pub(super) verbosity: Verbosity,
    pub(super) destination: &'a Destination,
}

impl Run<'_> {
    pub(super) fn deadlines(&self, valid_until: Instant) -> Deadlines {
        Deadlines::of(valid_until, self.plan.lease, self.plan.grace)
    }

    /// Prints a warning about the lock, even while the command has the terminal.
    pub(super) fn warn(&self, text: &str) {
        terminal::with_sigttou_blocked(|| {
            self.verbosity.warn(format_args!("{}: {text}", Escaped(self.request.key())));
        });
    }

    pub(super) fn detail(&self, text: &str) {
        self.verbosity.detail(format_args!("{}: {text}", Escaped(self.request.key())));
    }
}

/// Returns how `run` exits after a signal interrupted the acquire.
pub(super) fn end_after_signal(signal: signals::Signal) -> End {
    if signal == signals::Signal::INT && is_job_in_foreground() {
        End::Interrupted(Interrupt::OfJob)
    } else {
        End::Code(exit::by_signal(signal.number()))
    }
}

/// Returns whether `run`'s process group is in the terminal's foreground.
pub(super) fn is_job_in_foreground() -> bool {
    Terminal::open().is_some_and(|terminal| terminal.is_foreground(getpgrp()))
}
