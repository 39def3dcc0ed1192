//! Routes the requests that need an optional feature, and renegotiates connections that lack it (`SH-10`, `CP-7`).

use core::time::Duration;

use super::Links;
use super::routing::{FRESH_FOR, RENEGOTIATE_AFTER, Route, WAIT_FOR_OFFERS};
use crate::client::link::{Phase, Renegotiation};
use crate::time::Instant;
use crate::wire::extended::Features;

impl Links {
    pub(in crate::client) fn has(&self, link: usize, feature: Features) -> bool {
        self.links[link].features.contains(feature)
    }

    /// Returns the time since the handshake, if `link` is a usable extended connection without `feature`.
    fn age_without(&self, now: Instant, link: usize, feature: Features) -> Option<Duration> {
        match self.links[link].phase {
            Phase::Ready { since, .. } if self.is_extended(link) && !self.has(link, feature) => {
                Some(now.saturating_since(since))
            }
            _ => None,
        }
    }

    /// Like [`route_extended`](Self::route_extended), for a request that needs `feature`.
    pub(in crate::client) fn route_feature(
        &mut self,
        now: Instant,
        feature: Features,
        silent: Option<usize>,
    ) -> Route {
        let best = match self.route_extended(now, silent) {
            Route::Link(link) if !self.has(link, feature) => link,
            route => return route,
        };
        let all = || 0..self.links.len();
        let capable = || all().filter(|&link| self.carries_extended(link) && self.has(link, feature));
        let is_fresh = |link| self.age_without(now, link, feature).is_some_and(|age| age < FRESH_FOR);
        if let Some(other) = capable().find(|&link| self.links[link].may_serve() && !self.is_to_leader(best))
        {
            return Route::Link(other);
        }
        let is_offered = capable().next().is_some();
        if is_fresh(best) || !is_offered && all().any(is_fresh) {
            return Route::Unsupported;
        }
        if is_offered {
            self.links[best].renegotiation = Renegotiation::Now;
        } else if self.renegotiated_at.is_none_or(|at| at + WAIT_FOR_OFFERS <= now) {
            // Any node can show that the feature is still missing, so spare the connections that have waiters.
            let is_spare = |&link: &usize| self.links[link].is_idle() && self.is_extended(link);
            let link = [best].into_iter().chain(all()).find(is_spare).unwrap_or(best);
            self.links[link].renegotiation = Renegotiation::Now;
            self.renegotiated_at = Some(now);
        }
        Route::Wait
    }

    /// Records that a timeout had no explanation. An old connection is replaced, in case of an upgrade.
    pub(in crate::client) fn note_unexplained(&mut self, now: Instant, link: usize) {
        if self.age_without(now, link, Features::SHARING).is_some_and(|age| age >= RENEGOTIATE_AFTER) {
            self.links[link].renegotiation = self.links[link].renegotiation.max(Renegotiation::WhenIdle);
        }
    }
}
