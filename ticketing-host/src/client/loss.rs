//! Waits for the loss of a lock.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use std::{fmt, thread};

use ticketing_proto::client::Loss;

use super::leases::TicketId;
use super::shared::Shared;
use super::wakers::Wait;

/// How often the fallback timer checks for new watchers.
const RESCAN: Duration = Duration::from_millis(20);

/// A future that completes when a lock is lost. Created by [`Ticket::watch`](super::Ticket::watch).
///
/// It returns `None` once the ticket has been released, detached or dropped. It keeps neither the lock nor
/// the client's connections.
#[must_use = "await it to learn of the loss"]
pub struct LossWatch {
    shared: Arc<Shared>,
    ticket: TicketId,
    number: u64,
}

impl LossWatch {
    pub(super) fn new(shared: Arc<Shared>, ticket: TicketId) -> Self {
        shared.with_leases(|broker, leases, now| {
            if let Some(lease) = leases.get(ticket) {
                broker.watch(now, &lease.key, ticket.0);
            }
        });
        Self { number: shared.next_wait_number(), shared, ticket }
    }

    /// Starts a thread that reports expiry, because tickets can outlive the driver and its timers.
    fn start_fallback_timer(&self) {
        let shared = Arc::clone(&self.shared);
        let timer = thread::Builder::new().name("ticketing-expiry".into()).spawn(move || {
            while let Some(next) = shared.expire_watched(Duration::ZERO) {
                thread::sleep(next.min(RESCAN));
            }
        });
        if timer.is_err() {
            // Reporting a loss early is safe. Never reporting it is not.
            self.shared.expire_watched(Duration::MAX);
        }
    }
}

impl Future for LossWatch {
    type Output = Option<Loss>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let loss = self.shared.poll_loss(cx, self.ticket, self.number);
        if loss.is_pending() && self.shared.claim_fallback_timer() {
            self.start_fallback_timer();
        }
        loss
    }
}

impl Clone for LossWatch {
    fn clone(&self) -> Self {
        Self { shared: Arc::clone(&self.shared), ticket: self.ticket, number: self.shared.next_wait_number() }
    }
}

impl Drop for LossWatch {
    fn drop(&mut self) {
        self.shared.cancel_wait(Wait::Loss(self.ticket, self.number));
    }
}

impl fmt::Debug for LossWatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LossWatch").field("token", &self.ticket.0).finish_non_exhaustive()
    }
}
