//! All releases of a client: those that somebody waits for, and compensations that nobody does (`CR`).

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use core::time::Duration;

use super::error::{Failure, ProtocolError, ReleaseError, Released};
use super::event::{Event, ReleaseId};
use super::link::retry_delay;
use super::links::Links;
use super::sender::Item;
use super::timers::Timers;
use crate::id::{ConnectionId, Token};
use crate::key::{Key, KeyRef};
use crate::time::Instant;
use crate::wire::{self, Request};

mod extended;

/// What a release has, from the call or the enqueue, reconnects and retries included (`CR-1`, `CR-3`).
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long one connection is waited for before the release goes over another one, too (`CR-2`).
const HEDGE_DELAY: Duration = Duration::from_secs(1);
/// How long a connection may leave a release unanswered that was sent over it (`CR-2`).
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of pending background releases (`CR-3`).
pub const MAX_COMPENSATIONS: usize = 512;

pub(super) type Outcome = Result<Released, ReleaseError>;

/// Releases of one token are one request (`CR-2`).
#[derive(Default, Debug)]
pub(super) struct Releases {
    requests: BTreeMap<Token, Release>,
    claims: BTreeMap<ReleaseId, Claim>,
    /// Those that want a connection to go over, in the order of their enqueue.
    pending: BTreeMap<u64, Token>,
    compensations: usize,
    /// The number of pending releases of extended holds, which do not count as compensations.
    extended: usize,
    /// The token of each release that was given to an extended connection, by its number.
    numbers: BTreeMap<u64, Token>,
    latest_number: u64,
    pub(super) timers: Timers<Timer>,
    events: VecDeque<Event>,
    /// Nothing is sent any more: the close's time is over (`CC-6`).
    is_closed: bool,
    /// Compensations that found no place.
    pub(super) overflowed: u64,
    /// Compensations without an answer.
    pub(super) expired: u64,
}

/// Whose time is over.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Timer {
    Claim(ReleaseId),
    Release(Token),
}

#[derive(Debug)]
struct Release {
    key: Key,
    /// Its place in the order of enqueue.
    order: u64,
    /// The frame number on extended connections.
    number: u64,
    /// Whether it is pending and for an extended hold.
    is_extended: bool,
    /// The connection that granted, which is the first choice (`CR-2`).
    from: Option<ConnectionId>,
    state: State,
    /// The connections that it was given to, as long as they have neither answered nor ended.
    attempts: Vec<Attempt>,
    deadline: Instant,
    timer: Option<Instant>,
    /// Who waits for it; empty for a compensation.
    claims: Vec<ReleaseId>,
    is_compensation: bool,
    /// A connection that it was sent over has ended without an answer, and perhaps it was executed there.
    may_be_executed: bool,
    retries: u32,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    /// It wants a connection that it was not given to.
    Pending,
    /// It wants one from then on: after a redirect, or when no answer comes to what is out.
    PendingFrom(Instant),
    /// It wants one, and was given to all that are usable.
    Exhausted,
    /// `N` came while it is out elsewhere too, and may have ended the hold there: that answer decides (`CR-2`).
    Ambiguous,
    /// It has its outcome. It is kept for the answers that still come, and to judge the connections that owe them.
    Complete,
}

#[derive(Clone, Copy, Debug)]
struct Attempt {
    /// The connection with this index.
    link: usize,
    /// When to see whether the connection has left it unanswered for too long.
    overdue_at: Instant,
}

#[derive(Debug)]
struct Claim {
    token: Token,
    outcome: Option<Outcome>,
    timer: Option<Instant>,
}

impl Release {
    fn is_complete(&self) -> bool {
        self.state == State::Complete
    }

    fn has_attempt_on(&self, link: usize) -> bool {
        self.attempts.iter().any(|attempt| attempt.link == link)
    }

    /// Its outcome if no other answer comes.
    fn outcome(&self) -> Outcome {
        match self.state {
            State::Ambiguous if self.may_be_executed || !self.attempts.is_empty() => Ok(Released::Over),
            State::Ambiguous => Ok(Released::NotHeld),
            _ => Err(ReleaseError::Unconfirmed),
        }
    }

    fn next_timeout(&self) -> Option<Instant> {
        match self.state {
            State::Pending | State::Exhausted | State::Ambiguous => Some(self.deadline),
            State::PendingFrom(then) => Some(then.min(self.deadline)),
            State::Complete => self.attempts.iter().map(|attempt| attempt.overdue_at).min(),
        }
    }

    /// The connection that granted, if it is usable, else any usable one that it was not given to.
    fn route(&self, links: &mut Links) -> Option<usize> {
        let granted = self.from.and_then(|from| links.find_ready(from));
        let avoids = |link| self.has_attempt_on(link);
        granted.filter(|&link| !avoids(link)).or_else(|| {
            if self.is_extended { links.route_extended_around(avoids) } else { links.route_around(avoids) }
        })
    }

