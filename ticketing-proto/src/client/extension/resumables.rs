//! Resumable acquires, from the first copy until the grant is claimed or known not to exist (`XA`).

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use super::calls::{Calls, Op, Origin};
use super::holds::Renewal;
use super::ids::RequestIds;
use super::resumable::{Ending, Resumable, SentCopy, Stage};
use super::{BACKGROUND_TIMEOUT, RECHECK};
use crate::client::acquire::Terms;
use crate::client::acquires::Acquires;
use crate::client::error::{AcquireError, CallError};
use crate::client::event::CallId;
use crate::client::link::retry_pause;
use crate::client::links::{Links, Route};
use crate::client::sender::Item;
use crate::client::timers::Timers;
use crate::id::{ConnectionId, Owner};
use crate::time::Instant;
use crate::wire::extended::Request;

mod replies;

/// How long a withdrawal may stay unanswered before the acquire is cancelled instead.
const WITHDRAW_TIMEOUT: Duration = Duration::from_millis(500);
/// The maximum number of unanswered copies that are tracked per acquire.
const MAX_COPIES: usize = 4;

/// The time, and the components that a resumable acquire acts on.
pub(super) struct Context<'a> {
    pub(super) now: Instant,
    pub(super) acquires: &'a mut Acquires,
    pub(super) calls: &'a mut Calls,
    pub(super) links: &'a mut Links,
}

#[derive(Default, Debug)]
pub(super) struct Resumables {
    requests: BTreeMap<Owner, Resumable>,
    /// The acquire of each unanswered copy.
    copies: BTreeMap<u64, Owner>,
    pending: BTreeSet<Owner>,
    ids: RequestIds,
    last_number: u64,
    /// Acquires that are not granted. Abandoned ones count too, so `max_in_flight` bounds them (`CC-5`).
    pub(super) in_flight: usize,
    pub(super) timers: Timers<Owner>,
    pub(super) resumes: u64,
    /// Cancels that were never confirmed.
    pub(super) unconfirmed: u64,
}

impl Resumables {
    pub(super) fn new(seed: [u8; 32]) -> Self {
        Self { ids: RequestIds::new(seed), ..Self::default() }
    }

    pub(super) fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Returns whether a copy is the one that its acquire is waiting on.
    pub(super) fn is_wanted(&self, number: u64) -> bool {
        self.of_copy(number).is_some_and(|acquire| acquire.stage == Stage::Sent(number))
    }

    fn of_copy(&self, number: u64) -> Option<&Resumable> {
        self.requests.get(self.copies.get(&number)?)
    }

