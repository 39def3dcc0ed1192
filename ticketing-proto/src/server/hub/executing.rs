//! Executes the requests of an extended connection.

use core::time::Duration;

use super::serving::Serving;
use super::store_reply;
use crate::id::Token;
use crate::key::KeyRef;
use crate::lock::{Backend, Caller, Completion, Operation, OperationKind, RequestKind, Resumable, Status};
use crate::server::close::CloseReason;
use crate::server::credentials::Credential;
use crate::server::delivery::Delivery;
use crate::server::exchange::WireRole;
use crate::server::extended::{self, Session, Stamp};
use crate::server::peers::Deferred;
use crate::sharing::Limit;
use crate::wire::FromClient;
use crate::wire::extended::{Acquire, Frame, Invalid, Reason, Refused, Reply, Request, parse_release};

/// Executes all complete requests in `input`, and returns whether there were any.
pub(super) fn serve<L: Backend>(
    serving: &mut Serving<'_, L>,
    session: &mut Session,
    mut input: &[u8],
    delivery: &mut Delivery,
    scope: Option<&Credential>,
) -> Result<bool, CloseReason> {
    let Session { decoder, stamp, is_local, restriction } = session;
    let mut batch = Batch {
        stamp,
        is_local: *is_local,
        restriction: *restriction,
        has_sharing: decoder.has_sharing(),
        delivery,
        scope,
    };
    let is_unrestricted =
        scope.is_none() && serving.is_serving() && !serving.is_shutting_down && !serving.is_restricted;
    let mut is_any = false;
    while let Some(frame) = decoder.next(&mut input).map_err(CloseReason::MalformedExtended)? {
        // The common ops skip `Request`, which saves about a sixth of their instructions.
        match frame.op() {
            b'A' if is_unrestricted => serving.serve_acquire(frame, &mut batch)?,
            b'R' if is_unrestricted => serving.serve_release(frame, &mut batch)?,
            _ => serving.serve_any(frame, &mut batch)?,
        }
        is_any = true;
        serving.statistics.frames_in += 1;
    }
    Ok(is_any)
}

/// The state of the connection whose requests are being executed.
struct Batch<'a> {
    stamp: &'a mut Stamp,
    is_local: bool,
    restriction: Reason,
    has_sharing: bool,
    delivery: &'a mut Delivery,
    scope: Option<&'a Credential>,
}

/// Checks the keys in the frame. The lock table checks the other keys of the hold or waiter.
fn covers(scope: &Credential, request: &Request<'_>) -> bool {
    match request {
        Request::Acquire(acquire) | Request::AcquireLimited { acquire, .. } => {
            acquire.keys.as_slice().iter().all(|&key| scope.covers(key))
        }
        Request::Release { token, key, .. } => *token == 0 || scope.covers(*key),
        Request::Renew { key, .. } | Request::Advance { key, .. } | Request::Report { key, .. } => {
            scope.covers(*key)
        }
        Request::Query { key, .. } => scope.can_watch(*key),
        Request::Cancel { .. } | Request::Withdraw { .. } => !scope.is_read_only(),
        Request::Ping { .. } | Request::Stop { .. } => true,
    }
}