    /// Takes it back from the connections that have not sent it.
    fn withdraw(&mut self, token: Token, links: &mut Links) {
        self.attempts.retain(|attempt| !links.sender(attempt.link).withdraw(Item::Release(token)));
    }
}

impl Releases {
    /// How many have no outcome yet.
    pub(super) fn len(&self) -> usize {
        self.requests.values().filter(|release| !release.is_complete()).count()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.extended == 0 && self.requests.values().all(Release::is_complete)
    }

    /// Whether it has no outcome yet.
    pub(super) fn is_wanted(&self, token: Token) -> bool {
        self.requests.get(&token).is_some_and(|release| !release.is_complete())
    }

    pub(super) fn poll_event(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    /// What is to be sent; `None` if the release is over.
    pub(super) fn request(&self, token: Token) -> Option<Request<'_>> {
        let release = self.requests.get(&token).filter(|release| !release.is_complete())?;
        Some(Request::Release(wire::Release { token: token.value(), key: release.key.as_key_ref() }))
    }

    /// A connection has become usable.
    pub(super) fn retry_exhausted(&mut self) {
        for (&token, release) in &mut self.requests {
            if release.state == State::Exhausted {
                release.state = State::Pending;
                self.pending.insert(release.order, token);
            }
        }
    }

    /// A call of the application, which waits for the outcome.
    pub(super) fn begin(
        &mut self,
        now: Instant,
        key: &Key,
        token: Token,
        from: Option<ConnectionId>,
    ) -> ReleaseId {
        if self.requests.get(&token).is_some_and(|release| release.key != *key) {
            return self.refuse(token);
        }
        let id = self.claim_for(token);
        let deadline = now + RELEASE_TIMEOUT;
        match self.requests.get_mut(&token) {
            Some(release) if !release.is_complete() => {
                release.deadline = release.deadline.max(deadline);
                release.claims.push(id);
                self.set_compensation(token, false);
            }
            _ if self.is_closed => self.complete_claim(id, Err(ReleaseError::Unconfirmed)),
            _ => self.enqueue(now, key.clone(), token, from, deadline, Some(id)),
        }
        if let Some(claim) = self.claims.get_mut(&id)
            && claim.outcome.is_none()
        {
            self.timers.set(&mut claim.timer, Timer::Claim(id), Some(deadline));
        }
        id
    }

    /// A call that names another key than what this client has of the token. Either it is wrong, or a server that started
    /// anew gave the token twice: of two such locks only one can be asked for.
    pub(super) fn refuse(&mut self, token: Token) -> ReleaseId {
        let id = self.claim_for(token);
        self.complete_claim(id, Err(ReleaseError::Unconfirmed));
        id
    }

    fn claim_for(&mut self, token: Token) -> ReleaseId {
        let id = ReleaseId(self.number());
        self.claims.insert(id, Claim { token, outcome: None, timer: None });
        id
    }

    /// The outcome of a call, once.
    pub(super) fn claim(&mut self, id: ReleaseId) -> Option<Outcome> {
        let outcome = self.claims.get(&id)?.outcome?;
        self.claims.remove(&id);
        Some(outcome)
    }

    /// Nobody waits for the outcome any more; the release goes on as a compensation (`CR-3`).
    pub(super) fn forget(&mut self, id: ReleaseId) {
        let Some(mut claim) = self.claims.remove(&id) else { return };
        self.timers.set(&mut claim.timer, Timer::Claim(id), None);
        let Some(release) = self.requests.get_mut(&claim.token) else { return };
        // A claim that was refused at once waits for none, also where another lock's release has the same token.
        let Some(at) = release.claims.iter().position(|&waiting| waiting == id) else { return };
        release.claims.remove(at);
        // Without a place it keeps the time that it has, which bounds it as well.
        if release.claims.is_empty() && !release.is_extended && self.has_capacity() {
            self.set_compensation(claim.token, true);
        }
    }

    /// Whether one more compensation would be taken. Behind the close each is, to be counted.
    pub(super) const fn has_capacity(&self) -> bool {
        self.is_closed || self.compensations < MAX_COMPENSATIONS
    }

    /// A lock is released, and nobody waits for that (`CR-3`). It was granted over the connection `from`.
    pub(super) fn compensate(&mut self, now: Instant, key: Key, token: Token, from: Option<ConnectionId>) {
        let conflicts = |release: &Release| !release.is_complete() || release.key != key;
        if self.requests.get(&token).is_some_and(conflicts) {
            return;
        }
        if self.is_closed {
            self.expired += 1;
        } else if self.has_capacity() {
            self.enqueue(now, key, token, from, now + RELEASE_TIMEOUT, None);
        } else {
            self.overflowed += 1;
        }
    }

