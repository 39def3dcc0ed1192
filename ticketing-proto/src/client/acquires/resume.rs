//! The extended protocol's retry rule: an acquire is resent until it is granted or known to hold nothing
//! (`XA`).

use core::time::Duration;

use super::{Acquires, Context};
use crate::client::acquire::{Acquire, Caller, Stage};
use crate::client::calls::{BACKGROUND_TIMEOUT, Op, Origin, RECHECK};
use crate::client::copies::{Copies, Ending, SentCopy};
use crate::client::error::AcquireError;
use crate::client::event::CallId;
use crate::client::lanes::Item;
use crate::client::link::retry_delay;
use crate::client::links::{Links, Route};
use crate::id::Owner;
use crate::time::Instant;
use crate::wire::extended::{Features, Request};

/// How long a withdrawal may stay unanswered before the acquire is cancelled instead.
const WITHDRAW_TIMEOUT: Duration = Duration::from_millis(500);

impl Acquires {
    pub(in crate::client) const fn has_resumable_in_flight(&self) -> bool {
        self.index.resumable_in_flight > 0
    }

    pub(in crate::client) fn has_pending_copies(&self) -> bool {
        !self.index.pending_copies.is_empty()
    }

    /// Returns whether a copy is the one that its acquire is waiting on.
    pub(in crate::client) fn wants_copy(&self, number: u64) -> bool {
        self.of_copy(number).is_some_and(|acquire| acquire.stage == Stage::CopySent(number))
    }

