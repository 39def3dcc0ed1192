//! The acquire step shared by `ticketing run` and `ticketing acquire`, with its progress and error messages.

use std::fmt;
use std::time::Duration;

use ticketing_program::Escaped;
use ticketing_tokio::{AcquireError, Blocker, now};
use tokio::time::timeout;

use super::blocker;
use super::client::{Client, Held, NotAcquired};
use super::longest::Longest;
use super::plan::{Plan, seconds};
use super::progress::{Progress, ProgressMode};
use super::report::{JobResult, ReportFields};
use super::request::Request;
use super::signals::{Signal, Signals};
use crate::exit::{self, say};

/// How long an interrupted wait allows for closing the client, which releases a grant that was in flight.
/// Closing the connections then removes the waiter from the queue.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(250);
/// The time beyond `--wait` that a failed acquire may take, including cleanup.
const BEYOND_WAIT: Duration = Duration::from_secs(5);

/// The amount of output on stderr.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Verbosity {
    Quiet,
    Plain,
    Verbose,
}

impl Verbosity {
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
pub(crate) enum AcquireFailure {
    /// The error has been printed, and this is the exit code.
    Code(u8),
    /// A signal interrupted the wait.
    Signal(Signal),
}

/// What a failed acquire shows about the lock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Conflict {
    /// Another client has it.
    Held,
    /// Nothing shows that a job is running elsewhere, so `-E` must not hide that it did not run here.
    JobNotRunning,
    Unknown,
}

impl Conflict {
    fn of(missed: &NotAcquired, is_job: bool) -> Self {
        // A wait can also time out without a reply, or behind readers or a key set. A job is an exclusive holder.
        let names_job = |why: &AcquireError| {
            let holder = why.blocker().and_then(|blocker| blocker.holder.as_ref());
            holder.is_some_and(|holder| holder.limit.is_exclusive())
        };
        match missed {
            NotAcquired::Definite(why) if names_job(why) => Self::Held,
            _ if is_job => Self::JobNotRunning,
            NotAcquired::Definite(why) if why.is_timeout() => Self::Held,
            _ => Self::Unknown,
        }
    }
}

/// An acquire and its reporting options.
pub(crate) struct Acquisition<'a> {
    pub(crate) request: &'a Request,
    pub(crate) plan: Plan,
    pub(crate) verbosity: Verbosity,
    /// The exit code for a lock that was definitely not acquired.
    pub(crate) conflict: u8,
}

