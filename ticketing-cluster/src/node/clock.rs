//! Keeps errors of this node's clock out of its hold ages, where they would shorten leases once it becomes the leader.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::Role;
use super::steward::Steward;
use crate::peer::{Answer, Link, Request};

const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// A longer gap between two checks may be a jump of the clock.
const MAX_STEP: Duration = Duration::from_millis(500);
/// Shorter gaps are common on a busy machine, and are not logged.
const LOGGED_STEP: Duration = Duration::from_secs(10);

/// How long one measurement of the drift lasts.
const WINDOW: Duration = Duration::from_secs(60);
/// A smaller gain within a window is not reported.
const REPORTED_GAIN: Duration = Duration::from_millis(50);

/// How this node's clock compares with each peer's.
#[derive(Default)]
pub(super) struct Drifts(Mutex<BTreeMap<u64, Drift>>);

/// Measures a lower bound on the time that this node's clock gains on one peer's.
///
/// The local interval runs from the first response to the latest request, so it lies within the peer's interval
/// whatever the network does.
struct Drift {
    /// When the window's first response arrived, and the peer's clock in it.
    start: (Instant, Duration),
    last_reading: Duration,
    /// The gain in this window, beyond the 0.1% that clients allow for (`CD-3`).
    gain: Duration,
    /// The last reportable gain as a percentage, and when it was measured.
    excess: Option<(f64, Instant)>,
}

impl Drift {
    fn new(reading: Duration) -> Self {
        Self { start: (Instant::now(), reading), last_reading: reading, gain: Duration::ZERO, excess: None }
    }

    /// Records the response to a request sent at `sent`, and returns the gain since the last call.
    fn record(&mut self, sent: Instant, reading: Duration) -> Duration {
        if reading < std::mem::replace(&mut self.last_reading, reading) {
            // The peer has restarted.
            *self = Self::new(reading);
        }
        let (here, there) = (sent.saturating_duration_since(self.start.0), reading - self.start.1);
        let gain = here.saturating_sub(there + there / 1000).max(self.gain);
        let added = gain - std::mem::replace(&mut self.gain, gain);
        if gain >= REPORTED_GAIN && !added.is_zero() && !there.is_zero() {
            self.excess = Some((100.0 * (here.div_duration_f64(there) - 1.0), Instant::now()));
        }
        if here >= WINDOW {
            *self = Self { excess: self.excess, ..Self::new(reading) };
        }
        added
    }

    fn warning(&self, peer: u64) -> Option<String> {
        let (percent, _) = self.excess.filter(|(_, at)| at.elapsed() <= WINDOW)?;
        Some(format!(
            "clock drift: this node's monotonic clock runs {percent:.1}% faster than that of node {peer}, but leases \
             allow for 0.1%; fix the clock that is wrong"
        ))
    }
}

impl Drifts {
    pub(super) fn warnings(&self) -> Vec<String> {
        self.lock().iter().filter_map(|(&peer, drift)| drift.warning(peer)).collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Drift>> {
        self.0.lock().expect("not poisoned")
    }
}

impl Steward {
    /// Discounts jumps of the clock as soon as they happen. Runs until it is dropped.
    ///
    /// A pause of the process looks the same. In that case the peers' reports restore the discounted time.
    pub(super) async fn discount_clock_jumps(&self) {
        let mut checked_at = Instant::now();
        loop {
            sleep(CHECK_INTERVAL).await;
            let now = Instant::now();
            let step = now - std::mem::replace(&mut checked_at, now);
            if step > MAX_STEP && !matches!(*self.role.borrow(), Role::Leading { .. }) {
                self.state.ages().discount_jump(step);
                self.drifts.lock().clear();
            }
            if step >= LOGGED_STEP {
                tracing::warn!(
                    "the monotonic clock jumped or the process was paused for {} s",
                    step.as_secs()
                );
            }
        }
    }

    /// Compares this node's clock with a peer's, and discounts what it has gained on the leader's.
    pub(super) async fn compare_clocks(&self, id: u64, link: &Link, is_leader: bool) {
        let sent = Instant::now();
        let Ok(Answer::Clock(reading)) = link.ask(Request::Clock).await else { return };
        let mut drifts = self.drifts.lock();
        let drift = drifts.entry(id).or_insert_with(|| Drift::new(reading));
        let had_warning = drift.warning(id).is_some();
        let gain = drift.record(sent, reading);
        if is_leader && !gain.is_zero() {
            self.state.ages().discount(gain);
        }
        if let Some(warning) = drift.warning(id).filter(|_| !had_warning) {
            tracing::warn!(peer = id, "{warning}");
        }
        // With two peers against it, this node's clock is the likely culprit.
        if drifts.iter().filter(|(peer, drift)| drift.warning(**peer).is_some()).count() >= 2 {
            self.outside.resignation.defer();
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    /// Probes a peer whose clock advances by `peer_millis` per second, and returns the total gain in milliseconds.
    async fn probe(drift: &mut Drift, seconds: u32, peer_millis: u64) -> u128 {
        let mut gain = Duration::ZERO;
        for second in 0..seconds {
            let round_trip = Duration::from_millis(if second % 7 == 0 { 400 } else { 2 });
            advance(Duration::from_secs(1) - round_trip).await;
            let sent = Instant::now();
            advance(round_trip).await;
            gain += drift.record(sent, drift.last_reading + Duration::from_millis(peer_millis));
        }
        gain.as_millis()
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_fast_clock_gains_and_is_reported_until_it_is_fixed() {
        let mut drift = Drift::new(Duration::from_secs(5));
        for peer_millis in [1000, 1500] {
            assert_eq!((probe(&mut drift, 200, peer_millis).await, drift.warning(1)), (0, None));
        }
        assert_eq!(drift.record(Instant::now(), Duration::ZERO), Duration::ZERO, "the peer restarted");
        assert_eq!(probe(&mut drift, 10, 800).await, 1990);
        assert!(drift.warning(1).unwrap().contains("25.0% faster than that of node 1"));
        assert_eq!((probe(&mut drift, 70, 1000).await, drift.warning(1)), (0, None));
    }
}
