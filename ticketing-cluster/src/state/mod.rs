//! Implements openraft's state machine.

mod age_exchange;
mod ages;
mod archive;
#[cfg(fuzzing)]
pub(crate) mod fuzzing;
mod replica;
mod reserve;
mod snapshot;
mod snapshots;
mod witness;

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, TryStreamExt as _};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::type_config::alias::{SnapshotMetaOf, SnapshotOf};
use openraft::{RaftSnapshotBuilder, SnapshotMeta, StoredMembership};
use ticketing_host::server::memory;
use ticketing_proto::lock::{Checkpoints, Holds};
use tokio::time::Instant;

use self::age_exchange::AgeExchange;
pub(crate) use self::ages::AgeReport;
pub use self::ages::Ages;
pub use self::archive::Archive;
use self::replica::Replica;
use self::reserve::Reserve;
use self::snapshot::Header;
pub use self::snapshots::Snapshots;
pub(crate) use self::snapshots::{SnapshotFile, SnapshotInMemory};
use self::witness::Observer;
pub(crate) use self::witness::{Observation, Witness};
use crate::environment::Environment;
use crate::raft_types::{RaftLogId, RaftMembership, TypeConfig, to_members, to_raft_membership};
use crate::record::{Change, Content, Place, Record};

type RaftSnapshot = SnapshotOf<TypeConfig, Bytes>;

/// While applying a backlog, the state machine yields to other tasks after this many bytes.
const YIELD_AFTER: usize = 16 << 10;

/// The bytes of log between snapshots on a node that uses over half of its little memory.
const SHORT_INTERVAL: usize = 1 << 20;

/// The most held keys and checkpoints that the Raft thread encodes for a snapshot.
const MAX_ENCODED_KEYS: usize = 8192;
/// This many finished request ids count as one key.
const FINISHED_IDS_PER_KEY: usize = 4;
/// With frequent snapshots, the limit is one key per this many bytes of log between them.
const LOG_BYTES_PER_KEY: usize = 700;

/// The state that results from the applied entries.
#[derive(Debug)]
struct State {
    members: RaftMembership,
    replica: Replica,
}

/// A summary of the applied entries. It has its own lock, which is only held briefly.
#[derive(Debug)]
struct Progress {
    applied: Option<Place>,
    applied_at: Instant,
    /// The last token issued, or the first token minus one.
    last_given: u64,
    level: u16,
    /// The feature level in the latest snapshot.
    snapshot_level: u16,
    /// Whether a leader epoch has begun.
    has_epoch: bool,
    /// The bytes of log applied since the latest snapshot, and the size of that snapshot.
    since_snapshot: usize,
    snapshot_len: usize,
    reserve: Reserve,
}

/// A shared handle for reading the applied state.
#[derive(Clone)]
pub(crate) struct StateView {
    environment: Environment,
    ages: Arc<Mutex<AgeExchange>>,
    witness: Arc<Mutex<Witness>>,
    state: Arc<Mutex<State>>,
    progress: Arc<Mutex<Progress>>,
    /// Held while entries are applied and during slow inspections, so that neither blocks a thread on
    /// `state`.
    apply_lock: Arc<tokio::sync::Mutex<()>>,
    is_copying: Arc<AtomicBool>,
}

/// The state machine. It is the only writer of the state.
pub(crate) struct StateMachine {
    view: StateView,
    archive: Arc<Archive>,
    /// The applied entries that have not been passed to the archive yet.
    recent: Vec<Record>,
    /// Set only for openraft's test suite, which applies entries out of sequence.
    pub(crate) allows_gaps: bool,
}

impl StateView {
    fn new(state: State, progress: Progress, environment: Environment) -> Self {
        let ages = Arc::new(Mutex::new(AgeExchange::new(Ages::starting_with(progress.last_given))));
        let mut witness = Witness::default();
        witness.missed(0..=progress.last_given);
        Self {
            environment,
            ages,
            witness: Arc::new(Mutex::new(witness)),
            state: Arc::new(Mutex::new(state)),
            progress: Arc::new(Mutex::new(progress)),
            apply_lock: Arc::default(),
            is_copying: Arc::default(),
        }
    }

    pub(crate) const fn environment(&self) -> &Environment {
        &self.environment
    }

    /// Returns the feature level as of the last applied entry.
    pub(crate) fn level(&self) -> u16 {
        self.progress().level
    }

    /// Returns whether the start of any leader epoch has been applied.
    pub(crate) fn has_epoch(&self) -> bool {
        self.progress().has_epoch
    }

