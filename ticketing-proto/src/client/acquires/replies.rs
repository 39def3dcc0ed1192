//! Handles the reply to each copy of a resumable acquire, or its absence (`XA-2`).

use alloc::boxed::Box;
use core::time::Duration;

use super::{Acquires, Context, Unwanted};
use crate::client::acquire::{Acquire, Caller, Stage};
use crate::client::copies::Ending;
use crate::client::error::{AcquireError, ProtocolError};
use crate::client::event::{AcquireId, Event};
use crate::client::lanes::Item;
use crate::client::send_outcome::SendOutcome;
use crate::client::terms::Grant;
use crate::id::{Owner, Token};
use crate::time::Instant;
use crate::wire::extended::{Reason, Reply};

/// A grant, and the copy that received it.
#[derive(Clone, Copy)]
struct Acquired {
    number: u64,
    sent_at: Instant,
    token: Token,
    slot: u16,
    queued_ms: u32,
}

impl Acquires {
    pub(in crate::client) fn handle_copy_reply(
        &mut self,
        link: usize,
        number: u64,
        reply: Reply<'_>,
        cx: &mut Context<'_>,
    ) -> Result<(), ProtocolError> {
        let sent_at = cx.links.sender(link).handle_reply(cx.now, Item::Copy(number), &reply);
        let owner = self.index.copies.get(&number).copied();
        let Some((owner, acquire)) = owner.and_then(|owner| Some((owner, self.requests.get_mut(&owner)?)))
        else {
            return if number <= self.index.last_copy { Ok(()) } else { Err(ProtocolError::UnknownAnswer) };
        };
        let sent_at = sent_at.ok_or(ProtocolError::UnknownAnswer)?;
        if let Some(send_outcome) = SendOutcome::of(reply) {
            self.handle_copy_outcome(number, send_outcome, cx);
            return Ok(());
        }
        acquire.pauses = 0;
        match (reply, &mut acquire.copies) {
            (Reply::Queued { .. } | Reply::Acquired { .. } | Reply::AcquiredSlot { .. }, _) => {
                acquire.confirm(cx.now, sent_at);
            }
            (Reply::Blocked { blocker, .. }, Some(copies)) if acquire.terms.explains_timeout() => {
                copies.blocker = Some(Box::new(blocker.decode()));
            }
            (Reply::TimedOut { .. }, _) if acquire.terms.explains_timeout() => {
                cx.links.note_unexplained(cx.now, link);
            }
            _ => {}
        }
        match reply {
            Reply::Queued { position, .. } => {
                let Some(copies) = &mut acquire.copies else { return Ok(()) };
                for copy in &mut copies.sent {
                    copy.is_queued |= copy.number == number;
                }
                if acquire.stage == Stage::CopySent(number) || copies.position.is_none() {
                    copies.position = Some(position);
                }
                let must_requeue = acquire.next_lease.is_some();
                if self.reports_queueing {
                    self.index.events.push_back(Event::AcquireQueued(AcquireId(owner)));
                }
                self.update(owner, |acquire| acquire.allow_for_reservation(cx.now));
                if must_requeue {
                    self.requeue(owner, cx);
                }
            }
            Reply::Acquired { token, queued_ms, .. } => {
                self.handle_grant(owner, Acquired { number, sent_at, token, slot: 0, queued_ms }, cx);
            }
            Reply::AcquiredSlot { token, queued_ms, slot, .. } => {
                self.handle_grant(owner, Acquired { number, sent_at, token, slot, queued_ms }, cx);
            }
            Reply::Stale { .. } => match self.take_copy(number, cx.links) {
                Some((owner, acquire, _)) if acquire.stage == Stage::CopySent(number) => {
                    self.send_copy(owner, link, cx.links);
                }
                Some((owner, ..)) => self.settle(owner, cx),
                None => {}
            },
            Reply::Superseded { .. } if !acquire.is_shared() => {
                self.handle_copy_outcome(number, SendOutcome::Unknown, cx);
            }
            _ => self.handle_refusal(number, refusal(reply).ok_or(ProtocolError::UnknownAnswer)?, cx),
        }
        Ok(())
    }

    pub(in crate::client) fn handle_copy_outcome(
        &mut self,
        number: u64,
        send_outcome: SendOutcome,
        cx: &mut Context<'_>,
    ) {
        if let Some(&owner) = self.index.copies.get(&number) {
            self.update(owner, |acquire| acquire.check_leader(cx.now, cx.links));
        }
        let Some((owner, acquire, copy)) = self.take_copy(number, cx.links) else { return };
        let Some(copies) = &mut acquire.copies else { return };
        copies.is_in_doubt |= send_outcome.may_be_executed();
        if send_outcome == SendOutcome::Unsent {
            copies.unsend(copy);
        }
        if acquire.stage != Stage::CopySent(number) {
            return self.settle(owner, cx);
        }
        let stage = if send_outcome.needs_backoff() {
            acquire.allow_for_redirect();
            acquire.back_off(cx.now)
        } else {
            Stage::Pending
        };
        self.enter(owner, stage);
    }

