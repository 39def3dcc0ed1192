//! The counts, queues and timers that follow from the state of the acquires.
//!
//! They are kept apart from the acquires, so that a caller looks an acquire up once and then takes several steps.

use alloc::collections::VecDeque;

use super::Context;
use crate::client::acquire::{Acquire, Caller, Stage};
use crate::client::calls::BACKGROUND_TIMEOUT;
use crate::client::collections::{IdMap, RisingSet};
use crate::client::copies::{Copies, SentCopy};
use crate::client::error::CallError;
use crate::client::event::{AcquireId, Event};
use crate::client::lanes::{Item, Lane};
use crate::client::links::Links;
use crate::client::terms::Grant;
use crate::client::timers::{PauseTolerance, Timers};
use crate::id::{ConnectionId, Owner, RequestId};
use crate::time::Instant;
use crate::wire::extended::Features;

/// The maximum number of unanswered copies that are tracked per acquire.
const MAX_COPIES: usize = 4;

/// Owners ascend, so each queue is in call order.
#[derive(Default, Debug)]
pub(in crate::client) struct Index {
    /// Includes abandoned acquires, so that `max_in_flight` bounds them too (`CC-5`).
    pub(super) in_flight: usize,
    pub(super) resumable_in_flight: usize,
    pub(super) held_back: RisingSet<Owner>,
    /// Acquires that can use any connection.
    pub(super) pending: RisingSet<Owner>,
    /// Acquires that need an extended connection.
    pub(super) pending_copies: RisingSet<Owner>,
    pub(super) awaiting_leader: RisingSet<Owner>,
    pub(in crate::client) timers: Timers<Owner>,
    /// The acquire of each unanswered copy.
    pub(super) copies: IdMap<u64, Owner>,
    pub(super) last_copy: u64,
    pub(in crate::client) resumes: u64,
    pub(super) events: VecDeque<Event>,
}

impl Index {
    fn queue(&mut self, acquire: &Acquire) -> Option<&mut RisingSet<Owner>> {
        match acquire.stage {
            Stage::HeldBack => Some(&mut self.held_back),
            Stage::Pending if acquire.copies.is_some() => Some(&mut self.pending_copies),
            Stage::Pending => Some(&mut self.pending),
            Stage::AwaitingLeader { .. } => Some(&mut self.awaiting_leader),
            _ => None,
        }
    }

    /// Counts and queues an acquire by its stage, and sets its timer.
    pub(super) fn insert(&mut self, owner: Owner, acquire: &mut Acquire) {
        self.in_flight += usize::from(acquire.stage.is_in_flight());
        self.resumable_in_flight += usize::from(acquire.stage.is_in_flight() && acquire.copies.is_some());
        if let Some(queue) = self.queue(acquire) {
            queue.insert(owner);
        }
        let wakes_at = acquire.wakes_at();
        self.timers.set(&mut acquire.timer, owner, wakes_at);
    }

    /// Undoes [`insert`](Self::insert), except for the timer, which mostly stays the same.
    pub(super) fn remove(&mut self, owner: Owner, acquire: &Acquire) {
        self.in_flight -= usize::from(acquire.stage.is_in_flight());
        self.resumable_in_flight -= usize::from(acquire.stage.is_in_flight() && acquire.copies.is_some());
        if let Some(queue) = self.queue(acquire) {
            queue.remove(owner);
        }
    }

    /// Applies `change`, and updates what depends on the acquire.
    pub(super) fn update(&mut self, owner: Owner, acquire: &mut Acquire, change: impl FnOnce(&mut Acquire)) {
        self.remove(owner, acquire);
        change(acquire);
        self.insert(owner, acquire);
    }

    pub(super) fn enter(&mut self, owner: Owner, acquire: &mut Acquire, stage: Stage) {
        self.update(owner, acquire, |acquire| acquire.stage = stage);
    }

    /// Gives the caller its result, if it is still waiting.
    pub(super) fn report(&mut self, owner: Owner, acquire: &mut Acquire, result: Caller) {
        if !acquire.has_caller() {
            return;
        }
        acquire.caller = result;
        self.events.push_back(Event::AcquireEnded(AcquireId(owner)));
        if matches!(acquire.stage, Stage::Withdrawing { .. } | Stage::Cancelling(_)) {
            self.update(owner, acquire, |_| {});
        }
    }

