//! Decides when the leader proposes its next entry.
//!
//! When commits are fast, two entries in flight are enough, and more would only make the batches smaller.
//! When commits are slow, a request must not wait for one to finish, so further entries are spread evenly
//! over the commit latency.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use super::linger::Linger;

/// The number of entries that may be in flight without pacing, unless [`Linger`] is active.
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
    linger: Linger,
}

impl Window {
    pub(super) fn proposed(&mut self) {
        self.in_flight.push_back(Instant::now());
    }

    /// Records the commit of the oldest entry, given the number of replies withheld just before it.
    pub(super) fn committed(&mut self, replies: usize) {
        if let Some(proposed) = self.in_flight.pop_front() {
            self.linger.committed(proposed.elapsed(), replies, self.in_flight.len());
        }
    }

    /// Returns whether the window is closed until more requests arrive.
    pub(super) fn is_lingering(&self) -> bool {
        !self.is_narrow && self.linger.deadline().is_some()
    }

    /// Records the number of replies that await a commit. This may end the wait for a larger batch.
    pub(super) fn update(&mut self, replies: usize) {
        self.linger.update(replies);
    }

    /// Stops pacing and lingering, so that the window drains before a leadership transfer.
    pub(super) const fn narrow(&mut self) {
        self.is_narrow = true;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.in_flight.is_empty()
    }

    pub(super) fn is_open(&self) -> bool {
        let unpaced = if self.linger.is_active() && !self.is_narrow { 1 } else { UNPACED };
        !self.is_lingering()
            && (self.in_flight.len() < unpaced || self.next_paced().is_some_and(|at| at <= Instant::now()))
    }

    /// Waits until the linger deadline passes or a paced entry may be proposed.
    pub(super) async fn opened(&self) {
        match self.linger.deadline().or_else(|| self.next_paced()) {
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
                    window.committed(1);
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

    const TICK: Duration = Duration::from_micros(20);
    /// The duration of an fsync in ticks.
    const FSYNC: usize = 20;

    /// Simulates a disk that syncs one entry at a time, and returns each request's latency in ticks.
    ///
    /// `arrivals` are the ticks of the initial requests. If `is_closed`, each reply causes another request.
    async fn latencies(mut window: Window, mut arrivals: VecDeque<usize>, is_closed: bool) -> Vec<usize> {
        let (mut filling, mut latencies) = (Vec::new(), Vec::new());
        let mut entries = VecDeque::<(usize, Vec<usize>)>::new();
        for now in 0..100_000 {
            if entries.front().is_some_and(|&(done, _)| done == now) {
                window.committed(filling.len() + entries.iter().map(|entry| entry.1.len()).sum::<usize>());
                for (client, sent) in entries.pop_front().unwrap().1.into_iter().enumerate() {
                    latencies.push(now - sent);
                    arrivals.extend(is_closed.then_some(now + 1 + client));
                }
            }
            while arrivals.front().is_some_and(|&at| at <= now) {
                filling.extend(arrivals.pop_front());
            }
            window.update(filling.len());
            if window.is_open() && !filling.is_empty() {
                window.proposed();
                let start = entries.back().map_or(now, |&(done, _)| done);
                entries.push_back((start + FSYNC, std::mem::take(&mut filling)));
            }
            advance(TICK).await;
        }
        latencies
    }

    #[tokio::test(start_paused = true)]
    async fn closed_loop_clients_share_one_fsync() {
        for clients in [1, 2, 8] {
            let latencies = latencies(Window::default(), (0..clients).collect(), true).await;
            let slowest = latencies[100..].iter().max();
            assert_eq!(slowest, Some(&(FSYNC + clients - 1)), "{clients} clients");
        }
    }

    #[tokio::test(start_paused = true)]
    #[ignore = "simulates a long load: .ci/full slow-tests"]
    async fn lingering_barely_delays_independent_requests() {
        for interval in [1, 5, 15, 25, 35, 50, 200] {
            let mut means = Vec::new();
            // A narrow window does not linger.
            for is_narrow in [false, true] {
                let arrivals = (0..4).chain((4..100_000).step_by(interval)).collect();
                let latencies = latencies(Window { is_narrow, ..Window::default() }, arrivals, false).await;
                means.push(100 * latencies.iter().sum::<usize>() / latencies.len());
            }
            assert!(means[0] <= means[1] * 102 / 100, "a request every {interval} ticks: {means:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn lingering_ends_if_the_clients_do_not_return() {
        let mut window = Window::default();
        window.proposed();
        advance(Duration::from_secs(1)).await;
        window.committed(10);
        window.update(1);
        assert!(!window.is_open());
        timeout(Duration::from_millis(2), window.opened()).await.unwrap();
        window.update(1);
        assert!(window.is_open());
    }

    #[tokio::test(start_paused = true)]
    async fn a_sequential_client_leaves_capacity_for_a_second_entry() {
        let mut window = Window::default();
        window.proposed();
        for _ in 0..10 {
            advance(TICK).await;
            window.committed(1);
            window.update(1);
            window.proposed();
            assert!(window.is_open());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_leadership_transfer_ends_the_lingering() {
        let mut window = Window::default();
        window.proposed();
        advance(TICK).await;
        window.committed(10);
        assert!(!window.is_open());
        window.narrow();
        assert!(window.is_open());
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
