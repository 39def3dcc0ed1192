//! The task that polls the driver, and what happens if the runtime does not run it.
//!
//! While a ticket renews, the expiry thread *probes* the task by waking it. If the task has not run by the next probe,
//! the [standby](super::standby) renews the tickets.
//!
//! The standby serves no caller. If the runtime has a [spawner](crate::runtime::Runtime::spawner), a new task therefore
//! also takes the driver over, so that one blocked worker does not stall the calls on the others.

use std::mem;
use std::pin::Pin;
use std::sync::{Arc, PoisonError, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use ticketing_proto::time::Instant;

use crate::runtime::{BoxedTask, Spawner};
use crate::sync::{Mutex, MutexGuard};

/// Runs on the expiry thread at each missed probe, with the length of the stall so far. It must not block.
pub(super) type OnStall = Box<dyn Fn(Duration) + Send + Sync>;

/// A driver that successive tasks poll.
pub(super) struct DriverTask {
    state: Mutex<State>,
    spawner: Option<Spawner>,
    on_stall: OnStall,
}

/// Its mutex is not held during a poll, because the driver runs application code that can block.
struct State {
    /// `None` during a poll, and once the driver has ended.
    driver: Option<BoxedTask>,
    /// The number of the task that owns the driver.
    owner: u64,
    waker: Option<Waker>,
    /// The time of the first probe since a poll last started or ended.
    probed_at: Option<Instant>,
    /// Whether a successor is waiting for a worker. Another one would only queue up behind it.
    has_successor: bool,
}

impl DriverTask {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Wakes the task, or handles a stall if the task has not run since the previous call.
    pub(super) fn probe(self: Arc<Self>, now: Instant) {
        let mut state = self.lock();
        let stalled_since = state.probed_at;
        state.probed_at.get_or_insert(now);
        let waker = state.waker.clone();
        drop(state);
        if let Some(since) = stalled_since {
            (self.on_stall)(now.saturating_since(since));
            self.spawn_successor();
        } else if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Spawns a task that takes the driver over. The current task keeps the driver until then.
    fn spawn_successor(self: &Arc<Self>) {
        let Some(spawn) = &self.spawner else { return };
        let had_successor = mem::replace(&mut self.lock().has_successor, true);
        if had_successor {
            return;
        }
        let task = Arc::clone(self);
        spawn(Box::pin(async move {
            if let Some(owner) = task.take_over() {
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
        Some(Owner { task: self, number })
    }
}

/// Polls the driver until it ends or another task takes it over.
pub(super) struct Owner {
    task: Arc<DriverTask>,
    number: u64,
}

impl Owner {
    pub(super) fn first(driver: BoxedTask, spawner: Option<Spawner>, on_stall: OnStall) -> Self {
        let state =
            State { driver: Some(driver), owner: 0, waker: None, probed_at: None, has_successor: false };
        Self { task: Arc::new(DriverTask { state: Mutex::new(state), spawner, on_stall }), number: 0 }
    }

    /// Returns the handle through which the expiry thread probes the task.
    pub(super) fn probed(&self) -> Weak<DriverTask> {
        Arc::downgrade(&self.task)
    }

    /// Takes the driver and this task's waker, unless another task owns the driver.
    fn take(&self) -> Option<(BoxedTask, Option<Waker>)> {
        let mut state = self.task.lock();
        if state.owner != self.number {
            return None;
        }
        state.probed_at = None;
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
        let mut state = self.task.lock();
        state.driver = Some(driver);
        state.waker = Some(waker);
        // A probe during the poll has found no waker.
        state.probed_at = None;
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
    use std::sync::mpsc;

    use super::*;

    fn poll(task: &mut (impl Future<Output = ()> + Unpin)) -> Poll<()> {
        Pin::new(task).poll(&mut Context::from_waker(Waker::noop()))
    }

    #[test]
    fn only_a_task_that_has_missed_a_probe_is_stalled() {
        let (report, stalls) = mpsc::channel();
        let mut task =
            Owner::first(Box::pin(pending()), None, Box::new(move |stall| report.send(stall).unwrap()));
        let probed = task.probed();
        let stall_at = |seconds| {
            probed.upgrade().unwrap().probe(Instant::from_origin(Duration::from_secs(seconds)));
            stalls.try_recv().ok().map(|stall| stall.as_secs())
        };
        assert_eq!([stall_at(5), stall_at(6), stall_at(7)], [None, Some(1), Some(2)]);
        assert_eq!(poll(&mut task), Poll::Pending);
        assert_eq!(stall_at(8), None);
    }

    #[test]
    fn a_runtime_without_an_idle_worker_queues_only_one_successor() {
        let (queue, tasks) = mpsc::channel();
        let spawner = Box::new(move |task| queue.send(task).unwrap());
        let mut first = Owner::first(Box::pin(pending()), Some(spawner), Box::new(|_| {}));
        let probed = first.probed();
        let probe = |count| (0..count).for_each(|_| probed.upgrade().unwrap().probe(Instant::ORIGIN));
        probe(3);
        let mut second = tasks.try_recv().unwrap();
        assert!(tasks.try_recv().is_err());
        assert_eq!(poll(&mut first), Poll::Pending);
        assert_eq!(poll(&mut second), Poll::Pending);
        assert_eq!(poll(&mut first), Poll::Ready(()));
        probe(2);
        assert!(tasks.try_recv().is_ok());
    }
}
