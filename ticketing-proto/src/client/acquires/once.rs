//! The base protocol's retry rule: an acquire that a server may have executed is never resent (`CA-3`).

use super::{Acquires, Context, Unwanted};
use crate::client::acquire::{Acquire, Caller, Stage};
use crate::client::error::{AcquireError, Failure, ProtocolError};
use crate::client::lanes::Item;
use crate::client::send_outcome::SendOutcome;
use crate::client::terms::{Grant, less_drift};
use crate::id::{Owner, Token};
use crate::key::KeyRef;
use crate::time::Instant;
use crate::wire::{Reason, Request};

impl Acquires {
    /// Returns the frame to send, unless the acquire is late or abandoned.
    pub(in crate::client) fn base_frame(&self, now: Instant, owner: Owner) -> Option<Request<'_>> {
        self.requests.get(&owner)?.base_frame(now, owner)
    }

    pub(in crate::client) fn has_caller(&self, owner: Owner) -> bool {
        self.requests.get(&owner).is_some_and(Acquire::has_caller)
    }

    /// Handles an acquire that left its connection without a reply (`CA-9`, `CA-10`).
    pub(in crate::client) fn handle_unanswered(
        &mut self,
        owner: Owner,
        send_outcome: SendOutcome,
        cx: &mut Context<'_>,
    ) {
        let Some(acquire) = self.requests.get_mut(&owner) else { return };
        if send_outcome.may_be_executed() || !acquire.has_caller() {
            self.fail(owner, AcquireError::Indeterminate, cx);
        } else {
            let stage = if send_outcome.needs_backoff() { acquire.back_off(cx.now) } else { Stage::Pending };
            self.enter(owner, stage);
        }
    }

    /// Handles the deadline, and later the end of the grace period. Returns whether the reply is overdue.
    pub(super) fn handle_overdue(&mut self, owner: Owner, link: usize, cx: &mut Context<'_>) -> bool {
        let Some(acquire) = self.requests.get_mut(&owner) else { return false };
        if cx.links.sender(link).withdraw(Item::Acquire(owner)) {
            let error = acquire.timeout_error(cx.links);
            self.fail(owner, error, cx);
            return false;
        }
        let answer_by = Some(acquire.answer_by()).filter(|&at| cx.now < at);
        self.index.timers.set(&mut acquire.timer, owner, answer_by);
        if answer_by.is_none() {
            self.report(owner, Caller::Failed(AcquireError::Indeterminate));
        }
        answer_by.is_none()
    }

    /// Handles `A`. The deadline is checked when the grant is claimed, or by the acquire's timer.
    pub(in crate::client) fn handle_granted(
        &mut self,
        link: usize,
        token: Token,
        owner: Owner,
        key: KeyRef<'_>,
        cx: &mut Context<'_>,
    ) -> Result<(), Failure> {
        let from = cx.links.connection(link);
        let Some(((acquire, sent_at), from)) = self.correlate(link, owner, key, cx).zip(from) else {
            if !self.is_in_use(token, cx) {
                self.unwanted.push_back(Unwanted { key: key.to_key(), token, from });
            }
            return Err(ProtocolError::UnknownGrant.into());
        };
        let valid_until = sent_at + less_drift(acquire.terms.lease.duration());
        let grant = Grant { key: acquire.terms.key.clone(), token, valid_until };
        if let Some(acquire) = self.requests.get_mut(&owner).filter(|acquire| acquire.has_caller()) {
            self.index.grant(owner, acquire, grant, from, self.tolerance);
        } else {
            self.reject(owner, grant, from, cx);
        }
        Ok(())
    }

    /// Handles an `A` with an invalid key. The grant is released if its owner identifies the key (`CA-13`).
    pub(in crate::client) fn handle_malformed_grant(
        &mut self,
        link: usize,
        token: Token,
        owner: Owner,
        cx: &Context<'_>,
    ) {
        if let Some(acquire) = self.requests.get(&owner)
            && acquire.stage == (Stage::SentOnce { link })
            && !self.is_in_use(token, cx)
        {
            self.unwanted.push_back(Unwanted { key: acquire.terms.key.clone(), token, from: None });
        }
    }

    /// Handles `T` and `B`, which are definite failures (`CA-8`).
    pub(in crate::client) fn handle_refused(
        &mut self,
        link: usize,
        owner: Owner,
        key: KeyRef<'_>,
        error: AcquireError,
        cx: &mut Context<'_>,
    ) -> Result<(), Failure> {
        self.correlate(link, owner, key, cx).ok_or(ProtocolError::UnknownAnswer)?;
        self.fail(owner, error, cx);
        Ok(())
    }

    /// Handles `E`. It has no ID, so it identifies an acquire only if no other request is unanswered (`ER`).
    pub(in crate::client) fn handle_rejected(
        &mut self,
        link: usize,
        reason: Reason,
        cx: &mut Context<'_>,
    ) -> Result<(), Failure> {
        let sender = cx.links.sender(link);
        match (reason, sender.only_unanswered()) {
            (Reason::BadKey | Reason::BadLease, Some(Item::Acquire(owner))) => {
                sender.answered(Item::Acquire(owner));
                self.fail(owner, AcquireError::Rejected(reason), cx);
                Ok(())
            }
            _ => Err(ProtocolError::UnknownError(reason).into()),
        }
    }

    /// Marks the acquire that a reply names as answered, and returns it with its send time (`CD-3`).
    fn correlate(
        &self,
        link: usize,
        owner: Owner,
        key: KeyRef<'_>,
        cx: &mut Context<'_>,
    ) -> Option<(&Acquire, Instant)> {
        let acquire = self.requests.get(&owner)?;
        if acquire.stage != (Stage::SentOnce { link }) || acquire.terms.key.as_bytes() != key.as_bytes() {
            return None;
        }
        Some((acquire, cx.links.sender(link).answered(Item::Acquire(owner))?))
    }

    /// Returns whether a base ticket or an unclaimed grant has this token (`CA-13`).
    fn is_in_use(&self, token: Token, cx: &Context<'_>) -> bool {
        let is_granted = |acquire: &Acquire| matches!(&acquire.caller, Caller::Granted { grant, .. } if grant.token == token);
        cx.tickets.base_key(token).is_some() || self.requests.any(is_granted)
    }
}
