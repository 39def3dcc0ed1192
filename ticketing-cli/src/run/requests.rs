//! The requests to exit that the command's process group has received.

use std::collections::BTreeMap;

use nix::libc::{SIGHUP, SIGINT, SIGQUIT, SIGTERM};
use nix::sys::signal::Signal;

use super::processes::{Moment, Process, mask};
use crate::dispositions::was_ignored;

/// Returns whether a supervisor that receives this signal stops waiting for background work. The command has exited, so
/// SIGHUP cannot mean a reload.
pub(super) fn ends_wait(number: i32) -> bool {
    matches!(number, SIGTERM | SIGINT | SIGQUIT | SIGHUP) && !was_ignored(number)
}

/// A signal that asked the command and its process group to exit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct ExitRequest {
    pub(super) signal: Signal,
    /// The members that had started by this moment received the signal.
    pub(super) at: Moment,
}

/// The latest request by each signal.
#[derive(Default, Debug)]
pub(super) struct ExitRequests {
    latest: BTreeMap<Signal, Moment>,
    has_command_exited: bool,
}

impl ExitRequests {
    pub(super) fn record(&mut self, ExitRequest { signal, at }: ExitRequest) {
        let latest = self.latest.entry(signal).or_insert(at);
        *latest = at.max(*latest);
    }

    pub(super) const fn note_command_exit(&mut self) {
        self.has_command_exited = true;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.current().next().is_none()
    }

    pub(super) fn has(&self, signal: Signal) -> bool {
        self.latest.contains_key(&signal)
    }

    /// Returns whether a member of the group was asked to exit, or is part of the clean-up of a parent that was.
    pub(super) fn cover(&self, member: &Process, is_parent_covered: bool) -> bool {
        // A trap can start its clean-up in the background and exit, so SIGTERM also covers later members.
        if self.has(Signal::SIGTERM) {
            return true;
        }
        self.current().any(|ExitRequest { signal, at }| {
            // A shell's background processes ignore SIGINT and SIGQUIT.
            let is_ignored = member.ignored & mask(signal as i32) != 0;
            !is_ignored && (member.started() <= at || is_parent_covered)
        })
    }

    /// A command can outlive SIGINT or SIGQUIT for hours, so only SIGTERM counts until it has exited.
    fn current(&self) -> impl Iterator<Item = ExitRequest> {
        let requests = self.latest.iter().map(|(&signal, &at)| ExitRequest { signal, at });
        requests.filter(|request| self.has_command_exited || request.signal == Signal::SIGTERM)
    }
}