impl Acquisition<'_> {
    /// Acquires the lock. On success, calls `taken` before doing anything else.
    pub(crate) async fn acquire(
        &self,
        client: &Client,
        signals: &mut Signals,
        fields: &mut ReportFields,
        taken: impl FnOnce(&Held),
    ) -> Result<Held, AcquireFailure> {
        let begun = now();
        let wanted = match self.verbosity {
            Verbosity::Quiet => ProgressMode::Nothing,
            Verbosity::Verbose => ProgressMode::Lines,
            Verbosity::Plain => ProgressMode::Count,
        };
        let progress = Progress::new(self.request.key(), self.plan.wait, wanted);
        let cause = async || Some(blocker::summary(&client.blocker(self.request).await?, self.request));
        let warn = |text: &str| progress.interrupt(text);
        let mut longest = Longest::default();
        let outcome = tokio::select! {
            outcome = client.acquire(self.request, &warn) => Ok(outcome),
            signal = signals.next_terminating() => Err(signal),
            () = progress.show(|| client.is_ready(), cause) => unreachable!("`show` never returns"),
            () = longest.track(client, self.request), if fields.wants_blocker => unreachable!("`track` never returns"),
        };
        drop(progress);
        let waited = now().saturating_since(begun);
        fields.waited = Some(waited);
        if let Ok(Err(NotAcquired::Definite(why))) = &outcome
            && let Some(blocker) = why.blocker()
        {
            longest.see(blocker.clone(), waited);
        }
        // A query can overtake the reply to the acquire, and then names the new hold itself.
        let granted = outcome.as_ref().ok().and_then(|outcome| outcome.as_ref().ok()).map(Held::token);
        let is_other = |blocker: &Blocker| blocker.holder.as_ref().is_none_or(|it| Some(it.token) != granted);
        fields.waited_for = longest.blocker.filter(is_other);
        let outcome = match outcome {
            Ok(outcome) => outcome,
            Err(signal) => {
                self.verbosity.detail(format_args!("received {signal} while waiting for the lock"));
                close_client(client, signals, CLOSE_TIMEOUT).await;
                return Err(AcquireFailure::Signal(signal));
            }
        };
        match outcome {
            Ok(held) => {
                taken(&held);
                let left = held.valid_until().saturating_since(now());
                let token = held.token().value();
                fields.acquired = Some(true);
                fields.token = Some(token);
                fields.slot = Some(held.slot());
                fields.lease_left = Some(left);
                let slot = self.request.sharing_option.map(|_| format!(", slot {}", held.slot()));
                let slot = slot.unwrap_or_default();
                let key = Escaped(self.request.key());
                let waited = waited.as_secs_f64();
                let left = left.as_secs_f64();
                self.verbosity.detail(format_args!(
                    "{key} acquired after {waited:.3} s, token {token}{slot}, {left:.3} s of the lease left"
                ));
                Ok(held)
            }
            Err(missed) => {
                fields.acquired = missed.is_definite().then_some(false);
                let is_job = fields.number.is_some();
                let conflict = Conflict::of(&missed, is_job);
                fields.result = (conflict == Conflict::Held).then_some(JobResult::RunningElsewhere);
                let code = self.describe_failure(missed, conflict, waited, client.has_used_extension());
                // This is the last chance to release a grant that arrived too late.
                let left = (begun + self.plan.wait + BEYOND_WAIT).saturating_since(now());
                close_client(client, signals, left).await;
                Err(AcquireFailure::Code(code))
            }
        }
    }

    fn describe_failure(
        &self,
        missed: NotAcquired,
        conflict: Conflict,
        waited: Duration,
        is_extended: bool,
    ) -> u8 {
        let code = if conflict == Conflict::JobNotRunning { exit::NOT_ACQUIRED } else { self.conflict };
        let keys = self.request.keys.join(", ");
        let key = Escaped(&keys);
        let waited = seconds(waited);
        match missed {
            NotAcquired::Definite(why) => {
                let own = why.blocker().and_then(|blocker| blocker::own_hold(blocker, self.request));
                let why_text = why.to_string();
                let own = own.unwrap_or_default();
                let text = format!("{key} not acquired after {waited}: {}{own}", Escaped(&why_text));
                // With `--no-wait`, a held lock is expected, and the exit code is enough to report it.
                if self.plan.wait.is_zero() && conflict == Conflict::Held {
                    self.verbosity.detail(format_args!("{text}"));
                } else {
                    self.verbosity.warn(format_args!("{text}"));
                }
                code
            }
            NotAcquired::TooLate { left, needed } => {
                let left = seconds(left);
                let needed = seconds(needed);
                let problem = format!(
                    "{key} was granted too late: after {waited}, {left} of the lease remained, but \
                     the command needs {needed}"
                );
                let plan = self.request.fallback.as_ref().map_or(self.plan, |fallback| fallback.plan);
                if plan.may_come_too_late() && !is_extended {
                    self.verbosity.warn(format_args!(
                        "{problem}; waiting counts against the lease, so set --lease higher than \
                         --wait plus --budget"
                    ));
                    exit::USAGE
                } else {
                    self.verbosity.warn(format_args!("{problem}"));
                    code
                }
            }
            NotAcquired::Other(failure) => {
                // A set-up that is refused must be noticed, even in a quiet job.
                let verbosity = if failure.code == exit::USAGE { Verbosity::Plain } else { self.verbosity };
                verbosity.warn(format_args!("{key} not acquired after {waited}: {}", failure.message));
                failure.code
            }
        }
    }
}

/// Closes the client after a failed acquire. A signal stops the wait.
///
/// On the extended protocol, the client gets its full close timeout instead of `limit`. Its cancel may have
/// to wait for an election, and exiting earlier would orphan a grant whose reply was lost (`XA-3`).
async fn close_client(client: &Client, signals: &mut Signals, limit: Duration) {
    let limit = if client.has_used_extension() { Duration::MAX } else { limit };
    tokio::select! {
        _ = timeout(limit, client.close()) => {}
        _ = signals.next_terminating() => {}
    }
}
