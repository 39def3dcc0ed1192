//! The acquire step shared by `ticketing run` and `ticketing acquire`, with its progress and error messages.

use std::fmt;
use std::time::Duration;

use ticketing_program::Escaped;
use ticketing_tokio::{AcquireError, now};
use tokio::time::timeout;

use super::lock::{Client, Held, Missed};
use super::progress::{Progress, Wanted};
use super::report::Facts;
use super::request::Request;
use super::rules::{Plan, seconds};
use super::signals::{Signal, Signals};
use crate::exit::{self, say};

/// How long an interrupted wait allows for closing the client, which releases a grant that was in flight.
/// Closing the connections then removes the waiter from the queue.
const LEAVE: Duration = Duration::from_millis(250);
/// The time beyond `--wait` that a failed acquire may take, including cleanup.
const BEYOND_WAIT: Duration = Duration::from_secs(5);

/// The amount of output on stderr.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Voice {
    Quiet,
    Plain,
    Verbose,
}

impl Voice {
    /// Converts the `--quiet` and `--verbose` flags.
    pub(crate) const fn new(quiet: bool, verbose: bool) -> Self {
        match (quiet, verbose) {
            (true, _) => Self::Quiet,
            (false, true) => Self::Verbose,
            (false, false) => Self::Plain,
        }
    }

    /// Prints a message unless `--quiet` is set.
    pub(crate) fn warn(self, text: fmt::Arguments<'_>) {
        if self != Self::Quiet {
            say(text);
        }
    }

    /// Prints a message only if `--verbose` is set.
    pub(crate) fn detail(self, text: fmt::Arguments<'_>) {
        if self == Self::Verbose {
            say(text);
        }
    }
}

/// The reason why an acquire returned no lock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Without {
    /// The error has been printed, and this is the exit code.
    Code(u8),
    /// A signal interrupted the wait.
    Signal(Signal),
}

/// An acquire and its reporting options.
pub(crate) struct Asking<'a> {
    pub(crate) request: &'a Request,
    pub(crate) plan: Plan,
    pub(crate) voice: Voice,
    /// The exit code for a lock that was definitely not acquired.
    pub(crate) conflict: u8,
}

impl Asking<'_> {
    /// Acquires the lock. On success, calls `taken` before doing anything else.
    pub(crate) async fn ask(
        &self,
        client: &Client,
        signals: &mut Signals,
        facts: &mut Facts,
        taken: impl FnOnce(&Held),
    ) -> Result<Held, Without> {
        let begun = now();
        let wanted = match self.voice {
            Voice::Quiet => Wanted::Nothing,
            Voice::Verbose => Wanted::Lines,
            Voice::Plain => Wanted::Count,
        };
        let progress = Progress::new(self.request.key(), self.plan.wait, wanted);
        let warn = |text: &str| progress.interrupt(text);
        let outcome = tokio::select! {
            outcome = client.acquire(self.request, &warn) => Ok(outcome),
            signal = signals.next_passed_on() => Err(signal),
            () = progress.show(|| client.is_ready()) => unreachable!("it never ends by itself"),
        };
        drop(progress);
        let waited = now().saturating_since(begun);
        facts.waited = Some(waited);
        match outcome {
            Ok(Ok(held)) => {
                taken(&held);
                let left = held.valid_until().saturating_since(now());
                let token = held.token().value();
                facts.acquired = Some(true);
                (facts.token, facts.lease_left) = (Some(token), Some(left));
                let (key, waited, left) =
                    (Escaped(self.request.key()), waited.as_secs_f64(), left.as_secs_f64());
                self.voice.detail(format_args!(
                    "{key} acquired after {waited:.3} s, token {token}, {left:.3} s of the lease left"
                ));
                Ok(held)
            }
            Ok(Err(missed)) => {
                facts.acquired = missed.is_certain().then_some(false);
                let code = self.missed(missed, waited, client.has_used_extension());
                // This is the last chance to release a grant that arrived too late.
                let left = (begun + self.plan.wait + BEYOND_WAIT).saturating_since(now());
                leave(client, signals, left).await;
                Err(Without::Code(code))
            }
            Err(signal) => {
                self.voice.detail(format_args!("received {signal} while waiting for the lock"));
                leave(client, signals, LEAVE).await;
                Err(Without::Signal(signal))
            }
        }
    }

    fn missed(&self, missed: Missed, waited: Duration, is_extended: bool) -> u8 {
        // The server does not say which key of a set was held or forbidden.
        let keys = self.request.keys.join(", ");
        let key = Escaped(&keys);
        let waited = seconds(waited);
        match missed {
            Missed::Certain(why) => {
                let text = format!("{key} not acquired after {waited}: {why}");
                // With `--no-wait`, a held lock is expected, and the exit code is enough to report it.
                if self.plan.wait.is_zero() && matches!(why, AcquireError::Timeout { .. }) {
                    self.voice.detail(format_args!("{text}"));
                } else {
                    self.voice.warn(format_args!("{text}"));
                }
                self.conflict
            }
            Missed::TooLate { left, needed } => {
                let (left, needed) = (seconds(left), seconds(needed));
                let came = format!(
                    "{key} was granted too late: after {waited}, {left} of the lease remained, but \
                     the command needs {needed}"
                );
                if self.plan.may_come_too_late() && !is_extended {
                    self.voice.warn(format_args!(
                        "{came}; waiting counts against the lease, so set --lease higher than \
                         --wait plus --budget"
                    ));
                    exit::USAGE
                } else {
                    self.voice.warn(format_args!("{came}"));
                    self.conflict
                }
            }
            Missed::Otherwise(failure) => {
                self.voice.warn(format_args!("{key} not acquired after {waited}: {}", failure.message));
                failure.code
            }
        }
    }
}

/// Closes the client after a failed acquire. A signal stops the wait.
///
/// On the extended protocol, the client gets its full close timeout instead of `limit`. Its cancel may have
/// to wait for an election, and exiting earlier would orphan a grant whose reply was lost (`XA-3`).
async fn leave(client: &Client, signals: &mut Signals, limit: Duration) {
    let limit = if client.has_used_extension() { Duration::MAX } else { limit };
    tokio::select! {
        _ = timeout(limit, client.close()) => {}
        _ = signals.next_passed_on() => {}
    }
}
