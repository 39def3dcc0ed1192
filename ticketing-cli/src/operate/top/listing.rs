//! Limits how often `top` lists the locks, because each listing scans every lock on the server.

use std::time::{Duration, Instant};

use super::Query;
use crate::exit::Failure;

/// The next scan waits this many times as long as the last one took, as in the web UI.
const BACKOFF_FACTOR: u32 = 10;

/// The result of the last scan, with its query and the time from which it may be repeated.
pub(super) struct Listing<T>(Option<(T, Query, Instant)>);

impl<T: Clone> Listing<T> {
    pub(super) const fn new() -> Self {
        Self(None)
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
        if let Some((locks, last_query, due)) = &self.0
            && *last_query == query
            && start < *due
        {
            return Ok(locks.clone());
        }
        let locks = scan()?;
        let end = now();
        let due = end + BACKOFF_FACTOR * (end - start).saturating_sub(latency);
        self.0 = Some((locks.clone(), query, due));
        Ok(locks)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::operate::args::Order;

    /// Refreshes once a second with each order, and returns the number of the refresh whose scan each one shows.
    fn scans_shown(orders: &[Order], latency_ms: u64, request_ms: u64) -> Vec<usize> {
        let start = Instant::now();
        let clock = Cell::new(start);
        let mut listing = Listing::new();
        let mut shown = Vec::new();
        for (number, &order) in orders.iter().enumerate() {
            clock.set(start + Duration::from_secs(number as u64));
            let scan = || {
                clock.set(clock.get() + Duration::from_millis(request_ms));
                Ok(number)
            };
            let result =
                listing.refresh((order, 10), Duration::from_millis(latency_ms), || clock.get(), scan);
            shown.extend(result.ok());
        }
        shown
    }

    #[test]
    fn a_slow_scan_delays_the_next_by_ten_times_its_duration() {
        assert_eq!(scans_shown(&[Order::Age; 6], 0, 300), [0, 0, 0, 0, 4, 4]);
    }

    #[test]
    fn a_small_table_is_listed_at_every_refresh_however_distant_the_server_is() {
        assert_eq!(scans_shown(&[Order::Age; 3], 0, 50), [0, 1, 2]);
        assert_eq!(scans_shown(&[Order::Age; 3], 500, 520), [0, 1, 2]);
    }

    #[test]
    fn a_new_order_is_listed_immediately() {
        assert_eq!(scans_shown(&[Order::Age, Order::Age, Order::Queue], 0, 900), [0, 0, 2]);
    }
}
