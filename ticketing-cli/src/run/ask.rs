//! Asks for a lock, and says what comes of it: what `ticketing run` and `ticketing acquire` have in common.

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

/// How long the servers are taken leave of after a wait that was broken off: a grant that was on its way is released.
/// The end of the connections then takes it out of the queue.
const LEAVE: Duration = Duration::from_millis(250);
/// How much longer than the wait all may take that comes before the lock.
const BEYOND_WAIT: Duration = Duration::from_secs(5);

/// How much is said on stderr.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Voice {
    Quiet,
    Plain,
    Verbose,
}

impl Voice {
    /// As `--quiet` and `--verbose` have it.
    pub(crate) const fn new(quiet: bool, verbose: bool) -> Self {
        match (quiet, verbose) {
            (true, _) => Self::Quiet,
            (false, true) => Self::Verbose,
            (false, false) => Self::Plain,
        }
    }

    /// Says something that all should know who have not asked for silence.
    pub(crate) fn warn(self, text: fmt::Arguments<'_>) {
        if self != Self::Quiet {
            say(text);
        }
    }

    /// Says something to those who want to know (`-v`).
    pub(crate) fn detail(self, text: fmt::Arguments<'_>) {
        if self == Self::Verbose {
            say(text);
        }
    }
}

/// Why there is no lock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Without {
    /// What is to be said has been said; this is the exit code.
    Code(u8),
    /// A signal has ended the wait.
    Signal(Signal),
}

/// What is asked for.
pub(crate) struct Asking<'a> {
    pub(crate) request: &'a Request,
    pub(crate) plan: Plan,
    pub(crate) voice: Voice,
    /// The exit code where the lock was not acquired, and that is certain.
    pub(crate) conflict: u8,
}

impl Asking<'_> {
    /// Asks, and waits. `taken` hears of the lock before anything else happens.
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
                // The release of a grant that came too late goes out now or never.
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
                // Who does not want to wait knows by the exit code that another one is at it.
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
