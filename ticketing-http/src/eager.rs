//! Tasks that run on the thread that wakes them, without the scheduler.
//!
//! tokio wakes another worker thread whenever a task wakes itself, and when more than three tasks wake each other in
//! a chain. A request would do both, and those system calls cost more than the rest of its work.

use std::future::poll_fn;
use std::mem::{self, DropGuard};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};

/// The most consecutive polls of a future, after which it goes through the scheduler so that other tasks can run.
const MAX_POLLS: usize = 8;

/// A handle to a future that is polled again immediately if it is woken during a poll, or during [`run`](Self::run).
pub(crate) struct Eager(Mutex<State>);

struct State {
    /// `None` while a thread is running the future, and once it has ended.
    future: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
    is_woken: bool,
    has_ended: bool,
    /// Wakes the task that polls the future if no other thread does.
    task: Waker,
}

impl Eager {
    /// Returns the handle, and the task to spawn.
    pub(crate) fn new(
        future: impl Future<Output = ()> + Send + 'static,
    ) -> (Arc<Self>, impl Future<Output = ()> + Send + 'static) {
        let state = State {
            future: Some(Box::pin(future)),
            is_woken: true,
            has_ended: false,
            task: Waker::noop().clone(),
        };
        let eager = Arc::new(Self(Mutex::new(state)));
        let owner = DropGuard::new(Arc::clone(&eager), |eager| eager.end());
        let task = poll_fn(move |cx| {
            owner.lock().task.clone_from(cx.waker());
            owner.run(|| ());
            if owner.lock().has_ended { Poll::Ready(()) } else { Poll::Pending }
        });
        (eager, task)
    }

    /// Calls `wake`, and then polls the future if it has been woken and no other thread is running it.
    pub(crate) fn run<R>(self: &Arc<Self>, wake: impl FnOnce() -> R) -> R {
        let future = self.lock().future.take();
        let Some(mut future) = future else { return wake() };
        let end = DropGuard::new(self, |eager| eager.end());
        let result = wake();
        let waker = Waker::from(Arc::clone(self));
        for polls in 0.. {
            let mut state = self.lock();
            if state.has_ended {
                break;
            }
            if polls == MAX_POLLS || !mem::take(&mut state.is_woken) {
                state.future = Some(future);
                DropGuard::dismiss(end);
                if state.is_woken {
                    wake_task(state);
                }
                break;
            }
            drop(state);
            if future.as_mut().poll(&mut Context::from_waker(&waker)).is_ready() {
                break;
            }
        }
        result
    }

    /// Ends the future when it completes or panics, or when its task is dropped.
    fn end(&self) {
        let mut state = self.lock();
        state.has_ended = true;
        // The future's destructor may wake it, so it must run after the unlock.
        let _future = state.future.take();
        wake_task(state);
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Wake for Eager {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let mut state = self.lock();
        if !mem::replace(&mut state.is_woken, true) && state.future.is_some() {
            wake_task(state);
        }
    }
}

fn wake_task(state: MutexGuard<'_, State>) {
    let task = state.task.clone();
    drop(state);
    task.wake();
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

    use tokio::sync::{mpsc, oneshot};

    use super::*;

    #[tokio::test]
    async fn the_waking_thread_runs_the_future_and_its_task_sees_it_end() {
        let ((sender, receiver), (reply, mut replied)) = (oneshot::channel(), oneshot::channel());
        let (eager, task) = Eager::new(async { reply.send(receiver.await).unwrap() });
        let task = tokio::spawn(task);
        tokio::task::yield_now().await;
        eager.run(|| sender.send(7)).unwrap();
        assert_eq!(replied.try_recv(), Ok(Ok(7)));
        task.await.unwrap();
    }

    #[tokio::test]
    async fn a_future_that_keeps_waking_itself_continues_in_its_task() {
        static POLLS: AtomicUsize = AtomicUsize::new(0);
        let (eager, task) = Eager::new(poll_fn(|cx| {
            cx.waker().wake_by_ref();
            if POLLS.fetch_add(1, SeqCst) == 100 { Poll::Ready(()) } else { Poll::Pending }
        }));
        eager.run(|| ());
        assert_eq!(POLLS.load(SeqCst), MAX_POLLS);
        task.await;
    }

    #[test]
    fn dropping_the_task_drops_the_future() {
        let (sender, receiver) = mpsc::channel::<()>(1);
        let (_eager, task) = Eager::new(async move { sender.closed().await });
        drop(task);
        assert!(receiver.is_closed());
    }

    #[test]
    fn no_wake_from_another_thread_is_lost() {
        let (sender, mut receiver) = mpsc::channel(1);
        let (eager, task) = Eager::new(async move { while receiver.recv().await.is_some() {} });
        std::thread::scope(|scope| {
            for sender in [sender.clone(), sender] {
                let eager = &eager;
                scope.spawn(move || {
                    for _ in 0..200 {
                        sender.blocking_send(()).unwrap();
                        eager.run(|| ());
                    }
                });
            }
            tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(task);
        });
    }
}
