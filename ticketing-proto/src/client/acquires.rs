//! Owns each acquire from its call until it becomes a ticket or is known to hold nothing.
//!
//! Admission, deadlines and claims are the same for all acquires. The connection decides the retry rule:
//! `once` never resends an acquire that may have been executed, and `resume` resends it under one request ID.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use self::index::Index;
use super::acquire::{Acquire, Caller, Stage};
use super::calls::{BACKGROUND_TIMEOUT, Calls};
use super::collections::IdMap;
use super::copies::Ending;
use super::error::AcquireError;
use super::event::{AcquireId, Event};
use super::lanes::{Item, Lane};
use super::links::Links;
use super::request_ids::RequestIds;
use super::terms::{Grant, Issued, Terms};
use super::tickets::Tickets;
use super::timers::PauseTolerance;
use crate::id::{ConnectionId, Owner, Token};
use crate::key::Key;
use crate::limits::Wait;
use crate::time::Instant;

mod gateway;
mod index;
mod once;
mod replies;
mod resume;
mod shedding;

/// How long a grant can be claimed after the client starts closing. The rest of the 5 s close timeout is for
/// releasing unclaimed grants (`CC-6`).
const CLAIM_TIMEOUT: Duration = Duration::from_secs(4);

/// How many recently abandoned keys are remembered.
const MAX_ABANDONED: usize = 16;

/// The time, and the components that an acquire acts on.
pub(super) struct Context<'a> {
    pub(super) now: Instant,
    pub(super) links: &'a mut Links,
    pub(super) calls: &'a mut Calls,
    pub(super) tickets: &'a mut Tickets,
}

#[derive(Default, Debug)]
pub(super) struct Acquires {
    requests: IdMap<Owner, Acquire>,
    pub(super) index: Index,
    next_owner: Option<Owner>,
    max_in_flight: usize,
    pub(super) tolerance: PauseTolerance,
    /// Whether to emit [`Event::AcquireQueued`].
    pub(super) reports_queueing: bool,
    pub(super) request_ids: RequestIds,
    /// Grants that wait to be released. They count as in flight, which bounds their number.
    unwanted: VecDeque<Unwanted>,
    /// The keys that were given up most recently, and the link that frees each.
    abandoned: VecDeque<(Key, usize)>,
    /// The number of grants that did not become tickets.
    pub(super) unwanted_count: u64,
    /// The number of cancels that were never confirmed.
    pub(super) unconfirmed: u64,
}

/// A grant that no caller can use, and that must be released (`CR-3`).
#[derive(Debug)]
pub(super) struct Unwanted {
    pub(super) key: Key,
    pub(super) token: Token,
    /// The connection that delivered the grant.
    pub(super) from: Option<ConnectionId>,
}

impl Acquires {
    pub(super) fn new(first_owner: Owner, max_in_flight: usize) -> Self {
        Self { next_owner: Some(first_owner), max_in_flight, ..Self::default() }
    }

    /// Returns the number of incomplete acquires, unclaimed results and unwanted grants.
    pub(super) fn len(&self) -> usize {
        self.requests.len() + self.unwanted.len()
    }

    fn are_full(&self) -> bool {
        self.index.in_flight + self.unwanted.len() >= self.max_in_flight
    }

    /// Returns whether no acquire has an unclaimed grant or can still get one.
    pub(super) fn hold_nothing(&self) -> bool {
        self.requests.all(|acquire| matches!(acquire.stage, Stage::Claimed { .. } | Stage::Done))
    }

    pub(super) fn poll_event(&mut self) -> Option<Event> {
        self.index.events.pop_front()
    }

    /// Returns the next grant to release.
    pub(super) fn poll_unwanted(&mut self) -> Option<Unwanted> {
        let unwanted = self.unwanted.pop_front()?;
        self.unwanted_count += 1;
        Some(unwanted)
    }

    fn select(&self, filter: impl Fn(&Acquire) -> bool) -> Vec<Owner> {
        self.requests.select(filter)
    }

