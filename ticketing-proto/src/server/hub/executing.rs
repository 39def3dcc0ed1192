//! Executes the requests of an extended connection.

use core::time::Duration;

use super::serving::Serving;
use super::store_reply;
use crate::id::Token;
use crate::key::KeyRef;
use crate::lock::{Asked, Caller, Locks, Operation, Resumable, Status};
use crate::server::close::CloseReason;
use crate::server::credentials::Credential;
use crate::server::delivery::Delivery;
use crate::server::exchange::WireRole;
use crate::server::extended::{self, Session};
use crate::server::peers::Deferred;
use crate::wire::extended::{Acquire, Reason, Refused, Reply, Request};

/// Executes all complete requests in `input`, and returns whether there were any.
pub(super) fn serve<L: Locks>(
    serving: &mut Serving<'_, L>,
    session: &mut Session,
    mut input: &[u8],
    delivery: &mut Delivery,
    scope: Option<&Credential>,
) -> Result<bool, CloseReason> {
    let mut is_any = false;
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
            Request::Acquire(acquire) => match session.stamp.check(acquire.stamp, serving.locks.horizon()) {
                Ok(()) => {
                    delivery.acquire_received();
                    let is_over_limit = delivery.in_flight() > serving.limits.acquires_per_connection;
                    Ok(Operation::Acquire(resumable(acquire, is_over_limit && !session.is_local)))
                }
                Err(stamp) => Err(Reply::Stale { id, stamp }),
            },
            Request::Release { token, key, .. } => Ok(Operation::Release { token, key }),
            Request::Renew { request, token, lease, key, .. } => {
                Ok(Operation::Renew { request, token, lease: lease.into(), key })
            }
            Request::Cancel { request, .. } => Ok(Operation::Cancel { request }),
            Request::Withdraw { request, acquire, token, .. } => {
                Ok(Operation::Withdraw { request, acquire, token: token.map_or(0, Token::value) })
            }
            Request::AcquireLimited { .. } | Request::Query { .. } | Request::Stop { .. } => {
                Err(Reply::Error { id, reason: Reason::BadOp })
            }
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
        Request::Renew { key, .. } | Request::Query { key, .. } => scope.covers(*key),
        Request::Cancel { .. } | Request::Withdraw { .. } | Request::Ping { .. } | Request::Stop { .. } => {
            true
        }
    }
}

#[inline]
fn resumable(acquire: Acquire<'_>, is_over_limit: bool) -> Resumable<'_> {
    let Acquire { request, attempt, wait, lease, label, keys, position, .. } = acquire;
    let (wait, label) = (Duration::from_secs(wait.into()), (!label.is_empty()).then_some(label));
    Resumable { request, keys, wait, lease: lease.into(), attempt, label, position, is_over_limit }
}

impl<L: Locks> Serving<'_, L> {
    /// A server that is shutting down still executes everything but acquires (`TR-8`).
    #[inline]
    const fn accepts(&self, request: &Request<'_>) -> bool {
        matches!(self.wire_role, WireRole::Active)
            && self.extension.is_offered
            && !(self.is_shutting_down && matches!(request, Request::Acquire(_)))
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
        match &self.locks.execute(self.now, caller, operation) {
            None => delivery.defer(extended::asked(kind)),
            Some(status @ Status::Queued(_)) => {
                delivery.defer(Asked::Waiter);
                delivery.push_frame(|out| extended::reply(id, status).encode(out));
            }
            Some(status) => {
                self.statistics.count_status(kind, status);
                let frame =
                    delivery.begin_immediate_answer(extended::asked(kind), extended::revocable(status));
                extended::reply(id, status).encode(frame.bytes);
                frame.end();
            }
        }
        while let Some(completion) = self.locks.poll_completion() {
            if completion.connection == self.connection {
                let status = &completion.status;
                self.statistics.count_status(completion.kind, status);
                let frame =
                    delivery.begin_answer(extended::asked(completion.kind), extended::revocable(status));
                extended::reply(completion.id, status).encode(frame.bytes);
                frame.end();
            } else {
                store_reply(
                    self.locks,
                    self.peers,
                    self.statistics,
                    self.now,
                    Deferred::Extended(completion),
                );
            }
        }
    }
}
