//! openraft's storage suite and crash recovery.

mod copies;
mod order;
mod released;
mod watermark;

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::path::PathBuf;

use futures_util::FutureExt as _;
use openraft::storage::RaftStateMachine as _;
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::{RaftLogReader as _, RaftSnapshotBuilder as _, StorageError};
use tempfile::TempDir;
use ticketing_proto::wire::auth::Secret;

use super::*;
use crate::config::{ClusterConfig, Security};
use crate::log::tests::Scripted;
use crate::log::{Journal as _, Log};
use crate::raft_types::{TypeConfig, to_raft_entry};
use crate::record::{Ballot, Change, Content, MAX_LEVEL, Place, Record};

const FIRST_SEGMENT: &str = "log/r-00_000_000_000_000_000_000.wal";

fn config(directory: &Path) -> NodeConfig {
    let cluster = ClusterConfig::new("fixture".to_owned(), Vec::new(), Security::Secret(Secret::default()));
    NodeConfig::new(cluster, 3, Storage::Directory(directory.to_owned()), None)
}

fn with_gaps<G>(guard: G, mut log: Log, mut machine: StateMachine) -> (G, Log, StateMachine) {
    (log.allows_gaps, machine.allows_gaps) = (true, true);
    (guard, log, machine)
}

struct InMemory;

impl StoreBuilder<TypeConfig, Log, StateMachine> for InMemory {
    async fn build(&self) -> Result<((), Log, StateMachine), StorageError<TypeConfig>> {
        Ok(with_gaps(
            (),
            Log::new(Memory::default(), None).0,
            StateMachine::open(Archive::in_memory()).unwrap(),
        ))
    }
}

struct OnDisk;

impl StoreBuilder<TypeConfig, Log, StateMachine, TempDir> for OnDisk {
    async fn build(&self) -> Result<(TempDir, Log, StateMachine), StorageError<TypeConfig>> {
        let directory = tempfile::tempdir().unwrap();
        let Opened { log, machine, .. } = open(&config(directory.path())).await.unwrap();
        Ok(with_gaps(directory, log, machine))
    }
}

// The suite sleeps after each purge, in case the store purges in the background.
#[tokio::test(start_paused = true)]
async fn the_memory_store_passes_the_openraft_suite() {
    Suite::test_all(InMemory).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_disk_store_passes_the_openraft_suite() {
    Suite::test_all(OnDisk).await.unwrap();
}

const BALLOT: Ballot = Ballot { term: 3, node: 2, is_won: true };

/// Entries 0 to 9, with 100 bytes each.
fn records() -> Vec<Record> {
    let commands = |index| vec![index as u8; 100].into();
    let change = |index| Change::Batch { leadership: 7, number: index, commands: commands(index) };
    let record = |index| Record { place: Place { term: 3, index }, content: Content::Change(change(index)) };
    (0..10).map(record).collect()
}

/// Opens the log directly. Dropping it syncs it.
fn disk(directory: &Path, version: u16) -> Disk {
    fs::create_dir_all(directory.join(LOG)).unwrap();
    let header = LogHeader { cluster: "fixture".to_owned(), id: 3, instance: 7, version };
    Disk::open(&directory.join(LOG), header).unwrap().0
}

/// Returns a segment with a vote and the first `count` of [`records`].
fn segment(count: usize) -> Vec<u8> {
    let directory = tempfile::tempdir().unwrap();
    let mut log = disk(directory.path(), BASE_LEVEL);
    log.save_ballot(BALLOT).unwrap();
    log.append(records()[..count].to_vec()).unwrap();
    drop(log);
    fs::read(directory.path().join(FIRST_SEGMENT)).unwrap()
}

fn directory_with(segments: &[(usize, &[u8])]) -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    let log = directory.path().join(LOG);
    fs::create_dir(&log).unwrap();
    for &(offset, bytes) in segments {
        fs::write(Disk::config(&log).unwrap().wal.chunk_path(raft_log::ChunkId(offset as u64)), bytes)
            .unwrap();
    }
    directory
}

