//! The oracle's model, built from wire traffic and application results without inspecting any state machine.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use ticketing_proto::client::Released;
use ticketing_proto::limits::Limits;
use ticketing_proto::time::Instant;

use super::clock::Time;
pub(crate) use super::event::{Cause, Departure, Event};
use super::wire::{Frame, Key};

/// The index of a link. Link, process and call numbers are never reused.
pub(crate) type LinkNo = usize;
pub(crate) type ProcessNo = usize;
pub(crate) type CallNo = usize;

/// An acquire that the server received.
#[derive(Debug)]
pub(crate) struct Request {
    pub(crate) link: LinkNo,
    #[expect(dead_code, reason = "shown in violation reports")]
    pub(crate) process: ProcessNo,
    #[expect(dead_code, reason = "shown in violation reports")]
    pub(crate) owner: u64,
    /// Sorted, for a multi-key request.
    pub(crate) keys: Vec<Key>,
    pub(crate) wait: u8,
    pub(crate) lease: u8,
    /// The arrival time on the server's clock.
    pub(crate) received: Instant,
    /// The server turn in which the request arrived.
    pub(crate) turn: u64,
    pub(crate) state: State,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum State {
    Waiting,
    Answered {
        turn: u64,
    },
    /// The request's connection closed or was sent a final frame.
    Left {
        turn: u64,
    },
}

/// The most recent grant of a key.
#[derive(Debug)]
pub(crate) struct Hold {
    pub(crate) token: u64,
    #[expect(dead_code, reason = "shown in violation reports")]
    pub(crate) granted: Instant,
    pub(crate) until: Instant,
    /// Whether the hold was released, or revoked before delivery.
    pub(crate) is_over: bool,
}

/// An application's acquire call.
#[derive(Debug)]
pub(crate) struct Call {
    pub(crate) process: ProcessNo,
    pub(crate) owner: u64,
    pub(crate) key: Key,
    pub(crate) second_key: Option<Key>,
    pub(crate) limit: u16,
    /// The slot of the grant, once it is claimed.
    pub(crate) slot: u16,
    /// This and the following times are on the client's clock.
    pub(crate) deadline: Instant,
    pub(crate) grace: Duration,
    pub(crate) is_immediate: bool,
    pub(crate) lease: Duration,
    pub(crate) budget: Duration,
    /// Whether the broker has reported an outcome.
    pub(crate) is_over: bool,
    pub(crate) is_cancelled: bool,
    pub(crate) is_claimed: bool,
    pub(crate) ticket: Option<Ticket>,
    /// The result of the most recent release.
    pub(crate) released: Option<Released>,
    /// The time at which the request's first byte was most recently written.
    pub(crate) begun: Option<Instant>,
}

impl Call {
    pub(crate) fn keys(&self) -> impl Iterator<Item = &Key> {
        std::iter::once(&self.key).chain(&self.second_key)
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Ticket {
    pub(crate) token: u64,
    pub(crate) valid_until: Time,
    pub(crate) is_given_up: bool,
}

/// The state derived from the events of a run.
pub(crate) struct Facts {
    /// The time on the server's clock.
    pub(crate) now: Instant,
    /// The number of the current server turn.
    pub(crate) turn: u64,
    /// The first and last token of each server incarnation.
    pub(crate) incarnations: Vec<(u64, u64)>,
    pub(crate) limits: Limits,
    /// Whether the oracle can decode the traffic, which requires the base protocol without TLS.
    pub(crate) sees_wire: bool,
    /// Whether the wire alone determines the result of each request. This is false in a cluster, where
    /// replies wait for a commit.
    pub(crate) sees_requests: bool,
    pub(crate) requests: Vec<Request>,
    /// Each key's waiters, in arrival order.
    pub(crate) waiting: BTreeMap<Key, Vec<usize>>,
    pub(crate) holds: BTreeMap<Key, Hold>,
    /// The number of received acquires per link whose replies are not fully written.
    pub(crate) in_flight: BTreeMap<LinkNo, u64>,
    /// Unanswered releases, each with whether its reply must be `R`.
    pub(crate) asked: BTreeMap<LinkNo, VecDeque<(u64, Key, bool)>>,
    /// Links from which the server no longer reads.
    pub(crate) departed: BTreeSet<LinkNo>,
    /// The departed links whose clients sent EOF.
    pub(crate) ended: BTreeSet<LinkNo>,
    pub(crate) calls: Vec<Call>,
    pub(crate) by_owner: BTreeMap<(ProcessNo, u64), CallNo>,
    /// The frames that the server received in this turn.
    pub(crate) received: Vec<(LinkNo, Frame)>,
    /// Indices into `requests`, by link and owner.
    open: BTreeMap<(LinkNo, u64), Vec<usize>>,
}

impl Facts {
    pub(crate) fn new(sees_wire: bool, sees_requests: bool) -> Self {
        Self {
            now: Instant::ORIGIN,
            turn: 0,
            incarnations: Vec::new(),
            limits: Limits::default(),
            sees_wire,
            sees_requests,
            requests: Vec::new(),
            waiting: BTreeMap::new(),
            holds: BTreeMap::new(),
            in_flight: BTreeMap::new(),
            asked: BTreeMap::new(),
            departed: BTreeSet::new(),
            ended: BTreeSet::new(),
            calls: Vec::new(),
            by_owner: BTreeMap::new(),
            received: Vec::new(),
            open: BTreeMap::new(),
        }
    }

    /// Returns the currently valid hold on `key`.
    pub(crate) fn held(&self, key: &Key) -> Option<&Hold> {
        self.holds.get(key).filter(|hold| !hold.is_over && self.now < hold.until)
    }

    pub(crate) fn waiters(&self) -> usize {
        let is_first = |key: &Key, &&request: &&usize| self.requests[request].keys[0] == *key;
        self.waiting
            .iter()
            .map(|(key, queue)| queue.iter().filter(|request| is_first(key, request)).count())
            .sum()
    }

    /// Counts the keys that are free but reserved for a multi-key waiter.
    pub(crate) fn keys_kept(&self) -> usize {
        let is_kept = |(key, queue): &(&Key, &Vec<usize>)| !queue.is_empty() && self.held(key).is_none();
        self.waiting.iter().filter(is_kept).count()
    }

    /// Returns whether all of a request's keys are free and it is first in each queue.
    pub(crate) fn is_grantable(&self, request: usize) -> bool {
        let is_first = |key| self.waiting.get(key).and_then(|queue| queue.first()) == Some(&request);
        self.requests[request].keys.iter().all(|key| self.held(key).is_none() && is_first(key))
    }

    /// Returns whether `token` currently holds exactly `keys`.
    fn holds_exactly(&self, token: u64, keys: &[Key]) -> bool {
        let is_its = |key: &Key| self.held(key).is_some_and(|hold| hold.token == token);
        keys.iter().all(is_its) && self.holds.keys().filter(|key| is_its(key)).count() == keys.len()
    }

    pub(crate) fn keys_held(&self) -> usize {
        self.holds.values().filter(|hold| !hold.is_over && self.now < hold.until).count()
    }

    pub(crate) fn acquires_in_flight(&self) -> u64 {
        self.in_flight.values().sum()
    }

    /// Returns the request that a reply matches. It must be waiting, or have left during this turn.
    pub(crate) fn asked_by(&self, link: LinkNo, owner: u64) -> Option<usize> {
        let requests = self.open.get(&(link, owner))?;
        requests.iter().copied().find(|&request| match self.requests[request].state {
            State::Waiting => true,
            State::Left { turn } => turn == self.turn,
            State::Answered { .. } => false,
        })
    }

    pub(crate) fn call_of(&self, process: ProcessNo, owner: u64) -> Option<&Call> {
        self.by_owner.get(&(process, owner)).map(|&call| &self.calls[call])
    }

    /// Returns the server incarnation that issued `token`.
    pub(crate) fn incarnation_of(&self, token: u64) -> Option<usize> {
        self.incarnations.iter().position(|&(first, last)| (first..=last).contains(&token))
    }

    /// Returns whether a standalone server has restarted since it issued `token`.
    pub(crate) fn was_forgotten(&self, token: u64) -> bool {
        self.sees_requests && self.incarnation_of(token) != self.incarnations.len().checked_sub(1)
    }

    /// Returns whether a release of `token` arrived in this turn.
    pub(crate) fn is_released_now(&self, token: u64) -> bool {
        let is_it = |frame: &Frame| match frame {
            Frame::Release { token: released, .. } | Frame::ReleaseSet { token: released, .. } => {
                *released == token
            }
            _ => false,
        };
        self.received.iter().any(|(_, frame)| is_it(frame))
    }

    /// Returns whether `frame` grants a request that had been queued.
    pub(crate) fn is_waiters_grant(&self, link: LinkNo, frame: &Frame) -> bool {
        let Frame::Acquired { owner, .. } = frame else { return false };
        self.open.get(&(link, *owner)).into_iter().flatten().any(|&request| {
            let Request { turn: asked, state, .. } = self.requests[request];
            matches!(state, State::Answered { turn } if asked < turn)
        })
    }

    pub(crate) fn apply(&mut self, event: &Event) {
        match event {
            Event::Started { limits, first_token, last_token } => {
                self.incarnations.push((*first_token, *last_token));
                self.start(*limits);
            }
            Event::TurnBegins { now } => {
                self.now = *now;
                self.turn += 1;
                self.received.clear();
            }
            Event::Shown { .. } | Event::Withdrawn { .. } if !self.sees_requests => {}
            Event::Departed { link, how } => self.depart(*link, *how),
            Event::Received { link, process, frame } => self.receive(*link, *process, frame),
            Event::Shown { link, frame, .. } => self.show(*link, frame),
            Event::Withdrawn { link, frame } => self.withdraw(*link, frame),
            Event::Delivered { link, frame } => {
                if matches!(frame, Frame::Acquired { .. } | Frame::TimedOut { .. } | Frame::Busy { .. }) {
                    self.leave_flight(*link);
                }
            }
            Event::Begun { process, now, frame: Frame::Acquire { owner, .. }, .. } => {
                let call = self.by_owner[&(*process, *owner)];
                self.calls[call].begun = Some(*now);
            }
            Event::Ended { call } => self.calls[*call].is_over = true,
            Event::Claimed { call, outcome, valid_until, .. } => {
                let call = &mut self.calls[*call];
                call.is_claimed = true;
                if let (Ok(grant), Some(valid_until)) = (outcome, valid_until) {
                    let token = grant.token.value();
                    call.ticket = Some(Ticket { token, valid_until: *valid_until, is_given_up: false });
                }
            }
            Event::Cancelled { call, .. } => self.calls[*call].is_cancelled = true,
            Event::GaveUp { call, .. } | Event::Lost { call, .. } => self.give_up(*call),
            Event::Renewed { call, valid_until, .. } => {
                self.calls[*call].ticket.iter_mut().for_each(|ticket| ticket.valid_until = *valid_until);
            }
            Event::ReleaseEnded { call, outcome, .. } => self.calls[*call].released = *outcome,
            Event::Died { process } => {
                for call in 0..self.calls.len() {
                    if self.calls[call].process == *process {
                        self.give_up(call);
                    }
                }
            }
            _ => {}
        }
    }

    /// Registers a call and returns its number.
    pub(crate) fn add_call(&mut self, call: Call) -> CallNo {
        self.by_owner.insert((call.process, call.owner), self.calls.len());
        self.calls.push(call);
        self.calls.len() - 1
    }

    fn start(&mut self, limits: Limits) {
        self.limits = limits;
        self.requests.clear();
        self.waiting.clear();
        self.holds.clear();
        self.in_flight.clear();
        self.asked.clear();
        self.departed.clear();
        self.ended.clear();
        self.open.clear();
    }

    fn give_up(&mut self, call: CallNo) {
        if let Some(ticket) = &mut self.calls[call].ticket {
            ticket.is_given_up = true;
        }
    }

    fn depart(&mut self, link: LinkNo, how: Departure) {
        self.departed.insert(link);
        if how == Departure::Ended {
            self.ended.insert(link);
        }
        let Self { waiting, requests, turn, .. } = self;
        let mut left = 0;
        for queue in waiting.values_mut() {
            queue.retain(|&request| {
                let request = &mut requests[request];
                if request.link == link && request.state == State::Waiting {
                    request.state = State::Left { turn: *turn };
                    left += 1;
                }
                request.link != link
            });
        }
        (0..left).for_each(|_| self.leave_flight(link));
        if how == Departure::Gone {
            self.asked.remove(&link);
        }
    }

    fn receive(&mut self, link: LinkNo, process: ProcessNo, frame: &Frame) {
        self.received.push((link, frame.clone()));
        match frame {
            Frame::Acquire { wait, lease, owner, key } => {
                self.ask(link, process, (*wait, *lease, *owner), vec![key.clone()]);
            }
            Frame::AcquireSet { wait, lease, owner, keys } => {
                self.ask(link, process, (*wait, *lease, *owner), keys.clone());
            }
            Frame::Release { token, key } => self.end(link, *token, std::slice::from_ref(key)),
            Frame::ReleaseSet { token, keys } => self.end(link, *token, keys),
            _ => panic!("a server received {frame:?}"),
        }
    }

    fn ask(&mut self, link: LinkNo, process: ProcessNo, numbers: (u8, u8, u64), keys: Vec<Key>) {
        let (wait, lease, owner) = numbers;
        let number = self.requests.len();
        for key in &keys {
            self.waiting.entry(key.clone()).or_default().push(number);
        }
        self.requests.push(Request {
            link,
            process,
            owner,
            keys,
            wait,
            lease,
            received: self.now,
            turn: self.turn,
            state: State::Waiting,
        });
        self.open.entry((link, owner)).or_default().push(number);
        *self.in_flight.entry(link).or_default() += 1;
    }

    fn end(&mut self, link: LinkNo, token: u64, keys: &[Key]) {
        let is_current = self.holds_exactly(token, keys);
        for key in keys.iter().filter(|_| is_current) {
            if let Some(hold) = self.holds.get_mut(key) {
                hold.is_over = true;
            }
        }
        self.asked.entry(link).or_default().push_back((token, keys[0].clone(), is_current));
    }

    fn show(&mut self, link: LinkNo, frame: &Frame) {
        match frame {
            Frame::Acquired { token, owner, key } => {
                let asked = self.answer(link, *owner).map(|request| (request.lease, request.keys.clone()));
                let (lease, keys) = asked.unwrap_or_else(|| (0, vec![key.clone()]));
                let until = self.now + Duration::from_secs(lease.into());
                for key in keys {
                    let hold = Hold { token: *token, granted: self.now, until, is_over: false };
                    self.holds.insert(key, hold);
                }
            }
            Frame::TimedOut { owner, .. } | Frame::Busy { owner, .. } => _ = self.answer(link, *owner),
            Frame::Released { .. } | Frame::NotHeld { .. } => {
                if let Some(asked) = self.asked.get_mut(&link) {
                    asked.pop_front();
                }
            }
            _ => {}
        }
    }

    fn answer(&mut self, link: LinkNo, owner: u64) -> Option<&Request> {
        let number = self.asked_by(link, owner)?;
        if matches!(self.requests[number].state, State::Left { .. }) {
            *self.in_flight.entry(link).or_default() += 1;
        }
        let turn = self.turn;
        let request = &mut self.requests[number];
        request.state = State::Answered { turn };
        for key in &request.keys {
            if let Some(queue) = self.waiting.get_mut(key) {
                queue.retain(|&waiting| waiting != number);
            }
        }
        Some(request)
    }

    fn withdraw(&mut self, link: LinkNo, frame: &Frame) {
        match frame {
            Frame::Acquired { token, key, .. } => {
                self.leave_flight(link);
                if let Some(hold) = self.holds.get_mut(key)
                    && hold.token == *token
                {
                    hold.is_over = true;
                }
            }
            Frame::TimedOut { .. } | Frame::Busy { .. } => self.leave_flight(link),
            _ => {}
        }
    }

    fn leave_flight(&mut self, link: LinkNo) {
        let in_flight = self.in_flight.get_mut(&link).expect("it was received");
        *in_flight -= 1;
        if *in_flight == 0 {
            self.in_flight.remove(&link);
        }
    }
}
