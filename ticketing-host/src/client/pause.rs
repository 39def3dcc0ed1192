//! Waits that need no runtime, because any executor can poll a client's futures.

use std::future::poll_fn;
use std::ops::ControlFlow::{Break, Continue};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use ticketing_proto::client::internal::{HoldTracker, TicketId};
use ticketing_proto::time::Instant;

use super::shared::Shared;
use super::watchers::WatcherId;
use crate::clock;

/// A wait with a deadline. The close of the client and the end of a late release wake it.
pub(super) struct Pause {
    shared: Arc<Shared>,
    watcher: WatcherId,
    end: Instant,
}

impl Pause {
    pub(super) fn until(shared: &Arc<Shared>, end: Instant) -> Self {
        let number = shared.expiry.update(|leases, _| leases.watchers.next_number());
        Self { shared: Arc::clone(shared), watcher: (None, number), end }
    }

    /// Completes once `check` returns a value, or with `None` at the deadline.
    pub(super) fn poll<T>(
        &self,
        cx: &Context<'_>,
        check: impl FnOnce(&HoldTracker) -> Option<T>,
    ) -> Poll<Option<T>> {
        let polled =
            self.shared.expiry.poll_until(cx, self.watcher, |leases, now| match check(&leases.holds) {
                None if now < self.end => Continue(self.end),
                result => Break(result),
            });
        // Without a thread or a driver, nothing would end the wait.
        polled.unwrap_or_else(|_| {
            if self.shared.replace_expiry_thread() { Poll::Pending } else { Poll::Ready(None) }
        })
    }
}

impl Drop for Pause {
    fn drop(&mut self) {
        let _waker = self.shared.expiry.update(|leases, _| leases.watchers.remove(self.watcher));
    }
}

impl Shared {
    /// Completes after `duration`, or when the client is closed.
    pub(super) async fn pause(self: &Arc<Self>, duration: Duration) {
        let pause = Pause::until(self, clock::now() + duration);
        poll_fn(|cx| pause.poll(cx, |holds| holds.is_closed().then_some(()))).await;
    }

    /// Completes at `end`, or once the standby is sending no release. A program that exits next then leaves no lock to
    /// expire.
    pub(super) async fn finish_late_releases(self: &Arc<Self>, end: Instant) {
        let pause = Pause::until(self, end);
        poll_fn(|cx| pause.poll(cx, |holds| holds.late_releases.have_ended().then_some(()))).await;
        // No driver is left to log that the standby could not start.
        self.warnings.thread.log();
    }

    /// Drops the result of a late release, whose caller has taken it or has stopped waiting.
    pub(super) fn forget_late_release(&self, id: TicketId) {
        self.expiry.update(|leases, _| leases.holds.late_releases.forget(id));
    }
}