fn contents(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let entries = [directory.to_owned(), directory.join(LOG)].into_iter().flat_map(fs::read_dir).flatten();
    let files = entries.map(|entry| entry.unwrap().path()).filter(|path| path.is_file());
    files.map(|path| (path.strip_prefix(directory).unwrap().to_owned(), fs::read(path).unwrap())).collect()
}

/// Opens a directory. Asserts that `check` agrees, and that neither a check nor a refusal changes any data.
fn reopen(directory: &Path) -> Result<Opened, String> {
    let before = contents(directory);
    let checked = check(&config(directory)).map_err(|error| error.to_string());
    assert!(contents(directory) == before, "the check modified the directory");
    let opened = open_blocking(&config(directory)).map_err(|error| error.to_string());
    assert_eq!(checked.as_ref().err(), opened.as_ref().err());
    let after = contents(directory);
    assert!(opened.is_ok() || before.iter().all(|(path, bytes)| after.get(path) == Some(bytes)));
    opened
}

fn entries(opened: &mut Opened) -> Vec<Record> {
    opened
        .log
        .try_get_log_entries(..)
        .now_or_never()
        .unwrap()
        .unwrap()
        .into_iter()
        .map(Record::from)
        .collect()
}

#[track_caller]
fn assert_recovers(segments: &[(usize, &[u8])], count: usize) {
    let directory = directory_with(segments);
    let mut opened = reopen(directory.path()).unwrap();
    assert_eq!(entries(&mut opened), records()[..count]);
    assert_eq!(opened.log.read_vote().now_or_never().unwrap().unwrap(), Some(BALLOT.into()));
}

#[track_caller]
fn assert_needs_replacement(directory: &TempDir, problem: &str) {
    let error = reopen(directory.path()).err().expect("opened a damaged directory");
    for part in [directory.path().to_str().unwrap(), problem, "`ticketing cluster replace 3 NEW-ID`"] {
        assert!(error.contains(part), "{error}");
    }
}

#[tokio::test]
async fn open_fails_unless_the_log_can_be_synced() {
    struct Full;
    impl crate::opened::Store for Full {
        fn open(&self, _: &Environment) -> io::Result<Opened> {
            let journal = Scripted::new(|durable| durable(Err(ErrorKind::StorageFull.into())));
            Opened::new(journal, Archive::in_memory(), 7)
        }
    }
    let mut config = config(Path::new("unused"));
    config.store = Some(Arc::new(Full));
    assert_eq!(open(&config).await.err().map(|error| error.kind()), Some(ErrorKind::StorageFull));
}

#[test]
fn an_incomplete_last_record_is_truncated() {
    let whole = segment(10);
    for end in segment(9).len()..whole.len() {
        assert_recovers(&[(0, &whole[..end])], 9);
    }
}

#[test]
fn a_zeroed_tail_is_truncated() {
    assert_recovers(&[(0, &[segment(9), vec![0; 5000]].concat())], 9);
    let ends: Vec<_> = (1..=10).map(|count| segment(count).len()).collect();
    for boundary in [512, 1024, 1536] {
        let mut torn = segment(10);
        torn[boundary..].fill(0);
        let intact = ends.partition_point(|&end| end <= boundary);
        assert_recovers(&[(0, &torn)], intact);
        // The next segment is created before this one is synced.
        assert_recovers(&[(0, &torn), (torn.len(), &[])], intact);
    }
    let whole = segment(10);
    assert_recovers(&[(0, &whole), (whole.len(), &[0; 600])], 10);
}

#[test]
fn damage_that_may_hide_acknowledged_entries_is_refused() {
    let whole = segment(10);
    let len = whole.len();
    for zeroed in [512..1024, len - 20..len, 0..len] {
        let mut damaged = whole.clone();
        damaged[zeroed].fill(0);
        assert_needs_replacement(&directory_with(&[(0, &damaged)]), "is corrupt at byte");
    }
    assert_needs_replacement(&directory_with(&[(0, &whole[..len - 1]), (len, &whole)]), "closed segment");
    assert_needs_replacement(&directory_with(&[(0, &whole), (2 * len, &whole)]), "segment is missing");
}