    fn enqueue(
        &mut self,
        now: Instant,
        key: Key,
        token: Token,
        from: Option<ConnectionId>,
        deadline: Instant,
        claim: Option<ReleaseId>,
    ) {
        let order = self.number();
        // An earlier release of the token may be over, and still be owed answers: they count for this one, too.
        let (attempts, timer, number) = match self.requests.remove(&token) {
            Some(previous) => (previous.attempts, previous.timer, previous.number),
            None => (Vec::new(), None, order),
        };
        let mut release = Release {
            key,
            order,
            number,
            is_extended: false,
            from,
            state: State::Pending,
            attempts,
            deadline,
            timer,
            claims: claim.into_iter().collect(),
            is_compensation: false,
            may_be_executed: false,
            retries: 0,
        };
        // Dispatch normally follows and sets this same timer. If it cannot, the early wake-up is harmless.
        self.timers.set(&mut release.timer, Timer::Release(token), Some(now + HEDGE_DELAY));
        self.requests.insert(token, release);
        self.pending.insert(order, token);
        self.set_compensation(token, claim.is_none());
    }

    const fn number(&mut self) -> u64 {
        self.latest_number += 1;
        self.latest_number
    }

    /// Takes a place among the compensations, or gives it back.
    fn set_compensation(&mut self, token: Token, is_compensation: bool) {
        if let Some(release) = self.requests.get_mut(&token)
            && release.is_compensation != is_compensation
        {
            release.is_compensation = is_compensation;
            if is_compensation {
                self.compensations += 1;
            } else {
                self.compensations -= 1;
            }
        }
    }

    /// Moves a release, and keeps what follows from where it is. One that is over and owed no answer is gone.
    fn enter(&mut self, token: Token, state: State) {
        let Some(release) = self.requests.get_mut(&token) else { return };
        release.state = state;
        if state == State::Pending {
            self.pending.insert(release.order, token);
        } else {
            self.pending.remove(&release.order);
        }
        let next_timeout = release.next_timeout();
        self.timers.set(&mut release.timer, Timer::Release(token), next_timeout);
        if next_timeout.is_none() {
            self.numbers.remove(&release.number);
            self.requests.remove(&token);
        }
    }

    /// A connection is over that it was sent over, and has not answered.
    pub(super) fn lost(&mut self, link: usize, token: Token, links: &mut Links) {
        if let Some(release) = self.requests.get_mut(&token) {
            release.may_be_executed = true;
        }
        self.unsent(link, token, links);
    }

    /// A connection has not taken it: the release goes over another one (`CR-2`), unless it is out elsewhere.
    pub(super) fn unsent(&mut self, link: usize, token: Token, links: &mut Links) {
        self.lose_attempt(link, token, State::Pending, links);
    }

    /// The same after a redirect, with the pause of a retry (`CC-2`).
    pub(super) fn redirected(&mut self, now: Instant, link: usize, token: Token, links: &mut Links) {
        let Some(release) = self.requests.get_mut(&token) else { return };
        let until = now + retry_delay(release.retries);
        release.retries = release.retries.saturating_add(1);
        self.lose_attempt(link, token, State::PendingFrom(until), links);
    }

    fn lose_attempt(&mut self, link: usize, token: Token, next: State, links: &mut Links) {
        let Some(release) = self.requests.get_mut(&token) else { return };
        release.attempts.retain(|attempt| attempt.link != link);
        if release.state == State::Ambiguous && release.attempts.is_empty() {
            return self.end_unanswered(token, links);
        }
        let state = if release.is_complete() || !release.attempts.is_empty() { release.state } else { next };
        self.enter(token, state);
    }

    /// What can go somewhere goes.
    pub(super) fn dispatch(&mut self, now: Instant, links: &mut Links) {
        while let Some((_, &token)) = self.pending.first_key_value() {
            let Some(release) = self.requests.get_mut(&token) else { return };
            if let Some(link) = release.route(links) {
                if links.is_extended(link) {
                    self.numbers.insert(release.number, token);
                }
                release.attempts.push(Attempt { link, overdue_at: now + REPLY_TIMEOUT });
                self.enter(token, State::PendingFrom(now + HEDGE_DELAY));
                links.sender(link).enqueue(Item::Release(token));
            } else if release.attempts.is_empty() && !release.is_extended {
                // No connection is usable.
                return;
            } else {
                self.enter(token, State::Exhausted);
            }
        }
    }

