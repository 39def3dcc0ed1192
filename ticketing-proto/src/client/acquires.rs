//! All acquires of a client, from their calls until their tickets are given back.
//!
//! They go over [`Links`] and end in a ticket or an error. A grant that makes no ticket is handed on, to be released.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use core::time::Duration;

use super::acquire::{Acquire, Caller, Grant, State, Terms};
use super::error::{AcquireError, Failure, ProtocolError, Unreached};
use super::event::{AcquireId, Event};
use super::link::retry_pause;
use super::links::Links;
use super::sender::Item;
use super::timers::Timers;
use crate::id::{ConnectionId, Owner, Token};
use crate::key::{Key, KeyRef};
use crate::time::Instant;
use crate::wire::{Reason, Request};

mod handoff;

pub(super) use handoff::Handoff;

/// How long a grant can still be claimed when its client closes, of the 5 s that closing takes at most: what nobody came
/// for can be released in the rest (`CC-6`).
const CLAIM_TIMEOUT: Duration = Duration::from_secs(4);

#[derive(Debug)]
pub(super) struct Acquires {
    requests: BTreeMap<Owner, Acquire>,
    next_owner: Option<Owner>,
    max_in_flight: usize,
    in_flight: usize,
    /// The number of acquires that the extension has in flight.
    pub(super) resumable: usize,
    handoffs: VecDeque<(Owner, Handoff)>,
    /// Those that wait for a place in flight (`CC-5`), in the order of their calls.
    held_back: BTreeSet<Owner>,
    /// Those without a connection to go over, in the order of their calls.
    pending: BTreeSet<Owner>,
    /// Those that give a leader time to be connected to (`CC-2`).
    awaiting_leader: BTreeSet<Owner>,
    /// What the application holds.
    tickets: BTreeMap<Token, Ticket>,
    /// Grants that are nobody's, until they are handed on. They count as in flight, which bounds them.
    unwanted: VecDeque<Unwanted>,
    /// How many were handed on.
    pub(super) unwanted_count: u64,
    pub(super) timers: Timers<Owner>,
    events: VecDeque<Event>,
}

/// A lock that the application holds.
#[derive(Debug)]
struct Ticket {
    key: Key,
    /// The end of what can be vouched for.
    valid_until: Instant,
    from: ConnectionId,
    /// The acquire's owner, until the extension watches the ticket.
    unwatched: Option<Owner>,
}

/// A grant that no caller can use. It is to be released (`CR-3`).
#[derive(Debug)]
pub(super) struct Unwanted {
    pub(super) key: Key,
    pub(super) token: Token,
    /// The connection that it came over.
    pub(super) from: Option<ConnectionId>,
}

impl Acquires {
    pub(super) fn new(first_owner: Owner, max_in_flight: usize) -> Self {
        Self {
            requests: BTreeMap::new(),
            next_owner: Some(first_owner),
            max_in_flight,
            in_flight: 0,
            resumable: 0,
            handoffs: VecDeque::new(),
            held_back: BTreeSet::new(),
            pending: BTreeSet::new(),
            awaiting_leader: BTreeSet::new(),
            tickets: BTreeMap::new(),
            unwanted: VecDeque::new(),
            unwanted_count: 0,
            timers: Timers::default(),
            events: VecDeque::new(),
        }
    }

    /// How many are not over, not claimed, or granted to nobody.
    pub(super) fn len(&self) -> usize {
        self.requests.len() + self.unwanted.len()
    }

    /// Whether no more may be in flight (`CC-5`).
    fn are_full(&self) -> bool {
        self.in_flight + self.resumable + self.unwanted.len() >= self.max_in_flight
    }

    /// Whether no lock is held, and none can come any more.
    pub(super) fn hold_nothing(&self) -> bool {
        self.tickets.is_empty() && self.requests.values().all(Acquire::is_over)
    }

