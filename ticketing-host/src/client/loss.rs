//! Waits for the loss of a lock.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use ticketing_proto::client::Loss;
use ticketing_proto::client::internal::{Notice, TicketId};

use super::shared::Shared;

/// A future that completes when a lock is lost. Created by [`Ticket::watch`](super::Ticket::watch).
///
/// It returns `None` once the ticket has been released, detached or dropped. It keeps neither the lock nor
/// the client's connections.
#[must_use = "await it to learn of the loss"]
pub struct LossWatch {
    shared: Arc<Shared>,
    id: (TicketId, u64),
    notice: Notice,
}

impl LossWatch {
    pub(super) fn new(shared: Arc<Shared>, ticket: TicketId, notice: Notice) -> Self {
        let number = shared.expiry.update(|leases, _| leases.watchers.next_number());
        Self { shared, id: (ticket, number), notice }
    }
}

impl Future for LossWatch {
    type Output = Option<Loss>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.shared.expiry.poll(cx, self.id, self.notice).unwrap_or_else(|_| {
            self.shared.replace_expiry_thread();
            Poll::Pending
        })
    }
}

impl Clone for LossWatch {
    fn clone(&self) -> Self {
        Self::new(Arc::clone(&self.shared), self.id.0, self.notice)
    }
}

impl Drop for LossWatch {
    fn drop(&mut self) {
        let (ticket, number) = self.id;
        let _waker = self.shared.expiry.update(|leases, _| leases.watchers.remove((Some(ticket), number)));
    }
}

impl fmt::Debug for LossWatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LossWatch").field("token", &self.id.0.0).finish_non_exhaustive()
    }
}
