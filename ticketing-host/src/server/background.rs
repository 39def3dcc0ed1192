//! The server's background tasks: expiring leases and waits, and summarizing the history.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use ticketing_proto::lock::Backend;

use super::history::History;
use super::shared::Shared;
use crate::runtime::{Alarm, Runtime, sleep, yield_now};

/// Expires leases and waits at their deadlines. Never returns.
pub(super) async fn run_timer<R: Runtime>(shared: Arc<Shared<impl Backend>>) {
    let mut alarm = Alarm::<R::Timer>::new();
    loop {
        let deadline = shared.handle_timeout();
        if deadline.is_some_and(|deadline| deadline <= shared.clock.now()) {
            // Very many deadlines may be due together, so yield between batches.
            yield_now::<R>().await;
            continue;
        }
        // Sleep until the deadline passes or moves. The next iteration checks the clock in either case.
        poll_fn(|cx| {
            let is_moved = shared.deadline_moved.poll(cx).is_ready();
            let is_due = deadline.is_some_and(|at| alarm.poll(cx, || shared.clock.now(), at).is_ready());
            if is_moved || is_due { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }
}

/// Logs how many notable events were left out of the log, even if no further event follows. Never returns.
pub(super) async fn run_summaries<R: Runtime>(history: Arc<History>) {
    loop {
        match history.poll_summary() {
            Some(delay) => sleep::<R>(delay).await,
            None => history.unlogged.notified().await,
        }
    }
}
