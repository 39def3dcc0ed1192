//! Multi-key users. The text protocol has no multi-key requests, so they call the lock backend directly.

use std::time::Duration;

use ticketing_proto::id::ConnectionId;
use ticketing_proto::key::KeyRef;
use ticketing_proto::limits::LeaseSecs;
use ticketing_proto::lock::{Acquire, Answer, Backend as _, Keys, Locks as _, Outcome, Release, RequestKind};
use ticketing_proto::time::Instant;

use super::clock::Time;
use super::facts::{Cause, Departure, Event, LinkNo};
use super::locks::ServerLocks;
use super::plan::{SetEnding, SetPlan};
use super::server::Turn;
use super::wire::{Frame, Key};
use super::world::{Wake, World};

/// The first connection id and link number of multi-key users. It fits in a 32-bit `usize`.
pub(super) const FIRST: u64 = 1 << 30;

/// A user that makes one multi-key acquire.
#[derive(Debug)]
pub(super) struct SetUser {
    plan: SetPlan,
    /// The server incarnation that received the acquire.
    incarnation: u64,
    asked: Instant,
    state: State,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    Waiting,
    Held { token: u64 },
    Over,
}

const fn connection_of(user: usize) -> ConnectionId {
    ConnectionId::new(FIRST + user as u64)
}

const fn link_of(user: usize) -> LinkNo {
    FIRST as LinkNo + user
}

fn set(keys: &[Key]) -> Keys<'_> {
    let keys = keys.iter().map(|key| KeyRef::new(key.as_bytes()).expect("a good key"));
    Keys::set(keys.collect()).expect("they are in order")
}

impl World {
    /// Returns whether the lock backend accepts requests.
    fn serves_sets(&self) -> bool {
        self.host.server.is_some() && self.host.back_after.is_none() && self.leads()
    }

    /// Passes one input to the lock backend, as a connection would.
    fn ask_locks(
        &mut self,
        cause: Cause,
        departed: Vec<(LinkNo, Departure)>,
        frames: Vec<(LinkNo, Frame)>,
        ask: impl FnOnce(&mut ServerLocks, Instant),
    ) {
        self.turn(cause, departed, frames, |server, now| {
            server.change(now, |hub| {
                hub.with(now, |locks| {
                    locks.handle_deadlines(now);
                    ask(locks, now);
                });
            });
        });
    }

    pub(super) fn begin_set(&mut self, plan: SetPlan) {
        if self.host.paused_until > self.now || !self.serves_sets() {
            return;
        }
        let user = self.sets.len();
        let (incarnation, asked) = (self.host.incarnations, self.server_now());
        let SetPlan { wait, lease, ref keys, .. } = plan;
        let owner = user as u64 + 1;
        let frame = Frame::AcquireSet { wait, lease, owner, keys: keys.clone() };
        let keys = keys.clone();
        if let Some(after) = plan.leaves_after {
            self.wake_at(self.now + after, Wake::SetLeaves(user));
        }
        self.sets.push(SetUser { plan, incarnation, asked, state: State::Waiting });
        self.ask_locks(Cause::Due, Vec::new(), vec![(link_of(user), frame)], |locks, now| {
            let (wait, lease) = (Some(Duration::from_secs(wait.into())), LeaseSecs::new(lease.into()));
            let lease = lease.expect("not 0");
            let acquire = Acquire { connection: connection_of(user), id: owner, wait, lease };
            if let Some(outcome) = locks.acquire_set(now, acquire, &set(&keys)) {
                locks.tell(connection_of(user), RequestKind::Acquire, owner, &keys[0], outcome);
            }
        });
    }

