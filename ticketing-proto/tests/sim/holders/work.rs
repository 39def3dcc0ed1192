//! The work under a ticket or a guard.

use std::time::Duration;

use ticketing_proto::client::internal::{Notice, TicketId};
use ticketing_proto::time::Instant;
use ticketing_test_support::random::Random;

use super::adapter::Adapter;
use super::plan::{Plan, span_below};

/// Work or a guard. It runs on a thread that the runtime does not block.
#[derive(Clone, Copy)]
pub(super) struct Work {
    pub(super) ticket: TicketId,
    notice: Notice,
    ends_at: Instant,
    /// How long it needs to stop after its signal. `None` if it ignores the signal, as a stored guard does.
    stops_in: Option<Duration>,
}

impl Work {
    pub(super) fn new(
        now: Instant,
        ticket: TicketId,
        notice: Notice,
        plan: &Plan,
        random: &mut Random,
    ) -> Self {
        let stops_in = match random.below(4) {
            0 => None,
            1 => Some(Duration::ZERO),
            _ => Some(span_below(random, plan.lease * 2)),
        };
        let ends_at = plan.quiet_at().min(now + span_below(random, plan.lease * 5));
        Self { ticket, notice, ends_at, stops_in }
    }

    pub(super) fn has_ended(&mut self, now: Instant, adapter: &Adapter) -> bool {
        let hold = adapter.holds.get(self.ticket).expect("a hold outlasts its ticket and guards");
        if let Some(delay) = self.stops_in
            && hold.reason(now, self.notice).is_some()
        {
            self.ends_at = self.ends_at.min(now + delay);
        }
        self.ends_at <= now
    }
}