    fn handle_refusal(&mut self, number: u64, error: AcquireError, cx: &mut Context<'_>) {
        let Some((owner, acquire, _)) = self.take_copy(number, cx.links) else { return };
        if let Some(copies) = &mut acquire.copies {
            copies.is_in_doubt |= !error.is_certain();
        }
        if acquire.stage != Stage::CopySent(number) {
            return self.settle(owner, cx);
        }
        let ending = match error {
            AcquireError::Finished if !acquire.is_shared() => Ending::Restart,
            // These results hold for every copy of a shared ID, including those that were lost (XA-4).
            AcquireError::Finished
            | AcquireError::Superseded
            | AcquireError::Timeout { .. }
            | AcquireError::Busy
            | AcquireError::StorageFailed
                if acquire.is_shared() =>
            {
                self.report(owner, Caller::Failed(error.clone()));
                Ending::Fail(error)
            }
            _ => Ending::Fail(error),
        };
        self.give_up(owner, ending, cx);
    }

    fn handle_grant(&mut self, owner: Owner, acquired: Acquired, cx: &mut Context<'_>) {
        let Acquired { number, sent_at, token, slot, queued_ms } = acquired;
        let Some(acquire) = self.requests.get_mut(&owner) else { return };
        self.index.excuse_pause(cx.now, owner, acquire);
        let Some(copy) = self.index.take_copy(acquire, number, cx.links) else { return };
        let from = cx.links.connection(copy.link);
        let validity = acquire.validity(cx.now, sent_at, Duration::from_millis(queued_ms.into()));
        let is_shared = acquire.is_shared();
        let is_late = acquire.is_late(cx.now);
        let Acquire { copies: Some(copies), terms, stage, .. } = acquire else { return };
        // The server only remembers the end of a hold that a later copy has seen (XA-4). If the first copy's
        // grant became the ticket, a delayed copy could take the lock again after the release.
        let may_be_repeated = copy.attempt == 0 && !copies.hold_nothing();
        copies.is_in_doubt = true;
        let key = terms.key.clone();
        if !stage.is_active() {
            let is_the_ticket = stage.is_granted() && copies.token == Some(token);
            if is_the_ticket {
                // Another copy found the ticket's own hold (XA-5).
            } else if matches!(stage, Stage::Lingering { .. }) && copies.token.is_none() {
                copies.token = Some(token);
            } else if is_shared {
                cx.calls.withdraw_grant(cx.now, copies.request, token);
            } else if stage.is_granted() {
                self.unwanted.push_back(Unwanted { key, token, from });
            } else if copies.token.replace(token).is_none() {
                self.unwanted_count += 1;
            }
            return self.settle(owner, cx);
        }
        copies.token = Some(token);
        copies.is_granted_from_queue = copy.is_queued;
        copies.slot = slot;
        copies.granted_copy_sent_at = Some(sent_at);
        if is_late {
            self.unwanted_count += 1;
            return self.give_up(owner, Ending::Timeout, cx);
        }
        let Some((valid_until, from)) = validity.filter(|_| !may_be_repeated).zip(from) else {
            // The next copy finds the hold, which renews it.
            return self.send_copy(owner, copy.link, cx.links);
        };
        let has_other_copies = !copies.sent.is_empty();
        self.index.grant(owner, acquire, Grant { key, token, valid_until }, from, self.tolerance);
        if has_other_copies {
            self.drop_unsent(owner, cx.links);
            self.withdraw_copies(owner, cx);
        }
    }
}

/// Returns the error for a final reply that grants nothing, or `None` if the reply cannot answer an acquire.
const fn refusal(reply: Reply<'_>) -> Option<AcquireError> {
    Some(match reply {
        Reply::TimedOut { .. } | Reply::Blocked { .. } => AcquireError::Timeout { unreached: None },
        Reply::Busy { .. } => AcquireError::Busy,
        Reply::Finished { .. } => AcquireError::Finished,
        Reply::Superseded { .. } => AcquireError::Superseded,
        Reply::Error { reason: Reason::Forbidden, .. } => AcquireError::Forbidden,
        Reply::Error { reason: Reason::RequestMismatch, .. } => AcquireError::RequestMismatch,
        Reply::Error { reason: Reason::StorageFailed, .. } => AcquireError::StorageFailed,
        Reply::Error { reason: Reason::Throttled, .. } => AcquireError::Throttled,
        Reply::Error { .. } => AcquireError::Refused,
        _ => return None,
    })
}
