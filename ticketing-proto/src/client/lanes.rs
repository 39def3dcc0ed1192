//! The unsent requests of one connection, in order of priority.
//!
//! On an extended connection, each kind of request has a [`Window`]. A backlog therefore stays here, where a
//! renewal overtakes it and an expired request is dropped.

use alloc::collections::VecDeque;
use core::time::Duration;

use crate::id::{Owner, Token};
use crate::time::Instant;
use crate::window::{Replies, Settings, Window};

/// The number of requests of one kind that an idle connection can send at once.
const RESTING: u32 = 1024;
/// The window for acquires and other calls. Its lower bounds are small, because the windows of all clients add up.
const ORDINARY: Settings = Settings {
    floor: 4,
    resting: RESTING,
    shared_allowance: Some(24),
    queue_delay: Duration::from_millis(250),
    is_for_holds: false,
};
/// A gateway sends the acquires of many callers.
const FOR_MANY_CALLERS: Settings = Settings { shared_allowance: None, ..ORDINARY };
/// The window for renewals and releases stays at or above its resting limit. A wrong guess would cost locks.
const FOR_HOLDS: Settings = Settings {
    floor: RESTING,
    queue_delay: Duration::from_millis(400),
    is_for_holds: true,
    ..FOR_MANY_CALLERS
};
/// An application can repeat its renewals without limit, and after a failure they would crowd out the automatic ones.
const FOR_MANUAL_RENEWALS: Settings =
    Settings { floor: 8, shared_allowance: ORDINARY.shared_allowance, ..FOR_HOLDS };
/// A lost packet can silence a connection that has hundreds of releases in flight. Their second copies start slowly, or
/// they would fill the other connection just when a renewal needs it.
const FOR_SECOND_RELEASES: Settings = Settings { floor: 8, resting: 8, ..ORDINARY };

/// A request, identified by the value that its reply carries.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(super) enum Item {
    Release(Token),
    Acquire(Owner),
    /// An extended renew, cancel, withdraw or ping, by frame number.
    Call(u64),
    /// A copy of a resumable acquire, by frame number.
    Copy(u64),
}

/// A kind of request. Earlier kinds are sent first (`CR-4`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Lane {
    /// Each ticket has one at most, so these must not wait behind a backlog of the application's own renewals.
    AutoRenewals,
    Renewals,
    Releases,
    /// The releases that another connection may still answer.
    SecondReleases,
    /// The calls that have no other lane.
    Calls,
    /// A query may wait for long, so its reply says nothing about the path.
    Queries,
    /// The acquires that have a queue position, which a new leader keeps only briefly (`XA-7`).
    Resumes,
    Acquires,
}

impl Lane {
    const ALL: [Self; 8] = [
        Self::AutoRenewals,
        Self::Renewals,
        Self::Releases,
        Self::SecondReleases,
        Self::Calls,
        Self::Queries,
        Self::Resumes,
        Self::Acquires,
    ];
}

#[derive(Default, Debug)]
struct Queue {
    /// Calls are in ascending order.
    unsent: VecDeque<Item>,
    /// The number of requests that were offered or sent, and have no reply yet.
    in_flight: usize,
    /// When a request was last offered while none was in flight.
    busy_since: Option<Instant>,
    window: Option<Window>,
}

impl Queue {
    #[inline]
    fn limit(&self) -> usize {
        self.window.as_ref().map_or(usize::MAX, Window::limit)
    }

    #[inline]
    fn has_backlog(&self) -> bool {
        !self.unsent.is_empty() && self.in_flight + self.unsent.len() > self.limit()
    }
}

#[derive(Default, Debug)]
pub(super) struct Lanes {
    /// By [`Lane`].
    queues: [Queue; Lane::ALL.len()],
    /// The number of unsent requests.
    len: usize,
}

