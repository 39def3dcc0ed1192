//! The last five minutes of statistics, so that a newly opened web UI can draw graphs immediately.

use std::collections::VecDeque;
use std::time::Duration;

use ticketing_host::server::Overview;
use ticketing_proto::histogram::Histogram;
use ticketing_proto::server::{NotReady, Statistics};
use tokio::time::Instant;

use super::schema::{Graphs, Recent, Waits};
use super::view::seconds;

/// The interval between stored samples, and the number of samples that cover five minutes.
const STEP: Duration = Duration::from_secs(5);
const SAMPLES: usize = 60;
/// Tolerance for jitter in the one-second sampling timer.
const JITTER: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(super) struct Samples {
    /// Oldest first.
    stored: VecDeque<Sample>,
    /// The latest sample without the lock table, whether or not it was stored.
    before_takeover: Option<Sample>,
}

#[derive(Clone)]
struct Sample {
    at: Instant,
    held: u64,
    waiting: u64,
    stats: Statistics,
    /// Whether the server had the lock table. Otherwise `held` and `waiting` mean nothing.
    is_known: bool,
}

impl Sample {
    fn granted(&self) -> u64 {
        self.stats.granted_at_once + self.stats.granted_waiters
    }

    fn granted_per_second_since(&self, before: &Self) -> f64 {
        let span = (self.at - before.at).as_secs_f64();
        if span > 0.0 { tenths(self.granted().saturating_sub(before.granted()) as f64 / span) } else { 0.0 }
    }
}

impl Samples {
    /// Stores a sample if one is due, and returns a summary of the recent activity.
    pub(super) fn record(&mut self, overview: &Overview) -> Recent {
        let now = Instant::now();
        let usage = overview.usage;
        let stats = overview.statistics.clone();
        let is_known = !matches!(
            overview.readiness,
            Err(NotReady::Moved | NotReady::NoLeader | NotReady::Quarantined { .. })
        );
        let sample = Sample { at: now, held: usage.keys.used, waiting: usage.waiters.used, stats, is_known };
        if !is_known {
            self.before_takeover = Some(sample.clone());
        }
        let recent = self.summarize(&sample);
        if self.stored.back().is_none_or(|last| now - last.at + JITTER >= STEP) {
            if self.stored.len() == SAMPLES {
                self.stored.pop_front();
            }
            self.stored.push_back(sample);
        }
        recent
    }

    fn summarize(&self, now: &Sample) -> Recent {
        // The summary covers only the time since the server last took over the lock table.
        let oldest = self.stored.front().unwrap_or(now);
        let first = self.before_takeover.as_ref().filter(|sample| sample.at > oldest.at).unwrap_or(oldest);
        // The latest sample may be too recent to give a meaningful rate.
        let previous = self.stored.iter().rev().find(|sample| now.at - sample.at >= STEP);
        let previous = previous.filter(|sample| sample.at > first.at).unwrap_or(first);
        let steps = self.stored.iter().zip(self.stored.iter().skip(1));
        let since = |count: fn(&Statistics) -> u64| count(&now.stats).saturating_sub(count(&first.stats));
        Recent {
            seconds: seconds(now.at - first.at),
            granted_per_second: now.granted_per_second_since(previous),
            timed_out: since(|stats| stats.timed_out),
            busy: since(|stats| stats.busy),
            expired: since(|stats| stats.expired),
            broken: since(|stats| stats.broken),
            waits: waits(&first.stats.waits, &now.stats.waits),
            graphs: Graphs {
                step_seconds: STEP.as_secs(),
                granted_per_second: steps.map(|(one, next)| next.granted_per_second_since(one)).collect(),
                keys: self.stored.iter().skip(1).map(|sample| sample.held).collect(),
                waiters: self.stored.iter().skip(1).map(|sample| sample.waiting).collect(),
                known: self.stored.iter().skip(1).map(|sample| sample.is_known).collect(),
            },
        }
    }
}

fn tenths(number: f64) -> f64 {
    (number * 10.0).round() / 10.0
}

