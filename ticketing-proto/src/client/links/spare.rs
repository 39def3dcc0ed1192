//! Suspends and resumes the second connection to one address, which a standby needs only now and then.

use core::cmp::Reverse;

use super::Links;
use crate::client::link::Phase;
use crate::time::Instant;

impl Links {
    /// Returns the link that is least likely to work, unless no other link is in use.
    pub(in crate::client) fn spare(&self) -> Option<usize> {
        let in_use = (0..self.links.len()).filter(|&link| self.links[link].phase != Phase::Stopped);
        if in_use.clone().count() < 2 {
            return None;
        }
        // A dead connection can still look ready, so the latest reply decides between two such connections.
        in_use.min_by_key(|&link| {
            (self.links[link].is_ready(), self.links[link].probe.last_input, Reverse(link))
        })
    }

    /// Keeps a link that has no session from reconnecting, until [`resume`](Self::resume).
    pub(in crate::client) fn suspend(&mut self, link: usize) {
        self.links[link].failure = None;
        self.links[link].failures = 0;
        self.set_phase(link, Phase::Stopped);
    }

    /// Reconnects the suspended links.
    pub(in crate::client) fn resume(&mut self, now: Instant) {
        for link in 0..self.links.len() {
            if self.links[link].phase == Phase::Stopped && !self.is_stopping {
                self.connect(now, link);
            }
        }
    }
}
