//! The part of the [`Broker`] API that reads and raises checkpoints.

use super::Broker;
use crate::checkpoint::{Checkpoint, Report, RunResult};
use crate::client::calls::{Advance, Answer, CALL_TIMEOUT, Op, Origin};
use crate::client::state::BrokerState;
use crate::client::{CallError, CallId, Event};
use crate::id::{RequestId, Token};
use crate::key::Key;
use crate::time::Instant;
use crate::wire::extended::Features;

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
        let report = Report::new(RunResult::Success, number, time, 0);
        self.advance_ticket(now, key, token, report, Features::CHECKPOINTS)
    }

    /// Like [`advance_checkpoint`](Self::advance_checkpoint), with a job's result and due time (`JB-15`). The
    /// checkpoint that it returns has its job fields. A server without that feature causes [`CallError::Unsupported`].
    pub fn report(&mut self, now: Instant, key: &Key, token: Token, report: Report) -> CallId {
        self.advance_ticket(now, key, token, report, Features::JOBS)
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
        let report = Report::new(RunResult::Success, number, time, 0);
        self.advance_hold(now, checked(key, token, request, report, Features::CHECKPOINTS))
    }

    /// Like [`advance_by_id`](Self::advance_by_id), for a [`report`](Self::report). Its result affects no ticket.
    pub fn report_by_id(
        &mut self,
        now: Instant,
        key: &Key,
        token: Token,
        request: RequestId,
        report: Report,
    ) -> CallId {
        self.advance_hold(now, checked(key, token, request, report, Features::JOBS))
    }

    /// Like [`report_by_id`](Self::report_by_id), for a hold whose service has shown that it has jobs. It waits for a
    /// node that offers them instead of failing as unsupported, and a client that is closing still sends it.
    #[doc(hidden)]
    pub fn report_result(
        &mut self,
        now: Instant,
        key: &Key,
        token: Token,
        request: RequestId,
        report: Report,
    ) -> CallId {
        let result = checked(key, token, request, report, Features::JOBS);
        self.call_unless(BrokerState::has_stopped, now, Event::AdvanceEnded, |now, state| {
            Ok(begin_by_id(now, state, Advance { is_known_supported: true, ..result? }))
        })
    }

    /// Takes the result of an advance or a report: the durable checkpoint. Returns `None` if it is pending or was claimed.
    ///
    /// After [`CallError::Unconfirmed`], the number may have been raised. After any other error, this call has not
    /// raised it and never will.
    pub fn claim_advance(&mut self, id: CallId) -> Option<Result<Checkpoint, CallError>> {
        Some(self.claim_for_gateway(id)?.map(|(checkpoint, _)| checkpoint))
    }

    /// Reads a checkpoint, with its job fields if the server has them.
    #[doc(hidden)]
    pub fn read_for_gateway(&mut self, now: Instant, key: &Key, token: Token, request: RequestId) -> CallId {
        let read = checked(key, token, request, Report::default(), Features::JOBS);
        self.advance_hold(now, read.map(|read| Advance { may_fall_back: true, ..read }))
    }

    /// Like [`claim_advance`](Self::claim_advance), and also returns whether the reply had the job fields.
    #[doc(hidden)]
    pub fn claim_for_gateway(&mut self, id: CallId) -> Option<Result<(Checkpoint, bool), CallError>> {
        self.state.results.claim(id, |answer| match answer {
            Answer::Checkpoint(checkpoint) => Some((*checkpoint, false)),
            Answer::Job(checkpoint) => Some((*checkpoint, true)),
            _ => None,
        })
    }

    fn advance_ticket(
        &mut self,
        now: Instant,
        key: &Key,
        token: Token,
        report: Report,
        feature: Features,
    ) -> CallId {
        self.call(now, Event::AdvanceEnded, |now, BrokerState { tickets, calls, .. }| {
            let (id, ticket) = tickets.find(key, token).ok_or(CallError::NotHeld)?;
            let request = ticket.renewal.ok_or(CallError::Unsupported)?.request;
            tickets.advance(now, id, checked(key, token, request, report, feature)?, calls)
        })
    }

    fn advance_hold(&mut self, now: Instant, advance: Result<Advance, CallError>) -> CallId {
        self.call(now, Event::AdvanceEnded, |now, state| Ok(begin_by_id(now, state, advance?)))
    }
}

fn begin_by_id(now: Instant, state: &mut BrokerState, advance: Advance) -> CallId {
    state.calls.begin(Op::Advance(advance.into()), Origin::Application, now + CALL_TIMEOUT)
}

fn checked(
    key: &Key,
    token: Token,
    request: RequestId,
    report: Report,
    feature: Features,
) -> Result<Advance, CallError> {
    if !report.is_in_range() {
        return Err(CallError::BadNumber);
    }
    Ok(Advance {
        key: key.clone(),
        token,
        request,
        report,
        feature,
        is_known_supported: false,
        may_fall_back: false,
    })
}
