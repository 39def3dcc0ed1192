//! The last five minutes of statistics, so that a newly opened web UI can draw graphs immediately.

use std::collections::VecDeque;
use std::time::Duration;

use ticketing_host::server::Overview;
use ticketing_proto::histogram::Histogram;
use ticketing_proto::server::Statistics;
use tokio::time::Instant;

use super::schema::{Graphs, Recent, Waits};
use super::view::seconds;

/// The interval between stored samples, and the number of samples that cover five minutes.
const STEP: Duration = Duration::from_secs(5);
const LOOKS: usize = 60;
/// Tolerance for jitter in the one-second sampling timer.
const EARLY: Duration = Duration::from_millis(500);

/// The stored samples, oldest first.
#[derive(Default)]
pub(super) struct Past(VecDeque<Look>);

struct Look {
    at: Instant,
    held: u64,
    waiting: u64,
    seen: Statistics,
}

impl Look {
    fn granted(&self) -> u64 {
        self.seen.granted_at_once + self.seen.granted_waiters
    }

    fn granted_per_second_since(&self, before: &Self) -> f64 {
        let span = (self.at - before.at).as_secs_f64();
        if span > 0.0 { tenths(self.granted().saturating_sub(before.granted()) as f64 / span) } else { 0.0 }
    }
}

impl Past {
    /// Stores a sample if one is due, and returns a summary of the recent activity.
    pub(super) fn note(&mut self, overview: &Overview) -> Recent {
        let (now, usage) = (Instant::now(), overview.usage);
        let seen = overview.statistics.clone();
        let look = Look { at: now, held: usage.keys.used, waiting: usage.waiters.used, seen };
        let recent = self.until(&look);
        if self.0.back().is_none_or(|last| now - last.at + EARLY >= STEP) {
            if self.0.len() == LOOKS {
                self.0.pop_front();
            }
            self.0.push_back(look);
        }
        recent
    }

    fn until(&self, now: &Look) -> Recent {
        let first = self.0.front().unwrap_or(now);
        // The latest sample may be too recent to give a meaningful rate.
        let lately = self.0.iter().rev().find(|look| now.at - look.at >= STEP).unwrap_or(first);
        let steps = self.0.iter().zip(self.0.iter().skip(1));
        // Counters may restart at 0 when a node becomes the leader again.
        let since = |count: fn(&Statistics) -> u64| count(&now.seen).saturating_sub(count(&first.seen));
        Recent {
            seconds: seconds(now.at - first.at),
            granted_per_second: now.granted_per_second_since(lately),
            timed_out: since(|seen| seen.timed_out),
            busy: since(|seen| seen.busy),
            expired: since(|seen| seen.expired),
            broken: since(|seen| seen.broken),
            waits: waits(&first.seen.waits, &now.seen.waits),
            graphs: Graphs {
                step_seconds: STEP.as_secs(),
                granted_per_second: steps.map(|(one, next)| next.granted_per_second_since(one)).collect(),
                keys: self.0.iter().skip(1).map(|look| look.held).collect(),
                waiters: self.0.iter().skip(1).map(|look| look.waiting).collect(),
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
    let within = |share: f64| {
        let (mut start, mut left) = (0.0, share * total as f64);
        for &(end, count) in &counts {
            let (Some(end), count) = (end, count as f64) else { break };
            if left <= count {
                // Interpolate linearly within the bucket.
                return start + (end - start) * left / count;
            }
            (start, left) = (end, left - count);
        }
        start
    };
    (total > 0).then(|| Waits { count: total, p50: within(0.5), p90: within(0.9), p99: within(0.99) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_are_those_between_two_looks_to_the_bucket() {
        let mut histogram = Histogram::default();
        histogram.record(100_000_000_000);
        let before = histogram.clone();
        assert_eq!(waits(&before, &histogram), None);
        for _ in 0..98 {
            histogram.record(700_000_000);
        }
        (0..2).for_each(|_| histogram.record(3_000_000_000));
        let found = waits(&before, &histogram).expect("there were some");
        assert_eq!(found.count, 100);
        assert!(found.p50 > 0.5 && found.p50 < found.p90 && found.p90 <= 1.0, "{found:?}");
        assert!(found.p99 > 2.0 && found.p99 <= 4.0, "{found:?}");
    }
}
