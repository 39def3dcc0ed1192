//! Suspends and resumes the second connection to one address, which a standby needs only now and then.

use core::cmp::Reverse;

use super::Links;
use crate::client::event::Event;
use crate::client::link::Phase;
use crate::time::Instant;

impl Links {
    /// Returns the one of two links that is less likely to work, if it can be suspended now.
    pub(in crate::client) fn spare(&self) -> Option<usize> {
        if self.links.len() != 2 || self.links.iter().any(|link| link.is_suspended) {
            return None;
        }
        // A dead connection can still look ready, so the latest reply decides between two such connections.
        let rank =
            |link: usize| (self.links[link].is_ready(), self.links[link].probe.last_input, Reverse(link));
        let spare = usize::from(rank(1) < rank(0));
        // While both links fail, resuming one would skip its backoff, such as that of a refused secret (`CC-3`).
        let is_other_working = self.links[1 - spare].failure.is_none();
        // An adapter takes an address whose connect was abandoned for unreachable.
        (is_other_working && !self.is_connect_in_progress(spare)).then_some(spare)
    }

    /// Returns whether the adapter has begun to connect a link, and has not reported the result.
    fn is_connect_in_progress(&self, link: usize) -> bool {
        let Phase::Connecting { id, .. } = self.links[link].phase else { return false };
        !self
            .events
            .iter()
            .any(|event| matches!(*event, Event::Connect { connection, .. } if connection == id))
    }

    /// Keeps a link from reconnecting, until [`resume`](Self::resume). The caller then ends its session.
    pub(in crate::client) fn suspend(&mut self, link: usize) {
        self.links[link].is_suspended = true;
        if self.connection(link).is_none() {
            self.links[link].failure = None;
            self.set_phase(link, Phase::Stopped);
        }
    }

    /// Reconnects the suspended link. Returns whether there was one.
    pub(in crate::client) fn resume(&mut self, now: Instant) -> bool {
        let Some(link) = self.links.iter().position(|link| link.is_suspended) else { return false };
        self.connect(now, link);
        true
    }
}
