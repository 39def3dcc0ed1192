//! The part of the [`Broker`] API that reads and raises checkpoints.

use super::Broker;
use crate::checkpoint::{Checkpoint, MAX_NUMBER};
use crate::client::calls::{Advance, Answer, CALL_TIMEOUT, Op, Origin};
use crate::client::state::BrokerState;
use crate::client::{CallError, CallId, Event};
use crate::id::{RequestId, Token};
use crate::key::Key;
use crate::time::Instant;

impl Broker {
    /// Starts to raise the checkpoint of a ticket's key to `number`, or only to read it if `number` is 0 (`CP-2`).
    /// `time` is in Unix seconds, for display only.
    ///
    /// The request is repeated until the ticket ends, for at most 60 s, and [`Event::AdvanceEnded`] follows. The
    /// caller must later call [`claim_advance`](Self::claim_advance) or [`forget_call`](Self::forget_call).
    pub fn advance_checkpoint(
        &mut self,
        now: Instant,
        key: &Key,
        token: Token,
        number: u64,
        time: u64,
    ) -> CallId {
        self.call(now, Event::AdvanceEnded, |now, BrokerState { tickets, calls, .. }| {
            let (id, ticket) = tickets.find(key, token).ok_or(CallError::NotHeld)?;
            let request = ticket.renewal.ok_or(CallError::Unsupported)?.request;
            tickets.advance(now, id, checked(key, token, request, number, time)?, calls)
        })
    }

    /// Like [`advance_checkpoint`](Self::advance_checkpoint), for a hold that need not be a ticket of this client.
    /// [`Event::AdvanceEnded`] follows within 5 s.
    pub fn advance_by_id(
        &mut self,
        now: Instant,
        key: &Key,
        token: Token,
        request: RequestId,
        number: u64,
        time: u64,
    ) -> CallId {
        self.call(now, Event::AdvanceEnded, |now, state| {
            let op = Op::Advance(checked(key, token, request, number, time)?.into());
            Ok(state.calls.begin(op, Origin::Application, now + CALL_TIMEOUT))
        })
    }

    /// Takes the result of an advance: the durable checkpoint. Returns `None` if it is pending or was claimed.
    ///
    /// After [`CallError::Unconfirmed`], the number may have been raised. After any other error, this call has not
    /// raised it and never will.
    pub fn claim_advance(&mut self, id: CallId) -> Option<Result<Checkpoint, CallError>> {
        self.state.results.claim(id, |answer| match answer {
            Answer::Checkpoint(checkpoint) => Some(*checkpoint),
            _ => None,
        })
    }
}

fn checked(
    key: &Key,
    token: Token,
    request: RequestId,
    number: u64,
    time: u64,
) -> Result<Advance, CallError> {
    if number.max(time) > MAX_NUMBER {
        return Err(CallError::BadNumber);
    }
    Ok(Advance { key: key.clone(), token, request, number, time, is_known_supported: false })
}
