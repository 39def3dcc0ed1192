//! The wakers of the futures that wait on a client.

use std::collections::{BTreeMap, HashMap};
use std::task::Waker;

use foldhash::fast::RandomState;
use ticketing_proto::client::{AcquireId, CallId, Event, ReleaseId};

/// A hash table with at most this capacity is not shrunk.
const SHRINK_ABOVE: usize = 4096;

/// Returns whether a hash table should shrink, because a burst has passed.
const fn is_sparse(len: usize, capacity: usize) -> bool {
    capacity > SHRINK_ABOVE && capacity > 8 * len
}

/// The condition that a future waits for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(super) enum Wait {
    /// The outcome of an acquire.
    Acquire(AcquireId),
    /// The outcome of a release.
    Release(ReleaseId),
    /// The result of a renewal, advance, cancel, ping or query.
    Call(CallId),
    /// A usable connection. The number comes from `Shared::next_wait_number`.
    Ready(u64),
    /// The exit of the driver. The number comes from `Shared::next_wait_number`.
    End(u64),
}

impl Wait {
    /// Returns the wait that `event` ends, if the event announces the result of a request.
    pub(super) const fn ended_by(event: Event) -> Option<Self> {
        match event {
            Event::AcquireEnded(id) | Event::AcquireQueued(id) => Some(Self::Acquire(id)),
            Event::ReleaseEnded(id) => Some(Self::Release(id)),
            Event::RenewEnded(id)
            | Event::CancelEnded(id)
            | Event::PingEnded(id)
            | Event::QueryEnded(id)
            | Event::AdvanceEnded(id) => Some(Self::Call(id)),
            _ => None,
        }
    }
}

/// At most one waker per [`Wait`].
#[derive(Default, Debug)]
pub(super) struct Wakers {
    /// Every operation passes through this map, so it is not ordered.
    requests: HashMap<Wait, Waker, RandomState>,
    /// The waits that are woken by range.
    conditions: BTreeMap<Wait, Waker>,
}

impl Wakers {
    pub(super) fn insert(&mut self, wait: Wait, waker: Waker) -> Option<Waker> {
        match wait {
            Wait::Acquire(_) | Wait::Release(_) | Wait::Call(_) => self.requests.insert(wait, waker),
            Wait::Ready(_) | Wait::End(_) => self.conditions.insert(wait, waker),
        }
    }

    pub(super) fn remove(&mut self, wait: Wait) -> Option<Waker> {
        if is_sparse(self.requests.len(), self.requests.capacity()) {
            self.requests.shrink_to(2 * self.requests.len());
        }
        match wait {
            Wait::Acquire(_) | Wait::Release(_) | Wait::Call(_) => self.requests.remove(&wait),
            Wait::Ready(_) | Wait::End(_) => self.conditions.remove(&wait),
        }
    }

    /// Moves the wakers that wait for a usable connection to `woken`.
    pub(super) fn take_ready(&mut self, woken: &mut Vec<Waker>) {
        let range = Wait::Ready(0)..=Wait::Ready(u64::MAX);
        while !self.conditions.is_empty()
            && let Some((&wait, _)) = self.conditions.range(range.clone()).next()
        {
            woken.extend(self.conditions.remove(&wait));
        }
    }

    pub(super) fn wake_all(self) {
        self.requests.into_values().chain(self.conditions.into_values()).for_each(Waker::wake);
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.requests.len() + self.conditions.len()
    }
}
