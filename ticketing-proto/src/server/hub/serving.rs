//! Executes the requests of the base protocols.

use super::store_reply;
use crate::id::ConnectionId;
use crate::key::KeyRef;
use crate::limits::Limits;
use crate::lock::{Acquire, Answer, Backend, Outcome, Release, RequestKind};
use crate::server::close::CloseReason;
use crate::server::credentials::Credential;
use crate::server::delivery::{Answers, Delivery, Service};
use crate::server::exchange::{Answered, AsKeys as _, Codec, Refusal, Request, WireRole};
use crate::server::extended::Session;
use crate::server::peers::{Deferred, Peers};
use crate::server::stats::Statistics;
use crate::time::Instant;

type ServeExtended<L> = fn(
    &mut Serving<'_, L>,
    &mut Session,
    &[u8],
    &mut Delivery,
    Option<&Credential>,
) -> Result<bool, CloseReason>;

/// A hub's support for the extended protocol.
#[derive(Debug)]
pub(super) struct Extension<L> {
    pub(super) is_offered: bool,
    pub(super) offers_forwarding: bool,
    /// Set by `Hub::offer_extension`, so that the linker drops the code from a program that never calls it.
    pub(super) serve: Option<ServeExtended<L>>,
}

/// The context for executing one batch of a connection's requests.
pub(super) struct Serving<'a, L> {
    pub(super) now: Instant,
    pub(super) connection: ConnectionId,
    pub(super) locks: &'a mut L,
    pub(super) peers: &'a mut Peers,
    pub(super) extension: &'a Extension<L>,
    pub(super) limits: &'a Limits,
    pub(super) statistics: &'a mut Statistics,
    pub(super) wire_role: WireRole<'a>,
    pub(super) is_shutting_down: bool,
    pub(super) is_restricted: bool,
    /// Whether the connection must be redirected, because the node is not active or the connection is restricted.
    pub(super) is_redirected: bool,
}

impl<L: Backend> Service for Serving<'_, L> {
    fn serve_extended(
        &mut self,
        session: &mut Session,
        input: &[u8],
        delivery: &mut Delivery,
        scope: Option<&Credential>,
    ) -> Result<bool, CloseReason> {
        self.extension.serve.ok_or(CloseReason::NotActive)?(self, session, input, delivery, scope)
    }

    #[cfg_attr(not(ticketing_small), inline(always))]
    fn serve<'a, C: Codec>(&mut self, request: Request<'a, C::Set<'a>>, answers: &mut Answers<'_, C>) {
        self.statistics.frames_in += 1;
        let is_active = matches!(self.wire_role, WireRole::Active);
        match request {
            Request::Acquire { id, .. } | Request::AcquireSet { id, .. }
                if !is_active || self.is_shutting_down || self.is_restricted =>
            {
                self.reject_inactive(RequestKind::Acquire, id, answers);
            }
            Request::Release { id, .. } | Request::ReleaseSet { id, .. } if !is_active => {
                self.reject_inactive(RequestKind::Release, id, answers);
            }
            Request::Acquire { id, key, .. } if forbids(answers, key) => {
                self.forbid(RequestKind::Acquire, id, key, answers);
            }
            // Token 0 is the leader probe, and releases nothing (`CC-7`).
            Request::Release { id, token, key } if forbids(answers, key) && token != 0 => {
                self.forbid(RequestKind::Release, id, key, answers);
            }
            Request::Acquire { id, wait, lease, key } => {
                answers.delivery.acquire_received();
                let outcome = self.admit(answers).unwrap_or_else(|| {
                    let acquire = Acquire { connection: self.connection, id, wait, lease };
                    match C::RETRIES_BY_ID {
                        true => self.locks.acquire_once(self.now, acquire, key),
                        false => self.locks.acquire(self.now, acquire, key),
                    }
                });
                self.answer(answers, RequestKind::Acquire, id, key, false, outcome);
            }
            Request::Release { id, token, key } => {
                let release = Release { connection: self.connection, id, token };
                let outcome = self.locks.release(self.now, release, key);
                self.answer(answers, RequestKind::Release, id, key, false, outcome);
            }
            Request::AcquireSet { id, wait, lease, keys } => {
                let keys = keys.as_keys();
                if let Some(&key) = keys.as_slice().iter().find(|&&key| forbids(answers, key)) {
                    return self.forbid(RequestKind::Acquire, id, key, answers);
                }
                answers.delivery.acquire_received();
                let outcome = self.admit(answers).unwrap_or_else(|| {
                    let acquire = Acquire { connection: self.connection, id, wait, lease };
                    self.locks.acquire_set(self.now, acquire, keys)
                });
                self.answer(answers, RequestKind::Acquire, id, keys.as_slice()[0], true, outcome);
            }
            Request::ReleaseSet { id, token, keys } => {
                let keys = keys.as_keys();
                if let Some(&key) = keys.as_slice().iter().find(|&&key| forbids(answers, key)) {
                    return self.forbid(RequestKind::Release, id, key, answers);
                }
                let release = Release { connection: self.connection, id, token };
                let outcome = self.locks.release_set(self.now, release, keys);
                self.answer(answers, RequestKind::Release, id, keys.as_slice()[0], true, outcome);
            }
            Request::Refused(_) => {}
        }
        if let Some(answer) = self.locks.poll_answer() {
            self.route_replies(answer, answers);
        }
    }
}

