//! Routes extended requests, and replaces connections that cannot carry them to the leader.

use core::mem;
use core::time::Duration;

use super::Links;
use crate::client::error::Failure;
use crate::client::link::{Link, Phase, Renegotiation, Role};
use crate::time::Instant;
use crate::wire::extended::Features;

/// How long a base handshake counts as evidence that the server lacks the extension (`XN-3`).
pub(super) const FRESH_FOR: Duration = Duration::from_secs(1);
/// How long other handshakes may take after a node that may be a follower offered no extension.
pub(super) const WAIT_FOR_OFFERS: Duration = Duration::from_millis(500);
/// How often a busy client of a base cluster renegotiates an idle connection, to detect an upgrade.
pub(super) const RENEGOTIATE_AFTER: Duration = Duration::from_secs(60);

/// The routing decision for a request that needs the extension.
#[derive(Clone, Copy, Debug)]
pub(in crate::client) enum Route {
    Link(usize),
    Wait,
    Unsupported,
}

impl Links {
    pub(in crate::client) const fn is_stopping(&self) -> bool {
        self.is_stopping
    }

    pub(in crate::client) fn is_extended(&self, link: usize) -> bool {
        self.links[link].is_extended
    }

    pub(in crate::client) fn is_extended_ready(&self, link: usize) -> bool {
        self.is_extended(link) && self.links[link].is_ready()
    }

    pub(in crate::client) fn is_any_extended(&self) -> bool {
        self.any(|link| self.is_extended_ready(link))
    }

    /// Returns whether `link` accepts new extended requests.
    pub(in crate::client) fn carries_extended(&self, link: usize) -> bool {
        self.is_extended_ready(link) && self.links[link].retired_at.is_none()
    }

    fn any(&self, test: impl FnMut(usize) -> bool) -> bool {
        (0..self.links.len()).any(test)
    }

    fn reaches_leader(&self) -> bool {
        self.any(|link| self.is_to_leader(link) && self.carries_extended(link))
    }

    /// Returns the highest stamp received on the connection (`XA-4`).
    pub(in crate::client) fn stamp(&mut self, link: usize) -> &mut u32 {
        &mut self.links[link].stamp
    }

    /// Returns whether a connection or the leader has changed since the last call.
    pub(in crate::client) fn take_route_change(&mut self) -> bool {
        mem::take(&mut self.have_routes_changed)
    }

    /// Records that `link` negotiated the extension. The base connections are then outdated.
    pub(in crate::client) fn set_extended(&mut self, now: Instant, link: usize, features: Features) {
        self.links[link].features = features;
        self.links[link].is_extended = true;
        self.links[link].probe.set_extended();
        self.enable_windows(link);
        self.have_routes_changed = true;
        // A node that forces the base protocol must not be reconnected in a loop.
        let is_first_offer = !mem::replace(&mut self.was_extension_offered, true);
        self.retire_base(now, if is_first_offer { Duration::ZERO } else { FRESH_FOR });
    }

    fn retire_base(&mut self, now: Instant, min_age: Duration) {
        for link in &mut self.links {
            if link.base_age(now).is_some_and(|age| age >= min_age) {
                link.retired_at.get_or_insert(now);
            }
        }
    }

    /// Records a reply that only a serving node sends.
    pub(in crate::client) fn note_serving(&mut self, link: usize) {
        let state = &mut self.links[link];
        state.role = Role::Serving;
        state.was_moved = false;
        self.have_routes_changed |= state.retired_at.take().is_some();
    }

    /// Records that a node is not serving. Call this after `set_leader` if the node named the leader.
    pub(in crate::client) fn note_redirect(&mut self, now: Instant, link: usize, was_moved: bool) {
        self.redirects += 1;
        if self.is_to_leader(link) {
            self.leader = None;
        }
        let state = &mut self.links[link];
        state.role = Role::NotServing;
        state.was_moved = was_moved;
        // Behind a DNS name or load balancer, only a new connection can reach another node.
        if self.addresses.len() == 1 || was_moved && self.leader.is_none() {
            state.retired_at.get_or_insert(now);
        }
    }

