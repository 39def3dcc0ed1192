//! Keeps a client from adding to an overload, when it hedges and when it changes connections (`XO-1`, `XO-2`).

use core::time::Duration;

use super::Links;
use crate::client::lanes::{Item, Lane};
use crate::time::Instant;

impl Links {
    pub(super) fn enable_windows(&mut self, link: usize) {
        let lanes = &mut self.links[link].sender.lanes;
        lanes.enable_windows(self.is_sticky);
        if self.was_interrupted {
            lanes.restart_windows();
        }
    }

    /// Returns when to consider again whether a request that is unanswered on `link` should also take another
    /// connection, or `None` to send it now.
    ///
    /// A second copy only adds load, unless `link` has been silent for `interval`. All connections of a gateway
    /// take the same route.
    pub(in crate::client) fn postpone_hedge(
        &self,
        now: Instant,
        link: usize,
        interval: Duration,
    ) -> Option<Instant> {
        self.silent_at(now, link, interval).or_else(|| self.is_sticky.then(|| now + interval))
    }

    /// Returns when `link` will have been silent for `interval`, or `None` if it has been.
    pub(in crate::client) fn silent_at(
        &self,
        now: Instant,
        link: usize,
        interval: Duration,
    ) -> Option<Instant> {
        Some(self.links[link].probe.last_input? + interval).filter(|&at| now < at)
    }

    /// Returns the oldest request that a window of `link` holds back, and how long its reply may take.
    #[inline]
    pub(in crate::client) fn oldest_held_back(&self, link: usize, lane: Lane) -> Option<(Item, Duration)> {
        self.links[link].sender.lanes.oldest_held_back(lane)
    }

    pub(in crate::client) const fn len(&self) -> usize {
        self.links.len()
    }
}