/// Estimates the wait time percentiles of the grants between two samples. Returns `None` if there were none.
fn waits(before: &Histogram, now: &Histogram) -> Option<Waits> {
    let counts = before.buckets().zip(now.buckets());
    let counts: Vec<_> = counts.map(|((_, old), (end, new))| (end, new.saturating_sub(old))).collect();
    let total: u64 = counts.iter().map(|(_, count)| count).sum();
    let percentile = |share: f64| {
        if total == 1 {
            return now.sum() - before.sum();
        }
        // The nearest rank, so that percentiles that fall on the same grant are equal.
        let mut start = 0.0;
        let mut left = (share * total as f64).ceil() - 0.5;
        for &(end, count) in &counts {
            let Some(end) = end else { break };
            let count = count as f64;
            if left <= count {
                // Interpolate linearly within the bucket.
                return start + (end - start) * left / count;
            }
            start = end;
            left -= count;
        }
        start
    };
    (total > 0).then(|| Waits {
        count: total,
        p50: percentile(0.5),
        p90: percentile(0.9),
        p99: percentile(0.99),
    })
}

#[cfg(test)]
mod tests {
    use ticketing_proto::id::Token;
    use ticketing_proto::lock::TokenRange;
    use ticketing_proto::server::{Hub, ServerConfig};
    use ticketing_proto::wire::auth::Secret;

    use super::*;

    fn overview(readiness: Result<(), NotReady>, broken: u64) -> Overview {
        let now = ticketing_proto::time::Instant::ORIGIN;
        let token = |value| Token::new(value).expect("not 0");
        let tokens = TokenRange { next: token(1), last: token(u64::MAX) };
        let config = ServerConfig::new(Secret::default(), tokens, [0; 2]);
        let hub = Hub::new(now, config).expect("the default limits are valid");
        let mut overview = Overview::new(now, &hub, readiness);
        overview.statistics.broken = broken;
        overview
    }

    /// Records one overview per second, and returns the last summary.
    async fn record_for(samples: &mut Samples, seconds: u32, overview: &Overview) -> Recent {
        let mut last = None;
        for _ in 0..seconds {
            last = Some(samples.record(overview));
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        last.expect("at least one second")
    }

    #[tokio::test(start_paused = true)]
    async fn a_summary_covers_the_first_seconds_after_a_takeover() {
        for reason in [NotReady::NoLeader, NotReady::Moved, NotReady::Quarantined { secs: 1 }] {
            let mut samples = Samples::default();
            record_for(&mut samples, 6, &overview(Ok(()), 0)).await;
            record_for(&mut samples, 6, &overview(Err(reason), 3)).await;
            let leading = overview(Ok(()), 4);
            let recent = record_for(&mut samples, 1, &leading).await;
            assert_eq!((recent.broken, recent.seconds), (1, 1.0));
            let recent = record_for(&mut samples, 289, &leading).await;
            assert_eq!((recent.broken, recent.seconds), (1, 290.0));
            let recent = record_for(&mut samples, 20, &leading).await;
            assert_eq!(recent.broken, 0, "the break is more than five minutes old");
        }
    }

    #[test]
    fn one_grant_has_one_wait_time() {
        let (before, mut histogram) = (Histogram::default(), Histogram::default());
        histogram.record(750_000_000);
        assert_eq!(waits(&before, &histogram), Some(Waits { count: 1, p50: 0.75, p90: 0.75, p99: 0.75 }));
        histogram.record(3_000_000_000);
        let found = waits(&before, &histogram).expect("waits were recorded");
        assert!(found.p50 < 1.0 && found.p90 > 2.0 && found.p90.total_cmp(&found.p99).is_eq(), "{found:?}");
    }

    #[test]
    fn percentiles_cover_only_waits_between_the_samples() {
        let mut histogram = Histogram::default();
        histogram.record(100_000_000_000);
        let before = histogram.clone();
        assert_eq!(waits(&before, &histogram), None);
        for _ in 0..98 {
            histogram.record(700_000_000);
        }
        (0..2).for_each(|_| histogram.record(3_000_000_000));
        let found = waits(&before, &histogram).expect("waits were recorded");
        assert_eq!(found.count, 100);
        assert!(found.p50 > 0.5 && found.p50 < found.p90 && found.p90 <= 1.0, "{found:?}");
        assert!(found.p99 > 2.0 && found.p99 <= 4.0, "{found:?}");
    }
}
