//! The conformance suite for clients.
//!
//! Scripted servers simulate slow, unresponsive, misbehaving and redirecting nodes. A *shim* wraps the client
//! under test and reports the results of its calls.
//!
//! A shim is a process or thread that reads commands and writes responses as JSON lines. The crate's README
//! specifies this protocol and links to an example. HTTP.md does the same for clients of the HTTP API.

mod cases;
#[cfg(feature = "tls")]
mod certificates;
mod faults;
mod harness;
mod http;
mod http_cases;
mod protocol;
mod servers;
mod shim;
mod silent;
mod socket;
mod timeline;
mod trust;

use std::sync::Arc;
use std::time::Duration;

use crate::case::{Case, CaseInfo, Stop, Verdict};
use crate::feature::Feature;
use crate::gaps::Gaps;
use crate::report::Report;
use crate::run::{RunConfig, Schedule};
use crate::select::Selection;
use crate::transcript::Transcript;

use harness::Harness;
use servers::Greeting;
pub use shim::{Launch, Program, Shim};
use timeline::Event;

/// The default number of quick cases that run concurrently. They spend most of their time waiting.
const QUICK_CONCURRENCY: usize = 24;
/// The same for HTTP clients, whose runtimes are often slow to start.
const HTTP_CONCURRENCY: usize = 12;
/// The time limit of an attempt, in addition to the configured timeout.
const CASE_LIMIT: Duration = Duration::from_secs(60);
/// How often the check of a required feature is repeated if it is late.
const PROBE_RETRIES: usize = 2;

/// Returns the metadata of all cases for TCP clients, in report order.
#[must_use]
pub fn cases() -> Vec<CaseInfo> {
    cases::all().map(|case| case.info()).collect()
}

/// Returns the metadata of all cases for HTTP clients, in report order.
#[must_use]
pub fn http_cases() -> Vec<CaseInfo> {
    http_cases::all().map(|case| case.info()).collect()
}

/// The settings that the cases read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Settings {
    pub(crate) timeout: Duration,
    pub(crate) tolerance: Duration,
    pub(crate) seed: u64,
    pub(crate) is_http: bool,
}

/// Configures and runs the client cases.
pub struct Suite {
    launcher: Arc<dyn Launch>,
    settings: Settings,
    at_once: usize,
    config: RunConfig,
}

impl Suite {
    /// Creates a suite with a random seed, a 10 s timeout and a 2 s tolerance.
    pub fn new(launcher: impl Launch + 'static) -> Self {
        Self {
            launcher: Arc::new(launcher),
            settings: Settings {
                timeout: Duration::from_secs(10),
                tolerance: Duration::from_secs(2),
                seed: fastrand::u64(..),
                is_http: false,
            },
            at_once: QUICK_CONCURRENCY,
            config: RunConfig { subject: "the client".to_owned(), ..RunConfig::default() },
        }
    }

    /// Like [`new`](Self::new), for a client of the HTTP API.
    pub fn http(launcher: impl Launch + 'static) -> Self {
        let mut suite = Self::new(launcher).at_once(HTTP_CONCURRENCY);
        suite.settings.is_http = true;
        suite
    }

    /// Sets the client's name in the report.
    #[must_use]
    pub fn subject(mut self, subject: impl Into<String>) -> Self {
        self.config.subject = subject.into();
        self
    }

    /// Sets how long a case waits for an expected event, beyond the time that the protocol allows.
    #[must_use]
    pub const fn timeout(mut self, timeout: Duration) -> Self {
        self.settings.timeout = timeout;
        self
    }

    /// Sets how late a timed event, such as an acquire timeout, may be.
    #[must_use]
    pub const fn tolerance(mut self, tolerance: Duration) -> Self {
        self.settings.tolerance = tolerance;
        self
    }

    /// Sets how many quick cases run concurrently. Slow cases do not count toward this limit.
    ///
    /// The default is 24, or 12 for HTTP, because each case may start a process. If clients are cheap to
    /// start, a higher value shortens the run.
    #[must_use]
    pub const fn at_once(mut self, at_once: usize) -> Self {
        self.at_once = at_once;
        self
    }

