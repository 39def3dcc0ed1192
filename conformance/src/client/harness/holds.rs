//! Checks on what a client reports about holds: validity, loss and a watched key's holders.

use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use super::super::protocol::{Command, Holder, ShimResponse};
use super::super::timeline::Event;
use super::{Call, Harness, ROUNDING, millis};
use crate::case::{Level, Stop, Verdict, expect_eq};

/// How much earlier than expected a validity may end.
pub(in crate::client) const MARGIN: Duration = millis(300);
/// The validity that a fault must leave for a case to require a successful retry of the renewal. A client that
/// renews after a third of the lease always has more (`XR-5`, `HR-2`).
pub(in crate::client) const RECOVERY: Duration = millis(1500);

impl ShimResponse {
    /// Returns the reported remaining validity.
    pub(in crate::client) fn remaining(&self) -> Result<Duration, Stop> {
        let missing = || Stop::failed("a response without `remaining_ms`", "the remaining validity");
        self.remaining_ms.map(millis).ok_or_else(missing)
    }
}

impl Harness {
    /// Returns the remaining validity of a ticket.
    pub(in crate::client) fn remaining(&mut self, ticket: &Call) -> Result<Duration, Stop> {
        let of = ticket.id;
        let call = self.call("the query of the validity", |id| Command::Remaining { id, of })?;
        self.expect(&call, "remaining")?.answer.remaining()
    }

    /// Checks that a ticket's validity ends within `window`.
    pub(in crate::client) fn expect_valid_until(
        &mut self,
        ticket: &Call,
        window: RangeInclusive<Instant>,
    ) -> Verdict {
        let asked = Instant::now();
        let remaining = self.remaining(ticket)?;
        self.not_before("the end of the validity", Instant::now() + remaining + MARGIN, *window.start())?;
        let excess = (asked + remaining).saturating_duration_since(*window.end());
        match excess <= ROUNDING {
            true => Ok(()),
            false => Err(Stop::failed(
                format!("a validity that is {} ms too long", excess.as_millis()),
                "a validity counted from the send time",
            )),
        }
    }

    /// Like [`expect_valid_until`](Self::expect_valid_until), but an earlier end fails only at level SHOULD,
    /// because it is safe.
    pub(in crate::client) fn expect_validity(
        &mut self,
        level: Level,
        ticket: &Call,
        window: RangeInclusive<Instant>,
    ) -> Verdict {
        match level {
            Level::Must => self.expect_valid_at_most(ticket, *window.end()),
            Level::Should => self.expect_valid_until(ticket, window),
        }
    }

    /// Checks that a ticket's validity ends by `end`.
    pub(in crate::client) fn expect_valid_at_most(&mut self, ticket: &Call, end: Instant) -> Verdict {
        self.expect_valid_until(ticket, ticket.at..=end)
    }

    /// Returns a time before which, by the client's own report, a ticket does not expire.
    pub(in crate::client) fn reported_expiry(&mut self, ticket: &Call) -> Result<Instant, Stop> {
        let asked = Instant::now();
        let remaining = self.remaining(ticket)?;
        Ok(if remaining.is_zero() { ticket.at } else { asked + remaining })
    }

    /// Waits until the client has processed a renewal that leaves it more than `threshold`.
    pub(in crate::client) fn await_validity_above(&mut self, ticket: &Call, threshold: Duration) -> Verdict {
        let until = Instant::now() + self.settings.tolerance;
        while self.remaining(ticket)? <= threshold {
            if Instant::now() > until {
                return Err(Stop::late("the renewal did not extend the validity", "a longer validity"));
            }
            std::thread::sleep(millis(50));
        }
        Ok(())
    }

    /// Checks that a ticket is reported lost for `reason` within `window`, and has no validity left. A late
    /// report endangers mutual exclusion, so only half the tolerance applies.
    pub(in crate::client) fn expect_loss(
        &mut self,
        ticket: &Call,
        reason: &str,
        window: RangeInclusive<Instant>,
    ) -> Verdict {
        let loss = self.expect(ticket, "lost")?;
        let given = loss.answer.reason.as_deref();
        let is_reason = expect_eq("the reason of the loss", &given, &Some(reason));
        // After a delay, the lease may expire first.
        if given == Some("expired") { is_reason.map_err(Stop::perhaps_late) } else { is_reason }?;
        self.not_before("the loss", loss.at + MARGIN, *window.start())?;
        self.not_after("the loss", loss.at + self.settings.tolerance / 2, *window.end())?;
        expect_eq("the validity after the loss", &self.remaining(ticket)?, &Duration::ZERO)
    }

    /// Checks that a call has no unconsumed response with this result.
    pub(in crate::client) fn expect_no_result(&self, call: &Call, result: &str) -> Verdict {
        let unexpected = self.timeline.untaken(|event| match event {
            Event::Completed(answer) if answer.id == call.id && answer.result == result => Some(()),
            _ => None,
        });
        unexpected.map_or(Ok(()), |()| {
            Err(Stop::failed(format!("{} reported {result}", call.what), "no such response"))
        })
    }

    pub(in crate::client) fn watch(&mut self, key: &str) -> Result<Call, Stop> {
        self.call("the watch", |id| Command::Watch { id, key: key.to_owned() })
    }

    /// Checks the next state that a watch reports.
    pub(in crate::client) fn expect_holders(
        &self,
        watch: &Call,
        holders: &[Holder],
        waiting: u32,
    ) -> Verdict {
        let state = self.expect(watch, "holders")?.answer;
        expect_eq("the holders", &state.holders.as_deref(), &Some(holders))?;
        expect_eq("the number of waiters", &state.waiting, &Some(waiting))
    }
}
