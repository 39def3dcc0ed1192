//! Runs blocking work that cannot be cancelled on detached threads.

use std::collections::VecDeque;
use std::fmt;
use std::io;
use std::mem::{self, DropGuard};
use std::panic::{self, AssertUnwindSafe};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::Signal;
use crate::thread::spawn;

/// A bounded pool of named threads. A thread exits as soon as the queue is empty.
#[derive(Clone)]
pub(crate) struct Threads(Arc<Inner>);

struct Inner {
    name: &'static str,
    max_threads: usize,
    queue: Mutex<Queue>,
}

type Work = Box<dyn FnOnce() + Send>;

#[derive(Default)]
struct Queue {
    running: usize,
    waiting: VecDeque<Work>,
}

/// A job's result, shared by the worker thread and the waiting caller.
struct JobResult<T> {
    value: Mutex<Option<T>>,
    done: Signal,
}

impl Threads {
    pub(crate) fn new(name: &'static str, max_threads: usize) -> Self {
        Self(Arc::new(Inner { name, max_threads, queue: Mutex::default() }))
    }

    /// Runs `work` when a thread is free. Skips it if the returned future is dropped before it starts.
    ///
    /// # Errors
    /// Fails if a thread cannot be spawned or `work` panics.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        let result = Arc::new(JobResult { value: Mutex::new(None), done: Signal::default() });
        // Wakes the caller, whether the job completed, panicked or never ran.
        let guard = DropGuard::new(Arc::clone(&result), |result| result.done.notify());
        self.submit(Box::new(move || {
            // The caller holds the other reference for as long as it is waiting.
            if Arc::strong_count(&guard) > 1 {
                let value = work();
                *guard.value.lock().unwrap_or_else(PoisonError::into_inner) = Some(value);
            }
        }))?;
        result.done.notified().await;
        result.take().ok_or_else(|| io::Error::other("a thread panicked"))
    }

    fn submit(&self, work: Work) -> io::Result<()> {
        let mut queue = self.0.lock();
        if queue.running == self.0.max_threads {
            queue.waiting.push_back(work);
            return Ok(());
        }
        queue.running += 1;
        drop(queue);
        let inner = Arc::clone(&self.0);
        let thread = spawn(self.0.name, move || inner.work(work));
        if thread.is_err() {
            let mut queue = self.0.lock();
            queue.running -= 1;
            // No thread is left to run the queued jobs, so drop them to wake their callers.
            let orphaned = if queue.running == 0 { mem::take(&mut queue.waiting) } else { VecDeque::new() };
            drop(queue);
            drop(orphaned);
        }
        thread.map(drop)
    }
}

impl Inner {
    fn work(&self, first: Work) {
        let mut work = first;
        loop {
            // The caller detects a panic by the missing result.
            let _ = panic::catch_unwind(AssertUnwindSafe(work));
            let mut queue = self.lock();
            let Some(next) = queue.waiting.pop_front() else {
                queue.running -= 1;
                return;
            };
            work = next;
        }
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<T> JobResult<T> {
    fn take(&self) -> Option<T> {
        self.value.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}

impl fmt::Debug for Threads {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Threads").field("name", &self.0.name).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;
    use std::task::{Context, Poll, Waker};

    use super::*;

    /// Busy-polls `future` to completion.
    fn wait<T>(future: impl Future<Output = T>) -> T {
        let mut future = std::pin::pin!(future);
        loop {
            if let Poll::Ready(value) = future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                return value;
            }
            std::thread::yield_now();
        }
    }

    #[test]
    fn panic_is_reported_and_the_pool_keeps_working() {
        let threads = Threads::new("test", 1);
        let error = wait(threads.run(|| panic!("on purpose"))).unwrap_err();
        assert_eq!(error.to_string(), "a thread panicked");
        assert_eq!(wait(threads.run(|| 7)).unwrap(), 7);
    }

    #[test]
    fn jobs_queue_at_the_limit_and_abandoned_ones_are_skipped() {
        let threads = Threads::new("test", 1);
        let (unblock, blocked) = channel::<()>();
        let mut first = Box::pin(threads.run(move || blocked.recv().is_err()));
        let mut abandoned = Box::pin(threads.run(|| panic!("an abandoned job must not run")));
        let mut last = Box::pin(threads.run(|| 7));
        let cx = &mut Context::from_waker(Waker::noop());
        assert!(first.as_mut().poll(cx).is_pending());
        assert!(abandoned.as_mut().poll(cx).map(|_: io::Result<()>| ()).is_pending());
        assert!(last.as_mut().poll(cx).is_pending());
        assert_eq!(threads.0.lock().waiting.len(), 2);
        drop(abandoned);
        drop(unblock);
        assert!(wait(first).unwrap());
        assert_eq!(wait(last).unwrap(), 7);
    }
}
