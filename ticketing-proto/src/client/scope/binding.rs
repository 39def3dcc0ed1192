//! Makes the requests of a [`Scope`] on a [`Broker`], and follows its ticket.

use super::Scope;
use super::interface::{ScopeAction, ScopeInput};
use crate::client::{AcquireId, Broker, CallError, CallId, Deadlines, Grant, Loss, ReleaseId};
use crate::id::RequestId;
use crate::time::Instant;

/// What a scope has in its broker.
#[derive(Default, Debug)]
pub(super) struct Binding {
    pending: Option<Pending>,
    ticket: Option<BoundTicket>,
}

#[derive(Clone, Copy, Debug)]
enum Pending {
    Acquire(AcquireId),
    Checkpoint(CallId),
    Release(ReleaseId),
}

#[derive(Debug)]
struct BoundTicket {
    /// Its validity includes renewals, and ends at a loss.
    grant: Grant,
    /// The broker forgets the request ID at a loss, but the server's hold can outlast that and accept a job's failure.
    request: Option<RequestId>,
    deadlines: Deadlines,
    /// A loss that came before the expiry.
    early_loss: Option<Loss>,
}

impl BoundTicket {
    /// Applies what the broker has learnt, and returns the validity. A loss is final.
    fn follow(&mut self, now: Instant, broker: &Broker) -> ScopeInput {
        let Grant { key, token, valid_until } = &mut self.grant;
        if now < *valid_until {
            match broker.valid_until(key, *token) {
                Some(renewed) if !broker.is_closing() => {
                    *valid_until = renewed;
                    self.deadlines.handle_renewal(now, renewed);
                }
                ticket => {
                    *valid_until = now;
                    self.early_loss = Some(if ticket.is_some() { Loss::Closed } else { Loss::NotHeld });
                }
            }
        }
        ScopeInput::Validity {
            signal_at: self.deadlines.signal_at().unwrap_or(*valid_until),
            until: *valid_until,
            loss: self.early_loss.unwrap_or(self.deadlines.loss_at(*valid_until)),
        }
    }
}

impl Binding {
    /// Takes the reply to the pending request, if there is one.
    fn claim(&mut self, now: Instant, broker: &mut Broker) -> Option<ScopeInput> {
        let reply = match self.pending? {
            Pending::Acquire(id) => ScopeInput::Acquired(broker.claim(now, id)?.map(|grant| {
                let token = grant.token;
                let request = broker.request_id(&grant.key, token);
                let deadlines = broker.deadlines(&grant.key, token).expect("the ticket was just issued");
                self.ticket = Some(BoundTicket { grant, request, deadlines, early_loss: None });
                token
            })),
            Pending::Checkpoint(id) => ScopeInput::Checkpoint(broker.claim_advance(id)?),
            Pending::Release(id) => ScopeInput::Released(broker.claim_release(id)?),
        };
        self.pending = None;
        Some(reply)
    }

    fn abandon(&mut self, now: Instant, broker: &mut Broker) {
        match self.pending.take() {
            Some(Pending::Acquire(id)) => broker.cancel(now, id),
            Some(Pending::Checkpoint(id)) => broker.forget_call(now, id),
            Some(Pending::Release(id)) => broker.forget_release(now, id),
            None => {}
        }
    }

    /// Starts a request that needs the hold.
    fn send(&mut self, now: Instant, broker: &mut Broker, request: ScopeAction) -> Result<(), CallError> {
        let ticket = self.ticket.as_ref().ok_or(CallError::NotHeld)?;
        let key = &ticket.grant.key;
        let token = ticket.grant.token;
        self.pending = Some(match request {
            ScopeAction::Report(report) => Pending::Checkpoint(broker.report(now, key, token, report)),
            ScopeAction::Advance(report) => {
                Pending::Checkpoint(broker.advance_checkpoint(now, key, token, report.number, report.time))
            }
            ScopeAction::ReportResult(report) => {
                let request = ticket.request.ok_or(CallError::Unsupported)?;
                Pending::Checkpoint(broker.report_result(now, key, token, request, report))
            }
            _ => return Ok(()),
        });
        Ok(())
    }
}

impl Scope {
    /// Takes this call's replies and its ticket's validity from `broker`, handles the timeout, and makes the next
    /// request.
    ///
    /// Returns the next action that is not a request: [`Start`](ScopeAction::Start), [`Stop`](ScopeAction::Stop),
    /// [`Warn`](ScopeAction::Warn) or [`Finish`](ScopeAction::Finish). Always pass the same broker. Its events about this
    /// call need no handling.
    #[must_use]
    pub fn drive(&mut self, now: Instant, broker: &mut Broker) -> Option<ScopeAction> {
        self.advance(now);
        let now = self.now;
        loop {
            // The reply to a request that the scope has given up must not answer the next one.
            if !self.is_waiting {
                self.binding.abandon(now, broker);
            }
            let reply = self.binding.claim(now, broker);
            let validity = self.binding.ticket.as_mut().map(|ticket| ticket.follow(now, broker));
            validity.into_iter().chain(reply).for_each(|input| self.handle_input(now, input));
            self.handle_timeout(now);
            match self.poll_action(now)? {
                ScopeAction::Acquire(options) => match broker.acquire_with(now, &self.keys, &options) {
                    Ok(id) => self.binding.pending = Some(Pending::Acquire(id)),
                    Err(error) => self.handle_input(now, ScopeInput::Acquired(Err(error))),
                },
                request @ (ScopeAction::Report(_)
                | ScopeAction::Advance(_)
                | ScopeAction::ReportResult(_)) => {
                    if let Err(error) = self.binding.send(now, broker, request) {
                        self.handle_input(now, ScopeInput::Checkpoint(Err(error)));
                    }
                }
                ScopeAction::Release => {
                    let Grant { key, token, .. } = self.binding.ticket.take()?.grant;
                    self.binding.pending = Some(Pending::Release(broker.release(now, &key, token)));
                }
                ScopeAction::Discard => {
                    let Grant { key, token, .. } = self.binding.ticket.take()?.grant;
                    broker.discard(now, key, token);
                }
                action => return Some(action),
            }
        }
    }
}