    pub(super) fn grant(
        &mut self,
        owner: Owner,
        acquire: &mut Acquire,
        grant: Grant,
        from: ConnectionId,
        PauseTolerance(is_tolerant): PauseTolerance,
    ) {
        self.report(owner, acquire, Caller::Granted { grant, from });
        self.enter(owner, acquire, Stage::Granted);
        // The grant arrived in time, so a caller whose task is blocked may still claim it. The timer moves only if
        // it fires, because nearly every grant is claimed before.
        if is_tolerant && acquire.copies.is_some() && !acquire.is_shared() {
            acquire.deadline = acquire.deadline + BACKGROUND_TIMEOUT;
        }
    }

    /// Moves the deadline of an acquire whose timer was delayed by a pause. Returns whether it did.
    pub(super) fn excuse_pause(&mut self, now: Instant, owner: Owner, acquire: &mut Acquire) -> bool {
        if !acquire.is_late(now) || !acquire.stage.is_active() || acquire.is_shared() {
            return false;
        }
        let Some(deadline) = acquire.tolerance.apply(now, acquire.deadline) else { return false };
        self.update(owner, acquire, |acquire| acquire.move_deadline(deadline));
        true
    }

    /// Assigns the request ID of a resumable acquire, and sends the first copy.
    pub(super) fn start_resumable(
        &mut self,
        owner: Owner,
        acquire: &mut Acquire,
        request: RequestId,
        link: usize,
        links: &mut Links,
    ) {
        self.remove(owner, acquire);
        acquire.copies = Some(Copies::new(request, acquire.terms.position()));
        acquire.pauses = 0;
        acquire.stage = self.queue_copy(owner, acquire, link, links);
        if links.is_extended(link) {
            acquire.allow_for_first_reply();
        }
        self.insert(owner, acquire);
    }

    /// Queues a new copy on `link`, if `link` can carry it. Returns the stage that the acquire must enter.
    pub(super) fn queue_copy(
        &mut self,
        owner: Owner,
        acquire: &mut Acquire,
        link: usize,
        links: &mut Links,
    ) -> Stage {
        let Acquire { copies: Some(copies), terms, next_lease, .. } = acquire else { return acquire.stage };
        if !links.carries_extended(link)
            || !links.has(link, Features::SHARING) && terms.sharing_limit().is_some()
        {
            return Stage::Pending;
        }
        terms.lease = next_lease.take().unwrap_or(terms.lease);
        self.resumes += u64::from(copies.is_in_doubt || copies.position.is_some());
        let lane = if copies.position.is_some() { Lane::Resumes } else { Lane::Acquires };
        self.last_copy += 1;
        let number = self.last_copy;
        let attempt = if terms.request().is_some() { u16::MAX } else { copies.next_attempt };
        copies.next_attempt = attempt.saturating_add(1);
        copies.sent.push(SentCopy { number, link, attempt, is_queued: false });
        if copies.sent.len() > MAX_COPIES {
            copies.is_in_doubt = true;
            let oldest = copies.sent.remove(0);
            self.forget_copy(oldest, links);
        }
        self.copies.insert(number, owner);
        links.sender(link).enqueue(lane, Item::Copy(number));
        Stage::CopySent(number)
    }

    /// Stops tracking a copy of `acquire`, and returns it.
    pub(super) fn take_copy(
        &mut self,
        acquire: &mut Acquire,
        number: u64,
        links: &mut Links,
    ) -> Option<SentCopy> {
        let sent = &mut acquire.copies.as_mut()?.sent;
        let copy = sent.remove(sent.iter().position(|copy| copy.number == number)?);
        self.forget_copy(copy, links);
        Some(copy)
    }

    fn forget_copy(&mut self, copy: SentCopy, links: &mut Links) {
        self.copies.remove(&copy.number);
        links.sender(copy.link).forget(Item::Copy(copy.number));
    }

    /// Stops tracking the acquire's frames. Later replies to its copies are ignored.
    pub(super) fn forget_copies(&mut self, acquire: &mut Acquire, cx: &mut Context<'_>) {
        for copy in acquire.copies.iter_mut().flat_map(|copies| copies.sent.drain(..)) {
            self.forget_copy(copy, cx.links);
        }
        if let Stage::Cancelling(call) = acquire.stage {
            cx.calls.end(call, Err(CallError::Unconfirmed), cx.links);
        }
    }
}