    pub(super) fn poll_event(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    /// The next grant to release.
    pub(super) fn poll_unwanted(&mut self) -> Option<Unwanted> {
        let unwanted = self.unwanted.pop_front()?;
        self.unwanted_count += 1;
        Some(unwanted)
    }

    /// Begins one. Without a place in flight it waits for one (`CC-5`), unless it `is_impatient`.
    pub(super) fn begin(
        &mut self,
        now: Instant,
        terms: Terms,
        is_impatient: bool,
        links: &Links,
    ) -> Result<AcquireId, AcquireError> {
        if is_impatient && self.are_full() {
            return Err(AcquireError::ClientCapacity);
        }
        let owner = self.next_owner.ok_or(AcquireError::OwnersExhausted)?;
        self.next_owner = owner.next();
        let sessions_before = Some(links.sessions).filter(|_| !links.is_any_ready());
        self.requests.insert(owner, Acquire::new(now, terms, sessions_before));
        let must_wait = self.are_full() || !self.held_back.is_empty();
        self.enter(owner, if must_wait { State::HeldBack } else { State::Pending });
        Ok(AcquireId(owner))
    }

    /// The caller's gate: gives the outcome once.
    pub(super) fn claim(&mut self, now: Instant, id: AcquireId) -> Option<Result<Grant, AcquireError>> {
        let owner = id.0;
        self.end_late_grant(now, owner);
        match &mut self.requests.get_mut(&owner)?.state {
            State::On { caller, .. } if *caller == Caller::GivenUp => {
                *caller = Caller::Gone;
                return Some(Err(AcquireError::Indeterminate));
            }
            State::Granted { .. } | State::Failed(_) => {}
            _ => return None,
        }
        let acquire = self.forget(owner)?;
        let needed = acquire.budget();
        match acquire.state {
            State::Granted { grant, from } => {
                let left = grant.valid_until.saturating_since(now);
                if left < needed || left.is_zero() {
                    let token = grant.token;
                    self.reject(owner, acquire.is_resumable, grant, from);
                    return Some(Err(AcquireError::InsufficientLease { needed, left, granted: Some(token) }));
                }
                if acquire.is_resumable {
                    let limit = acquire.terms.limit(now).unwrap_or(grant.valid_until);
                    let grant = Grant { valid_until: grant.valid_until.min(limit), ..grant };
                    let ticket = Handoff::Ticket { grant: grant.clone(), from, extras: acquire.terms.extras };
                    self.handoffs.push_back((owner, ticket));
                    return Some(Ok(grant));
                }
                self.keep_ticket(now, owner, &grant, from);
                Some(Ok(grant))
            }
            State::Failed(error) => Some(Err(error)),
            _ => None,
        }
    }

    /// A grant that nobody claimed before the deadline makes no ticket (`CA-7`): it is released, and its caller gets
    /// `Indeterminate`.
    fn end_late_grant(&mut self, now: Instant, owner: Owner) {
        let Some(acquire) = self.requests.get_mut(&owner) else { return };
        if let State::Granted { grant, from } = &acquire.state
            && acquire.time_left(now).is_none()
        {
            let (is_resumable, grant, from) = (acquire.is_resumable, grant.clone(), *from);
            self.reject(owner, is_resumable, grant, from);
            self.enter(owner, State::Failed(AcquireError::Indeterminate));
        }
    }

    /// The caller does not want it any more (`CA-11`).
    pub(super) fn cancel(&mut self, id: AcquireId, links: &mut Links) {
        let owner = id.0;
        let Some(acquire) = self.requests.get_mut(&owner) else { return };
        if let State::On { link, caller } = &mut acquire.state
            && !links.sender(*link).withdraw(Item::Acquire(owner))
        {
            *caller = Caller::Gone;
        } else if let Some(Acquire { state, is_resumable, .. }) = self.forget(owner) {
            match state {
                State::Granted { grant, from } => self.reject(owner, is_resumable, grant, from),
                State::Resumable => self.handoffs.push_back((owner, Handoff::Abandon)),
                _ => {}
            }
        }
    }

    /// Whether the application holds a ticket with this token, and it is of another lock.
    pub(super) fn is_of_another(&self, key: &Key, token: Token) -> bool {
        self.tickets.get(&token).is_some_and(|ticket| ticket.key != *key)
    }

    /// The application gives a ticket back. Gives the connection that granted it.
    pub(super) fn end_ticket(&mut self, key: &Key, token: Token) -> Option<ConnectionId> {
        if self.is_of_another(key, token) {
            return None;
        }
        self.tickets.remove(&token).map(|ticket| ticket.from)
    }

    /// Remembers a ticket until it is given back; forgets those that were leaked, once they are over.
    fn keep_ticket(&mut self, now: Instant, owner: Owner, grant: &Grant, from: ConnectionId) {
        const SWEEP_ABOVE: usize = 1024;
        if self.tickets.len() >= SWEEP_ABOVE && self.tickets.len().is_power_of_two() {
            self.tickets.retain(|_, ticket| ticket.valid_until > now);
        }
        let ticket =
            Ticket { key: grant.key.clone(), valid_until: grant.valid_until, from, unwatched: Some(owner) };
        self.tickets.insert(grant.token, ticket);
    }

    /// Whether the application holds, or is about to be given, a ticket with this token (`CA-13`).
    fn is_live(&self, token: Token) -> bool {
        let is_granted = |acquire: &Acquire| matches!(&acquire.state, State::Granted { grant, .. } if grant.token == token);
        self.tickets.contains_key(&token) || self.requests.values().any(is_granted)
    }

    /// Moves a request, and keeps all that follows from where it is: the places in flight, the queues, its timer.
    fn enter(&mut self, owner: Owner, state: State) {
        let Some(acquire) = self.requests.get_mut(&owner) else { return };
        let left = core::mem::replace(&mut acquire.state, state);
        self.in_flight += usize::from(acquire.state.is_in_flight());
        self.in_flight -= usize::from(left.is_in_flight());
        match left {
            State::HeldBack => _ = self.held_back.remove(&owner),
            State::Pending => _ = self.pending.remove(&owner),
            State::AwaitingLeader { .. } => _ = self.awaiting_leader.remove(&owner),
            _ => {}
        }
        match acquire.state {
            State::HeldBack => _ = self.held_back.insert(owner),
            State::Pending => _ = self.pending.insert(owner),
            State::AwaitingLeader { .. } => _ = self.awaiting_leader.insert(owner),
            _ => {}
        }
        let wakes_at = acquire.wakes_at();
        self.timers.set(&mut acquire.timer, owner, wakes_at);
    }

    /// Nothing more comes of a request, and nobody comes for it.
    fn forget(&mut self, owner: Owner) -> Option<Acquire> {
        let mut acquire = self.requests.remove(&owner)?;
        self.in_flight -= usize::from(acquire.state.is_in_flight());
        self.held_back.remove(&owner);
        self.pending.remove(&owner);
        self.awaiting_leader.remove(&owner);
        self.timers.set(&mut acquire.timer, owner, None);
        Some(acquire)
    }

    /// A request leaves its connection, or whatever it was in. One with a caller that waits comes to this state; one whose
    /// caller was given up keeps to that outcome; and a ghost is gone.
    fn move_on(&mut self, owner: Owner, state: State) {
        let Some(acquire) = self.requests.get(&owner) else { return };
        match &acquire.state {
            State::On { caller: Caller::GivenUp, .. } => {
                self.enter(owner, State::Failed(AcquireError::Indeterminate));
            }
            State::On { caller: Caller::Gone, .. } => _ = self.forget(owner),
            State::Granted { .. } | State::Failed(_) => {}
            _ => {
                if matches!(state, State::Granted { .. } | State::Failed(_)) {
                    self.events.push_back(Event::AcquireEnded(AcquireId(owner)));
                }
                self.enter(owner, state);
            }
        }
    }

    /// Its connection did not take it: it may go over another one.
    pub(super) fn unsent(&mut self, owner: Owner) {
        self.move_on(owner, State::Pending);
    }

    /// Its connection is over, and it may have been sent (`CA-9`).
    pub(super) fn lost(&mut self, owner: Owner) {
        self.fail(owner, AcquireError::Indeterminate);
    }

    /// Its connection says that it was not executed (`CA-10`): with a caller it is unsent again, and ends so if its time is over.
    pub(super) fn redirected(&mut self, now: Instant, owner: Owner) {
        let Some(acquire) = self.requests.get_mut(&owner) else { return };
        let until = now + retry_pause(acquire.pauses);
        acquire.pauses = acquire.pauses.saturating_add(1);
        acquire.may_wait_for_leader_again();
        self.move_on(owner, State::Pausing { until });
    }

    /// Nothing more comes of a request.
    pub(super) fn fail(&mut self, owner: Owner, error: AcquireError) {
        self.move_on(owner, State::Failed(error));
    }

    /// Gives the caller of a request that may have been sent its outcome, `Indeterminate`; the request goes on as a ghost.
    fn give_up(&mut self, owner: Owner) {
        if let Some(Acquire { state: State::On { caller, .. }, .. }) = self.requests.get_mut(&owner)
            && *caller == Caller::Waiting
        {
            *caller = Caller::GivenUp;
            self.events.push_back(Event::AcquireEnded(AcquireId(owner)));
        }
    }

    /// A request's timer has run out. Gives the connection that owes it an answer for too long, if one does (`CA-4`).
    pub(super) fn due(&mut self, now: Instant, owner: Owner, links: &mut Links) -> Option<usize> {
        let acquire = self.requests.get_mut(&owner)?;
        match acquire.state {
            State::Granted { .. } => self.end_late_grant(now, owner),
            State::Failed(_) => {}
            State::On { link, .. } => {
                let answer_by = acquire.answer_by();
                if links.sender(link).withdraw(Item::Acquire(owner)) {
                    let error = unsent_error(acquire, links);
                    self.fail(owner, error);
                } else if now < answer_by {
                    self.timers.set(&mut acquire.timer, owner, Some(answer_by));
                } else {
                    self.timers.set(&mut acquire.timer, owner, None);
                    self.give_up(owner);
                    return Some(link);
                }
            }
            _ if acquire.time_left(now).is_some() => self.enter(owner, State::Pending),
            _ => {
                let error = unsent_error(acquire, links);
                self.fail(owner, error);
            }
        }
        None
    }

    /// What is to be sent, if anything is.
    pub(super) fn request(&self, now: Instant, owner: Owner) -> Option<Request<'_>> {
        self.requests.get(&owner)?.request(now, owner)
    }