    /// Validates a snapshot from a peer. An invalid one would stop the node if it reached Raft.
    pub(crate) async fn received_snapshot(&self, snapshot: Bytes) -> io::Result<RaftSnapshot> {
        let hash_seed = self.environment.hash_seed();
        let validate = move || {
            snapshot::read(&snapshot, hash_seed)?;
            raft_snapshot(snapshot)
        };
        self.environment.unblock(validate).await
    }

    /// Calls `read` with the holds and their ages. No entry is applied during the call.
    pub(crate) fn inspect<T>(&self, read: impl FnOnce(&Holds, &Ages) -> T) -> T {
        let state = self.state();
        let ages = Arc::clone(self.ages().trusted());
        read(state.replica.holds(), &ages)
    }

    /// Returns the next batch, with the commands that `write` derives from the checkpoints. Returns `None` if
    /// there are no commands, or an epoch has begun.
    pub(crate) fn batch_before_first_epoch(
        &self,
        write: impl FnOnce(&Checkpoints) -> Vec<u8>,
    ) -> Option<Change> {
        let replica = &self.state().replica;
        let commands = Bytes::from(write(replica.holds().checkpoints()));
        let is_needed = replica.leadership() == 0 && !commands.is_empty();
        is_needed.then(|| Change::Batch { leadership: 0, number: replica.batches(), commands })
    }

    /// Like [`inspect`](Self::inspect), but on a blocking thread, for a new leader's copy of the holds.
    pub(crate) async fn copy_holds<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Holds, &Ages) -> T + Send + 'static,
    ) -> T {
        let guard = Arc::clone(&self.apply_lock).lock_owned().await;
        self.is_copying.store(true, Ordering::Relaxed);
        let view = self.clone();
        let result = self.environment.unblock(move || {
            let _guard = guard;
            let copy = view.inspect(read);
            view.is_copying.store(false, Ordering::Relaxed);
            Ok(copy)
        });
        result.await.expect("failed to copy the holds")
    }

    /// Returns whether [`copy_holds`](Self::copy_holds) keeps entries from being applied.
    pub(crate) fn is_copying(&self) -> bool {
        self.is_copying.load(Ordering::Relaxed)
    }

    /// Returns whether the last applied entry is from `term` and was applied at most `within` ago.
    pub(crate) fn is_current(&self, term: u64, within: Duration) -> bool {
        let progress = self.progress();
        progress.applied.is_some_and(|at| at.term == term) && progress.applied_at.elapsed() <= within
    }

    /// Returns the log size in bytes above which entries are no longer retained for a lagging follower.
    pub(crate) fn retention_limit(&self) -> u64 {
        let interval = self.environment.snapshot_after;
        interval.saturating_mul(8).saturating_add(2 * self.progress().snapshot_len) as u64
    }

    /// Returns whether the log has grown enough for a snapshot, or the feature level has risen.
    ///
    /// A restarted node applies its log only once it has a leader, so it takes its level from the snapshot.
    pub(crate) fn wants_snapshot(&self) -> bool {
        let progress = self.progress();
        // A small entry takes several times its size in memory, and only a snapshot frees that.
        let interval = match memory::is_half_used() {
            true => SHORT_INTERVAL.max(progress.snapshot_len / 4),
            false => self.environment.snapshot_after.max(2 * progress.snapshot_len),
        };
        progress.level > progress.snapshot_level || progress.since_snapshot >= interval
    }

    /// Returns the index of the last applied entry, or 0.
    pub(crate) fn applied_index(&self) -> u64 {
        self.progress().applied.map_or(0, |applied| applied.index)
    }

    /// Returns the last token issued, or the first token minus one.
    pub(crate) fn last_given(&self) -> u64 {
        self.progress().last_given
    }

    /// Encodes a snapshot of the live state, unless that would block the Raft thread for too long.
    async fn encode_if_small(&self) -> Option<Bytes> {
        let _guard = self.apply_lock.lock().await;
        let applied = self.progress().applied;
        let State { members, replica } = &*self.state();
        let limit = MAX_ENCODED_KEYS.min(self.environment.snapshot_after / LOG_BYTES_PER_KEY);
        let holds = replica.holds();
        let size = holds.len() + holds.checkpoints().len() + holds.finished_len() / FINISHED_IDS_PER_KEY;
        // Rebuilding the state on another thread takes a further copy. A pause is better than running out of memory.
        (size <= limit || memory::is_half_used()).then(|| {
            let members = (members.log_id().map(Into::into), to_members(members.membership()));
            snapshot::write(applied, members, replica)
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("applying does not panic")
    }

    pub(crate) fn ages(&self) -> MutexGuard<'_, AgeExchange> {
        self.ages.lock().expect("not poisoned")
    }

    pub(crate) fn witness(&self) -> MutexGuard<'_, Witness> {
        self.witness.lock().expect("not poisoned")
    }

    fn notify_restored(&self) {
        if let Some(probe) = &self.environment.probe {
            let applied = self.progress().applied;
            probe.restored(applied, self.state().replica.holds());
        }
    }

    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().expect("not poisoned")
    }

    /// Applies an entry, and returns whether it had an effect.
    fn apply(&self, record: &Record) -> io::Result<bool> {
        let mut state = self.state();
        let is_effective = self.apply_witnessed(&mut state, record)?;
        if let Some(probe) = &self.environment.probe {
            probe.applied(record, state.replica.holds());
        }
        let last_given = state.replica.holds().last_given();
        let level = state.replica.level();
        self.ages().mark(last_given);
        let has_epoch = state.replica.leadership() > 0;
        let mut progress = self.progress();
        progress.reserve.update(state.replica.holds(), record.content.len());
        drop(state);
        progress.level = level;
        progress.has_epoch = has_epoch;
        progress.last_given = last_given;
        progress.applied = Some(record.place);
        progress.applied_at = Instant::now();
        progress.since_snapshot += record.content.len();
        Ok(is_effective)
    }

    /// Applies an entry to `state`, and records its notable events if their time is known.
    fn apply_witnessed(&self, state: &mut State, record: &Record) -> io::Result<bool> {
        let next_token = state.replica.holds().last_given().saturating_add(1);
        let ages = self.ages();
        let mut witness = self.witness();
        let mut observer = witness.observe(record.place, ages.trusted());
        let is_effective = state.apply(record, observer.as_mut())?;
        match (observer, &record.content) {
            (Some(observer), _) => observer.finish(),
            (None, Content::Change(Change::Batch { .. })) => {
                witness.missed(next_token..=state.replica.holds().last_given());
            }
            (None, _) => {}
        }
        Ok(is_effective)
    }
}