    /// Releases a user's keys after its work is done.
    pub(super) fn end_set(&mut self, user: usize) {
        if self.host.paused_until > self.now {
            return self.wake_at(self.host.paused_until, Wake::SetEnds(user));
        }
        let SetUser { ref plan, incarnation, state, .. } = self.sets[user];
        let (State::Held { token }, mut keys, ending) = (state, plan.keys.clone(), plan.ending) else {
            return;
        };
        if incarnation != self.host.incarnations || !self.serves_sets() || ending == SetEnding::Leak {
            return;
        }
        if ending == SetEnding::Release {
            self.sets[user].state = State::Over;
        } else {
            keys.pop();
            self.sets[user].plan.ending = SetEnding::Release;
            self.wake_at(self.now + Duration::from_millis(100), Wake::SetEnds(user));
        }
        if self.sets[user].state == State::Over {
            self.see(&Event::SetGaveUp { token });
        }
        let frame = Frame::ReleaseSet { token, keys: keys.clone() };
        self.ask_locks(Cause::Due, Vec::new(), vec![(link_of(user), frame)], |locks, now| {
            let release = Release { connection: connection_of(user), id: token, token };
            if let Some(outcome) = locks.release_set(now, release, &set(&keys)) {
                locks.tell(connection_of(user), RequestKind::Release, token, &keys[0], outcome);
            }
        });
    }

    /// Disconnects a waiting user.
    pub(super) fn leave_set(&mut self, user: usize) {
        let SetUser { incarnation, state, .. } = self.sets[user];
        if state != State::Waiting || incarnation != self.host.incarnations || !self.serves_sets() {
            return;
        }
        if self.host.paused_until > self.now {
            return self.wake_at(self.host.paused_until, Wake::SetLeaves(user));
        }
        self.sets[user].state = State::Over;
        let departed = vec![(link_of(user), Departure::Gone)];
        self.ask_locks(Cause::Other, departed, Vec::new(), |locks, now| {
            locks.disconnect(now, connection_of(user), |_| ());
        });
    }

    /// Disconnects all waiting users before the server stops serving.
    pub(super) fn leave_all_sets(&mut self) {
        (0..self.sets.len()).for_each(|user| self.leave_set(user));
    }

    /// Delivers the backend's replies to multi-key users. Returns whether a grant was revoked because its
    /// user had left.
    pub(super) fn deliver_set_replies(&mut self, turn: &mut Turn) -> bool {
        let now = self.server_now();
        let Some(server) = &mut self.host.server else { return false };
        let answers = server.change(now, |hub| hub.with(now, ServerLocks::take_answers));
        let mut late = Vec::new();
        for Answer { connection, asked, id, key, outcome, .. } in answers {
            let user = (connection.value() - FIRST) as usize;
            if let (Outcome::Granted(grant), State::Over) = (outcome, self.sets[user].state) {
                // The user has already left.
                late.push(grant);
                continue;
            }
            let (link, key) = (link_of(user), Key::from(key.as_str()));
            let frame = match outcome {
                Outcome::Granted(grant) => {
                    let token = grant.token.value();
                    self.set_granted(user, token);
                    Frame::Acquired { token, owner: id, key }
                }
                Outcome::TimedOut => Frame::TimedOut { owner: id, key },
                Outcome::Busy => Frame::Busy { owner: id, key },
                Outcome::Released => Frame::Released { token: id, key },
                Outcome::NotHeld | Outcome::OtherKeys => Frame::NotHeld { token: id, key },
                Outcome::Unknown | Outcome::TakenOver => continue,
            };
            turn.shown.push((link, frame.clone()));
            if asked != RequestKind::Release {
                turn.delivered.push((link, frame));
            }
        }
        let is_late = !late.is_empty();
        if let Some(server) = self.host.server.as_mut().filter(|_| is_late) {
            let take_back =
                |locks: &mut ServerLocks| late.into_iter().for_each(|grant| locks.take_back(now, grant));
            server.change(now, |hub| hub.with(now, take_back));
        }
        is_late
    }

    fn set_granted(&mut self, user: usize, token: u64) {
        let SetUser { plan, asked, state, .. } = &mut self.sets[user];
        // The lease began no earlier than the request, which gives a lower bound on its expiry.
        let until: Time = self.host.clock.when(*asked + Duration::from_secs(plan.lease.into()));
        *state = State::Held { token };
        let (keys, works_until) = (plan.keys.clone(), self.now + plan.works_for);
        self.held_sets.push(Event::SetHeld { token, keys, time: self.now, until });
        self.wake_at(works_until, Wake::SetEnds(user));
    }
}
