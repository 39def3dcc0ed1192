//! Moves the driver to a new task at intervals, so that a blocked worker of the runtime cannot stop the renewals.
//!
//! On tokio, a task that blocks its worker can stall the driver while other workers are idle. No worker may be polling
//! for I/O and timers, or the driver's task may be in the blocked worker's LIFO slot, where a wakeup cannot reach it.
//! A task that is spawned from outside the runtime wakes an idle worker, which afterwards polls for I/O too.
//!
//! A handover costs one spawn, so the expiry thread starts it without asking whether the driver has stalled.

use std::pin::Pin;
use std::sync::{Arc, PoisonError, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use ticketing_proto::time::Instant;

use crate::clock::LONGEST_SLEEP;
use crate::runtime::{BoxedTask, Spawner};
use crate::sync::{Mutex, MutexGuard};

/// A renewal is due after a third of the lease, and the longest grace starts after half of it. Two handovers fit in
/// between.
const HANDOVERS_PER_LEASE: u32 = 16;

/// The times of a client's handovers. There are none unless a ticket renews automatically.
#[derive(Default, Debug)]
pub(super) struct Handovers {
    /// Dangles if the runtime needs no handovers, or the driver has stopped.
    pub(super) driver: Weak<MovableDriver>,
    /// The number of tickets that renew.
    tickets: usize,
    /// The shortest interval that a ticket has needed since there was none.
    interval: Duration,
    next: Option<Instant>,
}

impl Handovers {
    /// Counts a ticket that renews this `lease`. Returns whether the expiry thread must be armed, because the next
    /// deadline is new or has been missed.
    pub(super) fn add_ticket(&mut self, now: Instant, lease: Duration) -> bool {
        let previous = self.next;
        let interval = LONGEST_SLEEP.min(lease / HANDOVERS_PER_LEASE);
        if self.tickets == 0 || interval < self.interval {
            self.interval = interval;
            self.next = self.next.into_iter().chain([now + interval]).min();
        }
        self.tickets += 1;
        self.next_deadline().is_some_and(|next| Some(next) != previous || next <= now)
    }

    /// Keeps the next deadline, so that a series of short holds does not restart the expiry thread for each.
    pub(super) const fn remove_ticket(&mut self) {
        self.tickets -= 1;
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        if self.driver.strong_count() == 0 { None } else { self.next }
    }

    /// Returns the driver if its handover is due, and schedules the next one.
    pub(super) fn take_due(&mut self, now: Instant) -> Option<Arc<MovableDriver>> {
        self.next.take_if(|next| *next <= now)?;
        if self.tickets == 0 {
            return None;
        }
        self.next = Some(now + self.interval);
        self.driver.upgrade()
    }
}

/// A driver that successive tasks poll.
pub(super) struct MovableDriver {
    state: Mutex<State>,
    spawn: Spawner,
}

/// Its mutex is not held during a poll, because the driver runs application code that can block.
struct State {
    /// `None` during a poll, and once the driver has ended.
    driver: Option<BoxedTask>,
    /// The number of the task that owns the driver.
    owner: u64,
    /// Wakes that task, so that it exits after a handover.
    waker: Option<Waker>,
    /// Whether a successor is waiting for a worker. Another one would only queue up behind it.
    has_successor: bool,
}

impl MovableDriver {
    /// Spawns the first task of `driver`.
    pub(super) fn spawn(driver: BoxedTask, spawn: Spawner) -> Weak<Self> {
        let state = State { driver: Some(driver), owner: 0, waker: None, has_successor: false };
        let movable = Arc::new(Self { state: Mutex::new(state), spawn });
        (movable.spawn)(Box::pin(Owner { movable: Arc::clone(&movable), number: 0 }));
        Arc::downgrade(&movable)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Spawns a task that takes the driver over. The current task keeps the driver until then.
    pub(super) fn hand_over(self: &Arc<Self>) {
        let had_successor = std::mem::replace(&mut self.lock().has_successor, true);
        if had_successor {
            return;
        }
        let movable = Arc::clone(self);
        (self.spawn)(Box::pin(async move {
            if let Some(owner) = movable.take_over() {
                owner.await;
            }
        }));
    }

    /// Returns `None` if the driver is being polled or has ended.
    fn take_over(self: Arc<Self>) -> Option<Owner> {
        let mut state = self.lock();
        state.has_successor = false;
        state.driver.as_ref()?;
        state.owner += 1;
        let number = state.owner;
        let previous = state.waker.take();
        drop(state);
        if let Some(previous) = previous {
            previous.wake();
        }
        Some(Owner { movable: self, number })
    }
}

/// Polls the driver until it ends or another task takes it over.
struct Owner {
    movable: Arc<MovableDriver>,
    number: u64,
}

impl Owner {
    /// Takes the driver and this task's waker, unless another task owns the driver.
    fn take(&self) -> Option<(BoxedTask, Option<Waker>)> {
        let mut state = self.movable.lock();
        if state.owner != self.number {
            return None;
        }
        Some((state.driver.take()?, state.waker.take()))
    }
}

impl Future for Owner {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let Some((mut driver, waker)) = self.take() else { return Poll::Ready(()) };
        if driver.as_mut().poll(cx).is_ready() {
            return Poll::Ready(());
        }
        let waker = waker.filter(|waker| waker.will_wake(cx.waker())).unwrap_or_else(|| cx.waker().clone());
        let mut state = self.movable.lock();
        state.driver = Some(driver);
        state.waker = Some(waker);
        Poll::Pending
    }
}

impl Drop for Owner {
    /// Drops the driver if the runtime shuts down while this task owns it.
    fn drop(&mut self) {
        drop(self.take());
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use std::future::pending;
    use std::sync::mpsc::{self, Receiver};

    use super::*;

    const LONG: Duration = Duration::from_secs(30);
    const SHORT: Duration = Duration::from_millis(1600);

    fn at(millis: u64) -> Instant {
        Instant::from_origin(Duration::from_millis(millis))
    }

    /// Returns the handovers of an idle driver, and the tasks that are spawned for it.
    fn idle() -> (Handovers, Receiver<BoxedTask>) {
        let (queue, tasks) = mpsc::channel();
        let driver =
            MovableDriver::spawn(Box::pin(pending()), Box::new(move |task| queue.send(task).unwrap()));
        (Handovers { driver, ..Handovers::default() }, tasks)
    }

    fn poll(task: &mut BoxedTask) -> Poll<()> {
        task.as_mut().poll(&mut Context::from_waker(Waker::noop()))
    }

    #[test]
    fn the_shortest_lease_sets_the_interval_until_no_ticket_renews() {
        let (mut handovers, _tasks) = idle();
        assert_eq!(handovers.next_deadline(), None);
        handovers.add_ticket(at(0), LONG);
        assert_eq!(handovers.next_deadline(), Some(at(1000)));
        handovers.add_ticket(at(50), SHORT);
        handovers.add_ticket(at(60), LONG);
        assert!(handovers.take_due(at(149)).is_none());
        assert!(handovers.take_due(at(150)).is_some());
        assert_eq!(handovers.next_deadline(), Some(at(250)));

        (0..3).for_each(|_| handovers.remove_ticket());
        assert!(handovers.take_due(at(250)).is_none());
        assert_eq!(handovers.next_deadline(), None);
        handovers.add_ticket(at(300), LONG);
        assert_eq!(handovers.next_deadline(), Some(at(1300)));
    }

    #[test]
    fn only_a_new_or_missed_deadline_arms_the_thread() {
        let (mut handovers, _tasks) = idle();
        assert!(handovers.add_ticket(at(0), LONG));
        handovers.remove_ticket();
        assert!(!handovers.add_ticket(at(10), LONG));
        assert!(handovers.add_ticket(at(20), SHORT));
        assert!(!handovers.add_ticket(at(119), SHORT));
        assert!(handovers.add_ticket(at(120), SHORT));
    }

    #[test]
    fn a_stopped_driver_has_no_handovers() {
        let (mut handovers, tasks) = idle();
        drop(tasks);
        assert!(!handovers.add_ticket(at(0), LONG));
        assert_eq!(handovers.next_deadline(), None);
    }

    #[test]
    fn a_runtime_without_an_idle_worker_queues_only_one_successor() {
        let (handovers, tasks) = idle();
        let driver = handovers.driver.upgrade().unwrap();
        let mut first = tasks.try_recv().unwrap();
        driver.hand_over();
        driver.hand_over();
        let mut second = tasks.try_recv().unwrap();
        assert!(tasks.try_recv().is_err());
        assert_eq!(poll(&mut first), Poll::Pending);
        assert_eq!(poll(&mut second), Poll::Pending);
        assert_eq!(poll(&mut first), Poll::Ready(()));
        driver.hand_over();
        assert!(tasks.try_recv().is_ok());
    }
}