impl State {
    /// Applies an entry, and returns whether it had an effect.
    fn apply(
        &mut self,
        Record { place, content }: &Record,
        observer: Option<&mut Observer<'_>>,
    ) -> io::Result<bool> {
        let is_effective = match content {
            Content::Blank => true,
            Content::Members(members) => {
                let membership = to_raft_membership(members.clone()).map_err(io::Error::other)?;
                self.members = StoredMembership::new(Some((*place).into()), membership);
                true
            }
            Content::Change(change) => self.replica.apply_observed(place.index, change, observer)?,
        };
        Ok(is_effective)
    }
}

/// Returns the checkpoints after a snapshot and the log entries that follow it, committed or not, or `None`
/// if no epoch has begun.
pub(crate) fn replay_checkpoints(
    latest: Option<Bytes>,
    purged: Option<Place>,
    log: &BTreeMap<u64, Content>,
) -> io::Result<Option<Checkpoints>> {
    let hash_seed = Environment::default().hash_seed();
    let (header, mut replica) = match latest {
        Some(latest) => snapshot::read(&latest, hash_seed)?,
        None => (Header::default(), Replica::new(hash_seed)),
    };
    let first = header.applied.map_or(0, |applied| applied.index + 1);
    if purged > header.applied || log.range(first..).next().is_some_and(|(&index, _)| index != first) {
        let problem = format!("the snapshot is missing or outdated: the Raft log lacks entry {first}");
        return Err(io::Error::new(io::ErrorKind::InvalidData, problem));
    }
    for (&index, content) in log.range(first..) {
        if let Content::Change(change) = content {
            replica.apply(index, change)?;
        }
    }
    Ok((replica.leadership() > 0).then(|| replica.holds().checkpoints().clone()))
}

/// Decodes the state in a snapshot.
fn read(bytes: &[u8], environment: &Environment) -> io::Result<(State, Progress)> {
    let (header, replica) = snapshot::read(bytes, environment.hash_seed())?;
    let progress = Progress::new(header.applied, &replica, bytes.len());
    Ok((State { members: meta(&header)?.last_membership, replica }, progress))
}

impl Progress {
    fn new(applied: Option<Place>, replica: &Replica, snapshot_len: usize) -> Self {
        let last_given = replica.holds().last_given();
        let level = replica.level();
        Self {
            applied,
            applied_at: Instant::now(),
            last_given,
            level,
            snapshot_level: level,
            has_epoch: replica.leadership() > 0,
            since_snapshot: 0,
            snapshot_len,
            reserve: Reserve::new(replica.holds(), snapshot_len),
        }
    }
}

