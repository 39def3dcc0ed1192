//! Waits that need no runtime, because any executor can poll a client's futures.

use std::future::poll_fn;
use std::mem::DropGuard;
use std::ops::ControlFlow::{Break, Continue};
use std::task::Poll;
use std::time::Duration;

use ticketing_proto::client::internal::HoldTracker;
use ticketing_proto::time::Instant;

use super::shared::Shared;
use crate::clock;

impl Shared {
    /// Completes after `duration`, or when the client is closed.
    pub(super) async fn pause(&self, duration: Duration) {
        self.wait_until(clock::now() + duration, HoldTracker::is_closed).await;
    }

    /// Completes at `end`, or once the standby is sending no release. A program that exits next then leaves no lock to
    /// expire.
    pub(super) async fn finish_late_releases(&self, end: Instant) {
        self.wait_until(end, |holds| !holds.has_late_releases()).await;
        // No driver is left to log that the standby could not start.
        self.warnings.thread.log();
    }

    async fn wait_until(&self, end: Instant, is_over: fn(&HoldTracker) -> bool) {
        let watcher = (None, self.expiry.update(|leases, _| leases.watchers.next_number()));
        let _registration = DropGuard::new(watcher, |watcher| {
            let _waker = self.expiry.update(|leases, _| leases.watchers.remove(watcher));
        });
        poll_fn(|cx| {
            let polled = self.expiry.poll_until(cx, watcher, |leases, now| {
                if is_over(&leases.holds) || end <= now { Break(()) } else { Continue(end) }
            });
            // Without a thread or a driver, nothing would end the wait.
            polled.unwrap_or_else(
                |_| if self.replace_expiry_thread() { Poll::Pending } else { Poll::Ready(()) },
            )
        })
        .await;
    }
}
