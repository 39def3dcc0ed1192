//! Groups log writes into fsyncs (`CL-14`).

use std::io;
use std::mem::take;
use std::sync::MutexGuard;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use super::watermark::SYNC_INTERVAL;
use super::{Durable, Journal, LOST, Log, run_blocking};
use crate::environment::Environment;
use crate::files::copy_error;

/// Once an fsync has been pending for this long, other operations may block too, such as starting a new
/// segment or reading an old one.
const BLOCKING_THRESHOLD: Duration = Duration::from_millis(50);

/// An fsync that takes this long is logged when it completes, at most once per [`WARNING_INTERVAL`].
const SLOW_SYNC: Duration = Duration::from_millis(250);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// An fsync that is still pending after this long counts as stalled and is logged, because a hung disk
/// reports no error.
const STALLED_SYNC: Duration = Duration::from_secs(5);

/// The state of group commit.
///
/// Each fsync covers all earlier writes, and the next starts when it completes. A write therefore waits for
/// at most two fsyncs, however slow the disk is. The writer itself blocks only when it starts a new segment.
#[derive(Default)]
pub(super) struct Syncs {
    /// When the pending fsync started.
    in_flight: Option<Instant>,
    /// The callbacks of the writes that the next fsync will cover.
    waiting: Vec<Durable>,
    /// The duration of the last completed fsync.
    last: Duration,
    warned_at: Option<Instant>,
}

impl Syncs {
    /// Records that the pending fsync has completed. Returns its duration if a warning is due.
    fn complete(&mut self) -> Option<Duration> {
        self.last = self.in_flight.take()?.elapsed();
        let is_due =
            self.last >= SLOW_SYNC && self.warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL);
        if !is_due {
            return None;
        }
        self.warned_at = Some(Instant::now());
        Some(self.last)
    }
}

/// The writes that one fsync covers. They fail if the journal drops the group without completing it.
struct Group {
    writes: Vec<Durable>,
    /// Dropped to wake the task that starts the next fsync.
    _done: oneshot::Sender<()>,
}

impl Group {
    fn complete(&mut self, outcome: &io::Result<()>) {
        for durable in take(&mut self.writes) {
            durable(outcome.as_ref().map(drop).map_err(copy_error));
        }
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        if !self.writes.is_empty() {
            self.complete(&Err(stopped()));
        }
    }
}

fn stopped() -> io::Error {
    io::Error::other("the Raft log writer has stopped")
}

