//! Persists server state on a background thread.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, TryRecvError, sync_channel};
use std::time::Duration;

use mio::Waker;
use ticketing_host::server::{Entry, Log, Recorded, Recorder};
use ticketing_host::thread;
use ticketing_proto::server::Server as Core;
use ticketing_proto::time::Instant;

/// The delay before retrying a failed write.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Persists token reservations and the maximum lease duration on its own thread, so that the event loop never
/// blocks on storage.
#[derive(Debug)]
pub(super) struct StateWriter {
    requests: SyncSender<Entry>,
    results: Receiver<Recorded>,
    is_writing: bool,
    retry_at: Option<Instant>,
}

impl StateWriter {
    pub(super) fn start(recorder: Recorder, waker: Arc<Waker>) -> io::Result<Self> {
        let (requests, pending) = sync_channel(1);
        let (sender, results) = sync_channel(1);
        thread::spawn("ticketing-record", move || {
            while let Ok(entry) = pending.recv()
                && sender.send(recorder.put(entry)).is_ok()
            {
                // Waking fails only if the event loop has failed or exited.
                let _ = waker.wake();
            }
        })?;
        Ok(Self { requests, results, is_writing: false, retry_at: None })
    }

    /// Applies the result of a finished write, and starts the next write if the core needs one.
    pub(super) fn turn(&mut self, now: Instant, core: &mut Core, log: &Log) {
        let recorded = match self.results.try_recv() {
            Ok(recorded) => Some(recorded),
            Err(TryRecvError::Empty) => None,
            // The writer thread has panicked.
            Err(TryRecvError::Disconnected) => {
                Entry::wanted(core.hub()).filter(|_| self.is_allowed(now)).map(Recorded::ended)
            }
        };
        if let Some(recorded) = recorded {
            self.is_writing = false;
            let succeeded = core.change(now, |hub| recorded.apply(now, hub, log));
            self.retry_at = (!succeeded).then(|| now + RETRY_DELAY);
        }
        if !self.is_writing && self.is_allowed(now) {
            // Clear this even if no write is needed, because a deadline in the past would make the loop spin.
            self.retry_at = None;
            self.is_writing =
                Entry::wanted(core.hub()).is_some_and(|entry| self.requests.try_send(entry).is_ok());
        }
    }

    fn is_allowed(&self, now: Instant) -> bool {
        self.retry_at.is_none_or(|at| at <= now)
    }

    /// Returns when the next turn is needed: at the end of the retry delay, or now if a write can start.
    pub(super) fn next_timeout(&self, now: Instant, core: &Core) -> Option<Instant> {
        let needs_write = || !self.is_writing && Entry::wanted(core.hub()).is_some();
        self.retry_at.or_else(|| needs_write().then_some(now))
    }
}

#[cfg(test)]
mod tests {
    use mio::Poll;
    use ticketing_host::server::ServerConfig;
    use ticketing_proto::id::Token;
    use ticketing_proto::lock::TokenRange;
    use ticketing_proto::wire::auth::Secret;

    use super::*;

    #[test]
    fn write_starts_immediately_and_a_failure_delays_the_retry() {
        let poll = Poll::new().unwrap();
        let waker = Arc::new(Waker::new(poll.registry(), mio::Token(0)).unwrap());
        let few = TokenRange { next: Token::new(1).unwrap(), last: Token::new(1).unwrap() };
        let full = || Err(io::ErrorKind::StorageFull.into());
        let parts = ServerConfig::new(Secret::default(), few).with_reserve(full).into_parts().unwrap();
        let (now, log) = (Instant::ORIGIN, Log::new());
        let mut core = Core::new(now, parts.core).unwrap();
        let mut state_writer = StateWriter::start(parts.recorder.unwrap(), waker).unwrap();
        assert_eq!(state_writer.next_timeout(now, &core), Some(now));
        state_writer.turn(now, &mut core, &log);
        assert_eq!(state_writer.next_timeout(now, &core), None, "a write is in flight");
        while state_writer.is_writing {
            state_writer.turn(now, &mut core, &log);
        }
        assert_eq!(state_writer.next_timeout(now, &core), Some(now + RETRY_DELAY));
    }
}
