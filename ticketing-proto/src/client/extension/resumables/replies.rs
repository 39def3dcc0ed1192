//! Handles what becomes of each copy of an acquire (`XA-2`).

use core::time::Duration;

use super::{Context, Resumables, withdraw_copies};
use crate::client::acquire::Grant;
use crate::client::error::{AcquireError, ProtocolError};
use crate::client::extension::Fate;
use crate::client::extension::resumable::{Ending, Stage};
use crate::client::sender::Item;
use crate::id::Token;
use crate::time::Instant;
use crate::wire::extended::{Reason, Reply};

impl Resumables {
    pub(in crate::client::extension) fn handle_reply(
        &mut self,
        link: usize,
        number: u64,
        reply: Reply<'_>,
        cx: &mut Context<'_>,
    ) -> Result<(), ProtocolError> {
        let Some(acquire) = self.copies.get(&number).and_then(|owner| self.requests.get_mut(owner)) else {
            return if number <= self.last_number { Ok(()) } else { Err(ProtocolError::UnknownAnswer) };
        };
        let sent_at =
            cx.links.sender(link).sent_at(Item::Copy(number)).ok_or(ProtocolError::UnknownAnswer)?;
        if let Some(fate) = Fate::of(reply) {
            self.handle_fate(number, fate, cx);
            return Ok(());
        }
        acquire.pauses = 0;
        match reply {
            Reply::Queued { position, .. } => {
                if acquire.stage == Stage::Sent(number) || acquire.position.is_none() {
                    acquire.position = Some(position);
                }
            }
            Reply::Acquired { token, queued_ms, .. } => {
                self.handle_grant(number, token, sent_at, Duration::from_millis(queued_ms.into()), cx);
            }
            Reply::Stale { .. } => match self.take_copy(number, cx.links) {
                Some((owner, acquire, _)) if acquire.stage == Stage::Sent(number) => {
                    self.send(owner, link, cx.links);
                }
                Some((owner, ..)) => self.settle(owner, cx),
                None => {}
            },
            Reply::Superseded { .. } if !acquire.is_shared() => self.handle_fate(number, Fate::Unknown, cx),
            _ => self.handle_refusal(number, refusal(reply).ok_or(ProtocolError::UnknownAnswer)?, cx),
        }
        Ok(())
    }

    pub(in crate::client::extension) fn handle_fate(
        &mut self,
        number: u64,
        fate: Fate,
        cx: &mut Context<'_>,
    ) {
        let Some((owner, acquire, copy)) = self.take_copy(number, cx.links) else { return };
        acquire.is_in_doubt |= fate.may_be_executed();
        if fate == Fate::Unsent {
            acquire.unsend(copy);
        }
        if acquire.stage != Stage::Sent(number) {
            self.settle(owner, cx);
        } else if fate.needs_pause() {
            self.pause(cx.now, owner);
        } else {
            self.enter(owner, Stage::Pending);
        }
    }

    fn handle_refusal(&mut self, number: u64, error: AcquireError, cx: &mut Context<'_>) {
        let Some((owner, acquire, _)) = self.take_copy(number, cx.links) else { return };
        acquire.is_in_doubt |= !error.is_certain();
        if acquire.stage != Stage::Sent(number) {
            return self.settle(owner, cx);
        }
        let ending = match error {
            AcquireError::Finished if !acquire.is_shared() => Ending::Restart,
            AcquireError::Finished | AcquireError::Superseded => {
                self.report(owner, error.clone(), cx);
                Ending::Fail(error)
            }
            _ => Ending::Fail(error),
        };
        self.give_up(owner, ending, cx);
    }

    fn handle_grant(
        &mut self,
        number: u64,
        token: Token,
        sent_at: Instant,
        queued: Duration,
        cx: &mut Context<'_>,
    ) {
        let Some((owner, acquire, copy)) = self.take_copy(number, cx.links) else { return };
        let from = cx.links.connection(copy.link);
        // The server only remembers the end of a hold that a later copy has seen (XA-4). If the first copy's
        // grant became the ticket, a delayed copy could take the lock again after the release.
        let may_be_repeated = copy.attempt == 0 && !acquire.holds_nothing();
        acquire.is_in_doubt = true;
        if !acquire.stage.is_active() {
            let is_the_ticket = acquire.stage.is_granted() && acquire.token == Some(token);
            if is_the_ticket {
                // Another copy found the ticket's own hold (XA-5).
            } else if acquire.is_shared() {
                cx.calls.withdraw_grant(cx.now, acquire.request, token);
            } else if acquire.stage.is_granted() {
                cx.acquires.release_stray(acquire.terms.key.clone(), token, from);
            } else if acquire.token.replace(token).is_none() {
                cx.acquires.unwanted_count += 1;
            }
            return self.settle(owner, cx);
        }
        let validity = acquire.validity(cx.now, sent_at, queued).filter(|_| !may_be_repeated);
        acquire.token = Some(token);
        if acquire.deadline <= cx.now {
            cx.acquires.unwanted_count += 1;
            return self.give_up(owner, Ending::Timeout, cx);
        }
        let Some((valid_until, from)) = validity.zip(from) else {
            // The next copy finds the hold, which renews it.
            return self.send(owner, copy.link, cx.links);
        };
        acquire.has_caller = false;
        cx.acquires.grant(owner, Grant { key: acquire.terms.key.clone(), token, valid_until }, from);
        self.drop_unsent(owner, cx.links);
        self.requests.get(&owner).into_iter().for_each(|acquire| withdraw_copies(acquire, cx));
        self.enter(owner, Stage::Granted);
    }
}

/// Returns the error for a final reply that grants nothing, or `None` if the reply cannot answer an acquire.
const fn refusal(reply: Reply<'_>) -> Option<AcquireError> {
    Some(match reply {
        Reply::TimedOut { .. } => AcquireError::Timeout { unreached: None },
        Reply::Busy { .. } => AcquireError::Busy,
        Reply::Finished { .. } => AcquireError::Finished,
        Reply::Superseded { .. } => AcquireError::Superseded,
        Reply::Error { reason: Reason::Forbidden, .. } => AcquireError::Forbidden,
        Reply::Error { reason: Reason::RequestMismatch, .. } => AcquireError::RequestMismatch,
        Reply::Error { reason: Reason::StorageFailed, .. } => AcquireError::StorageFailed,
        Reply::Error { .. } => AcquireError::Refused,
        _ => return None,
    })
}