impl<L: Backend> Serving<'_, L> {
    #[inline(never)]
    fn serve_acquire(
        &mut self,
        frame: Frame<'_, FromClient>,
        batch: &mut Batch<'_>,
    ) -> Result<(), CloseReason> {
        match Acquire::parse(frame) {
            Ok(acquire @ Acquire { id, .. }) => {
                if let Some(operation) = self.admit_copy(acquire, Limit::EXCLUSIVE, batch) {
                    self.execute(id, &operation, batch);
                }
            }
            Err(invalid) => self.reject_invalid(invalid, batch.delivery)?,
        }
        Ok(())
    }

    #[inline(never)]
    fn serve_release(
        &mut self,
        frame: Frame<'_, FromClient>,
        batch: &mut Batch<'_>,
    ) -> Result<(), CloseReason> {
        match parse_release(frame) {
            Ok((id, token, key)) => {
                self.execute(id, &Operation::Release { token, key }, batch);
            }
            Err(invalid) => self.reject_invalid(invalid, batch.delivery)?,
        }
        Ok(())
    }

    #[inline(never)]
    fn serve_any(&mut self, frame: Frame<'_, FromClient>, batch: &mut Batch<'_>) -> Result<(), CloseReason> {
        let request = match Request::parse_any(frame) {
            Ok(request) => request,
            Err(invalid) => return self.reject_invalid(invalid, batch.delivery),
        };
        let id = request.id();
        let operation = match request {
            Request::Ping { .. } => {
                batch.delivery.push_frame(|out| Reply::Pong { id }.encode(out));
                None
            }
            _ if !self.accepts(&request) => {
                self.reject(extended::redirect(id, self.wire_role), batch.delivery);
                None
            }
            _ if batch.scope.is_some_and(|scope| !covers(scope, &request)) => {
                self.reject(Reply::Error { id, reason: Reason::Forbidden }, batch.delivery);
                None
            }
            Request::Acquire(_) | Request::AcquireLimited { .. } | Request::Query { .. }
                if self.is_restricted =>
            {
                self.reject(Reply::Error { id, reason: batch.restriction }, batch.delivery);
                None
            }
            Request::Acquire(acquire) => self.admit_copy(acquire, Limit::EXCLUSIVE, batch),
            Request::AcquireLimited { acquire, limit } => self.admit_copy(acquire, limit, batch),
            Request::Release { token, key, .. } => Some(Operation::Release { token, key }),
            Request::Renew { request, token, lease, key, .. } => {
                Some(Operation::Renew { request, token, lease: lease.into(), key })
            }
            Request::Cancel { request, .. } => Some(Operation::Cancel { request }),
            Request::Withdraw { request, acquire, token, .. } => {
                Some(Operation::Withdraw { request, acquire, token: token.map_or(0, Token::value) })
            }
            Request::Query { .. } if batch.delivery.refuses_queries() => {
                self.reject(Reply::Busy { id }, batch.delivery);
                None
            }
            Request::Query { wait, key, version, .. } => {
                let limit = if batch.is_local { u32::MAX } else { self.limits.acquires_per_connection };
                let wait = Duration::from_secs(wait.into());
                Some(Operation::Query { key, version, wait, connection_limit: limit })
            }
            Request::Stop { query, .. } => Some(Operation::Stop { query }),
            Request::Advance { request, token, number, time, key, .. } => {
                Some(Operation::Advance { request, token, number, time, key })
            }
            Request::Report { request, token, key, report, .. } => {
                Some(Operation::Report { request, token, key, report })
            }
        };
        if let Some(operation) = operation {
            self.execute(id, &operation, batch);
        }
        Ok(())
    }

    #[cold]
    fn reject_invalid(&mut self, invalid: Invalid, delivery: &mut Delivery) -> Result<(), CloseReason> {
        match invalid {
            Invalid::Refused(Refused { id, reason }) => self.reject(Reply::Error { id, reason }, delivery),
            Invalid::Malformed(malformed) => return Err(CloseReason::MalformedExtended(malformed)),
        }
        Ok(())
    }

    const fn is_serving(&self) -> bool {
        matches!(self.wire_role, WireRole::Active) && self.extension.is_offered
    }

    /// A server that is shutting down still executes everything but acquires (`TR-8`).
    #[inline]
    const fn accepts(&self, request: &Request<'_>) -> bool {
        self.is_serving()
            && !(self.is_shutting_down
                && matches!(request, Request::Acquire(_) | Request::AcquireLimited { .. }))
    }

    /// Counts an acquire as in flight and returns its operation, or rejects it because its stamp is stale.
    #[cfg_attr(not(ticketing_small), inline(always))]
    fn admit_copy<'a>(
        &mut self,
        acquire: Acquire<'a>,
        limit: Limit,
        batch: &mut Batch<'_>,
    ) -> Option<Operation<'a>> {
        let Acquire { id, stamp, request, attempt, wait, lease, label, keys, position } = acquire;
        if let Err(stamp) = batch.stamp.check(stamp, self.locks.horizon()) {
            self.reject(Reply::Stale { id, stamp }, batch.delivery);
            return None;
        }
        batch.delivery.acquire_received();
        Some(Operation::Acquire(Resumable {
            request,
            keys,
            wait: Duration::from_secs(wait.into()),
            lease: lease.into(),
            attempt,
            label: (!label.is_empty()).then_some(label),
            position,
            is_over_limit: batch.delivery.in_flight() > self.limits.acquires_per_connection
                && !batch.is_local,
            limit,
            explains_timeout: batch.has_sharing,
        }))
    }

    #[cold]
    fn reject(&mut self, reply: Reply<'_>, delivery: &mut Delivery) {
        match reply {
            Reply::Error { reason, .. } => self.statistics.count_error(reason),
            Reply::Stale { .. } => self.statistics.stale_stamps += 1,
            _ => {}
        }
        delivery.push_frame(|out| reply.encode(out));
    }

    #[cfg_attr(not(ticketing_small), inline(always))]
    fn execute(&mut self, id: u64, operation: &Operation<'_>, batch: &mut Batch<'_>) {
        let delivery = &mut *batch.delivery;
        let scope = batch.scope;
        let covers = scope.map(|scope| |key: KeyRef<'_>| scope.covers(key));
        let account = scope.map_or(0, Credential::account);
        let caller = Caller { account, ..Caller::new(self.connection, id) };
        let caller = covers.as_ref().map_or(caller, |covers| caller.with_scope(covers));
        let kind = operation.kind();
        let watchers = self.locks.watchers();
        let result = self.locks.execute(self.now, caller, operation);
        // The reply to a stopped query precedes the reply to the stop (`WA-6`).
        if kind == OperationKind::Stop {
            self.route_completions(None, delivery, scope);
        }
        match result {
            None if self.locks.watchers() > watchers => {}
            None => delivery.defer(extended::asked(kind)),
            Some(status @ Status::Queued(_)) => {
                delivery.defer(RequestKind::Waiter);
                delivery.push_frame(|out| extended::encode(id, &status, None, scope, out));
            }
            Some(status) => {
                self.statistics.count_status(kind, &status);
                let frame =
                    delivery.begin_immediate_answer(extended::asked(kind), extended::revocable(&status));
                match self.locks.take_detail(self.connection, id) {
                    None => extended::reply(id, &status, 0).encode(frame.bytes),
                    Some(detail) => extended::encode(id, &status, Some(&detail), scope, frame.bytes),
                }
                frame.end();
            }
        }
        if let Some(completion) = self.locks.poll_completion() {
            self.route_completions(Some(completion), delivery, scope);
        }
    }

    /// Routes `first`, and then the other deferred replies that a request has produced.
    #[inline(never)]
    fn route_completions(
        &mut self,
        mut first: Option<Completion>,
        delivery: &mut Delivery,
        scope: Option<&Credential>,
    ) {
        while let Some(completion) = first.take().or_else(|| self.locks.poll_completion()) {
            let deferred = Deferred::with_detail(self.locks, completion);
            match &deferred {
                Deferred::Extended(Completion { connection, id, kind, status }, detail)
                    if *connection == self.connection =>
                {
                    self.statistics.count_status(*kind, status);
                    let (asked, grant) = deferred.accounting();
                    let is_refused = deferred.is_query() && delivery.refuses_queries();
                    let status = if is_refused { &Status::Busy } else { status };
                    let frame = delivery.begin_deferred(&deferred, asked, grant);
                    extended::encode(*id, status, detail.as_ref(), scope, frame.bytes);
                    frame.end();
                }
                _ => store_reply(self.locks, self.peers, self.statistics, self.now, deferred),
            }
        }
    }
}