#[test]
fn a_flipped_bit_is_refused() {
    let whole = segment(3);
    // The lowest bit of each byte, which may be a flag, and one other bit.
    for bit in (0..whole.len()).flat_map(|byte| [8 * byte, 8 * byte + 1 + byte % 7]) {
        let mut damaged = whole.clone();
        damaged[bit / 8] ^= 1 << (bit % 8);
        let directory = directory_with(&[(0, &damaged)]);
        assert!(check(&config(directory.path())).is_err(), "bit {bit}");
        // Opening costs several fsyncs.
        if bit % 31 == 0 {
            assert_needs_replacement(&directory, "is corrupt at byte");
        }
    }
}

#[tokio::test]
async fn a_directory_is_in_use_until_its_last_snapshot_is_written() {
    let directory = tempfile::tempdir().unwrap();
    let config = config(directory.path());
    let Opened { log, closed, mut machine, .. } = open(&config).await.unwrap();
    let mut builder = machine.get_snapshot_builder().await;
    drop((log, machine));
    assert_eq!(open(&config).await.err().map(|error| error.kind()), Some(ErrorKind::WouldBlock));
    builder.build_snapshot().await.unwrap();
    drop(builder);
    closed.wait().await;
    open(&config).await.unwrap();
}

#[tokio::test]
async fn a_directory_is_in_use_until_a_cancelled_write_has_ended() {
    let directory = tempfile::tempdir().unwrap();
    let config = config(directory.path());
    let Opened { log, closed, .. } = open(&config).await.unwrap();
    let (finish, finished) = std::sync::mpsc::channel();
    let write = move || finished.recv().map_err(io::Error::other);
    assert!(log.write_beside(&config.environment, write).now_or_never().is_none());
    drop(log);
    let mut closed = std::pin::pin!(closed.wait());
    assert!(tokio::time::timeout(std::time::Duration::from_millis(50), &mut closed).await.is_err());
    finish.send(()).unwrap();
    closed.await;
    open(&config).await.unwrap();
}

#[tokio::test]
async fn a_directory_is_private_to_one_node_and_can_be_checked_while_in_use() {
    let parent = tempfile::tempdir().unwrap();
    let directory = parent.path().join("a/b/state");
    check(&config(&directory)).unwrap();
    assert!(!parent.path().join("a").exists());
    let Opened { log, closed, .. } = open(&config(&directory)).await.unwrap();
    assert_eq!(fs::metadata(&directory).unwrap().permissions().mode() & 0o777, 0o700);
    check(&config(&directory)).unwrap();
    assert_eq!(open(&config(&directory)).await.err().unwrap().kind(), ErrorKind::WouldBlock);
    drop(log);
    closed.wait().await;

    for (cluster, id) in [("fixture", 2), ("other", 3)] {
        let mut config = config(&directory);
        (config.cluster.name, config.id) = (cluster.to_owned(), id);
        let expected = format!("belongs to node 3 of cluster \"fixture\", not to node {id} of {cluster:?}");
        for error in [check(&config).unwrap_err(), open(&config).await.err().unwrap()] {
            assert!(
                error.kind() == ErrorKind::InvalidInput && error.to_string().contains(&expected),
                "{error}"
            );
        }
    }
    assert!(check(&config(&directory.join(FIRST_SEGMENT))).is_err(), "not a directory");
}

#[test]
#[ignore = "needs root"]
fn later_segments_belong_to_the_owner_of_the_directory() {
    let directory = directory_with(&[]);
    let path = directory.path().join(LOG);
    chown(&path, Some(65_534), None).expect("only root can change an owner");
    let mut log = disk(directory.path(), BASE_LEVEL);
    for (record, count) in records().into_iter().zip([2, 3]) {
        let change = Change::Batch { leadership: 7, number: 0, commands: vec![1; 16 << 20].into() };
        log.append(vec![Record { content: Content::Change(change), ..record }]).unwrap();
        let owner = |(_, path): (u64, PathBuf)| path.metadata().unwrap().uid();
        let owners: Vec<u32> = segments(&path).unwrap().into_iter().map(owner).collect();
        assert_eq!(owners, vec![65_534; count]);
    }
}

