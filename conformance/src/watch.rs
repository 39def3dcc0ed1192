//! Measures scheduling delays on the test machine, so that they are not blamed on the implementation.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

/// The interval between samples.
const NAP: Duration = Duration::from_millis(20);
/// The number of samples kept.
const MEMORY: usize = 10_000;

/// Measures how late a sleeping thread wakes up. Stops when dropped.
pub(crate) struct Watch {
    naps: Arc<Mutex<VecDeque<(Instant, Duration)>>>,
    is_over: Arc<AtomicBool>,
}

impl Watch {
    pub(crate) fn start() -> Self {
        let watch = Self { naps: Arc::default(), is_over: Arc::default() };
        let (naps, is_over) = (Arc::clone(&watch.naps), Arc::clone(&watch.is_over));
        thread::spawn(move || {
            while !is_over.load(Ordering::Relaxed) {
                let start = Instant::now();
                thread::sleep(NAP);
                let lateness = start.elapsed().saturating_sub(NAP);
                let mut naps = naps.lock().unwrap_or_else(PoisonError::into_inner);
                if naps.len() == MEMORY {
                    naps.pop_front();
                }
                naps.push_back((Instant::now(), lateness));
            }
        });
        watch
    }

    /// Returns the longest delay measured since `start`.
    pub(crate) fn lateness_since(&self, start: Instant) -> Duration {
        let naps = self.naps.lock().unwrap_or_else(PoisonError::into_inner);
        naps.iter()
            .rev()
            .take_while(|(at, _)| *at >= start)
            .map(|&(_, lateness)| lateness)
            .max()
            .unwrap_or_default()
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
    }
}