    pub(in crate::client) fn copy_frame(&self, now: Instant, number: u64, stamp: u32) -> Option<Request<'_>> {
        self.of_copy(number)?.copy_frame(now, number, stamp)
    }

    fn of_copy(&self, number: u64) -> Option<&Acquire> {
        self.requests.get(self.index.copies.get(&number)?)
    }

    /// Stops tracking a copy, and returns it with its acquire.
    pub(super) fn take_copy(
        &mut self,
        number: u64,
        links: &mut Links,
    ) -> Option<(Owner, &mut Acquire, SentCopy)> {
        let owner = *self.index.copies.get(&number)?;
        let acquire = self.requests.get_mut(&owner)?;
        let copy = self.index.take_copy(acquire, number, links)?;
        Some((owner, acquire, copy))
    }

    /// Drops the latest copy if none of it was sent.
    pub(super) fn drop_unsent(&mut self, owner: Owner, links: &mut Links) {
        if let Some(&copy) =
            self.requests.get(&owner).and_then(|acquire| acquire.copies.as_ref()?.sent.last())
            && links.sender(copy.link).sent_at(Item::Copy(copy.number)).is_none()
            && let Some((_, Acquire { copies: Some(copies), .. }, _)) = self.take_copy(copy.number, links)
        {
            copies.unsend(copy);
        }
    }

    /// Sends a new copy on `link`, or on the next available connection if `link` cannot carry it.
    pub(super) fn send_copy(&mut self, owner: Owner, link: usize, links: &mut Links) {
        self.drop_unsent(owner, links);
        if let Some(acquire) = self.requests.get_mut(&owner) {
            let stage = self.index.queue_copy(owner, acquire, link, links);
            self.index.enter(owner, acquire, stage);
        }
    }

    pub(super) fn dispatch_copies(&mut self, cx: &mut Context<'_>) {
        while let Some(owner) = self.index.pending_copies.first()
            && let Some(acquire) = self.requests.get(&owner)
        {
            let route = match acquire.terms.sharing_limit() {
                Some(_) => cx.links.route_feature(cx.now, Features::SHARING, None),
                None => cx.links.route_extended(cx.now, None),
            };
            match route {
                Route::Link(link) => self.send_copy(owner, link, cx.links),
                Route::Wait => return,
                // A base acquire would not find the hold that an earlier copy may have.
                Route::Unsupported if !acquire.copies.as_ref().is_none_or(Copies::hold_nothing) => {
                    self.enter(owner, Stage::Pausing { until: cx.now + RECHECK });
                }
                Route::Unsupported if acquire.terms.requires_extension() => {
                    self.fail(owner, AcquireError::Unsupported, cx);
                }
                Route::Unsupported => {
                    self.update(owner, |it| {
                        it.copies = None;
                        it.deadline = it.wait_ends_at;
                    });
                }
            }
        }
    }

    /// Resumes the acquires that wait at a node other than the leader (`XA-7`). The old copy stays, because
    /// the leader hint may be wrong.
    pub(in crate::client) fn reroute(&mut self, links: &mut Links) {
        let displaced = self.select(|acquire| {
            let latest = acquire.copies.as_ref().and_then(|copies| copies.sent.last());
            matches!(acquire.stage, Stage::CopySent(_))
                && latest.is_some_and(|copy| links.is_displaced(copy.link))
        });
        for owner in displaced {
            self.drop_unsent(owner, links);
            self.enter(owner, Stage::Pending);
        }
    }

    /// Stops requesting the lock, and makes sure that no copy keeps it. An acquire without copies ends
    /// immediately.
    pub(super) fn give_up(&mut self, owner: Owner, ending: Ending, cx: &mut Context<'_>) {
        self.drop_unsent(owner, cx.links);
        let Some(acquire) = self.requests.get_mut(&owner) else { return };
        let is_shared = acquire.is_shared();
        let Some(copies) = acquire.copies.as_mut().filter(|copies| !copies.hold_nothing()) else {
            return self.finish(owner, ending, cx);
        };
        copies.ending = ending;
        let timeout = if is_shared {
            if let Some(token) = copies.token {
                cx.calls.withdraw_grant(cx.now, copies.request, token);
            }
            BACKGROUND_TIMEOUT
        } else if copies.ending == Ending::Timeout && !copies.is_in_doubt {
            // The server's own timeout may be up to 1 s away, and a cancel would write to the Raft log.
            WITHDRAW_TIMEOUT
        } else {
            if copies.ending == Ending::Timeout && acquire.terms.explains_timeout() {
                // Only the reply to a withdrawal names the blocker (SH-13).
                self.withdraw_copies(owner, cx);
            }
            return self.cancel_request(owner, cx);
        };
        self.withdraw_copies(owner, cx);
        self.enter(owner, Stage::Withdrawing { until: cx.now + timeout });
        self.settle(owner, cx);
    }

    pub(super) fn withdraw_copies(&self, owner: Owner, cx: &mut Context<'_>) {
        let Some(Acquire { copies: Some(copies), .. }) = self.requests.get(&owner) else { return };
        for copy in &copies.sent {
            cx.calls.withdraw_copy(cx.now, copies.request, copy.number, copy.link, cx.links);
        }
    }

    /// Cancels the request ID (`XA-3`). A shared ID is left to the gateway's caller.
    pub(super) fn cancel_request(&mut self, owner: Owner, cx: &mut Context<'_>) {
        let Some(acquire @ Acquire { copies: Some(copies), .. }) = self.requests.get(&owner) else { return };
        if acquire.is_shared() {
            return self.fail(owner, AcquireError::Indeterminate, cx);
        }
        let call =
            cx.calls.begin(Op::Cancel(copies.request), Origin::Acquire(owner), cx.now + BACKGROUND_TIMEOUT);
        self.enter(owner, Stage::Cancelling(call));
    }

    pub(in crate::client) fn handle_cancelled(
        &mut self,
        owner: Owner,
        call: CallId,
        is_confirmed: bool,
        cx: &mut Context<'_>,
    ) {
        let Some(Acquire { copies: Some(copies), stage, .. }) = self.requests.get(&owner) else { return };
        if *stage != Stage::Cancelling(call) {
            return;
        }
        self.unconfirmed += u64::from(!is_confirmed);
        let ending =
            if is_confirmed { copies.ending.clone() } else { Ending::Fail(AcquireError::Indeterminate) };
        self.finish(owner, ending, cx);
    }

    /// Advances an acquire that only waits for the replies to its copies.
    pub(super) fn settle(&mut self, owner: Owner, cx: &mut Context<'_>) {
        let Some(acquire @ Acquire { copies: Some(copies), .. }) = self.requests.get(&owner) else { return };
        let is_answered = copies.sent.is_empty();
        match acquire.stage {
            Stage::Withdrawing { .. } | Stage::Cancelling(_) if copies.hold_nothing() => {
                self.finish(owner, copies.ending.clone(), cx);
            }
            Stage::Withdrawing { .. } if copies.is_in_doubt && (is_answered || !acquire.is_shared()) => {
                self.cancel_request(owner, cx);
            }
            Stage::Claimed { .. } if is_answered => self.end(owner, cx),
            Stage::Lingering { .. } if is_answered && copies.token.is_none() => self.end(owner, cx),
            _ => {}
        }
    }

    /// Carries out the `ending` of an acquire that has nothing left to clean up.
    fn finish(&mut self, owner: Owner, ending: Ending, cx: &mut Context<'_>) {
        let Some(acquire) = self.requests.get_mut(&owner).filter(|acquire| acquire.has_caller()) else {
            return self.end(owner, cx);
        };
        let error = match ending {
            Ending::Timeout => match acquire.timeout_error(cx.links) {
                // No server has finished the ID, so another gateway's copy may hold the lock or get it later.
                AcquireError::Timeout { unreached: None } if acquire.is_shared() => {
                    AcquireError::Indeterminate
                }
                error => error,
            },
            Ending::Fail(error) => error,
            Ending::Restart => {
                let position = acquire.copies.as_ref().and_then(|copies| copies.position);
                let copies = Some(Copies::new(self.request_ids.next(), position));
                self.index.forget_copies(acquire, cx);
                let stage = Stage::Pausing { until: cx.now + retry_delay(0) };
                return self.update(owner, |it| {
                    it.copies = copies;
                    it.stage = stage;
                    it.pauses = 0;
                });
            }
        };
        self.report(owner, Caller::Failed(error));
        self.end(owner, cx);
    }
}
