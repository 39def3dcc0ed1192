//! Keeps errors of this node's clock out of its hold ages, where they would shorten leases once it becomes
//! the leader.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::context::NodeContext;
use super::drift::Drift;
use super::role::Role;
use crate::peer::{Link, Request, Response};

const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// A longer gap between two checks may be a jump of the clock.
const MAX_STEP: Duration = Duration::from_millis(500);
/// Shorter gaps are common on a busy machine, and are not logged.
const LOGGED_STEP: Duration = Duration::from_secs(10);

impl NodeContext {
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
                let last_given = self.state.last_given();
                self.state.witness().doubt_ages(last_given);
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

    /// Compares this node's clock with a peer's, and discounts what it has gained on the leader's. Returns
    /// whether the peer replied.
    pub(super) async fn compare_clocks(&self, id: u64, link: &Link, is_leader: bool) -> bool {
        let query = self.peer_time().start_query();
        let Ok(Response::Clock(reading)) = link.call(Request::Clock).await else { return false };
        self.peer_time().record(id, query, reading);
        let mut drifts = self.drifts.lock();
        let drift = drifts.entry(id).or_insert_with(|| Drift::new(reading));
        let had_warning = drift.warning(id).is_some();
        let gain = drift.record(query.sent, reading);
        if is_leader && !gain.is_zero() {
            self.state.ages().discount(gain);
        }
        if let Some(warning) = drift.warning(id).filter(|_| !had_warning) {
            tracing::warn!(peer = id, "{warning}");
        }
        // If this clock is faster than those of two peers, it is probably the faulty one.
        if drifts.iter().filter(|(peer, drift)| drift.warning(**peer).is_some()).count() >= 2 {
            self.connector.resignation.defer();
        }
        true
    }
}