#[test]
fn the_log_and_the_snapshot_must_both_be_intact() {
    let directory = fixture("0.1.1/with-snapshot");
    fs::remove_dir_all(directory.path().join(LOG)).unwrap();
    assert_needs_replacement(&directory, "the Raft log is missing");
    let directory = fixture("0.1.1/with-snapshot");
    fs::write(directory.path().join("snapshot"), [1, 0]).unwrap();
    assert_needs_replacement(&directory, "corrupt snapshot");
    fs::remove_file(directory.path().join("snapshot")).unwrap();
    assert_needs_replacement(&directory, "the snapshot is missing");
}

#[test]
fn the_log_version_follows_the_feature_level() {
    let directory = directory_with(&[(0, &segment(10))]);
    let version = || Scan::of(&directory.path().join(LOG)).unwrap().header.unwrap().version;
    let raise = |level| {
        let content = Content::Change(Change::Level { level });
        disk(directory.path(), BASE_LEVEL)
            .append(vec![Record { place: Place { term: 3, index: 10 }, content }])
    };
    assert_eq!(raise(MAX_LEVEL + 1).unwrap_err().kind(), ErrorKind::Unsupported);
    assert_eq!(version(), BASE_LEVEL);
    raise(MAX_LEVEL).unwrap();
    assert_eq!(version(), MAX_LEVEL);
    assert_eq!(entries(&mut reopen(directory.path()).unwrap()).len(), 11);
}

#[test]
fn data_from_a_newer_release_asks_for_an_upgrade() {
    let (log, snapshot) = (directory_with(&[]), fixture("0.1.1/with-snapshot"));
    drop(disk(log.path(), MAX_LEVEL + 1));
    fs::write(snapshot.path().join("snapshot"), [200; 20]).unwrap();
    for directory in [log, snapshot] {
        let error = reopen(directory.path()).err().unwrap();
        assert!(error.ends_with("requires a newer release of Ticketing; upgrade this node"), "{error}");
    }
}

/// Copies a state directory written by a release. See the READMEs in `tests/fixtures`.
fn fixture(name: &str) -> TempDir {
    let directory = directory_with(&[]);
    for (path, bytes) in contents(&Path::new("tests/fixtures").join(name)) {
        fs::write(directory.path().join(path), bytes).unwrap();
    }
    directory
}

/// Applies the entries after the snapshot.
async fn replay(opened: &mut Opened) {
    let applied = opened.machine.applied();
    let entries = entries(opened).into_iter().filter(|record| Some(record.place) > applied);
    let entries = entries.map(|record| Ok((to_raft_entry(record).unwrap(), None)));
    opened.machine.apply(futures_util::stream::iter(entries)).await.unwrap();
}

#[tokio::test]
async fn encoding_the_live_state_gives_the_same_snapshot_as_replaying_the_log() {
    for name in [
        "0.1.1/with-snapshot",
        "0.1.2/log-only",
        "0.1.3/log-only",
        "0.1.4/log-only",
        "0.1.5/log-only",
        "0.1.13/level-1/with-snapshot",
        "0.1.13/level-7/log-only",
    ] {
        assert_snapshots_agree(name).await;
    }
}

async fn assert_snapshots_agree(name: &str) {
    let mut snapshots = Vec::new();
    for snapshot_after in [0, usize::MAX] {
        let directory = fixture(name);
        let mut config = config(directory.path());
        config.environment.snapshot_after = snapshot_after;
        let mut opened = open_blocking(&config).unwrap();
        replay(&mut opened).await;
        let file = SnapshotFile::new(directory.path()).path();
        if snapshot_after > 0 {
            // Only a replay needs the previous snapshot.
            fs::remove_file(&file).unwrap();
        }
        let built = opened.machine.get_snapshot_builder().await.build_snapshot().await.unwrap();
        assert_eq!(built.meta.last_log_id.map(Place::from), opened.machine.applied());
        assert_eq!(fs::read(file).unwrap(), built.snapshot);
        snapshots.push(built.snapshot);
    }
    assert_eq!(snapshots[0], snapshots[1]);
}
