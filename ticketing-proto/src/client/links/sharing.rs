//! Routes the requests that need the sharing feature, and renegotiates connections that lack it (`SH-10`).

use core::time::Duration;

use super::Links;
use super::routing::{FRESH_FOR, RENEGOTIATE_AFTER, Route, WAIT_FOR_OFFERS};
use crate::client::link::{Phase, Renegotiation};
use crate::time::Instant;

impl Links {
    pub(in crate::client) fn has_sharing(&self, link: usize) -> bool {
        self.links[link].has_sharing
    }

    /// Returns the time since the handshake, if `link` is a usable extended connection without sharing.
    fn age_without_sharing(&self, now: Instant, link: usize) -> Option<Duration> {
        match self.links[link].phase {
            Phase::Ready { since, .. } if self.is_extended(link) && !self.has_sharing(link) => {
                Some(now.saturating_since(since))
            }
            _ => None,
        }
    }

    /// Like [`route_extended`](Self::route_extended), for a request that needs sharing.
    pub(in crate::client) fn route_sharing(&mut self, now: Instant, silent: Option<usize>) -> Route {
        let best = match self.route_extended(now, silent) {
            Route::Link(link) if !self.has_sharing(link) => link,
            route => return route,
        };
        let all = || 0..self.links.len();
        let sharing = || all().filter(|&link| self.carries_extended(link) && self.has_sharing(link));
        let is_fresh = |link| self.age_without_sharing(now, link).is_some_and(|age| age < FRESH_FOR);
        if let Some(other) = sharing().find(|&link| self.links[link].may_serve() && !self.is_to_leader(best))
        {
            return Route::Link(other);
        }
        let is_offered = sharing().next().is_some();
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
        if self.age_without_sharing(now, link).is_some_and(|age| age >= RENEGOTIATE_AFTER) {
            self.links[link].renegotiation = self.links[link].renegotiation.max(Renegotiation::WhenIdle);
        }
    }
}
