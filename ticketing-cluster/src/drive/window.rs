//! Decides when the leader proposes its next entry.
//!
//! When commits are fast, two entries in flight are enough, and more would only make the batches smaller. When commits
//! are slow, a request must not wait for one to finish, so further entries are spread evenly over the commit latency.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

/// The number of entries that may be in flight without pacing.
const UNPACED: usize = 2;
const MAX_IN_FLIGHT: usize = 64;
/// The shortest interval between paced entries.
const MIN_GAP: Duration = Duration::from_millis(2);
/// The approximate number of paced entries per commit latency.
const ENTRIES_PER_COMMIT: u32 = 12;

#[derive(Default)]
pub(super) struct Window {
    /// When each entry in flight was proposed.
    in_flight: VecDeque<Instant>,
    is_narrow: bool,
}

impl Window {
    pub(super) fn proposed(&mut self) {
        self.in_flight.push_back(Instant::now());
    }

    pub(super) fn committed(&mut self) {
        self.in_flight.pop_front();
    }

    /// Allows no more paced entries, so that the window drains before a leadership transfer.
    pub(super) const fn narrow(&mut self) {
        self.is_narrow = true;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.in_flight.is_empty()
    }

    pub(super) fn is_open(&self) -> bool {
        self.in_flight.len() < UNPACED || self.next_paced().is_some_and(|at| at <= Instant::now())
    }

    /// Waits until a paced entry may be proposed.
    pub(super) async fn opened(&self) {
        match self.next_paced() {
            Some(at) => sleep_until(at).await,
            None => std::future::pending().await,
        }
    }

    fn next_paced(&self) -> Option<Instant> {
        let (&oldest, &newest) = self.in_flight.front().zip(self.in_flight.back())?;
        let gap = MIN_GAP.max((newest - oldest) / ENTRIES_PER_COMMIT);
        (!self.is_narrow && self.in_flight.len() < MAX_IN_FLIGHT).then_some(newest + gap)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{advance, timeout};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_request_waits_for_a_fraction_of_the_commit_latency() {
        for latency in [50, 200, 900].map(Duration::from_millis) {
            let (mut window, mut last) = (Window::default(), Instant::now());
            for _ in 0..3000 {
                while window.in_flight.front().is_some_and(|at| at.elapsed() >= latency) {
                    window.committed();
                }
                while window.is_open() {
                    window.proposed();
                    last = Instant::now();
                }
                assert!(last.elapsed() <= latency / 10, "closed for {:?} of {latency:?}", last.elapsed());
                advance(Duration::from_millis(1)).await;
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn entries_are_bounded_when_nothing_commits() {
        let mut window = Window::default();
        while window.is_open() || timeout(Duration::from_secs(60), window.opened()).await.is_ok() {
            window.proposed();
        }
        assert_eq!(window.in_flight.len(), MAX_IN_FLIGHT);
    }
}