    /// Returns whether requests on an extended connection should move to another one.
    pub(in crate::client) fn is_displaced(&self, link: usize) -> bool {
        let state = &self.links[link];
        if !state.is_extended {
            false
        } else if !state.is_ready() || state.probe.is_doubted() && self.has_substitute(link) {
            true
        } else if self.leader.is_some() {
            !self.is_to_leader(link) && self.reaches_leader()
        } else {
            let is_outdated =
                state.is_contradicted && state.announced.is_some() && state.role != Role::Serving;
            is_outdated && self.any(|other| self.carries_extended(other) && self.links[other].may_serve())
        }
    }

    /// Returns whether a connection that is not in doubt may reach the same leader as `link`.
    fn has_substitute(&self, link: usize) -> bool {
        self.any(|other| {
            let state = &self.links[other];
            let is_usable = self.carries_extended(other) && !state.probe.is_doubted();
            is_usable && state.may_serve() && (self.is_to_leader(other) || !self.is_to_leader(link))
        })
    }

    /// Pings the extended connections after one has timed out. Idle connections often die together, as when
    /// a gateway restarts, and trying them in turn would take 5 s each.
    pub(super) fn doubt_connections(&mut self, now: Instant) {
        for link in &mut self.links {
            if link.is_extended && link.is_ready() {
                link.probe.doubt(now);
            }
        }
    }

    /// Returns a connection to the leader that may have died with another one.
    pub(in crate::client) fn doubted_leader(&self) -> Option<usize> {
        (0..self.links.len()).find(|&link| self.is_to_leader(link) && self.links[link].probe.is_doubted())
    }

    /// Records an extended reply, which shows that the connection is alive.
    pub(in crate::client) fn note_reply(&mut self, now: Instant, link: usize) {
        let probe = &mut self.links[link].probe;
        self.have_routes_changed |= probe.is_doubted();
        probe.cancel();
        probe.last_input = Some(now);
    }

    /// Makes `link` win the next tie between connections.
    pub(in crate::client) const fn prefer(&mut self, link: usize) {
        if !self.is_sticky {
            self.round_robin = link;
        }
    }

    /// Returns the usable connection that most likely reaches the leader. Ties are broken round-robin.
    pub(super) fn route_by_rank(
        &mut self,
        avoids: impl Fn(usize) -> bool,
        needs_extension: bool,
    ) -> Option<usize> {
        let count = self.links.len();
        let mut best = (u8::MAX, None);
        let mut link = self.round_robin;
        for _ in 0..count {
            link = if link < count { link } else { 0 };
            let state = &self.links[link];
            let is_retired = state.retired_at.is_some();
            if state.is_ready()
                && (if state.is_extended { !is_retired } else { !needs_extension })
                && !avoids(link)
            {
                let is_serving = self.hint.is_some() && state.role == Role::Serving;
                let flaws = [
                    !self.is_to_leader(link),
                    is_retired,
                    state.probe.is_doubted(),
                    self.restricted == Some(link),
                    !is_serving,
                    !state.may_serve(),
                    state.is_forwarded,
                ];
                let rank = flaws.into_iter().fold(0, |rank, flaw| rank << 1 | u8::from(flaw));
                if rank < best.0 {
                    best = (rank, Some(link));
                }
            }
            link += 1;
        }
        let best = best.1?;
        self.round_robin = best + usize::from(!self.is_sticky);
        Some(best)
    }

    pub(in crate::client) fn route_extended_around(
        &mut self,
        avoids: impl Fn(usize) -> bool,
    ) -> Option<usize> {
        self.route_by_rank(avoids, true)
    }

    /// Routes a request that needs the extension, avoiding the `silent` link if there is another.
    pub(in crate::client) fn route_extended(&mut self, now: Instant, silent: Option<usize>) -> Route {
        let is_base = |link: usize| self.links[link].base_age(now).is_some();
        if self.reaches_leader() || !self.any(|link| self.is_to_leader(link) && is_base(link)) {
            let other = self.route_extended_around(|link| Some(link) == silent);
            if let Some(link) = other.or(silent.filter(|&link| self.carries_extended(link))) {
                return Route::Link(link);
            }
        }
        self.retire_base(now, FRESH_FOR);
        if self.lacks_extension(now) { Route::Unsupported } else { Route::Wait }
    }

