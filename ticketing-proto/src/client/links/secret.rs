//! Replaces a secret that a server has refused (`CC-3`).

use super::Links;
use crate::client::error::Failure;
use crate::client::event::Event;
use crate::client::link::{MAX_BACKOFF, Phase};
use crate::time::Instant;
use crate::wire::auth::Secret;

/// The state of secret reloading.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::client) enum Reload {
    Disabled,
    Enabled,
    /// The adapter has been asked, and no request fails until it responds.
    Requested,
}

/// How many new secrets skip the backoff within one backoff period. A half-written file can take more than
/// one.
const MAX_RETRIES: u8 = 3;

/// Keeps a source that never returns the same secret from causing a reconnect loop.
#[derive(Default, Debug)]
pub(super) struct RetryBudget {
    left: u8,
    refill_at: Option<Instant>,
}

impl RetryBudget {
    fn take(&mut self, now: Instant) -> bool {
        if self.refill_at.is_none_or(|at| at <= now) {
            *self = Self { left: MAX_RETRIES, refill_at: Some(now + MAX_BACKOFF) };
        }
        let is_available = self.left > 0;
        self.left -= u8::from(is_available);
        is_available
    }
}

impl Links {
    /// Handles the refusal of a link's secret, and returns the failure to record.
    pub(super) fn note_refusal(&mut self, link: usize) -> Failure {
        if self.links[link].has_old_secret {
            return Failure::Replaced;
        }
        if self.reload == Reload::Enabled {
            self.reload = Reload::Requested;
            self.events.push_back(Event::SecretRefused);
        }
        Failure::Auth
    }

    /// If `secret` is new, uses it from now on and reopens the refused connections without a backoff.
    pub(in crate::client) fn replace_secret(&mut self, now: Instant, secret: Option<Secret>) {
        if self.reload == Reload::Requested {
            self.reload = Reload::Enabled;
        }
        let Some(secret) = secret.filter(|secret| *secret != self.secret) else { return };
        self.secret = secret;
        if !self.secret_retries.take(now) {
            return;
        }
        for link in 0..self.links.len() {
            let state = &mut self.links[link];
            state.has_old_secret = state.is_ready() || state.is_forwarded;
            if state.failure.take_if(|failure| *failure == Failure::Auth).is_some() {
                state.failures = 0;
                if matches!(state.phase, Phase::Waiting { .. }) {
                    self.connect(now, link);
                }
            }
        }
    }

    /// Returns whether a refused secret keeps requests from the leader. Unlike
    /// [`are_refused`](Self::are_refused), this holds even if some servers are down, or a handshake has not
    /// been refused yet.
    pub(in crate::client) fn is_locked_out(&self) -> bool {
        let is_refused = |link: usize| self.links[link].failure == Some(Failure::Auth);
        let is_accepted = |link: usize| self.links[link].is_ready() && !is_refused(link);
        let all = 0..self.links.len();
        let to_leader = all.clone().filter(|&link| self.is_to_leader(link));
        to_leader.clone().any(is_refused) && !to_leader.clone().any(is_accepted)
            || all.clone().any(is_refused) && !all.clone().any(is_accepted)
    }
}