impl Log {
    fn syncs(&self) -> MutexGuard<'_, Syncs> {
        self.syncs.lock().expect("not poisoned")
    }

    /// Runs a journal operation, and treats it as blocking if the disk is currently slow.
    pub(super) fn run_io<T>(&self, work: impl FnOnce() -> T) -> T {
        let is_slow = self.syncs().in_flight.is_some_and(|since| since.elapsed() > BLOCKING_THRESHOLD);
        if is_slow { run_blocking(work) } else { work() }
    }

    /// Runs a write, and calls `durable` once it has been synced.
    pub(super) fn write(
        &self,
        write: impl FnOnce(&mut dyn Journal) -> io::Result<()>,
        durable: Durable,
    ) -> io::Result<()> {
        let mut journal = self.journal();
        self.run_io(|| write(&mut *journal))?;
        {
            let mut syncs = self.syncs();
            syncs.waiting.push(durable);
            if syncs.in_flight.is_some() {
                return Ok(());
            }
        }
        if let Some(sync) = self.next_sync(&mut *journal)? {
            tokio::spawn(self.clone().run_syncs(sync));
        }
        Ok(())
    }

    /// Runs a write and waits until it is durable.
    pub(super) async fn write_through(
        &self,
        write: impl FnOnce(&mut dyn Journal) -> io::Result<()>,
    ) -> io::Result<()> {
        let (report, durable) = oneshot::channel();
        self.write(write, Box::new(move |outcome| drop(report.send(outcome))))?;
        durable.await.unwrap_or_else(|_| Err(stopped()))
    }

    /// Waits until everything in the log is durable.
    pub(crate) async fn flush(&self) -> io::Result<()> {
        self.write_through(|_| Ok(())).await
    }

    /// Waits for the disk if an fsync is stalled. Takes no lock that a hung write could hold.
    pub(crate) async fn wait_if_stalled(&self) {
        let (report, synced) = oneshot::channel();
        {
            let mut syncs = self.syncs();
            if syncs.in_flight.is_none_or(|since| since.elapsed() < STALLED_SYNC) {
                return;
            }
            syncs.waiting.push(Box::new(move |outcome| drop(report.send(outcome))));
        }
        // The stalled writes report a failure to Raft, which stops the node.
        drop(synced.await);
    }

    /// Syncs the watermark periodically. A failure ends this loop and fails the next write, which stops the
    /// node.
    pub(crate) async fn keep_watermark_durable(self, environment: Environment) {
        while self.watermark.is_some() {
            sleep(SYNC_INTERVAL).await;
            if self.sync_watermark(&environment).await.is_err() {
                return;
            }
        }
    }

    pub(crate) async fn sync_watermark(&self, environment: &Environment) -> io::Result<()> {
        let Some(watermark) = self.watermark.clone() else { return Ok(()) };
        self.write_beside(environment, move || watermark.sync()).await
    }

    /// Records that the log has lost acknowledged entries, so that it is never opened again.
    pub(crate) async fn mark_lost(&self, environment: &Environment) -> io::Result<()> {
        let Some(watermark) = self.watermark.clone() else { return Ok(()) };
        self.write_beside(environment, move || watermark.raise(LOST).and_then(|()| watermark.sync())).await
    }

    /// Runs a blocking write to another file in the state directory. The log stays open, and so the directory locked,
    /// until the write ends, even if the caller is cancelled.
    pub(crate) async fn write_beside(
        &self,
        environment: &Environment,
        write: impl FnOnce() -> io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        let log = self.clone();
        let work = move || {
            let _open = log;
            write()
        };
        environment.unblock(work).await
    }

    /// Returns the duration of the last fsync, or of the pending one if it has already taken longer.
    pub(crate) fn sync_latency(&self) -> Duration {
        let syncs = self.syncs();
        syncs.last.max(syncs.in_flight.map_or(Duration::ZERO, |since| since.elapsed()))
    }

    /// Starts the next fsync if any write needs one. The returned channel closes when it completes.
    fn next_sync(&self, journal: &mut dyn Journal) -> io::Result<Option<oneshot::Receiver<()>>> {
        let mut syncs = self.syncs();
        if let Some(latency) = syncs.complete() {
            tracing::warn!(
                "slow disk: Raft log fsync took {} ms, which delays every acquire and release; move the state \
                 directory to a faster or less busy disk",
                latency.as_millis()
            );
        }
        if syncs.waiting.is_empty() {
            return Ok(None);
        }
        let (sender, done) = oneshot::channel();
        let mut group = Group { writes: take(&mut syncs.waiting), _done: sender };
        syncs.in_flight = Some(Instant::now());
        drop(syncs);
        // The journal's thread completes the writes directly, which saves a task wakeup per commit.
        let watermark = self.watermark.clone();
        let position = journal.position();
        let raise = move |()| watermark.map_or(Ok(()), |watermark| watermark.raise(position));
        let started = journal.sync(Box::new(move |outcome| group.complete(&outcome.and_then(raise))));
        if let Err(error) = started {
            self.syncs().in_flight = None;
            return Err(error);
        }
        Ok(Some(done))
    }

    /// Starts one fsync after another until no write is waiting.
    async fn run_syncs(self, mut done: oneshot::Receiver<()>) {
        loop {
            if timeout(STALLED_SYNC, &mut done).await.is_err() {
                tracing::warn!(
                    "Raft log fsync still pending after {} s; check the disk",
                    STALLED_SYNC.as_secs()
                );
                let _closed = done.await;
            }
            // On error, dropping the group has already failed its writes.
            let Ok(Some(next)) = self.next_sync(&mut *self.journal()) else { return };
            done = next;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn slow_fsyncs_are_reported_once_per_interval() {
        let mut syncs = Syncs::default();
        for (millis, warns) in [(249, false), (450, true), (450, false), (59_550, true), (1, false)] {
            let latency = Duration::from_millis(millis);
            syncs.in_flight = Some(Instant::now());
            tokio::time::advance(latency).await;
            assert_eq!(syncs.complete(), warns.then_some(latency));
        }
    }
}