#[inline]
fn forbids<C>(answers: &Answers<'_, C>, key: KeyRef<'_>) -> bool {
    answers.scope.is_some_and(|scope| !scope.covers(key))
}

impl<L: Backend> Serving<'_, L> {
    #[cold]
    fn forbid<C: Codec>(
        &mut self,
        asked: RequestKind,
        id: u64,
        key: KeyRef<'_>,
        answers: &mut Answers<'_, C>,
    ) {
        self.statistics.forbidden += 1;
        answers.refuse(asked, id, key.as_bytes(), Refusal::Forbidden);
    }

    /// Routes the deferred replies that a request has produced.
    #[inline(never)]
    fn route_replies<C: Codec>(&mut self, first: Answer, answers: &mut Answers<'_, C>) {
        let mut next = Some(first);
        while let Some(answer) = next {
            if answer.connection == self.connection && answer.outcome != Outcome::Unknown {
                self.statistics.count(answer.asked, answer.outcome);
                answers.answer(&(&answer).into());
            } else {
                store_reply(self.locks, self.peers, self.statistics, self.now, Deferred::Base(answer));
            }
            next = self.locks.poll_answer();
        }
    }

    /// Returns `busy` if the current acquire, already counted as in flight, exceeds the connection's limit.
    #[inline]
    fn admit<C: Codec>(&mut self, answers: &Answers<'_, C>) -> Option<Option<Outcome>> {
        (answers.in_flight() > self.limits.acquires_per_connection).then(|| {
            self.locks.refuse();
            Some(Outcome::Busy)
        })
    }

    /// Queues the reply, or defers it if there is no outcome yet.
    #[cfg_attr(not(ticketing_small), inline(always))]
    fn answer<C: Codec>(
        &mut self,
        answers: &mut Answers<'_, C>,
        asked: RequestKind,
        id: u64,
        key: KeyRef<'_>,
        is_set: bool,
        outcome: Option<Outcome>,
    ) {
        let answered = |outcome| Answered { asked, id, key, is_set, outcome };
        match (asked, outcome) {
            (_, None) => answers.defer(asked),
            // The common outcomes get their own arms, so that inlining removes later matches on them.
            (RequestKind::Acquire, Some(Outcome::Granted(grant))) => {
                self.reply_now(answers, &answered(Outcome::Granted(grant)));
            }
            (RequestKind::Release, Some(Outcome::Released)) => {
                self.reply_now(answers, &answered(Outcome::Released));
            }
            (_, Some(outcome)) => self.reply_uncommon(answers, &answered(outcome)),
        }
    }

    #[cfg_attr(not(ticketing_small), inline(always))]
    fn reply_now<C: Codec>(&mut self, answers: &mut Answers<'_, C>, answered: &Answered<'_>) {
        self.statistics.count(answered.asked, answered.outcome);
        answers.answer_immediately(answered);
    }

    #[inline(never)]
    fn reply_uncommon<C: Codec>(&mut self, answers: &mut Answers<'_, C>, answered: &Answered<'_>) {
        self.reply_now(answers, answered);
    }

    /// Rejects a request that an inactive node, a shutdown or a restriction excludes. The client gets an individual
    /// rejection or a final frame, which promises that the request was not executed (`RD-1`).
    #[cold]
    fn reject_inactive<C: Codec>(&mut self, asked: RequestKind, id: u64, answers: &mut Answers<'_, C>) {
        let why = self.wire_role.refusal();
        if C::REJECTS_PER_REQUEST {
            let why = why.unwrap_or(Refusal::NotActive);
            self.statistics.count_refusal(why);
            answers.refuse(asked, id, &[], why);
        } else {
            self.is_redirected |= why.is_some() || !self.is_shutting_down;
        }
    }
}