    /// `A`
    pub(super) fn granted(
        &mut self,
        link: usize,
        token: Token,
        owner: Owner,
        key: KeyRef<'_>,
        links: &mut Links,
    ) -> Result<(), Failure> {
        let from = links.connection(link);
        let Some((sent_at, from)) = self.correlate(link, owner, key, links).zip(from) else {
            if !self.is_live(token) {
                self.unwanted.push_back(Unwanted { key: key.to_key(), token, from });
            }
            return Err(ProtocolError::UnknownGrant.into());
        };
        let Some(acquire) = self.requests.get(&owner) else { return Ok(()) };
        let grant = acquire.grant(token, sent_at);
        if acquire.is_waited_for() {
            // Whether it came in time is judged when it is claimed, or else by its timer.
            self.move_on(owner, State::Granted { grant, from });
        } else {
            self.lost(owner);
            self.unwanted.push_back(Unwanted { key: grant.key, token, from: Some(from) });
        }
        Ok(())
    }

    /// An `A` whose key is none: the token is released where the request is known that it answers (`CA-13`).
    pub(super) fn granted_without_key(&mut self, link: usize, token: Token, owner: Owner) {
        let Some(acquire) = self.requests.get(&owner) else { return };
        if matches!(acquire.state, State::On { link: on, .. } if on == link) && !self.is_live(token) {
            let key = acquire.key().clone();
            self.unwanted.push_back(Unwanted { key, token, from: None });
        }
    }