    /// Starts an acquire. At the in-flight limit it queues (`CC-5`), unless `fails_if_full` is set.
    pub(super) fn begin(
        &mut self,
        now: Instant,
        terms: Terms,
        fails_if_full: bool,
        links: &Links,
    ) -> Result<AcquireId, AcquireError> {
        if fails_if_full && self.are_full() {
            return Err(AcquireError::ClientCapacity);
        }
        let owner = self.next_owner.ok_or(AcquireError::OwnersExhausted)?;
        self.next_owner = owner.next();
        let sessions_before = (!links.is_any_ready()).then_some(links.sessions);
        let must_wait = self.are_full() || !self.index.held_back.is_empty();
        let mut acquire = Acquire::new(now, terms, sessions_before, self.tolerance);
        if must_wait {
            acquire.stage = Stage::HeldBack;
            if links.is_any_extended() {
                acquire.allow_for_first_reply();
            }
        }
        self.index.insert(owner, &mut acquire);
        self.requests.insert(owner, acquire);
        Ok(AcquireId(owner))
    }

    /// Applies `change`, and updates the counts, queues and timer that depend on the acquire.
    fn update(&mut self, owner: Owner, change: impl FnOnce(&mut Acquire)) {
        if let Some(acquire) = self.requests.get_mut(&owner) {
            self.index.update(owner, acquire, change);
        }
    }

    fn enter(&mut self, owner: Owner, stage: Stage) {
        self.update(owner, |acquire| acquire.stage = stage);
    }

    /// Gives the caller its result, if it is still waiting.
    fn report(&mut self, owner: Owner, result: Caller) {
        if let Some(acquire) = self.requests.get_mut(&owner) {
            self.index.report(owner, acquire, result);
        }
    }

    /// Completes an acquire, and removes it unless its caller has an error to claim.
    fn end(&mut self, owner: Owner, cx: &mut Context<'_>) {
        let Some(acquire) = self.requests.get_mut(&owner) else { return };
        self.index.forget_copies(acquire, cx);
        self.index.enter(owner, acquire, Stage::Done);
        if matches!(acquire.caller, Caller::Gone) {
            self.requests.remove(&owner);
        }
    }

    fn fail(&mut self, owner: Owner, error: AcquireError, cx: &mut Context<'_>) {
        self.report(owner, Caller::Failed(error));
        self.end(owner, cx);
    }

    /// Releases a grant that does not become a ticket (`CR-3`).
    fn reject(&mut self, owner: Owner, grant: Grant, from: ConnectionId, cx: &mut Context<'_>) {
        if self.requests.get(&owner).is_some_and(|acquire| acquire.copies.is_some()) {
            self.unwanted_count += 1;
        } else {
            self.unwanted.push_back(Unwanted { key: grant.key, token: grant.token, from: Some(from) });
        }
        self.give_up(owner, Ending::Fail(AcquireError::Closed), cx);
    }

    /// Takes the result of an acquire. A grant becomes a ticket if it is in time and has enough lease left.
    pub(super) fn claim(
        &mut self,
        id: AcquireId,
        cx: &mut Context<'_>,
    ) -> Option<Result<Issued, AcquireError>> {
        let owner = id.0;
        let mut acquire = self.requests.get_mut(&owner).filter(|acquire| !acquire.has_caller())?;
        if acquire.is_late(cx.now) {
            self.reject_late_grant(owner, cx);
            acquire = self.requests.get_mut(&owner)?;
        }
        let (grant, from) = match mem::replace(&mut acquire.caller, Caller::Gone) {
            Caller::Waiting | Caller::Gone => return None,
            Caller::Granted { grant, from } => (grant, from),
            Caller::Failed(mut error) => {
                if let AcquireError::Timeout { unreached: None } = error
                    && let Some(blocker) = acquire.copies.as_mut().and_then(|copies| copies.blocker.take())
                {
                    error = AcquireError::Blocked { is_own: cx.tickets.blocks(&blocker), blocker };
                }
                if acquire.stage == Stage::Done {
                    self.requests.remove(&owner);
                }
                return Some(Err(error));
            }
        };
        let needed = acquire.terms.budget;
        let left = grant.valid_until.saturating_since(cx.now);
        if left < needed || left.is_zero() {
            let granted = Some(grant.token);
            self.reject(owner, grant, from, cx);
            return Some(Err(AcquireError::InsufficientLease { needed, left, granted }));
        }
        let request = acquire.copies.as_ref().map(|copies| (copies.request, copies.slot));
        let issued = cx.tickets.issue(cx.now, owner, grant, from, request, &acquire.terms);
        if acquire.copies.as_ref().is_some_and(|copies| !copies.sent.is_empty()) {
            self.index.enter(owner, acquire, Stage::Claimed { until: cx.now + BACKGROUND_TIMEOUT });
        } else {
            // A granted acquire is in no count or queue.
            self.index.timers.set(&mut acquire.timer, owner, None);
            self.requests.remove(&owner);
        }
        Some(Ok(issued))
    }

