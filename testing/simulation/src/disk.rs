//! A node's disk and page cache. Unsynced writes survive a process crash but may be lost with the power,
//! and a damaged disk also loses synced ones.

use std::collections::BTreeMap;
use std::future::pending;
use std::io::{self, ErrorKind};
use std::ops::{Range, RangeInclusive};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use ticketing_cluster::inject::{
    self, Archive, Ballot, Blocking, Durable, Environment, Journal, Opened, Place, Record, Snapshots,
    Watermark,
};
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::oracle::{self, DurableLog};
use super::random::Random;

/// A node's disk, which outlives its process.
#[derive(Clone)]
pub(crate) struct Disk(Arc<Mutex<DiskState>>);

struct DiskState {
    instance: u128,
    random: Random,
    /// The log as a process reads it, including unsynced changes.
    written: Store,
    /// The part of the log that survives a power loss.
    synced: Store,
    /// The changes that are in `written` but not in `synced`.
    pending: Vec<Change>,
    /// The changes that led to `synced`.
    history: Vec<Change>,
    /// While the log is damaged, the number of changes that can still be read.
    intact: Option<usize>,
    /// The number of changes that the node knows to be durable. An fsync may cover more than the node asked for.
    acknowledged: usize,
    /// Whether a node has accepted a log that lacks acknowledged changes.
    has_lost_changes: bool,
    /// The watermark in the page cache, and on the disk.
    watermark: u64,
    durable_watermark: u64,
    snapshot: Option<Bytes>,
    /// How many pending changes have certainly reached the page cache. The others may be buffered in the
    /// process.
    cached: usize,
    sync_time: RangeInclusive<Duration>,
    is_full: bool,
    /// The number of writes until the power fails.
    writes_left: Option<u64>,
}

#[derive(Clone, Default)]
struct Store {
    ballot: Option<Ballot>,
    dropped: Option<Place>,
    records: BTreeMap<u64, Record>,
}

#[derive(Clone)]
enum Change {
    Ballot(Ballot),
    Append(Vec<Record>),
    CutBehind(Option<Place>),
    DropUntil(Place),
}

impl Store {
    fn apply(&mut self, change: Change) {
        match change {
            Change::Ballot(ballot) => self.ballot = Some(ballot),
            Change::Append(records) => {
                self.records.extend(records.into_iter().map(|record| (record.place.index, record)));
            }
            Change::CutBehind(last) => drop(self.records.split_off(&last.map_or(0, |last| last.index + 1))),
            Change::DropUntil(place) => {
                self.records = self.records.split_off(&(place.index + 1));
                self.dropped = self.dropped.max(Some(place));
            }
        }
    }
}

impl Disk {
    pub(crate) fn new(mut random: Random, sync_time: RangeInclusive<Duration>) -> Self {
        Self(Arc::new(Mutex::new(DiskState {
            instance: random.next().into(),
            random,
            written: Store::default(),
            synced: Store::default(),
            pending: Vec::new(),
            history: Vec::new(),
            intact: None,
            acknowledged: 0,
            has_lost_changes: false,
            watermark: 0,
            durable_watermark: 0,
            snapshot: None,
            cached: 0,
            sync_time,
            is_full: false,
            writes_left: None,
        })))
    }

