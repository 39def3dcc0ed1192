//! Limits how often `top` lists the locks, because each listing scans every lock on the server.

use std::time::{Duration, Instant};

use super::Query;
use crate::exit::Failure;

/// The next scan waits this many times as long as the faster of the last two took, as in the web UI. One slow
/// reply may be a stall, but a large table slows them all.
const BACKOFF_FACTOR: u32 = 10;

pub(super) struct Listing<T> {
    /// The result of the last scan, with its query and the time from which it may be repeated.
    last: Option<(T, Query, Instant)>,
    last_duration: Duration,
}

impl<T: Clone> Listing<T> {
    pub(super) const fn new() -> Self {
        Self { last: None, last_duration: Duration::ZERO }
    }

    /// Returns the last result, or that of `scan` if one is due or the query has changed.
    ///
    /// `latency` is the time of a request that scans nothing, which does not delay the next scan.
    pub(super) fn refresh(
        &mut self,
        query: Query,
        latency: Duration,
        now: impl Fn() -> Instant,
        scan: impl FnOnce() -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let start = now();
        if let Some((locks, last_query, due)) = &self.last
            && *last_query == query
            && start < *due
        {
            return Ok(locks.clone());
        }
        let locks = scan()?;
        let end = now();
        let duration = (end - start).saturating_sub(latency);
        let due = end + BACKOFF_FACTOR * duration.min(self.last_duration);
        self.last_duration = duration;
        self.last = Some((locks.clone(), query, due));
        Ok(locks)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::operate::args::Order;

    /// Refreshes once a second with each order, and returns the number of the refresh whose scan each one shows.
    fn scans_shown(orders: &[Order], latency_ms: u64, request_ms: &[u64]) -> Vec<usize> {
        let start = Instant::now();
        let clock = Cell::new(start);
        let mut listing = Listing::new();
        let mut shown = Vec::new();
        for (number, &order) in orders.iter().enumerate() {
            clock.set(clock.get().max(start + Duration::from_secs(number as u64)));
            let scan = || {
                clock.set(clock.get() + Duration::from_millis(request_ms[number]));
                Ok(number)
            };
            let result =
                listing.refresh((order, 10), Duration::from_millis(latency_ms), || clock.get(), scan);
            shown.extend(result.ok());
        }
        shown
    }

    #[test]
    fn slow_scans_delay_the_next_by_ten_times_their_duration() {
        assert_eq!(scans_shown(&[Order::Age; 10], 0, &[300; 10]), [0, 1, 1, 1, 1, 5, 5, 5, 5, 9]);
    }

    #[test]
    fn one_slow_reply_does_not_delay_the_next_scan() {
        assert_eq!(scans_shown(&[Order::Age; 4], 1, &[1, 3000, 1, 1]), [0, 1, 2, 3]);
        assert_eq!(scans_shown(&[Order::Age; 4], 1, &[3000, 1, 1, 1]), [0, 1, 2, 3]);
    }

    #[test]
    fn a_small_table_is_listed_at_every_refresh_however_distant_the_server_is() {
        assert_eq!(scans_shown(&[Order::Age; 3], 0, &[50; 3]), [0, 1, 2]);
        assert_eq!(scans_shown(&[Order::Age; 3], 500, &[520; 3]), [0, 1, 2]);
    }

    #[test]
    fn a_new_order_is_listed_immediately() {
        assert_eq!(
            scans_shown(&[Order::Age, Order::Age, Order::Age, Order::Queue], 0, &[900; 4]),
            [0, 1, 1, 3]
        );
    }
}