    /// Sets the seed for the fencing tokens that the scripted servers grant.
    #[must_use]
    pub const fn seed(mut self, seed: u64) -> Self {
        self.settings.seed = seed;
        self
    }

    /// Selects the cases to run.
    #[must_use]
    pub fn select(mut self, selection: Selection) -> Self {
        self.config.selection = selection;
        self
    }

    /// Sets the expected failures.
    #[must_use]
    pub fn known_gaps(mut self, gaps: Gaps) -> Self {
        self.config.gaps = gaps;
        self
    }

    /// Sets whether a failed SHOULD case also fails the run.
    #[must_use]
    pub const fn strict(mut self, is_strict: bool) -> Self {
        self.config.is_strict = is_strict;
        self
    }

    /// Sets the features without which the run fails. The suite checks each with the shim's `require`
    /// command.
    #[must_use]
    pub fn require(mut self, features: impl IntoIterator<Item = Feature>) -> Self {
        self.config.required = features.into_iter().collect();
        self
    }

    /// Runs the selected cases and blocks until they finish. The default selection takes less than a minute
    /// with a conforming client.
    #[must_use]
    pub fn run(self) -> Report {
        let Self { launcher, settings, at_once, config } = self;
        let schedule = Schedule {
            quick_concurrency: at_once,
            limit: CASE_LIMIT + settings.timeout,
            last_case_extra: Duration::ZERO,
            tolerance: settings.tolerance,
        };
        let harness =
            move |transcript: &Transcript| Harness::new(Arc::clone(&launcher), transcript, settings);
        let for_cases = harness.clone();
        let cases: Vec<Case<Harness>> =
            if settings.is_http { http_cases::all().collect() } else { cases::all().collect() };
        let set_up = if settings.is_http { set_up_http } else { set_up };
        config.run(
            settings.seed,
            cases.into_iter(),
            schedule,
            || {
                let transcript = Transcript::new();
                set_up(&mut harness(&transcript)).map_err(|stop| set_up_error(stop, &transcript))
            },
            move |case, transcript, _| case.run(&mut for_cases(transcript)),
            |feature, _| {
                let transcript = Transcript::new();
                let probe = || {
                    let mut harness = harness(&transcript);
                    set_up(&mut harness).and_then(|()| harness.require(feature.name()))
                };
                retry_if_late(probe).map_err(|stop| set_up_error(stop, &transcript))
            },
        )
    }
}

impl std::fmt::Debug for Suite {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Suite").field("subject", &self.config.subject).finish_non_exhaustive()
    }
}

/// Checks, before the first case, that the shim's client connects, authenticates, sends acquires and reports
/// their results.
fn set_up(harness: &mut Harness) -> Verdict {
    harness.open(&[Greeting::Challenge])?;
    harness.take(
        "the response to a challenge, from a client that connects when it is opened, without waiting for its \
         first call",
        |event| matches!(event, Event::Responded { .. }).then_some(()),
    )?;
    harness.sentinel()
}

fn set_up_http(harness: &mut Harness) -> Verdict {
    harness.open_http(1)
}

/// Repeats a probe that was late or disturbed.
fn retry_if_late(probe: impl Fn() -> Verdict) -> Verdict {
    for _ in 0..PROBE_RETRIES {
        match probe() {
            Err(Stop::Late(_) | Stop::Disturbed(_)) => {}
            verdict => return verdict,
        }
    }
    probe()
}

/// Describes a failure outside a case, whose transcript no report shows.
fn set_up_error(stop: Stop, transcript: &Transcript) -> String {
    let cause = match stop {
        Stop::Failed(failure) | Stop::Late(failure) | Stop::Disturbed(failure) => {
            format!("{}; expected: {}", failure.got, failure.right.join(" or "))
        }
        Stop::NotRun(reason) => reason,
    };
    cause + &shim::stray_output(transcript)
}