    /// Rejects a grant that was not claimed before the deadline. Its caller gets `Indeterminate` (`CA-7`).
    fn reject_late_grant(&mut self, owner: Owner, cx: &mut Context<'_>) {
        if let Some(acquire) = self.requests.get_mut(&owner)
            && acquire.stage == Stage::Granted
            && acquire.is_late(cx.now)
            && let Caller::Granted { grant, from } =
                mem::replace(&mut acquire.caller, Caller::Failed(AcquireError::Indeterminate))
        {
            self.reject(owner, grant, from, cx);
        }
    }

    /// Records that `link` is about to free `key` in the background. An immediate attempt on that key takes the same
    /// link, because on another it could overtake the cancel or release and find the key held.
    pub(super) fn note_abandoned(&mut self, key: Key, link: usize, links: &mut Links) {
        if links.is_extended(link) {
            links.prefer(link);
            self.abandoned.truncate(MAX_ABANDONED - 1);
            self.abandoned.push_front((key, link));
        }
    }

    fn route(&self, owner: Owner, links: &mut Links) -> Option<usize> {
        if !self.abandoned.is_empty()
            && let Some(Acquire { terms, .. }) =
                self.requests.get(&owner).filter(|it| it.terms.wait == Wait::NONE)
            && let Some(&(_, link)) = self.abandoned.iter().find(|(key, _)| *key == terms.key)
        {
            links.prefer(link);
        }
        links.route()
    }

    /// Abandons an acquire that its caller no longer wants (`CA-11`).
    pub(super) fn cancel(&mut self, id: AcquireId, cx: &mut Context<'_>) {
        let owner = id.0;
        if let Some(acquire) = self.requests.get(&owner)
            && let Some(link) = acquire.last_link(cx.links)
        {
            self.note_abandoned(acquire.terms.key.clone(), link, cx.links);
        }
        let Some(acquire) = self.requests.get_mut(&owner) else { return };
        match (mem::replace(&mut acquire.caller, Caller::Gone), acquire.stage) {
            (Caller::Gone, _) => {}
            (Caller::Granted { grant, from }, _) => self.reject(owner, grant, from, cx),
            (_, Stage::SentOnce { link }) if !cx.links.sender(link).withdraw(Item::Acquire(owner)) => {}
            (_, Stage::Withdrawing { .. } | Stage::Cancelling(_)) => self.update(owner, |_| {}),
            (_, Stage::Done) => self.end(owner, cx),
            _ => self.give_up(owner, Ending::Fail(AcquireError::Closed), cx),
        }
    }

    /// Handles an acquire's timer. Returns the connection whose reply is overdue, if any (`CA-4`).
    pub(super) fn handle_timeout(&mut self, owner: Owner, cx: &mut Context<'_>) -> Option<usize> {
        let acquire = self.requests.get_mut(&owner)?;
        if self.index.excuse_pause(cx.now, owner, acquire) {
            return None;
        }
        let acquire = self.requests.get(&owner)?;
        match acquire.stage {
            stage if stage.is_active() && acquire.check_at.is_some_and(|at| at <= cx.now) => {
                self.check_leader(owner, cx);
            }
            Stage::Lingering { .. } => self.give_up(owner, Ending::Fail(AcquireError::Closed), cx),
            Stage::SentOnce { link } => return self.handle_overdue(owner, link, cx).then_some(link),
            Stage::AwaitingLeader { .. } | Stage::Pausing { .. } if !acquire.is_late(cx.now) => {
                self.enter(owner, Stage::Pending);
            }
            Stage::CopySent(_) if self.is_held_back(owner, cx.links) => self.shed(owner, cx),
            Stage::HeldBack
            | Stage::Pending
            | Stage::AwaitingLeader { .. }
            | Stage::Pausing { .. }
            | Stage::CopySent(_) => self.give_up(owner, Ending::Timeout, cx),
            Stage::Withdrawing { until } if until <= cx.now => self.cancel_request(owner, cx),
            Stage::Withdrawing { .. } | Stage::Cancelling(_) => {
                self.report(owner, Caller::Failed(AcquireError::Indeterminate));
            }
            Stage::Granted if cx.now < acquire.deadline => self.update(owner, |_| {}),
            Stage::Granted => self.reject_late_grant(owner, cx),
            Stage::Claimed { .. } | Stage::Done => self.end(owner, cx),
        }
        None
    }

