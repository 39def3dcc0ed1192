//! The metric that names the keys with long waits.

use std::time::Duration;

use ticketing_host::server::ServerAdmin;
use ticketing_proto::key::Key;

use super::key_label;
use crate::admin::page::Page;
use crate::admin::scan::{Filter, read_batch};

/// Shorter waits have no series, so that keys with brief contention create none.
const MIN_WAIT: Duration = Duration::from_secs(10);
/// The maximum number of keys that have a series.
const MAX_LISTED: usize = 1000;

/// The keys of one scrape, each with the wait of its first waiter, longest first.
#[derive(Default)]
pub(in crate::admin) struct LongWaits(Vec<(Key, Duration)>);

impl LongWaits {
    /// Reads the long waits. If there are any, it blocks while it scans the table.
    pub(in crate::admin) fn read(server: &dyn ServerAdmin) -> Self {
        let all = Filter::new(String::new(), "", true);
        let mut waits = Self::default();
        let mut batch = Vec::new();
        let mut next = (server.overview().oldest_wait >= Some(MIN_WAIT)).then_some(0);
        while let Some(place) = next {
            next = read_batch(server, &all, place, &mut batch);
            waits.add(
                batch.drain(..).filter_map(|entry| entry.queue().1.map(|wait| (entry.key().clone(), wait))),
            );
        }
        waits
    }

    fn add(&mut self, waits: impl Iterator<Item = (Key, Duration)>) {
        for (key, wait) in waits.filter(|&(_, wait)| wait >= MIN_WAIT) {
            let position = self.0.partition_point(|&(_, listed)| listed >= wait);
            // A key that moves during the scan can appear twice, and Prometheus rejects a repeated series.
            if position < MAX_LISTED && self.0.iter().all(|(listed, _)| *listed != key) {
                self.0.insert(position, (key, wait));
                self.0.truncate(MAX_LISTED);
            }
        }
    }

    /// Appends the metric.
    pub(in crate::admin) fn write(&self, page: &mut Page) {
        let help = "Current wait time of a key's first waiter, for the 1,000 longest waits of at least 10 s.";
        let waits = self.0.iter().map(|(key, wait)| (key_label(key), wait.as_secs_f64()));
        page.gauges("ticketing_key_wait_seconds", help, "key", waits);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wait(seconds: u64) -> (Key, Duration) {
        (Key::new(format!("k{seconds}").as_bytes()).unwrap(), Duration::from_secs(seconds))
    }

    #[test]
    fn only_the_longest_waits_are_listed_and_each_key_once() {
        let mut waits = LongWaits::default();
        waits.add([9, 10, 10].into_iter().map(wait));
        assert_eq!(waits.0, [wait(10)]);
        waits.add((0..1500).map(wait));
        assert_eq!(waits.0, (500..1500).rev().map(wait).collect::<Vec<_>>());
    }
}
