//! Enforces connection timeouts for event loops that ignore
//! [`ServerEvent::Overdue`](super::ServerEvent::Overdue).

use alloc::collections::VecDeque;
use core::time::Duration;

use crate::id::ConnectionId;
use crate::time::Instant;

/// How long the loop has to react to the event.
const GRACE: Duration = Duration::from_secs(1);

/// The `Overdue` events that the loop has polled, oldest first. `None` once the loop has handled any.
#[derive(Debug)]
pub(super) struct IgnoredOverdue(Option<VecDeque<(Instant, ConnectionId)>>);

impl IgnoredOverdue {
    pub(super) const fn new() -> Self {
        Self(Some(VecDeque::new()))
    }

    pub(super) fn disable(&mut self) {
        self.0 = None;
    }

    pub(super) fn push(&mut self, raised_at: Instant, id: ConnectionId) {
        if let Some(events) = &mut self.0 {
            events.push_back((raised_at + GRACE, id));
        }
    }

    pub(super) fn first(&self) -> Option<(Instant, ConnectionId)> {
        self.0.as_ref()?.front().copied()
    }

    pub(super) fn pop_due(&mut self, now: Instant) -> Option<ConnectionId> {
        self.first().filter(|&(deadline, _)| deadline <= now)?;
        self.0.as_mut()?.pop_front().map(|(_, id)| id)
    }
}
