//! Persists server state on a background thread.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, TryRecvError, sync_channel};
use std::thread;
use std::time::Duration;

use mio::Waker;
use ticketing_host::server::{Entry, Log, Recorded, Recorder};
use ticketing_proto::server::Server as Core;
use ticketing_proto::time::Instant;

/// The delay before retrying a failed write.
const PAUSE: Duration = Duration::from_secs(1);

/// Persists token reservations and the maximum lease duration on its own thread, so that the event loop never
/// blocks on storage.
#[derive(Debug)]
pub(super) struct Keeper {
    asks: SyncSender<Entry>,
    answers: Receiver<Recorded>,
    is_asking: bool,
    not_before: Option<Instant>,
}

impl Keeper {
    pub(super) fn start(recorder: Recorder, waker: Arc<Waker>) -> io::Result<Self> {
        let (asks, asked) = sync_channel(1);
        let (answer, answers) = sync_channel(1);
        thread::Builder::new().name("ticketing-record".into()).spawn(move || {
            while let Ok(entry) = asked.recv()
                && answer.send(recorder.put(entry)).is_ok()
            {
                // Waking fails only if the event loop has failed or exited.
                let _ = waker.wake();
            }
        })?;
        Ok(Self { asks, answers, is_asking: false, not_before: None })
    }

    /// Applies the result of a finished write, and starts the next write if the core needs one.
    pub(super) fn turn(&mut self, now: Instant, core: &mut Core, log: &Log) {
        let recorded = match self.answers.try_recv() {
            Ok(recorded) => Some(recorded),
            Err(TryRecvError::Empty) => None,
            // The writer thread has panicked.
            Err(TryRecvError::Disconnected) => {
                Entry::wanted(core.hub()).filter(|_| self.is_allowed(now)).map(Recorded::ended)
            }
        };
        if let Some(recorded) = recorded {
            self.is_asking = false;
            let is_good = core.change(now, |hub| recorded.apply(now, hub, log));
            self.not_before = (!is_good).then(|| now + PAUSE);
        }
        if !self.is_asking && self.is_allowed(now) {
            // Clear this even if no write is needed, because a deadline in the past would make the loop spin.
            self.not_before = None;
            self.is_asking = Entry::wanted(core.hub()).is_some_and(|entry| self.asks.try_send(entry).is_ok());
        }
    }

    fn is_allowed(&self, now: Instant) -> bool {
        self.not_before.is_none_or(|at| at <= now)
    }

    /// Returns when the next turn is needed: at the end of the retry delay, or now if a write can start.
    pub(super) fn next_timeout(&self, now: Instant, core: &Core) -> Option<Instant> {
        let has_need = || !self.is_asking && Entry::wanted(core.hub()).is_some();
        self.not_before.or_else(|| has_need().then_some(now))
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
    fn it_wants_a_turn_when_there_is_need_and_none_at_once_after_a_failure() {
        let poll = Poll::new().unwrap();
        let waker = Arc::new(Waker::new(poll.registry(), mio::Token(0)).unwrap());
        let few = TokenRange { next: Token::new(1).unwrap(), last: Token::new(1).unwrap() };
        let full = || Err(io::ErrorKind::StorageFull.into());
        let parts = ServerConfig::new(Secret::default(), few).with_reserve(full).into_parts().unwrap();
        let (now, log) = (Instant::ORIGIN, Log::new());
        let mut core = Core::new(now, parts.core).unwrap();
        let mut keeper = Keeper::start(parts.recorder.unwrap(), waker).unwrap();
        assert_eq!(keeper.next_timeout(now, &core), Some(now));
        keeper.turn(now, &mut core, &log);
        assert_eq!(keeper.next_timeout(now, &core), None, "it is under way");
        while keeper.is_asking {
            keeper.turn(now, &mut core, &log);
        }
        assert_eq!(keeper.next_timeout(now, &core), Some(now + PAUSE));
    }
}
