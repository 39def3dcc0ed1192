//! The task that polls the driver, and what happens if the runtime does not run it.
//!
//! While a ticket renews, the expiry thread *probes* the task by waking it. If the runtime is late to answer, the
//! [standby](super::standby) renews the tickets.
//!
//! The standby serves no caller. If the runtime has a [spawner](crate::runtime::Runtime::spawner), a new task therefore
//! also takes the driver over, so that one blocked worker does not stall the calls on the others.

use std::mem;
use std::pin::Pin;
use std::sync::{Arc, PoisonError, Weak};
use std::task::{Context, Poll, Wake, Waker};

use crate::runtime::{BoxedTask, Spawner};
use crate::sync::{Mutex, MutexGuard};

/// Runs in the task, at the end of its first poll after a probe.
pub(super) type Answer = Box<dyn Fn() + Send + Sync>;

/// A driver that successive tasks poll.
struct DriverTask {
    state: Mutex<State>,
    spawner: Option<Spawner>,
    answer: Answer,
}

/// Its mutex is not held during a poll, because the driver runs application code that can block.
struct State {
    /// `None` during a poll, and once the driver has ended.
    driver: Option<BoxedTask>,
    /// The number of the task that owns the driver.
    owner: u64,
    waker: Option<Waker>,
    /// Whether a probe has come since a poll last ended.
    is_probed: bool,
    /// Whether a successor is waiting for a worker. Another one would only queue up behind it.
    has_successor: bool,
}

impl DriverTask {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Wakes the task, or replaces it if it has not run since the previous call.
    fn probe(self: Arc<Self>) {
        let mut state = self.lock();
        let is_stalled = mem::replace(&mut state.is_probed, true);
        let waker = state.waker.clone();
        drop(state);
        if is_stalled {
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

/// Probes a driver's task, unless the driver has ended.
struct Probe(Weak<DriverTask>);

impl Wake for Probe {
    fn wake(self: Arc<Self>) {
        if let Some(task) = self.0.upgrade() {
            task.probe();
        }
    }
}

/// Polls the driver until it ends or another task takes it over.
pub(super) struct Owner {
    task: Arc<DriverTask>,
    number: u64,
}

impl Owner {
    pub(super) fn first(driver: BoxedTask, spawner: Option<Spawner>, answer: Answer) -> Self {
        let state =
            State { driver: Some(driver), owner: 0, waker: None, is_probed: false, has_successor: false };
        Self { task: Arc::new(DriverTask { state: Mutex::new(state), spawner, answer }), number: 0 }
    }

    /// Returns the waker through which the expiry thread probes the task.
    pub(super) fn probe(&self) -> Waker {
        Arc::new(Probe(Arc::downgrade(&self.task))).into()
    }

    /// Takes the driver and this task's waker, unless another task owns the driver.
    fn take(&self) -> Option<(BoxedTask, Option<Waker>)> {
        let mut state = self.task.lock();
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
        let mut state = self.task.lock();
        state.driver = Some(driver);
        state.waker = Some(waker);
        // This includes a probe during the poll, which has found no waker.
        let is_probed = mem::take(&mut state.is_probed);
        drop(state);
        if is_probed {
            (self.task.answer)();
        }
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
    fn one_poll_answers_the_probes_before_it() {
        let (answer, answers) = mpsc::channel();
        let mut task = Owner::first(Box::pin(pending()), None, Box::new(move || answer.send(()).unwrap()));
        let probe = task.probe();
        for (probes, expected) in [(0, 0), (3, 1), (0, 0), (1, 1)] {
            (0..probes).for_each(|_| probe.wake_by_ref());
            assert_eq!(answers.try_iter().count(), 0);
            assert_eq!(poll(&mut task), Poll::Pending);
            assert_eq!(answers.try_iter().count(), expected);
        }
    }

    #[test]
    fn a_runtime_without_an_idle_worker_queues_only_one_successor() {
        let (queue, tasks) = mpsc::channel();
        let spawner = Box::new(move |task| queue.send(task).unwrap());
        let mut first = Owner::first(Box::pin(pending()), Some(spawner), Box::new(|| {}));
        let waker = first.probe();
        let probe = |count| (0..count).for_each(|_| waker.wake_by_ref());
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
