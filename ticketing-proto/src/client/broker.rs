use alloc::sync::Arc;
use core::time::Duration;

use super::error::Failure;
use super::event::Stats;
use super::links::Reload;
use super::state::{BrokerState, Timer};
use crate::id::{ConnectionId, RequestId, Token};
use crate::key::Key;
use crate::time::Instant;
use crate::wire::auth::Secret;

// Rustdoc lists methods in the order of these declarations.
mod event_loop;
mod requests;

mod checkpoints;
mod extended;
mod gateway;
mod offers;
mod sharing;
mod standby;

/// A sans-IO client that manages all connections and pending requests.
///
/// The caller supplies time, socket input and requests, and polls for events and output. See the [module
/// docs](super) for the event loop.
///
/// Create a broker with [`with_extension`](Self::with_extension), which renewal, [`Scope`](super::Scope) and jobs
/// require. Start a request with [`acquire`](Self::acquire), and take its result with [`claim`](Self::claim).
#[derive(Debug)]
pub struct Broker {
    now: Instant,
    /// The default response grace period (`CA-12`).
    response_grace: Duration,
    state: BrokerState,
}

impl Broker {
    /// Returns the configured address at `index`.
    #[must_use]
    pub fn address(&self, index: usize) -> Option<&str> {
        self.state.links.address(index)
    }

    /// Returns whether any connection can send requests. The server may still reject the secret, because it
    /// does not acknowledge successful authentication (`AU-3`).
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.state.links.is_any_ready()
    }

    /// Returns the failure of a connection that has not recovered, preferring those that a retry will not fix.
    #[must_use]
    pub fn last_failure(&self) -> Option<Failure> {
        self.state.links.last_failure()
    }

    /// Returns each connection's address and last failure, or `None` if it is usable or has not failed yet.
    ///
    /// Successful authentication is not acknowledged (`AU-3`), so [`Failure::Auth`] remains until the server
    /// sends another reply or 1 s passes without a rejection.
    pub fn failures(&self) -> impl Iterator<Item = (&str, Option<Failure>)> {
        self.state.links.failures()
    }

    /// Returns the last OS connect error, or `None` after a successful connect.
    #[must_use]
    pub const fn connect_error(&self) -> Option<&Arc<str>> {
        self.state.links.connect_error.as_ref()
    }

    /// Records an OS connect error, including its address, for [`AcquireError::Timeout`](super::AcquireError::Timeout).
    ///
    /// Pass the error before calling [`handle_disconnected`](Self::handle_disconnected), and `None` before
    /// calling [`handle_connected`](Self::handle_connected).
    pub fn note_connect_error(&mut self, error: Option<Arc<str>>) {
        self.state.links.connect_error = error;
    }

    /// Makes the client emit [`Event::SecretRefused`](super::Event::SecretRefused) before it fails any request
    /// for a refused secret.
    pub fn enable_secret_reload(&mut self) {
        if self.state.links.reload == Reload::Disabled {
            self.state.links.reload = Reload::Enabled;
        }
    }

    /// Supplies the current secret, or `None` if it cannot be read. Call this after each
    /// [`Event::SecretRefused`](super::Event::SecretRefused), or whenever the secret changes.
    ///
    /// If the secret is new, refused connections are reopened immediately, up to three times in 3.2 s. Open
    /// connections stay.
    pub fn handle_secret(&mut self, now: Instant, secret: Option<Secret>) {
        let now = self.advance(now);
        self.state.links.replace_secret(now, secret);
        self.state.handle_refusals(now);
        self.state.dispatch(now);
    }

    /// Returns the client's counters.
    #[must_use]
    pub const fn stats(&self) -> Stats {
        let BrokerState { acquires, releases, links, tickets, renewals, dropped_withdrawals, .. } =
            &self.state;
        Stats {
            sessions: links.sessions,
            failed_sessions: links.failed_sessions,
            compensations_overflowed: releases.overflowed + *dropped_withdrawals,
            compensations_expired: releases.expired + acquires.unconfirmed,
            compensated_grants: acquires.unwanted_count,
            renewals: *renewals,
            resumes: acquires.index.resumes,
            lost_tickets: tickets.lost,
            redirects: links.redirects,
        }
    }

    /// Returns the number of pending or unclaimed requests, including abandoned in-flight acquires. A
    /// completed release is not counted, even if duplicate replies may still arrive.
    #[must_use]
    pub fn outstanding(&self) -> usize {
        self.state.acquires.len() + self.state.releases.len() + self.state.calls.len()
    }

    fn end_ticket(&mut self, key: &Key, token: Token) -> Option<(ConnectionId, Option<RequestId>)> {
        let BrokerState { tickets, calls, links, .. } = &mut self.state;
        tickets.end(key, token, calls, links)
    }

    pub(super) fn is_closing(&self) -> bool {
        self.state.is_closed()
    }

    /// Returns the reason for the next [`poll_timeout`](Self::poll_timeout), for logging.
    #[must_use]
    pub fn timeout_reason(&self) -> Option<&'static str> {
        self.state.next_timer().map(|(_, timer)| match timer {
            Timer::Acquire(_) => "an acquire's deadline or retry",
            Timer::Release(_) => "a release's deadline or retry",
            Timer::Link(_) => "a connection's backoff, handshake or drain",
            Timer::Probe(_) => "a connection's liveness probe",
            Timer::Ticket(_) | Timer::Call(_) | Timer::Recheck => {
                "a renewal, or an extended request's deadline or retry"
            }
            Timer::Close => "the client's close timeout",
        })
    }

    fn advance(&mut self, now: Instant) -> Instant {
        self.now = self.now.max(now);
        self.now
    }
}
