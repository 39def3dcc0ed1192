//! Routing and sending of requests.

use std::io::Write as _;
use std::time::{Duration, Instant};

use ticketing_conformance::wire;

use super::{Client, Link, Phase};
use crate::fault::Fault;

impl Client {
    /// Picks the leader's link if it is ready, or else a ready link round-robin. Skips the `avoided` links.
    fn route(&mut self, avoided: &[usize]) -> Option<usize> {
        let is_ready = |&link: &usize| self.links[link].phase == Phase::Ready && !avoided.contains(&link);
        let ready: Vec<_> = (0..self.links.len()).filter(is_ready).collect();
        let leader = self.leader.filter(|_| !self.is(Fault::IgnoresTheLeader));
        let at_leader = ready.iter().find(|&&link| Some(self.links[link].address) == leader);
        if at_leader.is_some() {
            return at_leader.copied();
        }
        self.turns += 1;
        (!ready.is_empty()).then(|| ready[self.turns % ready.len()])
    }

    /// Returns whether the leader has no ready link but one that is connecting.
    fn is_leader_connecting(&self) -> bool {
        let leader = self.leader.filter(|_| !self.is(Fault::IgnoresTheLeader));
        let at_leader = || self.links.iter().filter(|link| Some(link.address) == leader);
        let is_connecting =
            |link: &Link| link.failures == 0 && matches!(link.phase, Phase::Connecting | Phase::Greeting);
        at_leader().any(is_connecting) && !at_leader().any(|link| link.phase == Phase::Ready)
    }

    pub(super) fn send_all(&mut self) {
        if self.is(Fault::NeverSends) {
            return;
        }
        if self.is(Fault::AcquiresFirst) {
            self.send_acquires();
            self.send_releases();
        } else {
            self.send_releases();
            self.send_acquires();
        }
    }

    fn send_releases(&mut self) {
        let now = Instant::now();
        let tokens: Vec<_> = self.releases.keys().copied().collect();
        for token in tokens {
            let Some(release) = self.releases.get_mut(&token) else { continue };
            let is_out = !release.links.is_empty();
            if !has_expired(&mut release.not_before, now) || (is_out && self.fault.never_hedges_releases()) {
                continue;
            }
            let (frame, links, from) =
                (wire::release(token, &release.key), release.links.clone(), release.from);
            let granted = from.map(|(link, _)| link).filter(|link| {
                let state = &self.links[*link];
                let is_there = state.phase == Phase::Ready && from == Some((*link, state.session));
                is_there && !links.contains(link) && !self.is(Fault::ReleasesAnywhere)
            });
            let link = granted.or_else(|| self.route(&links));
            let is_sent = link.is_some_and(|link| self.send(link, &frame));
            let Some(release) = self.releases.get_mut(&token) else { continue };
            if is_sent {
                release.links.extend(link);
                release.not_before = Some(now + Duration::from_secs(1));
            } else if is_out {
                // Check again soon, in case another link becomes ready.
                release.not_before = Some(now + Duration::from_millis(20));
            }
        }
    }

    fn send_acquires(&mut self) {
        let in_flight: Vec<_> = self.acquires.keys().copied().take(self.max_in_flight).collect();
        for owner in in_flight {
            let now = Instant::now();
            let Some(acquire) = self.acquires.get_mut(&owner) else { continue };
            let is_due = acquire.link.is_none() && now < acquire.deadline;
            if !is_due || !has_expired(&mut acquire.not_before, now) {
                continue;
            }
            let left = acquire.deadline - now;
            let timeout = match acquire.wait {
                _ if self.fault == Fault::WaitsForTheLeader => left,
                0 => Duration::ZERO,
                _ => (left / 10).min(Duration::from_millis(250)),
            };
            let for_leader_until = *acquire.for_leader_until.get_or_insert(now + timeout);
            let wait = match self.fault {
                _ if acquire.wait == 0 => 0,
                Fault::SendsOriginalWait => acquire.wait,
                Fault::RoundsRemainingWaitDown => left.as_secs(),
                _ => left.as_secs() + u64::from(left.subsec_nanos() > 0),
            };
            let shown = if self.fault == Fault::OneOwnerForAll { 7 } else { owner };
            let frame = wire::acquire(wait as u8, acquire.lease as u8, shown, &acquire.key);
            if now < for_leader_until && self.is_leader_connecting() {
                continue;
            }
            let Some(link) = self.route(&[]) else { continue };
            if self.send(link, &frame)
                && let Some(acquire) = self.acquires.get_mut(&owner)
            {
                acquire.link = Some(link);
                acquire.sent_at = now;
            }
        }
    }

    pub(super) fn send(&mut self, link: usize, bytes: &[u8]) -> bool {
        let written =
            self.links[link].stream.as_ref().is_some_and(|mut stream| stream.write_all(bytes).is_ok());
        if !written {
            self.drain(link, "lost");
        }
        written
    }
}

/// Returns whether a pause has expired, and clears it if so.
fn has_expired(not_before: &mut Option<Instant>, now: Instant) -> bool {
    *not_before = not_before.filter(|&moment| moment > now);
    not_before.is_none()
}
