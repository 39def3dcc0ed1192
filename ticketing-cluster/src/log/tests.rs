//! Tests of group commit and durability.

use futures_util::FutureExt as _;
use tokio::task::yield_now;

pub(crate) use super::format::LogTypes;
use super::*;
use crate::record::{Ballot, Content};

/// An in-memory log whose syncs the test completes.
pub(crate) struct Scripted<S> {
    log: Memory,
    sync: S,
}

impl<S: FnMut(Durable)> Scripted<S> {
    pub(crate) fn new(sync: S) -> Self {
        Self { log: Memory::default(), sync }
    }
}

impl<S: FnMut(Durable) + Send + 'static> Journal for Scripted<S> {
    fn ballot(&self) -> Option<Ballot> {
        self.log.ballot()
    }

    fn ends(&self) -> (Option<Place>, Option<Place>) {
        self.log.ends()
    }

    fn read(&self, range: Range<u64>, at_most: usize) -> io::Result<Vec<Record>> {
        self.log.read(range, at_most)
    }

    fn size(&self) -> u64 {
        self.log.size()
    }

    fn save_ballot(&mut self, ballot: Ballot) -> io::Result<()> {
        self.log.save_ballot(ballot)
    }

    fn append(&mut self, records: Vec<Record>) -> io::Result<()> {
        self.log.append(records)
    }

    fn cut_behind(&mut self, last: Option<Place>) -> io::Result<()> {
        self.log.cut_behind(last)
    }

    fn drop_until(&mut self, place: Place) -> io::Result<()> {
        self.log.drop_until(place)
    }

    fn sync(&mut self, durable: Durable) -> io::Result<()> {
        (self.sync)(durable);
        Ok(())
    }
}

/// Returns a log and a channel with the syncs that it starts.
fn log() -> (Log, mpsc::UnboundedReceiver<Durable>) {
    let (started, syncs) = mpsc::unbounded_channel();
    (Log::new(Scripted::new(move |durable| drop(started.send(durable))), None).0, syncs)
}

fn append(log: &Log, index: u64, durable: impl FnOnce(io::Result<()>) + Send + 'static) -> io::Result<()> {
    let record = Record { place: Place { term: 1, index }, content: Content::Blank };
    log.write(|journal| journal.append(vec![record]), Box::new(durable))
}

/// With one fsync per write, a slow disk would never catch up, and its node would miss votes.
#[tokio::test]
async fn writes_during_a_sync_share_the_next_one() {
    let (log, mut syncs) = log();
    let (report, mut durable) = mpsc::unbounded_channel();
    for index in 0..100 {
        let report = report.clone();
        append(&log, index, move |outcome| report.send((index, outcome.is_ok())).unwrap()).unwrap();
    }
    let first = syncs.recv().await.unwrap();
    assert!(syncs.try_recv().is_err(), "only one sync is in flight");
    first(Ok(()));
    let second = syncs.recv().await.unwrap();
    assert_eq!(durable.recv().await, Some((0, true)));
    assert!(durable.try_recv().is_err(), "the others were written after the first sync");
    second(Ok(()));
    for index in 1..100 {
        assert_eq!(durable.recv().await, Some((index, true)));
    }
    yield_now().await;
    assert!(syncs.try_recv().is_err(), "no sync is pending");
}

/// openraft assumes that the truncation is durable, and its next step, such as saving a snapshot, could reach
/// the disk first.
#[tokio::test]
async fn truncation_returns_only_when_durable() {
    let (mut log, mut syncs) = log();
    append(&log, 0, drop).unwrap();
    append(&log, 1, drop).unwrap();
    let mut truncation = Box::pin(log.truncate_after(None));
    assert!((&mut truncation).now_or_never().is_none());
    syncs.recv().await.unwrap()(Ok(()));
    let last = syncs.recv().await.unwrap();
    assert!((&mut truncation).now_or_never().is_none());
    last(Ok(()));
    truncation.await.unwrap();
}

#[tokio::test]
async fn a_write_fails_if_the_journal_drops_its_callback() {
    let log = Log::new(Scripted::new(drop), None).0;
    for _ in 0..2 {
        assert_eq!(log.flush().await.unwrap_err().to_string(), "the Raft log writer has stopped");
    }
}

#[tokio::test(start_paused = true)]
async fn sync_latency_includes_the_pending_fsync() {
    let (log, mut syncs) = log();
    let second = std::time::Duration::from_secs(1);
    append(&log, 0, drop).unwrap();
    tokio::time::sleep(second).await;
    assert_eq!(log.sync_latency(), second);
    syncs.recv().await.unwrap()(Ok(()));
    tokio::time::sleep(second).await;
    assert_eq!(log.sync_latency(), second);
}

#[tokio::test(start_paused = true)]
async fn the_watermark_is_raised_before_a_write_completes_and_synced_periodically() {
    struct Recorder(mpsc::UnboundedSender<&'static str>);
    impl Watermark for Recorder {
        fn raise(&self, _: u64) -> io::Result<()> {
            self.0.send("raise").map_err(io::Error::other)
        }

        fn sync(&self) -> io::Result<()> {
            self.0.send("sync").map_err(io::Error::other)
        }
    }
    let (record, mut events) = mpsc::unbounded_channel();
    let log = Log::new(Memory::default(), Some(Arc::new(Recorder(record.clone())))).0;
    append(&log, 0, move |_| record.send("complete").unwrap()).unwrap();
    tokio::spawn(log.clone().keep_watermark_durable(crate::environment::Environment::default()));
    for expected in ["raise", "complete", "sync", "sync"] {
        assert_eq!(events.recv().await, Some(expected));
    }
    drop(events);
    assert!(log.flush().await.is_err(), "a write succeeded without the watermark");
}
