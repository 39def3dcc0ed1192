//! Executes the requests of an extended connection.

use core::time::Duration;

use super::serving::Serving;
use super::store_reply;
use crate::id::Token;
use crate::key::KeyRef;
use crate::lock::{Asked, Caller, Completion, Locks, Operation, OperationKind, Resumable, Status};
use crate::server::close::CloseReason;
use crate::server::credentials::Credential;
use crate::server::delivery::Delivery;
use crate::server::exchange::WireRole;
use crate::server::extended::{self, Session, Stamp};
use crate::server::peers::Deferred;
use crate::sharing::Limit;
use crate::wire::extended::{Acquire, Reason, Refused, Reply, Request};

/// Executes all complete requests in `input`, and returns whether there were any.
pub(super) fn serve<L: Locks>(
    serving: &mut Serving<'_, L>,
    session: &mut Session,
    mut input: &[u8],
    delivery: &mut Delivery,
    scope: Option<&Credential>,
) -> Result<bool, CloseReason> {
    let (mut is_any, terms) = (false, (session.is_local, session.decoder.has_sharing()));
    while let Some(frame) = session.decoder.next(&mut input).map_err(CloseReason::MalformedExtended)? {
        let request = Request::parse(frame).map_err(CloseReason::MalformedExtended)?;
        is_any = true;
        serving.statistics.frames_in += 1;
        let request = match request {
            Ok(request) => request,
            Err(Refused { id, reason }) => {
                serving.reject(Reply::Error { id, reason }, delivery);
                continue;
            }
        };
        let id = request.id();
        let operation = match request {
            Request::Ping { .. } => {
                delivery.push_frame(|out| Reply::Pong { id }.encode(out));
                continue;
            }
            _ if !serving.accepts(&request) => Err(extended::redirect(id, serving.wire_role)),
            _ if scope.is_some_and(|scope| !covers(scope, &request)) => {
                Err(Reply::Error { id, reason: Reason::Forbidden })
            }
            // An empty node offers sharing before it knows the cluster's feature level (`SH-10`).
            Request::AcquireLimited { .. } | Request::Query { .. } if !serving.locks.supports_sharing() => {
                return Err(CloseReason::NotActive);
            }
            Request::Acquire(acquire) => {
                serving.start_acquire(&mut session.stamp, terms, acquire, Limit::EXCLUSIVE, delivery)
            }
            Request::AcquireLimited { acquire, limit } => {
                serving.start_acquire(&mut session.stamp, terms, acquire, limit, delivery)
            }
            Request::Release { token, key, .. } => Ok(Operation::Release { token, key }),
            Request::Renew { request, token, lease, key, .. } => {
                Ok(Operation::Renew { request, token, lease: lease.into(), key })
            }
            Request::Cancel { request, .. } => Ok(Operation::Cancel { request }),
            Request::Withdraw { request, acquire, token, .. } => {
                Ok(Operation::Withdraw { request, acquire, token: token.map_or(0, Token::value) })
            }
            Request::Query { wait, key, version, .. } => {
                let limit = if session.is_local { u32::MAX } else { serving.limits.acquires_per_connection };
                let wait = Duration::from_secs(wait.into());
                Ok(Operation::Query { key, version, wait, connection_limit: limit })
            }
            Request::Stop { query, .. } => Ok(Operation::Stop { query }),
        };
        match &operation {
            Ok(operation) => serving.execute(id, operation, delivery, scope),
            Err(reply) => serving.reject(*reply, delivery),
        }
    }
    Ok(is_any)
}

/// Checks the keys in the frame. The lock table checks the other keys of the hold or waiter.
fn covers(scope: &Credential, request: &Request<'_>) -> bool {
    match request {
        Request::Acquire(acquire) | Request::AcquireLimited { acquire, .. } => {
            acquire.keys.as_slice().iter().all(|&key| scope.covers(key))
        }
        Request::Release { token, key, .. } => *token == 0 || scope.covers(*key),
        Request::Renew { key, .. } => scope.covers(*key),
        Request::Query { key, .. } => scope.can_watch(*key),
        Request::Cancel { .. } | Request::Withdraw { .. } => !scope.is_read_only(),
        Request::Ping { .. } | Request::Stop { .. } => true,
    }
}