    fn lock(&self) -> MutexGuard<'_, DiskState> {
        self.0.lock().expect("the mutex is not poisoned")
    }

    /// Sets the duration of later syncs.
    pub(crate) fn set_sync_time(&self, time: RangeInclusive<Duration>) {
        self.lock().sync_time = time;
    }

    /// Sets whether writes fail for lack of space.
    pub(crate) fn set_full(&self, is_full: bool) {
        self.lock().is_full = is_full;
    }

    /// Schedules a power failure during the given write from now. The node never sees that write's result.
    pub(crate) fn fail_after(&self, writes: u64) {
        self.lock().writes_left = Some(writes);
    }

    /// Cancels a scheduled power failure.
    pub(crate) fn cancel_power_failure(&self) {
        self.lock().writes_left = None;
    }

    /// Returns whether the scheduled power failure has happened.
    pub(crate) fn has_failed(&self) -> bool {
        self.lock().writes_left == Some(0)
    }

    /// Crashes the process, or the whole host. Returns whether unsynced changes remain in the page cache.
    pub(crate) fn crash(&self, has_power: bool) -> bool {
        let state = &mut *self.lock();
        let least = if has_power { state.cached } else { 0 };
        let kept = state.random.between(least as u64, state.pending.len() as u64);
        state.pending.truncate(kept as usize);
        state.written = state.synced.clone();
        state.pending.iter().for_each(|change| state.written.apply(change.clone()));
        if !has_power {
            state.sync(state.pending.len());
            state.watermark = state.random.pick(&[state.durable_watermark, state.watermark]);
            state.durable_watermark = state.watermark;
        }
        state.cached = state.pending.len();
        state.writes_left = None;
        state.cached > 0
    }

    /// Makes the last `changes` synced changes unreadable, and all unsynced ones. The node must be down.
    pub(crate) fn damage(&self, changes: usize) {
        let state = &mut *self.lock();
        let synced = state.history.len();
        state.intact = (synced > 0).then_some(synced.saturating_sub(changes));
    }

    /// Makes the damaged data readable again.
    pub(crate) fn repair(&self) {
        self.lock().intact = None;
    }

    /// Returns whether the last vote of this disk's node was for `id`.
    pub(crate) fn has_voted_for(&self, id: u64) -> bool {
        self.lock().written.ballot.is_some_and(|ballot| ballot.node == id)
    }
}

impl DurableLog for Disk {
    fn is_durable(&self, place: Place) -> bool {
        self.lock().synced.records.get(&place.index).is_some_and(|record| record.place == place)
    }
}

impl inject::Store for Disk {
    fn open(&self, environment: &Environment) -> io::Result<Opened> {
        let (syncs, requests) = mpsc::unbounded_channel();
        tokio::spawn(sync(self.clone(), requests));
        let (instance, watermark, intact) = {
            let state = self.lock();
            (state.instance, state.watermark, state.intact)
        };
        let journal = OpenLog { disk: self.clone(), syncs };
        let archive = Archive::new(self.clone(), environment);
        let opened = Opened::with_watermark(journal, self.clone(), watermark, archive, instance);
        match (&opened, intact) {
            (Ok(_), None) => {}
            (Ok(_), Some(intact)) => self.lock().lose_changes_after(intact),
            (Err(_), Some(_)) => oracle::with(|oracle| oracle.tally.refused_logs += 1),
            (Err(error), None) => {
                oracle::with(|oracle| oracle.fail(format_args!("a crash left unusable state: {error}")));
            }
        }
        opened
    }
}

impl Watermark for Disk {
    fn raise(&self, position: u64) -> io::Result<()> {
        let mut state = self.lock();
        state.watermark = state.watermark.max(position);
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let mut state = self.lock();
        state.durable_watermark = state.watermark;
        Ok(())
    }
}

impl Snapshots for Disk {
    fn load(&self) -> io::Result<Option<Bytes>> {
        Ok(self.lock().snapshot.clone())
    }

    fn replace(&self, snapshot: &Bytes) -> io::Result<()> {
        let mut state = self.lock();
        state.count_write()?;
        state.snapshot = Some(snapshot.clone());
        Ok(())
    }
}

impl DiskState {
    /// Makes the first `count` pending changes durable.
    fn sync(&mut self, count: usize) {
        for change in self.pending.drain(..count) {
            self.synced.apply(change.clone());
            self.history.push(change);
        }
    }

    fn lose_changes_after(&mut self, intact: usize) {
        self.history.truncate(intact);
        self.pending = std::mem::take(&mut self.history);
        self.synced = Store::default();
        self.sync(intact);
        self.written = self.synced.clone();
        self.cached = 0;
        self.intact = None;
        self.has_lost_changes |= intact < self.acknowledged;
    }

    fn count_write(&mut self) -> io::Result<()> {
        if let Some(left) = &mut self.writes_left {
            *left = left.saturating_sub(1);
        }
        match self.writes_left {
            Some(0) => Err(io::Error::other("power failure")),
            _ if self.is_full => Err(ErrorKind::StorageFull.into()),
            _ => Ok(()),
        }
    }
}

