//! A notification primitive for one waiting task.

use std::future::poll_fn;
use std::mem;
use std::sync::PoisonError;
use std::task::{Context, Poll, Waker};

use crate::sync::Mutex;

/// Wakes one waiting task. Notifications that arrive while no task waits are stored and coalesced into one.
#[derive(Default, Debug)]
pub(crate) struct Signal(Mutex<State>);

#[derive(Default, Debug)]
enum State {
    #[default]
    Idle,
    Waiting(Waker),
    Notified,
}

impl Signal {
    pub(crate) fn notify(&self) {
        let before =
            mem::replace(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner), State::Notified);
        if let State::Waiting(waker) = before {
            waker.wake();
        }
    }

    /// Consumes the stored notification, or registers the waker for the next one.
    pub(crate) fn poll(&self, cx: &Context<'_>) -> Poll<()> {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (next, poll) = match *state {
            State::Notified => (State::Idle, Poll::Ready(())),
            State::Idle | State::Waiting(_) => (State::Waiting(cx.waker().clone()), Poll::Pending),
        };
        let before = mem::replace(&mut *state, next);
        drop(state);
        drop(before);
        poll
    }

    pub(crate) async fn notified(&self) {
        poll_fn(|cx| self.poll(cx)).await;
    }
}

#[cfg(all(test, loom))]
mod models {
    use std::sync::Arc;
    use std::sync::atomic::Ordering;
    use std::task::ready;

    use super::*;
    use crate::runtime::models::{check, poll_concurrently, spawn};
    use crate::sync::AtomicBool;

    /// One thread sets a flag and notifies, in the given order. The other waits until the flag is set.
    fn race_notify(sets_first: bool) {
        check(3, move || {
            let shared = Arc::new((Signal::default(), AtomicBool::new(false)));
            let notifying = {
                let shared = Arc::clone(&shared);
                spawn(move || {
                    if !sets_first {
                        shared.0.notify();
                    }
                    shared.1.store(true, Ordering::Release);
                    if sets_first {
                        shared.0.notify();
                    }
                })
            };
            poll_concurrently(notifying, |context| {
                while !shared.1.load(Ordering::Acquire) {
                    ready!(shared.0.poll(context));
                }
                Poll::Ready(())
            });
        });
    }

    #[test]
    fn store_before_notify_is_observed() {
        race_notify(true);
    }

    #[test]
    #[should_panic(expected = "lost wakeup")]
    fn notify_before_store_can_lose_the_wakeup() {
        race_notify(false);
    }
}