    pub(super) fn request(&self, now: Instant, number: u64, stamp: u32) -> Option<Request<'_>> {
        self.of_copy(number)?.frame(now, number, stamp)
    }

    fn select(&self, filter: impl Fn(&Resumable) -> bool) -> Vec<Owner> {
        self.requests.iter().filter(|(_, acquire)| filter(acquire)).map(|(&owner, _)| owner).collect()
    }

    pub(super) fn begin(
        &mut self,
        owner: Owner,
        terms: Terms,
        deadline: Instant,
        link: usize,
        cx: &mut Context<'_>,
    ) {
        let request = terms.request().unwrap_or_else(|| self.ids.next());
        self.requests.insert(owner, Resumable::new(terms, deadline, request));
        self.in_flight += 1;
        self.send(owner, link, cx.links);
    }

    /// Changes the stage, and updates the queue, count and timer that depend on it.
    fn enter(&mut self, owner: Owner, stage: Stage) {
        let Some(acquire) = self.requests.get_mut(&owner) else { return };
        self.in_flight += usize::from(!stage.is_granted());
        self.in_flight -= usize::from(!mem::replace(&mut acquire.stage, stage).is_granted());
        match stage {
            Stage::Pending => self.pending.insert(owner),
            _ => self.pending.remove(&owner),
        };
        let wakes_at = acquire.wakes_at();
        self.timers.set(&mut acquire.timer, owner, wakes_at);
    }

    fn pause(&mut self, now: Instant, owner: Owner) {
        let Some(acquire) = self.requests.get_mut(&owner) else { return };
        let until = now + retry_pause(acquire.pauses);
        acquire.pauses = acquire.pauses.saturating_add(1);
        self.enter(owner, Stage::Pausing { until });
    }

    /// Forgets an acquire. Later replies to its copies are ignored.
    fn remove(&mut self, owner: Owner, cx: &mut Context<'_>) -> Option<Resumable> {
        let mut acquire = self.requests.remove(&owner)?;
        self.in_flight -= usize::from(!acquire.stage.is_granted());
        self.pending.remove(&owner);
        self.timers.set(&mut acquire.timer, owner, None);
        for copy in acquire.copies.drain(..) {
            self.copies.remove(&copy.number);
            cx.links.sender(copy.link).forget(Item::Copy(copy.number));
        }
        if let Stage::Cancelling(call) = acquire.stage {
            cx.calls.end(call, Err(CallError::Unconfirmed), cx.links);
        }
        Some(acquire)
    }

    /// Stops tracking a copy, and returns it with its acquire.
    fn take_copy(&mut self, number: u64, links: &mut Links) -> Option<(Owner, &mut Resumable, SentCopy)> {
        let owner = self.copies.remove(&number)?;
        let acquire = self.requests.get_mut(&owner)?;
        let copy = acquire.copies.remove(acquire.copies.iter().position(|copy| copy.number == number)?);
        links.sender(copy.link).forget(Item::Copy(number));
        Some((owner, acquire, copy))
    }

    /// Drops the latest copy if none of it was sent.
    fn drop_unsent(&mut self, owner: Owner, links: &mut Links) {
        if let Some(&copy) = self.requests.get(&owner).and_then(|acquire| acquire.copies.last())
            && links.sender(copy.link).sent_at(Item::Copy(copy.number)).is_none()
            && let Some((_, acquire, _)) = self.take_copy(copy.number, links)
        {
            acquire.unsend(copy);
        }
    }

    /// Sends a new copy on `link`, or on the next available connection if `link` cannot carry it.
    fn send(&mut self, owner: Owner, link: usize, links: &mut Links) {
        self.drop_unsent(owner, links);
        if !links.carries_extended(link) {
            return self.enter(owner, Stage::Pending);
        }
        let Some(acquire) = self.requests.get_mut(&owner) else { return };
        self.resumes += u64::from(acquire.is_in_doubt || acquire.position.is_some());
        self.last_number += 1;
        let number = self.last_number;
        let attempt = if acquire.is_shared() { u16::MAX } else { acquire.next_attempt };
        acquire.next_attempt = attempt.saturating_add(1);
        acquire.copies.push(SentCopy { number, link, attempt });
        if acquire.copies.len() > MAX_COPIES {
            acquire.is_in_doubt = true;
            let oldest = acquire.copies[0].number;
            self.take_copy(oldest, links);
        }
        self.copies.insert(number, owner);
        links.sender(link).enqueue(Item::Copy(number));
        self.enter(owner, Stage::Sent(number));
    }

    pub(super) fn dispatch(&mut self, cx: &mut Context<'_>) {
        while let Some((&owner, acquire)) =
            self.pending.first().and_then(|it| self.requests.get_key_value(it))
        {
            match cx.links.route_extended(cx.now, None) {
                Route::Link(link) => self.send(owner, link, cx.links),
                Route::Wait => return,
                // A base acquire would not find the hold that an earlier copy may have.
                Route::Unsupported if !acquire.holds_nothing() => {
                    self.enter(owner, Stage::Pausing { until: cx.now + RECHECK });
                }
                Route::Unsupported => {
                    self.remove(owner, cx);
                    cx.acquires.fall_back(owner);
                }
            }
        }
    }

    /// Resumes the acquires that wait at a node other than the leader (`XA-7`). The old copy stays, because
    /// the leader hint may be wrong.
    pub(super) fn reroute(&mut self, links: &mut Links) {
        let displaced = self.select(|acquire| {
            matches!(acquire.stage, Stage::Sent(_))
                && acquire.copies.last().is_some_and(|copy| links.is_displaced(copy.link))
        });
        for owner in displaced {
            self.drop_unsent(owner, links);
            self.enter(owner, Stage::Pending);
        }
    }

    pub(super) fn handle_timeout(&mut self, owner: Owner, cx: &mut Context<'_>) {
        let Some(acquire) = self.requests.get(&owner) else { return };
        match acquire.stage {
            Stage::Pausing { .. } if cx.now < acquire.deadline => self.enter(owner, Stage::Pending),
            Stage::Pending | Stage::Pausing { .. } | Stage::Sent(_) => {
                self.give_up(owner, Ending::Timeout, cx);
            }
            Stage::Withdrawing { until } if until <= cx.now => self.cancel(owner, cx),
            Stage::Withdrawing { .. } | Stage::Cancelling(_) => {
                self.report(owner, AcquireError::Indeterminate, cx);
            }
            Stage::Claimed { .. } => _ = self.remove(owner, cx),
            Stage::Granted => {}
        }
    }

    /// Gives the caller its result, if it is still waiting. The acquire continues in the background.
    fn report(&mut self, owner: Owner, error: AcquireError, cx: &mut Context<'_>) {
        if let Some(acquire) = self.requests.get_mut(&owner)
            && mem::take(&mut acquire.has_caller)
        {
            cx.acquires.fail(owner, error);
            let stage = acquire.stage;
            self.enter(owner, stage);
        }
    }

    /// Stops sending copies, and makes sure that none of them keeps the lock.
    fn give_up(&mut self, owner: Owner, ending: Ending, cx: &mut Context<'_>) {
        self.drop_unsent(owner, cx.links);
        let Some(acquire) = self.requests.get_mut(&owner) else { return };
        acquire.ending = ending;
        if acquire.holds_nothing() {
            return self.finish(owner, cx);
        }
        let timeout = if acquire.is_shared() {
            acquire
                .token
                .into_iter()
                .for_each(|token| cx.calls.withdraw_grant(cx.now, acquire.request, token));
            BACKGROUND_TIMEOUT
        } else if acquire.ending == Ending::Timeout && !acquire.is_in_doubt {
            // The server's own timeout may be up to 1 s away, and a cancel would write to the Raft log.
            WITHDRAW_TIMEOUT
        } else {
            return self.cancel(owner, cx);
        };
        withdraw_copies(acquire, cx);
        self.enter(owner, Stage::Withdrawing { until: cx.now + timeout });
        self.settle(owner, cx);
    }

    /// Cancels the request ID (`XA-3`). A shared ID is left to the gateway's caller.
    fn cancel(&mut self, owner: Owner, cx: &mut Context<'_>) {
        let Some(acquire) = self.requests.get(&owner) else { return };
        if acquire.is_shared() {
            return self.finish_in_doubt(owner, cx);
        }
        let call =
            cx.calls.begin(Op::Cancel(acquire.request), Origin::Acquire(owner), cx.now + BACKGROUND_TIMEOUT);
        self.enter(owner, Stage::Cancelling(call));
    }

    pub(super) fn handle_cancelled(
        &mut self,
        owner: Owner,
        call: CallId,
        is_confirmed: bool,
        cx: &mut Context<'_>,
    ) {
        if self.requests.get(&owner).is_none_or(|acquire| acquire.stage != Stage::Cancelling(call)) {
            return;
        }
        if is_confirmed {
            self.finish(owner, cx);
        } else {
            self.unconfirmed += 1;
            self.finish_in_doubt(owner, cx);
        }
    }

    /// Advances an acquire that is only waiting for the fate of its copies.
    fn settle(&mut self, owner: Owner, cx: &mut Context<'_>) {
        let Some(acquire) = self.requests.get(&owner) else { return };
        let is_answered = acquire.copies.is_empty();
        match acquire.stage {
            Stage::Withdrawing { .. } | Stage::Cancelling(_) if acquire.holds_nothing() => {
                self.finish(owner, cx);
            }
            Stage::Withdrawing { .. } if acquire.is_in_doubt && (is_answered || !acquire.is_shared()) => {
                self.cancel(owner, cx);
            }
            Stage::Claimed { .. } if is_answered => _ = self.remove(owner, cx),
            _ => {}
        }
    }

    /// Ends a request ID that is known to hold nothing.
    fn finish(&mut self, owner: Owner, cx: &mut Context<'_>) {
        let Some(acquire) = self.remove(owner, cx).filter(|acquire| acquire.has_caller) else { return };
        let Resumable { terms, deadline, ending, position, pauses, next_attempt, .. } = acquire;
        match ending {
            // A withdrawal does not finish the ID, so another gateway's copy may still be granted.
            Ending::Timeout if terms.request().is_some() && next_attempt > 0 && pauses == 0 => {
                cx.acquires.fail(owner, AcquireError::Indeterminate);
            }
            Ending::Timeout => cx.acquires.time_out(owner, pauses, cx.links),
            Ending::Fail(error) => cx.acquires.fail(owner, error),
            Ending::Restart => {
                let fresh = Resumable { position, ..Resumable::new(terms, deadline, self.ids.next()) };
                self.requests.insert(owner, fresh);
                self.in_flight += 1;
                self.enter(owner, Stage::Pausing { until: cx.now + retry_pause(0) });
            }
        }
    }

    fn finish_in_doubt(&mut self, owner: Owner, cx: &mut Context<'_>) {
        self.report(owner, AcquireError::Indeterminate, cx);
        self.remove(owner, cx);
    }

    /// Gives up an acquire whose caller cancelled it, or cannot use its grant.
    pub(super) fn abandon(&mut self, owner: Owner, cx: &mut Context<'_>) {
        let Some(acquire) = self.requests.get_mut(&owner) else { return };
        acquire.has_caller = false;
        match acquire.stage {
            stage @ (Stage::Withdrawing { .. } | Stage::Cancelling(_)) => self.enter(owner, stage),
            _ => self.give_up(owner, Ending::Fail(AcquireError::Closed), cx),
        }
    }

    /// Records that the grant became a ticket, and returns how to renew it.
    pub(super) fn claim(
        &mut self,
        owner: Owner,
        from: ConnectionId,
        cx: &mut Context<'_>,
    ) -> Option<Renewal> {
        let Resumable { request, terms, copies, .. } = self.requests.get(&owner)?;
        let is_automatic = terms.extras.as_ref().is_some_and(|extras| extras.is_auto_renewed);
        let renewal =
            Renewal { request: *request, from, lease: terms.lease, is_automatic, limit: terms.limit(cx.now) };
        if copies.is_empty() {
            self.remove(owner, cx);
        } else {
            self.enter(owner, Stage::Claimed { until: cx.now + BACKGROUND_TIMEOUT });
        }
        Some(renewal)
    }

    /// Ends every pending acquire for its caller (`CC-3`, `CC-6`): with `error` if it is known to hold nothing, and
    /// otherwise as indeterminate, while its cancel continues in the background.
    pub(super) fn fail_all(&mut self, error: &AcquireError, cx: &mut Context<'_>) {
        for owner in self.select(|acquire| acquire.stage.is_active()) {
            self.give_up(owner, Ending::Fail(error.clone()), cx);
        }
        for owner in self.select(|acquire| acquire.has_caller) {
            self.report(owner, AcquireError::Indeterminate, cx);
        }
    }
}

fn withdraw_copies(acquire: &Resumable, cx: &mut Context<'_>) {
    for copy in &acquire.copies {
        cx.calls.withdraw_copy(cx.now, acquire.request, copy.number, copy.link, cx.links);
    }
}