    /// A timer has run out. Gives the connections that owe an answer for too long.
    pub(super) fn handle_timeout(&mut self, now: Instant, timer: Timer, links: &mut Links) -> Vec<usize> {
        match timer {
            Timer::Claim(id) => {
                let release = self.claims.get(&id).and_then(|claim| self.requests.get(&claim.token));
                let outcome = release.map_or(Err(ReleaseError::Unconfirmed), Release::outcome);
                self.complete_claim(id, outcome);
                Vec::new()
            }
            Timer::Release(token) => {
                let Some(release) = self.requests.get(&token) else { return Vec::new() };
                match release.state {
                    State::PendingFrom(then) if then <= now && now < release.deadline => {
                        self.enter(token, State::Pending);
                    }
                    State::Complete => {}
                    _ if now < release.deadline => {}
                    _ => self.end_unanswered(token, links),
                }
                self.find_overdue_links(now, token, links)
            }
        }
    }

    /// A connection that leaves a release unanswered for 5 s does not serve, whatever it is. What counts is when the
    /// release was sent, not when it was called: only that says something of the connection (`CR-2`).
    fn find_overdue_links(&mut self, now: Instant, token: Token, links: &mut Links) -> Vec<usize> {
        let mut silent = Vec::new();
        let Some(release) = self.requests.get_mut(&token) else { return silent };
        if release.is_complete() {
            release.attempts.retain_mut(|attempt| {
                // Nothing is owed where nothing was sent.
                let Some(sent_at) = links.sender(attempt.link).sent_at(Item::Release(token)) else {
                    return false;
                };
                attempt.overdue_at = sent_at + REPLY_TIMEOUT;
                let is_silent = attempt.overdue_at <= now;
                if is_silent {
                    silent.push(attempt.link);
                }
                !is_silent
            });
        }
        let state = release.state;
        self.enter(token, state);
        silent
    }

    /// `R` or `N`
    pub(super) fn answered(
        &mut self,
        link: usize,
        token: u64,
        key: KeyRef<'_>,
        outcome: Released,
        links: &mut Links,
    ) -> Result<(), Failure> {
        let token = Token::new(token).ok_or(ProtocolError::UnknownAnswer)?;
        let has_key = |release: &Release| release.key.as_bytes() == key.as_bytes();
        let is_ours = self.requests.get(&token).is_none_or(has_key);
        if !is_ours || links.sender(link).answered(Item::Release(token)).is_none() {
            return Err(ProtocolError::UnknownAnswer.into());
        }
        self.conclude(link, token, Ok(outcome), links);
        Ok(())
    }

    /// Applies a final reply from `link`.
    fn conclude(&mut self, link: usize, token: Token, mut outcome: Outcome, links: &mut Links) {
        if let Some(release) = self.requests.get_mut(&token) {
            release.attempts.retain(|attempt| attempt.link != link);
            if outcome == Ok(Released::NotHeld) && !release.is_complete() {
                release.withdraw(token, links);
                if !release.attempts.is_empty() {
                    return self.enter(token, State::Ambiguous);
                }
                if release.may_be_executed {
                    outcome = Ok(Released::Over);
                }
            }
            self.end(token, outcome, links);
        }
    }

    /// The close's time is over (`CC-6`): nothing more is sent.
    pub(super) fn close(&mut self, links: &mut Links) {
        self.is_closed = true;
        let tokens: Vec<_> = self.requests.keys().copied().collect();
        tokens.into_iter().for_each(|token| self.end_unanswered(token, links));
    }

    /// Nothing more is waited for.
    fn end_unanswered(&mut self, token: Token, links: &mut Links) {
        let Some(release) = self.requests.get(&token) else { return };
        let outcome = release.outcome();
        self.expired += u64::from((release.is_compensation || release.is_extended) && outcome.is_err());
        self.end(token, outcome, links);
    }

    /// Gives its callers the outcome, unless they have one. What was not sent yet will not be.
    fn end(&mut self, token: Token, outcome: Outcome, links: &mut Links) {
        self.set_compensation(token, false);
        let Some(release) = self.requests.get_mut(&token) else { return };
        self.extended -= usize::from(core::mem::take(&mut release.is_extended));
        if !release.is_complete() {
            release.withdraw(token, links);
            let claims = core::mem::take(&mut release.claims);
            claims.into_iter().for_each(|id| self.complete_claim(id, outcome));
        }
        self.enter(token, State::Complete);
    }

    fn complete_claim(&mut self, id: ReleaseId, outcome: Outcome) {
        if let Some(claim) = self.claims.get_mut(&id)
            && claim.outcome.is_none()
        {
            claim.outcome = Some(outcome);
            self.timers.set(&mut claim.timer, Timer::Claim(id), None);
            self.events.push_back(Event::ReleaseEnded(id));
        }
    }
}