impl<L: Locks> Serving<'_, L> {
    /// A server that is shutting down still executes everything but acquires (`TR-8`).
    #[inline]
    const fn accepts(&self, request: &Request<'_>) -> bool {
        matches!(self.wire_role, WireRole::Active)
            && self.extension.is_offered
            && !(self.is_shutting_down
                && matches!(request, Request::Acquire(_) | Request::AcquireLimited { .. }))
    }

    /// Checks the stamp of an acquire, and counts the acquire as in flight.
    #[inline]
    fn start_acquire<'a>(
        &self,
        latest: &mut Stamp,
        (is_local, explains_timeout): (bool, bool),
        acquire: Acquire<'a>,
        limit: Limit,
        delivery: &mut Delivery,
    ) -> Result<Operation<'a>, Reply<'static>> {
        let Acquire { id, stamp, request, attempt, wait, lease, label, keys, position } = acquire;
        latest.check(stamp, self.locks.horizon()).map_err(|stamp| Reply::Stale { id, stamp })?;
        delivery.acquire_received();
        Ok(Operation::Acquire(Resumable {
            request,
            keys,
            wait: Duration::from_secs(wait.into()),
            lease: lease.into(),
            attempt,
            label: (!label.is_empty()).then_some(label),
            position,
            is_over_limit: delivery.in_flight() > self.limits.acquires_per_connection && !is_local,
            limit,
            explains_timeout,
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

    #[inline]
    fn execute(
        &mut self,
        id: u64,
        operation: &Operation<'_>,
        delivery: &mut Delivery,
        scope: Option<&Credential>,
    ) {
        let covers = scope.map(|scope| |key: KeyRef<'_>| scope.covers(key));
        let caller = Caller::new(self.connection, id);
        let caller = covers.as_ref().map_or(caller, |covers| caller.with_scope(covers));
        let kind = operation.kind();
        let watchers = self.locks.watchers();
        let result = self.locks.execute(self.now, caller, operation);
        // The reply to a stopped query precedes the reply to the stop (`WA-6`).
        if kind == OperationKind::Stop {
            self.route_completions(delivery, scope);
        }
        match &result {
            None if self.locks.watchers() > watchers => {}
            None => delivery.defer(extended::asked(kind)),
            Some(status @ Status::Queued(_)) => {
                delivery.defer(Asked::Waiter);
                delivery.push_frame(|out| extended::encode(id, status, None, scope, out));
            }
            Some(status) => {
                self.statistics.count_status(kind, status);
                let detail = self.locks.take_detail(self.connection, id);
                let frame =
                    delivery.begin_immediate_answer(extended::asked(kind), extended::revocable(status));
                extended::encode(id, status, detail.as_ref(), scope, frame.bytes);
                frame.end();
            }
        }
        self.route_completions(delivery, scope);
    }

    #[inline]
    fn route_completions(&mut self, delivery: &mut Delivery, scope: Option<&Credential>) {
        while let Some(deferred) = Deferred::poll_extended(self.locks) {
            match &deferred {
                Deferred::Extended(Completion { connection, id, kind, status }, detail)
                    if *connection == self.connection =>
                {
                    self.statistics.count_status(*kind, status);
                    let (asked, grant) = deferred.accounting();
                    let frame = delivery.begin_deferred(&deferred, asked, grant);
                    extended::encode(*id, status, detail.as_ref(), scope, frame.bytes);
                    frame.end();
                }
                _ => store_reply(self.locks, self.peers, self.statistics, self.now, deferred),
            }
        }
    }
}