impl StateMachine {
    /// Loads the latest snapshot. Raft replays the later entries. Blocks.
    pub(crate) fn open(archive: Archive) -> io::Result<Self> {
        let (state, progress) = match archive.load()? {
            Some(latest) => read(&latest, &archive.environment)?,
            None => {
                let replica = Replica::new(archive.environment.hash_seed());
                let progress = Progress::new(None, &replica, 0);
                (State { members: StoredMembership::default(), replica }, progress)
            }
        };
        let view = StateView::new(state, progress, archive.environment.clone());
        view.notify_restored();
        Ok(Self { view, archive: Arc::new(archive), recent: Vec::new(), allows_gaps: false })
    }

    pub(crate) fn archive(&self) -> &Archive {
        &self.archive
    }

    /// Returns a handle for reading the state.
    pub(crate) fn view(&self) -> StateView {
        self.view.clone()
    }

    /// Returns the last applied entry. At startup, that is the last one in the snapshot.
    pub(crate) fn applied(&self) -> Option<Place> {
        self.view.progress().applied
    }

    /// Fails unless `index` follows the last applied entry, because skipping entries could grant a held lock.
    fn check_is_next(&self, index: u64) -> io::Result<()> {
        let next = self.applied().map_or(0, |applied| applied.index + 1);
        if index == next || self.allows_gaps {
            return Ok(());
        }
        Err(io::Error::other(format!("refusing to apply entry {index} instead of {next}; restart the node")))
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = Bytes;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<RaftLogId>, RaftMembership)> {
        let applied = self.view.progress().applied;
        Ok((applied.map(Into::into), self.view.state().members.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + Send,
    {
        let _guard = self.view.apply_lock.lock().await;
        let mut since_yield = 0;
        while let Some((entry, responder)) = entries.try_next().await? {
            let record = Record::from(entry);
            self.check_is_next(record.place.index)?;
            let is_effective = self.view.apply(&record)?;
            since_yield += record.content.len();
            self.recent.push(record);
            if let Some(responder) = responder {
                responder.send(is_effective);
            }
            if since_yield >= YIELD_AFTER {
                since_yield = 0;
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        let encoded = self.view.encode_if_small().await;
        self.archive.add(std::mem::take(&mut self.recent), encoded);
        let mut progress = self.view.progress();
        progress.since_snapshot = 0;
        progress.snapshot_level = progress.level;
        SnapshotBuilder { archive: Arc::clone(&self.archive), view: self.view() }
    }

    async fn install_snapshot(&mut self, _: &SnapshotMetaOf<TypeConfig>, snapshot: Bytes) -> io::Result<()> {
        let archive = Arc::clone(&self.archive);
        let applied = self.applied().map(|applied| applied.index);
        let installed = self.view.environment.unblock(move || {
            let read = read(&snapshot, &archive.environment)?;
            if read.1.applied.map(|last| last.index) < applied {
                return Err(io::Error::other(
                    "refusing a snapshot older than the applied state; restart the node",
                ));
            }
            archive.replace(&snapshot)?;
            Ok(read)
        });
        let (state, progress) = installed.await?;
        self.recent.clear();
        let _guard = self.view.apply_lock.lock().await;
        *self.view.state() = state;
        // The snapshot extends the same committed history, so the known ages remain valid.
        self.view.ages().mark(progress.last_given);
        let next_token = self.view.last_given().saturating_add(1);
        self.view.witness().missed(next_token..=progress.last_given);
        *self.view.progress() = progress;
        self.view.notify_restored();
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<RaftSnapshot>> {
        let archive = Arc::clone(&self.archive);
        self.view.environment.unblock(move || archive.load()?.map(raft_snapshot).transpose()).await
    }
}

/// Builds the next snapshot.
pub(crate) struct SnapshotBuilder {
    archive: Arc<Archive>,
    view: StateView,
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = Bytes;

    async fn build_snapshot(&mut self) -> io::Result<RaftSnapshot> {
        let archive = Arc::clone(&self.archive);
        let snapshot = self.view.environment.unblock(move || archive.update()).await?;
        self.view.progress().snapshot_len = snapshot.len();
        raft_snapshot(snapshot)
    }
}

fn raft_snapshot(snapshot: Bytes) -> io::Result<RaftSnapshot> {
    Ok(RaftSnapshot { meta: meta(&snapshot::header(&snapshot)?)?, snapshot })
}

fn meta(header: &Header) -> io::Result<SnapshotMetaOf<TypeConfig>> {
    let (at, members) = &header.members;
    let members = to_raft_membership(members.clone()).map_err(io::Error::other)?;
    Ok(SnapshotMeta {
        last_log_id: header.applied.map(Into::into),
        last_membership: StoredMembership::new(at.map(Into::into), members),
    })
}
