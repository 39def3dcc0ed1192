//! Repairs a store that another process changes while no job is being recorded, and makes outdated backups of it
//! recognizable (`CP-4`).

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use ticketing_host::thread;
use tracing::{error, warn};

use super::Store;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A store that is checked on a background thread, and once more when it is dropped.
pub(in crate::state) struct WatchedStore {
    store: Arc<Mutex<Store>>,
    /// Whether records were saved since the last check.
    has_saved: Arc<AtomicBool>,
    stop: Sender<()>,
    thread: Option<JoinHandle<()>>,
}

impl WatchedStore {
    /// Starts the checks. Each calls `outdate_backups` if records were saved since the last one.
    pub(in crate::state) fn new(
        store: Store,
        outdate_backups: impl FnMut() -> io::Result<()> + Send + 'static,
    ) -> io::Result<Self> {
        let store = Arc::new(Mutex::new(store));
        let watched = Arc::clone(&store);
        let has_saved = Arc::<AtomicBool>::default();
        let is_due = Arc::clone(&has_saved);
        let (stop, stopped) = mpsc::channel();
        let thread =
            thread::spawn("ticketing-store", move || watch(&watched, &stopped, &is_due, outdate_backups))?;
        Ok(Self { store, has_saved, stop, thread: Some(thread) })
    }

    pub(in crate::state) fn save(&self, records: &[u8]) -> io::Result<()> {
        let saved = self.store.lock().unwrap_or_else(PoisonError::into_inner).save(records);
        self.has_saved.store(true, Ordering::Release);
        saved
    }
}

impl Drop for WatchedStore {
    fn drop(&mut self) {
        _ = self.stop.send(());
        if let Some(thread) = self.thread.take() {
            _ = thread.join();
        }
    }
}

fn watch(
    store: &Mutex<Store>,
    stopped: &Receiver<()>,
    has_saved: &AtomicBool,
    mut outdate_backups: impl FnMut() -> io::Result<()>,
) {
    let mut is_failing = false;
    let mut needs_retry = false;
    loop {
        let is_last = stopped.recv_timeout(CHECK_INTERVAL) != Err(RecvTimeoutError::Timeout);
        let result = store.lock().unwrap_or_else(PoisonError::into_inner).repair();
        if let Err(error) = &result
            && !is_failing
        {
            error!(%error, "failed to write the checkpoint file again; jobs may repeat after a restart");
        }
        is_failing = result.is_err();
        if has_saved.swap(false, Ordering::Acquire) || needs_retry {
            let result = outdate_backups();
            if let Err(error) = &result
                && !needs_retry
            {
                warn!(
                    %error,
                    "failed to replace the state file; until a retry succeeds, a backup that is restored over the \
                     files may go unnoticed"
                );
            }
            needs_retry = result.is_err();
        }
        if is_last {
            return;
        }
    }
}
