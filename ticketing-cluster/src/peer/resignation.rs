//! Holds back a stalled leader's appends, so that its followers elect another leader.

use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use crate::record::Ballot;

/// The longest time after a resignation for which the node lets the other voters campaign first.
const DEFERENCE: Duration = Duration::from_mins(10);

/// The term in which this node last resigned, and when it may send appends in that term again.
///
/// Entries are held back as well as heartbeats, because any append restarts a follower's election timer, and
/// a connection that fails on large messages is retried with small ones.
#[derive(Debug, Default)]
pub(crate) struct Resignation(Mutex<Option<(u64, Instant)>>);

impl Resignation {
    pub(crate) fn begin(&self, term: u64, lasts: Duration) {
        *self.state() = Some((term, Instant::now() + lasts));
    }

    /// Lets the other voters campaign first, as after a resignation, without holding back any append.
    pub(crate) fn defer(&self) {
        if !self.is_recent() {
            self.begin(0, Duration::ZERO);
        }
    }

    /// Forgets the resignation, so that this node campaigns on time again.
    pub(crate) fn clear(&self) {
        *self.state() = None;
    }

    /// Returns whether this node should leave the next election to another voter.
    pub(crate) fn is_recent(&self) -> bool {
        self.state().is_some_and(|(_, until)| until.elapsed() < DEFERENCE)
    }

    /// Waits until appends may be sent under `ballot`.
    pub(crate) async fn wait(&self, ballot: Ballot) {
        let state = *self.state();
        if let Some((_, until)) = state.filter(|&(term, _)| term == ballot.term) {
            sleep_until(until).await;
        }
    }

    fn state(&self) -> MutexGuard<'_, Option<(u64, Instant)>> {
        self.0.lock().expect("not poisoned")
    }
}
