//! Background threads that are never joined.

use std::sync::mpsc::{self, Receiver};
use std::thread;

/// Runs `work` on a detached thread. The returned channel disconnects when `work` has returned or panicked.
///
/// glibc's `pthread_detach` can read a freed stack if the thread exits during the call (glibc bug 19951), and a
/// run starts thousands of short-lived threads. The thread therefore starts its work only once it is detached.
pub(crate) fn spawn(work: impl FnOnce() + Send + 'static) -> Receiver<!> {
    let (detaching, detached) = mpsc::channel::<!>();
    let (working, finished) = mpsc::channel();
    drop(thread::spawn(move || {
        let _working = working;
        _ = detached.recv();
        work();
    }));
    drop(detaching);
    finished
}