    /// Fails every acquire that could still send a frame (`CC-3`, `CC-6`). The result is `error` if the
    /// acquire is known to hold nothing. Otherwise it is indeterminate, and a cancel continues in the
    /// background.
    pub(super) fn fail_all(&mut self, error: &AcquireError, cx: &mut Context<'_>) {
        for owner in self.select(|acquire| acquire.stage.is_active()) {
            self.give_up(owner, Ending::Fail(error.clone()), cx);
        }
        for owner in self.select(|acquire| acquire.copies.is_some()) {
            self.report(owner, Caller::Failed(AcquireError::Indeterminate));
        }
    }

    /// Fails the pending acquires, and limits the time in which grants can be claimed (`CC-6`).
    pub(super) fn close(&mut self, cx: &mut Context<'_>) {
        let claim_by = cx.now + CLAIM_TIMEOUT;
        for owner in self.select(|_| true) {
            let Some(acquire) = self.requests.get(&owner) else { continue };
            match acquire.stage {
                Stage::Granted => {
                    self.update(owner, |acquire| acquire.deadline = acquire.deadline.min(claim_by));
                }
                Stage::SentOnce { link } if cx.links.sender(link).withdraw(Item::Acquire(owner)) => {
                    self.fail(owner, AcquireError::Closed, cx);
                }
                Stage::SentOnce { .. } => self.report(owner, Caller::Failed(AcquireError::Indeterminate)),
                _ => {}
            }
        }
        self.fail_all(&AcquireError::Closed, cx);
    }

    /// Admits acquires up to the in-flight limit (`CC-5`), and sends those that have a connection.
    #[inline]
    pub(super) fn dispatch(&mut self, cx: &mut Context<'_>) {
        if !(self.index.pending.is_empty()
            && self.index.pending_copies.is_empty()
            && self.index.held_back.is_empty())
        {
            self.dispatch_queued(cx);
        }
    }

    fn dispatch_queued(&mut self, cx: &mut Context<'_>) {
        loop {
            self.dispatch_copies(cx);
            while !self.are_full()
                && let Some(owner) = self.index.held_back.first()
            {
                self.enter(owner, Stage::Pending);
            }
            let blocked = self.index.pending_copies.len();
            while let Some(owner) = self.index.pending.first()
                && let Some(link) = self.route(owner, cx.links)
            {
                self.start(owner, link, cx);
            }
            if self.index.pending_copies.len() == blocked {
                return;
            }
        }
    }

    /// Chooses the retry rule of a pending acquire, and sends the acquire on `link`.
    fn start(&mut self, owner: Owner, link: usize, cx: &mut Context<'_>) {
        let Some(acquire) = self.requests.get_mut(&owner) else { return };
        if cx.links.is_connecting_to_leader()
            && let Some(stage) = acquire.wait_for_leader(cx.now)
        {
            self.index.enter(owner, acquire, stage);
        } else if cx.links.is_extended(link) || acquire.terms.requires_extension() {
            let request = acquire.terms.request().unwrap_or_else(|| self.request_ids.next());
            self.index.start_resumable(owner, acquire, request, link, cx.links);
        } else {
            acquire.restore_deadline();
            self.index.enter(owner, acquire, Stage::SentOnce { link });
            cx.links.sender(link).enqueue(Lane::Acquires, Item::Acquire(owner));
        }
    }

    /// Stops waiting for the connection to the leader, because that connection or the leader has changed.
    pub(super) fn end_waits_for_leader(&mut self) {
        while let Some(owner) = self.index.awaiting_leader.first() {
            self.enter(owner, Stage::Pending);
        }
    }
}
