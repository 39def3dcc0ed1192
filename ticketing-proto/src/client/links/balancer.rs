//! Reaches the leader through a shared address: a load balancer or a DNS name that may lead to any node.

use core::time::Duration;

use super::Links;
use crate::client::error::Failure;
use crate::client::link::{Link, Phase};
use crate::time::Instant;
use crate::wire::extended::Features;

/// How long a connection may take to connect, and then to receive a challenge (`CC-8`).
const STALL_TIMEOUT: Duration = Duration::from_millis(500);
/// The stall timeout until a leader hint shows that the address belongs to a cluster.
const FIRST_STALL_TIMEOUT: Duration = Duration::from_secs(2);
/// The number of consecutive failures after which these timeouts double.
const STALLS_PER_DOUBLING: u32 = 4;

impl Links {
    pub(super) fn is_configured(&self, address: &str) -> bool {
        self.addresses.iter().any(|known| known.eq_ignore_ascii_case(address))
    }

    /// Returns whether the client cannot choose the leader by its address.
    fn has_shared_address(&self) -> bool {
        self.addresses.len() == 1 || self.hint.as_ref().is_some_and(|hint| !self.is_configured(hint))
    }

    /// Returns whether the shared address is known to belong to a cluster, whose nodes send leader hints.
    pub(in crate::client) fn is_behind_balancer(&self) -> bool {
        self.hint.is_some() && self.has_shared_address()
    }

    /// Returns the features that a new connection selects if they are offered (`XP-4`).
    pub(super) fn wanted_features(&self) -> Features {
        let all = Features::SHARING.union(Features::JOBS);
        match (self.allows_extension, self.has_shared_address()) {
            (false, _) => Features::NONE,
            (true, false) => all,
            (true, true) => all.union(Features::FORWARDED),
        }
    }

    /// Sends the response that selects forwarding. The handshake continues with the leader (`XP-2`).
    pub(in crate::client) fn forward(&mut self, link: usize, response: &[u8]) {
        if let phase @ Phase::Greeting { .. } = self.links[link].phase {
            self.links[link].sender.push_head(response);
            self.links[link].is_forwarded = true;
            self.set_phase(link, phase);
        }
    }

    /// Returns how long a step of the handshake may take before the client tries a new connection (`CC-8`).
    fn stall_timeout(&self, link: usize) -> Option<Duration> {
        let initial = match self.hint {
            _ if !self.has_shared_address() => return None,
            Some(_) => STALL_TIMEOUT,
            None => self.allows_extension.then_some(FIRST_STALL_TIMEOUT)?,
        };
        Some(initial.saturating_mul(1 << (self.links[link].failures / STALLS_PER_DOUBLING).min(5)))
    }

    /// Schedules the stall check of a connection that has not received a challenge.
    pub(super) fn watch_handshake(&mut self, link: usize) {
        let Some(until) = self.links[link].unanswered_until() else { return };
        let at =
            self.stall_timeout(link).map_or(until, |it| until.min(self.links[link].step_started_at + it));
        self.timers.set(&mut self.links[link].timer, link, Some(at));
    }

    /// Gives up a stalled handshake if another connection is ahead of it. The foremost one keeps its full
    /// timeout, so a slow server stays reachable (`CC-8`).
    pub(super) fn check_stall(&mut self, now: Instant, link: usize) -> Option<Failure> {
        let own = (self.links[link].unanswered_until(), link);
        let is_ahead = |(index, other): (usize, &Link)| match (other.unanswered_until(), other.phase) {
            (Some(until), _) => (Some(until), index) < own,
            // A server that sent no hint is standalone, so a new connection cannot reach another node.
            (None, Phase::Greeting { .. } | Phase::Ready { .. }) => {
                self.hint.is_some() && other.retired_at.is_none()
            }
            (None, _) => false,
        };
        if self.links.iter().enumerate().any(is_ahead) {
            return Some(Failure::Stalled);
        }
        self.links[link].step_started_at = now;
        self.watch_handshake(link);
        None
    }
}