    /// `T` and `B`: a certain answer that grants nothing (`CA-8`).
    pub(super) fn refused(
        &mut self,
        link: usize,
        owner: Owner,
        key: KeyRef<'_>,
        error: AcquireError,
        links: &mut Links,
    ) -> Result<(), Failure> {
        self.correlate(link, owner, key, links).ok_or(ProtocolError::UnknownAnswer)?;
        self.fail(owner, error);
        Ok(())
    }

    /// An `E` that carries no id: it is a certain request's only if that is the only one (`ER`).
    pub(super) fn rejected(&mut self, link: usize, reason: Reason, links: &mut Links) -> Result<(), Failure> {
        let sender = links.sender(link);
        match (reason, sender.only_unanswered()) {
            (Reason::BadKey | Reason::BadLease, Some(Item::Acquire(owner))) => {
                sender.answered(Item::Acquire(owner));
                self.fail(owner, AcquireError::Rejected(reason));
                Ok(())
            }
            _ => Err(ProtocolError::UnknownError(reason).into()),
        }
    }

    /// The moment just before the first byte of the request that an answer on this connection belongs to.
    fn correlate(&self, link: usize, owner: Owner, key: KeyRef<'_>, links: &mut Links) -> Option<Instant> {
        let acquire = self.requests.get(&owner)?;
        let is_there = matches!(acquire.state, State::On { link: on, .. } if on == link);
        if !is_there || acquire.key().as_bytes() != key.as_bytes() {
            return None;
        }
        links.sender(link).answered(Item::Acquire(owner))
    }

