//! Repairs a store that another process changes while no job is being recorded (`CP-4`).

use std::io;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use ticketing_host::thread;
use tracing::error;

use super::Store;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A store that is checked on a background thread, and once more when it is dropped.
pub(in crate::state) struct WatchedStore {
    store: Arc<Mutex<Store>>,
    stop: Sender<()>,
    thread: Option<JoinHandle<()>>,
}

impl WatchedStore {
    pub(in crate::state) fn new(store: Store) -> io::Result<Self> {
        let store = Arc::new(Mutex::new(store));
        let watched = Arc::clone(&store);
        let (stop, stopped) = mpsc::channel();
        let thread = thread::spawn("ticketing-store", move || watch(&watched, &stopped))?;
        Ok(Self { store, stop, thread: Some(thread) })
    }

    pub(in crate::state) fn save(&self, records: &[u8]) -> io::Result<()> {
        self.store.lock().unwrap_or_else(PoisonError::into_inner).save(records)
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

fn watch(store: &Mutex<Store>, stopped: &Receiver<()>) {
    let mut is_failing = false;
    loop {
        let is_last = stopped.recv_timeout(CHECK_INTERVAL) != Err(RecvTimeoutError::Timeout);
        let result = store.lock().unwrap_or_else(PoisonError::into_inner).repair();
        if let Err(error) = &result
            && !is_failing
        {
            error!(%error, "failed to write the checkpoint file again; jobs may repeat after a restart");
        }
        is_failing = result.is_err();
        if is_last {
            return;
        }
    }
}
