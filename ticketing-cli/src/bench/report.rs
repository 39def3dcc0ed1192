//! The output of `bench`: per-second progress lines and the final report.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde::Serialize;

use super::checker::{Evidence, Fault};
use super::plan::Plan;
use super::stats::{Latency, Second, Stats};

/// The report. Latencies are in nanoseconds, other times in seconds.
#[derive(Serialize)]
pub(super) struct Report {
    /// The start time in Unix seconds.
    started: f64,
    seconds: f64,
    connections: u32,
    window: u32,
    rate: Option<u32>,
    keys: u32,
    operations: u64,
    operations_per_second: f64,
    /// The open-loop operations that were scheduled but never started.
    not_begun: u64,
    acquire: Option<Latency>,
    release: Option<Latency>,
    errors: BTreeMap<&'static str, u64>,
    /// The CPU time of the load generator.
    cpu_seconds: f64,
    violation: Option<Violation>,
    each_second: Vec<Line>,
}

#[derive(Serialize)]
struct Violation {
    fault: &'static str,
    grants: [Granted; 2],
    /// The lease expiry of the earlier hold, if that hold was unreleased.
    valid_until: Option<f64>,
}

#[derive(Serialize)]
struct Granted {
    key: String,
    token: u64,
    /// Seconds since the start of the run.
    at: f64,
}

#[derive(Serialize)]
struct Line {
    at: f64,
    operations: u64,
    errors: u64,
    acquire: Option<Latency>,
}

/// The inputs of the report other than the statistics.
pub(super) struct RunInfo<'a> {
    pub(super) plan: &'a Plan,
    /// The start time since the Unix epoch.
    pub(super) started: Duration,
    pub(super) cpu: Duration,
    pub(super) not_begun: u64,
    pub(super) evidence: Option<Evidence<'a>>,
}

impl Report {
    pub(super) fn new(stats: &Stats, info: &RunInfo<'_>) -> Self {
        let seconds = stats.seconds().last().map_or(0.0, |second| second.at.as_secs_f64());
        let each_second = stats.seconds().iter().map(|second| Line {
            at: rounded(second.at),
            operations: second.operations,
            errors: second.errors,
            acquire: second.latency,
        });
        Self {
            started: rounded(info.started),
            seconds,
            connections: info.plan.connections,
            window: info.plan.window,
            rate: info.plan.rate.map(std::num::NonZeroU32::get),
            keys: info.plan.keys(),
            operations: stats.operations(),
            operations_per_second: (stats.operations() as f64 / seconds.max(f64::EPSILON)).round(),
            not_begun: info.not_begun,
            acquire: stats.acquires(),
            release: stats.releases(),
            errors: stats.errors().collect(),
            cpu_seconds: rounded(info.cpu),
            violation: info.evidence.as_ref().map(Violation::new),
            each_second: each_second.collect(),
        }
    }

    /// Returns the operations per second.
    pub(super) const fn rate(&self) -> f64 {
        self.operations_per_second
    }

    /// Returns the load generator's CPU utilization, from 0 to 1.
    pub(super) fn busy(&self) -> f64 {
        self.cpu_seconds / self.seconds.max(f64::EPSILON)
    }
}

impl Violation {
    fn new(evidence: &Evidence<'_>) -> Self {
        let violation = evidence.violation;
        let (fault, valid_until) = match violation.fault {
            Fault::HeldTwice { until } => ("held_twice", Some(evidence.seconds(until))),
            Fault::NotIncreasing => ("token_not_risen", None),
            Fault::Repeated => ("token_repeated", None),
        };
        let grants = [violation.earlier, violation.later].map(|grant| Granted {
            key: evidence.key(grant).to_owned(),
            token: grant.token,
            at: evidence.seconds(grant.at),
        });
        Self { fault, grants, valid_until }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seconds, connections, window, operations, .. } = self;
        let rate =
            self.rate.map_or("closed loop".to_owned(), |rate| format!("open loop at {rate} operations/s"));
        writeln!(f, "load        {seconds:.1} s, connections {connections}, window {window}, {rate}")?;
        writeln!(f, "operations  {operations}, {} per second", self.operations_per_second)?;
        if self.not_begun > 0 {
            writeln!(f, "not begun   {} scheduled operations", self.not_begun)?;
        }
        for (name, latency) in [("acquire", self.acquire), ("release", self.release)] {
            if let Some(Latency { p50, p90, p99, p999, max }) = latency {
                let [p50, p90, p99, p999, max] = [p50, p90, p99, p999, max].map(millis);
                writeln!(f, "{name:10}  p50 {p50}, p90 {p90}, p99 {p99}, p99.9 {p999}, max {max} ms")?;
            }
        }
        let errors: Vec<String> = self.errors.iter().map(|(kind, count)| format!("{kind} {count}")).collect();
        let errors = if errors.is_empty() { "none".to_owned() } else { errors.join(", ") };
        writeln!(f, "errors      {errors}")?;
        match self.violation {
            Some(_) => writeln!(f, "locks       VIOLATED"),
            None => writeln!(f, "locks       no key had two holders, and tokens rose"),
        }
    }
}

/// Formats the progress line for one second.
pub(super) fn line(second: &Second) -> String {
    let rate = second.operations as f64 / second.span.as_secs_f64().max(f64::EPSILON);
    let latency = match second.latency {
        Some(Latency { p50, p99, max, .. }) => {
            format!("acquire p50 {}, p99 {}, max {} ms", millis(p50), millis(p99), millis(max))
        }
        None => "nothing acquired".to_owned(),
    };
    format!("{:5.0} s: {rate:8.0} operations/s, {latency}, errors {}", second.at.as_secs_f64(), second.errors)
}

fn millis(nanos: u64) -> String {
    format!("{:.3}", nanos as f64 / 1e6)
}

/// Converts to seconds, rounded to microseconds.
fn rounded(span: Duration) -> f64 {
    (span.as_secs_f64() * 1e6).round() / 1e6
}