impl Lanes {
    /// Enables the windows. The base protocol cannot have them, because it does not acknowledge a waiter.
    pub(super) fn enable_windows(&mut self, is_gateway: bool) {
        let renewals = if is_gateway { FOR_HOLDS } else { FOR_MANUAL_RENEWALS };
        let ordinary = if is_gateway { FOR_MANY_CALLERS } else { ORDINARY };
        for lane in Lane::ALL {
            self.queues[lane as usize].window = match lane {
                Lane::AutoRenewals | Lane::Releases => Some(Window::new(FOR_HOLDS)),
                Lane::Renewals => Some(Window::new(renewals)),
                Lane::SecondReleases => Some(Window::new(FOR_SECOND_RELEASES)),
                Lane::Calls | Lane::Resumes | Lane::Acquires => Some(Window::new(ordinary)),
                Lane::Queries => None,
            };
        }
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(super) fn has_acquires(&self) -> bool {
        !self.queues[Lane::Acquires as usize].unsent.is_empty()
    }

    #[inline]
    pub(super) fn push(&mut self, lane: Lane, item: Item) {
        self.queues[lane as usize].unsent.push_back(item);
        self.len += 1;
    }

    /// Returns the lane whose first request may be sent now.
    #[inline]
    pub(super) fn next(&self) -> Option<Lane> {
        if self.is_empty() {
            return None;
        }
        Lane::ALL.into_iter().find(|&lane| {
            let queue = &self.queues[lane as usize];
            !queue.unsent.is_empty() && queue.in_flight < queue.limit() && !self.yields_to_releases(lane)
        })
    }

    /// New acquires wait for a backlog of releases, which they would otherwise feed faster than it drains.
    #[inline]
    fn yields_to_releases(&self, lane: Lane) -> bool {
        lane == Lane::Acquires && self.queues[Lane::Releases as usize].has_backlog()
    }

    #[inline]
    fn has_backlog(&self, lane: Lane) -> bool {
        self.queues[lane as usize].has_backlog() || self.yields_to_releases(lane)
    }

    /// Narrows the windows whose replies have stalled. Call this before a series of [`pop`](Self::pop).
    #[inline]
    pub(super) fn check_progress(&mut self, now: Instant) {
        for queue in self.queues.iter_mut().filter(|queue| !queue.unsent.is_empty()) {
            let Some(window) = &mut queue.window else { continue };
            match queue.busy_since.filter(|_| queue.in_flight > 0) {
                Some(since) => window.check_silence(now, since),
                None => queue.busy_since = Some(now),
            }
        }
    }

    /// Takes the next request that may be sent, and counts it as in flight.
    #[inline]
    pub(super) fn pop(&mut self) -> Option<(Lane, Item)> {
        let lane = self.next()?;
        let queue = &mut self.queues[lane as usize];
        queue.in_flight += 1;
        self.len -= 1;
        Some((lane, queue.unsent.pop_front()?))
    }

    /// Undoes [`pop`](Self::pop).
    pub(super) fn put_back(&mut self, lane: Lane, item: Item) {
        self.discount(lane);
        self.queues[lane as usize].unsent.push_front(item);
        self.len += 1;
    }

    /// Stops counting a request as in flight, without a conclusion about the path.
    #[inline]
    pub(super) const fn discount(&mut self, lane: Lane) {
        self.queues[lane as usize].in_flight -= 1;
    }

    /// Records the first reply to a request.
    #[inline]
    pub(super) fn handle_reply(&mut self, now: Instant, lane: Lane, sent_at: Instant) {
        let queue = &mut self.queues[lane as usize];
        if let Some(window) = &mut queue.window {
            let has_backlog = !queue.unsent.is_empty();
            window
                .handle_replies(now, Replies { sent_at, count: 1, in_flight: queue.in_flight, has_backlog });
        }
        self.discount(lane);
    }

    /// Records that a node did not serve a request. Such a prompt reply must not open the window.
    pub(super) fn handle_refusal(&mut self, lane: Lane) {
        self.discount(lane);
        self.restart_windows();
    }

    /// Makes a backlog start slowly after a failure, when other clients repeat theirs too. The leader paces acquires
    /// itself, and waiters must resume promptly (`XA-7`).
    pub(super) fn restart_windows(&mut self) {
        for lane in [Lane::Renewals, Lane::Calls] {
            if let Some(window) = &mut self.queues[lane as usize].window {
                window.restart();
            }
        }
    }

    fn find(&self, item: Item) -> Option<(Lane, usize)> {
        let scan = |lane: Lane| {
            let at = self.queues[lane as usize].unsent.iter().position(|&queued| queued == item)?;
            Some((lane, at))
        };
        let search = |lane: Lane| Some((lane, self.queues[lane as usize].unsent.binary_search(&item).ok()?));
        match item {
            Item::Release(_) => scan(Lane::Releases).or_else(|| scan(Lane::SecondReleases)),
            Item::Acquire(_) | Item::Copy(_) => scan(Lane::Resumes).or_else(|| scan(Lane::Acquires)),
            Item::Call(_) => {
                [Lane::AutoRenewals, Lane::Renewals, Lane::Calls, Lane::Queries].into_iter().find_map(search)
            }
        }
    }

    /// Removes an unsent request, and returns whether there was one.
    pub(super) fn remove(&mut self, item: Item) -> bool {
        let Some((lane, at)) = self.find(item) else { return false };
        self.queues[lane as usize].unsent.remove(at);
        self.len -= 1;
        true
    }

    /// Returns whether a request is unsent, and has to wait for replies to earlier ones.
    pub(super) fn holds_back(&self, item: Item) -> bool {
        self.find(item).is_some_and(|(lane, _)| self.has_backlog(lane))
    }

    /// Returns whether a request is [held back](Self::holds_back) because the load exceeds the path's capacity.
    pub(super) fn is_excess(&self, item: Item) -> bool {
        let is_overloaded =
            |lane: Lane| self.queues[lane as usize].window.as_ref().is_some_and(Window::is_overloaded);
        self.find(item).is_some_and(|(lane, _)| {
            self.queues[lane as usize].has_backlog() && is_overloaded(lane)
                || self.yields_to_releases(lane) && is_overloaded(Lane::Releases)
        })
    }

    /// Returns the oldest request of a backlog, and the time that its reply is expected to take at most.
    #[inline]
    pub(super) fn oldest_held_back(&self, lane: Lane) -> Option<(Item, Duration)> {
        let queue = &self.queues[lane as usize];
        let &oldest = queue.unsent.front().filter(|_| self.has_backlog(lane))?;
        Some((oldest, queue.window.as_ref()?.expected_latency()))
    }

    /// Removes and returns all unsent requests.
    pub(super) fn take_all(&mut self) -> impl Iterator<Item = Item> + use<> {
        self.len = 0;
        self.queues.each_mut().map(|queue| core::mem::take(&mut queue.unsent)).into_iter().flatten()
    }
}
