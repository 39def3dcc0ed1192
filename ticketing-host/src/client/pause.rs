//! A timer that needs no runtime, because any executor can poll a client's futures.

use std::future::poll_fn;
use std::mem::DropGuard;
use std::ops::ControlFlow::{Break, Continue};
use std::task::Poll;
use std::time::Duration;

use super::shared::Shared;
use crate::clock;

impl Shared {
    /// Completes after `duration`, or when the client is closed.
    pub(super) async fn pause(&self, duration: Duration) {
        let end = clock::now() + duration;
        let watcher = (None, self.expiry.update(|leases, _| leases.watchers.next_number()));
        let _registration = DropGuard::new(watcher, |watcher| {
            let _waker = self.expiry.update(|leases, _| leases.watchers.remove(watcher));
        });
        poll_fn(|cx| {
            let polled = self.expiry.poll_until(cx, watcher, |leases, now| {
                if leases.is_closed || end <= now { Break(()) } else { Continue(end) }
            });
            polled.unwrap_or_else(|_| {
                self.replace_expiry_thread();
                Poll::Pending
            })
        })
        .await;
    }
}