/// Serves sync requests until the log is closed.
async fn sync(disk: Disk, mut requests: mpsc::UnboundedReceiver<Durable>) {
    while let Some(durable) = requests.recv().await {
        let (changes, time) = {
            let mut state = disk.lock();
            state.cached = state.pending.len();
            let [least, most] =
                [state.sync_time.start(), state.sync_time.end()].map(|time| time.as_micros() as u64);
            (state.pending.len(), Duration::from_micros(state.random.between(least, most)))
        };
        sleep(time).await;
        let outcome = {
            let mut state = disk.lock();
            let outcome = state.count_write();
            if outcome.is_ok() {
                state.cached = 0;
                state.sync(changes);
            }
            outcome
        };
        if disk.has_failed() {
            // The host has lost power, so the node must not react to the result.
            return pending().await;
        }
        durable(outcome);
    }
}

/// The log of a running node.
struct OpenLog {
    disk: Disk,
    syncs: mpsc::UnboundedSender<Durable>,
}

impl OpenLog {
    fn write(&self, change: Change) {
        let mut state = self.disk.lock();
        state.written.apply(change.clone());
        state.pending.push(change);
    }
}

impl Journal for OpenLog {
    fn ballot(&self) -> Option<Ballot> {
        self.disk.lock().written.ballot
    }

    fn ends(&self) -> (Option<Place>, Option<Place>) {
        let state = self.disk.lock();
        let Store { dropped, records, .. } = &state.written;
        (*dropped, records.values().next_back().map(|record| record.place).or(*dropped))
    }

    fn read(&self, range: Range<u64>, at_most: usize) -> io::Result<Vec<Record>> {
        let state = self.disk.lock();
        let range = range.start..range.end.max(range.start);
        let (mut records, mut size) = (Vec::new(), 0);
        for (_, record) in state.written.records.range(range) {
            records.push(record.clone());
            size += size_of_record(record);
            if size >= at_most {
                break;
            }
        }
        Ok(records)
    }

    fn size(&self) -> u64 {
        self.disk.lock().written.records.values().map(|record| size_of_record(record) as u64).sum()
    }

    fn position(&self) -> u64 {
        let state = self.disk.lock();
        state.intact.unwrap_or(state.history.len() + state.pending.len()) as u64
    }

    fn save_ballot(&mut self, ballot: Ballot) -> io::Result<()> {
        if !ballot.is_won && self.disk.lock().has_lost_changes {
            oracle::with(|oracle| {
                oracle.fail(format_args!("{ballot:?} is cast on a log that lost synced changes"))
            });
        }
        self.write(Change::Ballot(ballot));
        Ok(())
    }

    fn append(&mut self, records: Vec<Record>) -> io::Result<()> {
        self.write(Change::Append(records));
        Ok(())
    }

    fn cut_behind(&mut self, last: Option<Place>) -> io::Result<()> {
        self.write(Change::CutBehind(last));
        Ok(())
    }

    fn drop_until(&mut self, place: Place) -> io::Result<()> {
        self.write(Change::DropUntil(place));
        Ok(())
    }

    fn sync(&mut self, durable: Durable) -> io::Result<()> {
        let disk = self.disk.clone();
        let position = self.position() as usize;
        let acknowledge: Durable = Box::new(move |outcome| {
            if outcome.is_ok() {
                disk.lock().acknowledged = position;
            }
            durable(outcome);
        });
        self.syncs.send(acknowledge).map_err(|_| ErrorKind::BrokenPipe.into())
    }
}

fn size_of_record(record: &Record) -> usize {
    match &record.content {
        inject::Content::Change(inject::Change::Batch { commands, .. }) => 32 + commands.len(),
        _ => 32,
    }
}

/// Runs blocking work immediately and delays its result.
pub(crate) struct Inline;

impl Blocking for Inline {
    fn spawn(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()> {
        work();
        Box::pin(sleep(Duration::from_millis(3)))
    }
}