    /// Every connection was refused: who waits for one waits in vain (`CC-3`).
    pub(super) fn fail_unsent(&mut self) {
        let unsent = self.requests.iter().filter(|(_, acquire)| acquire.state.is_unsent());
        let owners: Vec<_> = unsent.map(|(&owner, _)| owner).collect();
        owners.into_iter().for_each(|owner| self.fail(owner, AcquireError::Auth));
    }

    /// Whether somebody waits for the answer.
    pub(super) fn is_wanted(&self, owner: Owner) -> bool {
        self.requests.get(&owner).is_some_and(Acquire::is_waited_for)
    }

    /// The client is closed (`CC-6`).
    pub(super) fn close(&mut self, now: Instant, links: &mut Links) {
        let owners: Vec<_> = self.requests.keys().copied().collect();
        for owner in owners {
            let Some(acquire) = self.requests.get_mut(&owner) else { continue };
            match acquire.state {
                State::Granted { .. } => {
                    acquire.shorten(now + CLAIM_TIMEOUT);
                    let claim_by = acquire.wakes_at();
                    self.timers.set(&mut acquire.timer, owner, claim_by);
                }
                State::On { link, .. } if !links.sender(link).withdraw(Item::Acquire(owner)) => {
                    self.give_up(owner);
                }
                State::Resumable | State::Failed(_) => {}
                _ => self.fail(owner, AcquireError::Closed),
            }
        }
    }

    /// Places in flight are given to those that wait for one (`CC-5`), and what can go somewhere goes.
    pub(super) fn dispatch(&mut self, now: Instant, links: &mut Links) {
        while !self.are_full()
            && let Some(&owner) = self.held_back.first()
        {
            self.enter(owner, State::Pending);
        }
        while let Some(&owner) = self.pending.first() {
            let Some(link) = links.route() else { return };
            let leader_is_coming = links.leader_is_coming();
            let acquire = self.requests.get_mut(&owner).filter(|_| leader_is_coming);
            if let Some(until) = acquire.and_then(|acquire| acquire.begin_to_wait_for_leader(now)) {
                self.enter(owner, State::AwaitingLeader { until });
            } else if !(links.allows_extension && self.hand_off(owner, link, links)) {
                self.enter(owner, State::On { link, caller: Caller::Waiting });
                links.sender(link).enqueue(Item::Acquire(owner));
            }
        }
    }

    /// The leader has changed, or its connection: nobody waits for it any more who did.
    pub(super) fn end_waits_for_leader(&mut self) {
        while let Some(&owner) = self.awaiting_leader.first() {
            self.enter(owner, State::Pending);
        }
    }
}

/// The outcome of a request that no server has, at its deadline. It is certain either way; what kept every connection from
/// carrying it says more than the time.
fn unsent_error(acquire: &Acquire, links: &Links) -> AcquireError {
    let failure = links.last_failure();
    match failure.filter(|_| !links.is_any_ready()) {
        _ if links.is_locked_out() => AcquireError::Auth,
        Some(Failure::Protocol(error)) => AcquireError::Protocol(error),
        Some(Failure::Tls(error)) => AcquireError::Protocol(error.into()),
        // The last server that had it sent it away.
        _ if acquire.pauses > 0 => {
            let unreached = Unreached {
                connect_error: None,
                failure: Some(Failure::Redirected),
                unknown_leader: links.unknown_leader(),
            };
            AcquireError::Timeout { unreached: Some(unreached) }
        }
        _ => {
            let is_unreached = acquire.sessions_before == Some(links.sessions);
            let connect_error = links.connect_error.clone();
            let unknown_leader = links.unknown_leader().filter(|_| failure == Some(Failure::Redirected));
            let unreached = Unreached { connect_error, failure, unknown_leader };
            AcquireError::Timeout { unreached: is_unreached.then_some(unreached) }
        }
    }
}