    /// Returns whether the handshakes show that the service does not offer the extension.
    fn lacks_extension(&self, now: Instant) -> bool {
        let fresh_age = |link: &Link| link.base_age(now).filter(|_| link.retired_at.is_none());
        if self.any(|link| self.is_to_leader(link) && fresh_age(&self.links[link]).is_some()) {
            return true;
        }
        if self.is_any_extended() || !self.is_any_ready() {
            return false;
        }
        let is_connecting = self.links.iter().any(Link::is_connecting);
        if let Some(age) = self.links.iter().filter_map(fresh_age).max() {
            return !is_connecting || age >= WAIT_FOR_OFFERS;
        }
        // Base waiters occupy every connection, and closing one would fail them.
        let is_occupied = |link: &Link| link.retired_at.is_some_and(|at| at + FRESH_FOR <= now);
        !is_connecting && self.links.iter().filter(|link| link.is_ready()).all(is_occupied)
    }

    /// Returns whether every connection is extended and usable, so that none needs to be opened or replaced.
    pub(in crate::client) fn are_all_extended_and_usable(&self) -> bool {
        self.links.iter().all(|link| {
            link.is_extended
                && link.is_ready()
                && link.retired_at.is_none()
                && link.renegotiation == Renegotiation::Never
        })
    }

    /// Returns a connection to close and reopen, with the reason.
    pub(in crate::client) fn next_to_replace(&mut self, now: Instant) -> Option<(usize, Failure)> {
        if let Some(link) = self.links.iter().position(Link::must_renegotiate) {
            return Some((link, Failure::Replaced));
        }
        let is_in_use = || self.links.iter().any(|link| link.sender.has_acquires());
        let is_old = |link: &Link| link.base_age(now).is_some_and(|age| age >= RENEGOTIATE_AFTER);
        let is_due =
            |link: &Link| link.retired_at.is_some() || self.hint.is_some() && is_old(link) && is_in_use();
        if let Some(link) = self.links.iter().position(|link| is_due(link) && link.is_idle()) {
            return Some((
                link,
                if self.is_extended(link) { Failure::Redirected } else { Failure::Replaced },
            ));
        }
        // Base waiters can keep the leader's outdated connection open for minutes, and adapters have a fixed
        // number of sockets. An idle follower's link therefore swaps addresses with it.
        let mut to_leader = (0..self.links.len()).filter(|&link| self.is_to_leader(link));
        let outdated = to_leader.next().filter(|&link| {
            let state = &self.links[link];
            state.retired_at.is_some()
                && state.base_age(now).is_some()
                && state.next_address == state.address
                && to_leader.next().is_none()
        })?;
        let spare = self.links.iter().position(|link| link.is_extended && link.is_idle())?;
        let leader = self.links[outdated].address;
        let follower = mem::replace(&mut self.links[spare].next_address, leader);
        self.links[outdated].next_address = follower;
        Some((spare, Failure::Replaced))
    }

    /// Shortens the reconnect backoff while requests lack the leader, or a second node to announce a new one.
    /// Base connections are renegotiated too, since one of them may lead to the leader.
    pub(in crate::client) fn shorten_backoff(&mut self, now: Instant) {
        if self.was_extension_offered && !self.reaches_leader() {
            self.retire_base(now, FRESH_FOR);
        }
        for link in 0..self.links.len() {
            if let (Phase::Waiting { until }, Some(at)) =
                (self.links[link].phase, self.links[link].urgent_retry_at)
                && at < until
                && !(self.reaches_leader() && self.links.iter().filter(|link| link.is_ready()).count() > 1)
            {
                self.set_phase(link, Phase::Waiting { until: at });
            }
        }
    }

    /// Connects to a newly announced leader without waiting for the backoff.
    pub(in crate::client) fn connect_to_leader(&mut self, now: Instant) {
        for link in 0..self.links.len() {
            let state = &self.links[link];
            if self.is_to_leader(link)
                && matches!(state.phase, Phase::Waiting { .. })
                && state.urgent_retry_at.is_some()
            {
                self.connect(now, link);
            }
        }
    }

    pub(in crate::client) fn is_hint(&self, leader: &str) -> bool {
        self.hint.as_deref() == Some(leader)
    }
}
