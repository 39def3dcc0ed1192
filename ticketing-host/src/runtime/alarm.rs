//! A timer for deadlines on the core's clock.

use std::task::{Context, Poll};

use ticketing_proto::time::Instant;

use super::Timer;

/// Waits for deadlines on a clock other than the runtime's. A pending timer is only ever reset to an earlier
/// time, so postponing or cancelling a deadline costs nothing.
///
/// Runtime timers may stop during system suspend, and then fire late by up to their remaining duration. The
/// clock, not the timer, decides whether a deadline has passed.
#[derive(Debug)]
pub(crate) struct Alarm<T> {
    timer: T,
    /// The time at which the timer fires. It may be earlier than the current deadline.
    armed: Option<Instant>,
}

impl<T: Timer> Alarm<T> {
    pub(crate) fn new() -> Self {
        Self { timer: T::at(std::time::Instant::now()), armed: None }
    }

    /// Returns `Ready` once `clock` has reached `deadline`.
    pub(crate) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        clock: impl Fn() -> Instant,
        deadline: Instant,
    ) -> Poll<()> {
        loop {
            let now = clock();
            if deadline <= now {
                return Poll::Ready(());
            }
            if self.armed.is_none_or(|armed| deadline < armed) {
                self.timer.reset(std::time::Instant::now() + deadline.saturating_since(now));
                self.armed = Some(deadline);
            }
            if self.timer.poll(cx).is_pending() {
                return Poll::Pending;
            }
            self.armed = None;
        }
    }

    /// Returns whether the timer has no pending wakeup.
    pub(crate) fn is_spent(&self, now: Instant) -> bool {
        self.armed.is_none_or(|armed| armed <= now)
    }
}
