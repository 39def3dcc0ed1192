//! Reports the end of a client's tickets on time, whatever its driver is doing.
//!
//! The driver runs application code that can block, such as a log subscriber or, under the broker's mutex, a
//! certificate verifier. Tickets can also outlive it. The leases therefore have their own mutex, and their watchers
//! a timer thread. The driver fires the same timers, in case that thread cannot start.
//!
//! The thread also [probes](super::task) the driver's task, and calls the [standby](super::standby).

use std::io;
use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::{Arc, PoisonError};
use std::task::{Context, Poll, Waker};
use std::thread::{self, Thread};

use ticketing_proto::client::Loss;
use ticketing_proto::client::internal::{Notice, TicketId};
use ticketing_proto::time::Instant;

use super::leases::Leases;
use super::warnings::log_in_background;
use super::watchers::WatcherId;
use crate::clock::{self, LONGEST_SLEEP};
use crate::sync::{Mutex, MutexGuard};

/// The leases of a client. Its mutex may be locked under the broker's, but not the reverse.
#[derive(Default, Debug)]
pub(super) struct Expiry(Mutex<State>);

#[derive(Default, Debug)]
struct State {
    leases: Leases,
    timer: Timer,
}

#[derive(Default, Debug)]
enum Timer {
    #[default]
    Stopped,
    /// The thread will look at the deadlines before it sleeps.
    Starting,
    Sleeping {
        thread: Thread,
        until: Instant,
    },
}

impl Expiry {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs `change`, and moves the wakers that it made due to `woken`.
    pub(super) fn defer<R>(&self, woken: &mut Vec<Waker>, change: impl FnOnce(&mut Leases) -> R) -> R {
        let leases = &mut self.lock().leases;
        let result = change(leases);
        leases.take_woken(woken);
        result
    }

    /// Runs `change`, and then the wakers that it made due. The caller must not hold the broker's mutex.
    ///
    /// The clock is read under the lock, so a ticket that was seen to be lost is never extended.
    pub(super) fn update<R>(&self, change: impl FnOnce(&mut Leases, Instant) -> R) -> R {
        let mut woken = Vec::new();
        let result = self.defer(&mut woken, |leases| change(leases, clock::now()));
        woken.into_iter().for_each(Waker::wake);
        result
    }

    /// Wakes the watchers that are due.
    pub(super) fn fire(&self) {
        self.update(|leases, now| leases.watchers.take_due(now, &mut leases.woken));
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.lock().leases.watchers.next_deadline()
    }

    /// Returns the reason for `notice`, or `None` if the ticket no longer exists.
    ///
    /// # Errors
    /// Fails if the notice is not due and the timer thread cannot start. The watcher is registered nevertheless.
    pub(super) fn poll(
        self: &Arc<Self>,
        cx: &Context<'_>,
        (ticket, number): (TicketId, u64),
        notice: Notice,
    ) -> io::Result<Poll<Option<Loss>>> {
        self.poll_until(cx, (Some(ticket), number), |leases, now| {
            let Some(lease) = leases.holds.get(ticket) else { return Break(None) };
            match lease.reason(now, notice) {
                None if lease.is_watchable(notice) => Continue(lease.deadline(notice)),
                reason => Break(reason),
            }
        })
    }

    /// Returns the result of `check`, or registers `watcher` for the deadline that `check` returns in its place.
    ///
    /// # Errors
    /// Fails like [`poll`](Self::poll).
    pub(super) fn poll_until<T>(
        self: &Arc<Self>,
        cx: &Context<'_>,
        watcher: WatcherId,
        check: impl FnOnce(&Leases, Instant) -> ControlFlow<T, Instant>,
    ) -> io::Result<Poll<T>> {
        let waker = cx.waker().clone();
        let mut state = self.lock();
        let deadline = match check(&state.leases, clock::now()) {
            Break(result) => return Ok(Poll::Ready(result)),
            Continue(deadline) => deadline,
        };
        let previous = state.leases.watchers.insert(watcher, deadline, waker);
        let needs_thread = state.timer.arm(deadline);
        drop(state);
        drop(previous);
        if needs_thread {
            self.start_timer()?;
        }
        Ok(Poll::Pending)
    }

    /// Makes the thread handle the next timeout of the holds, if they have one.
    ///
    /// # Errors
    /// Fails if the thread cannot start.
    pub(super) fn arm(self: &Arc<Self>) -> io::Result<()> {
        let mut state = self.lock();
        let Some(deadline) = state.leases.holds.poll_timeout() else { return Ok(()) };
        let needs_thread = state.timer.arm(deadline);
        drop(state);
        if needs_thread { self.start_timer() } else { Ok(()) }
    }

    fn start_timer(self: &Arc<Self>) -> io::Result<()> {
        let expiry = Arc::clone(self);
        let spawned = crate::thread::spawn("ticketing-expiry", move || expiry.run_timer());
        if spawned.is_err() {
            self.lock().timer = Timer::Stopped;
        }
        spawned.map(drop)
    }

    /// Fires the deadlines, until there is none after a sleep.
    fn run_timer(&self) {
        let mut has_slept = false;
        loop {
            let mut woken = Vec::new();
            let mut state = self.lock();
            let now = clock::now();
            state.leases.watchers.take_due(now, &mut woken);
            let warnings = state.leases.holds.handle_timeout(now);
            state.leases.take_woken(&mut woken);
            let next_notice = state.leases.watchers.next_deadline();
            let next = state.leases.holds.poll_timeout().into_iter().chain(next_notice).min();
            if next.is_none() && woken.is_empty() && warnings.is_empty() && has_slept {
                state.timer = Timer::Stopped;
                return;
            }
            // The thread's timer stops while the host is suspended, but the clock does not.
            let latest = now + LONGEST_SLEEP;
            let until = next.map_or(latest, |next| next.min(latest));
            state.timer = Timer::Sleeping { thread: thread::current(), until };
            drop(state);
            woken.into_iter().for_each(Waker::wake);
            if !warnings.is_empty() {
                log_in_background(warnings);
            }
            thread::park_timeout(until.saturating_since(clock::now()));
            has_slept = true;
        }
    }
}

impl Timer {
    /// Makes the thread wake by `deadline`. Returns whether the caller must start it.
    fn arm(&mut self, deadline: Instant) -> bool {
        match self {
            Self::Stopped => {
                *self = Self::Starting;
                return true;
            }
            Self::Sleeping { thread, until } if deadline < *until => thread.unpark(),
            Self::Starting | Self::Sleeping { .. } => {}
        }
        false
    }
}
