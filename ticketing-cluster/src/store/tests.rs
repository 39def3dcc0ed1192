//! openraft's storage suite, crash recovery, and format compatibility.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;

use futures_util::FutureExt as _;
use openraft::storage::RaftStateMachine as _;
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::{RaftLogReader as _, RaftSnapshotBuilder as _, StorageError};
use tempfile::TempDir;
use ticketing_proto::key::KeyRef;
use ticketing_proto::wire::auth::Secret;

use super::*;
use crate::config::{ClusterConfig, Security};
use crate::engine::{Types, entry_of};
use crate::log::Journal as _;
use crate::log::tests::Scripted;
use crate::record::{Ballot, Change, Content, MAX_LEVEL, Place, Record};

const FIRST_SEGMENT: &str = "log/r-00_000_000_000_000_000_000.wal";

fn config(directory: &Path) -> NodeConfig {
    let cluster = ClusterConfig::new("fixture".to_owned(), Vec::new(), Security::Secret(Secret::default()));
    NodeConfig::new(cluster, 3, Storage::Directory(directory.to_owned()), None)
}

struct InMemory;

impl StoreBuilder<Types, Log, Machine> for InMemory {
    async fn build(&self) -> Result<((), Log, Machine), StorageError<Types>> {
        Ok(((), Log::new(Memory::default()).0, Machine::open(Archive::in_memory()).unwrap()))
    }
}

struct OnDisk;

impl StoreBuilder<Types, Log, Machine, TempDir> for OnDisk {
    async fn build(&self) -> Result<(TempDir, Log, Machine), StorageError<Types>> {
        let directory = tempfile::tempdir().unwrap();
        let Opened { log, machine, .. } = open(&config(directory.path())).await.unwrap();
        Ok((directory, log, machine))
    }
}

#[tokio::test]
async fn memory_is_a_store_as_the_engine_wants_it() {
    Suite::test_all(InMemory).await.unwrap();
}

#[tokio::test]
async fn disk_is_a_store_as_the_engine_wants_it() {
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
    let owner = Owner { cluster: "fixture".to_owned(), id: 3, instance: 7, version };
    Disk::open(&directory.join(LOG), owner).unwrap().0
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
    config.store = Some(std::sync::Arc::new(Full));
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
fn the_log_and_the_snapshot_must_both_be_intact() {
    let directory = fixture("with-snapshot");
    fs::remove_dir_all(directory.path().join(LOG)).unwrap();
    assert_needs_replacement(&directory, "the Raft log is missing");
    let directory = fixture("with-snapshot");
    fs::write(directory.path().join("snapshot"), [1, 0]).unwrap();
    assert_needs_replacement(&directory, "corrupt snapshot");
    fs::remove_file(directory.path().join("snapshot")).unwrap();
    assert_needs_replacement(&directory, "the snapshot is missing");
}

#[test]
fn the_log_version_follows_the_feature_level() {
    let directory = directory_with(&[(0, &segment(10))]);
    let version = || Scan::of(&directory.path().join(LOG)).unwrap().owner.unwrap().version;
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
    let (log, snapshot) = (directory_with(&[]), fixture("with-snapshot"));
    drop(disk(log.path(), MAX_LEVEL + 1));
    fs::write(snapshot.path().join("snapshot"), [200; 20]).unwrap();
    for directory in [log, snapshot] {
        let error = reopen(directory.path()).err().unwrap();
        assert!(error.ends_with("requires a newer release of Ticketing; upgrade this node"), "{error}");
    }
}

/// Copies a state directory written by release 741c9fa. See `tests/fixtures/741c9fa/README.md`.
fn fixture(name: &str) -> TempDir {
    let directory = directory_with(&[]);
    for (path, bytes) in contents(&Path::new("tests/fixtures/741c9fa").join(name)) {
        fs::write(directory.path().join(path), bytes).unwrap();
    }
    directory
}

/// Applies the whole log and checks what both fixtures have in common.
async fn replay(opened: &mut Opened) {
    let entries = entries(opened).into_iter().map(|record| Ok((entry_of(record).unwrap(), None)));
    opened.machine.apply(futures_util::stream::iter(entries)).await.unwrap();
    let (_, members) = opened.machine.applied_state().await.unwrap();
    assert!(members.voter_ids().eq([1, 2, 3]));
    let member = members.membership().get_node(&3).unwrap();
    assert_eq!((member.instance, member.peer_address.as_str()), (opened.instance, "127.0.0.1:28703"));
    assert_eq!(opened.log.read_vote().await.unwrap(), Some(Ballot { term: 1, node: 1, is_won: true }.into()));
    assert_eq!(opened.machine.view().level(), BASE_LEVEL);
}

/// Returns the token and the lease of a held key.
fn hold(opened: &Opened, key: &str) -> Option<(u64, u16)> {
    let hold = opened.machine.view().inspect(|holds, _| holds.hold(KeyRef::new(key.as_bytes()).unwrap()))?;
    Some((hold.token.value(), hold.lease.secs()))
}

#[tokio::test]
async fn opens_a_released_log() {
    let directory = fixture("log-only");
    let mut opened = reopen(directory.path()).unwrap();
    replay(&mut opened).await;
    let holds = ["alpha", "beta", "gamma"].map(|key| hold(&opened, key));
    assert_eq!(holds, [Some((1000, 250)), None, Some((1002, 200))]);
}

#[tokio::test]
async fn opens_a_released_snapshot_and_the_log_after_it() {
    let directory = fixture("with-snapshot");
    let mut opened = reopen(directory.path()).unwrap();
    let holds = |opened: &Opened| [0, 126, 1, 127].map(|n| hold(opened, &format!("bench-bef2f8a2-{n}")));
    let totals =
        |opened: &Opened| opened.machine.view().inspect(|holds, _| (holds.len(), holds.last_given()));
    assert_eq!(opened.machine.applied(), Some(Place { term: 1, index: 7669 }));
    assert_eq!(holds(&opened), [Some((317_997, 30)), Some((318_060, 30)), None, None]);
    assert_eq!(totals(&opened), (64, 318_060));
    replay(&mut opened).await;
    assert_eq!(holds(&opened), [None, None, Some((318_061, 30)), Some((318_124, 30))]);
    assert_eq!(totals(&opened), (64, 318_124));
}

/// A rollback depends on this.
#[test]
fn the_base_level_is_written_in_the_released_format() {
    use raft_log::codeq::{Decode as _, Encode as _};

    let directory = fixture("with-snapshot");
    let released = contents(directory.path());
    let applied = reopen(directory.path()).unwrap().machine.applied().unwrap();
    let archive = Archive::on_disk(directory.path());
    archive.add(vec![Record { place: applied, content: Content::Blank }], None);
    archive.update().unwrap();
    let rewritten = contents(directory.path());
    assert!(released.iter().all(|(path, bytes)| rewritten[path] == *bytes));

    let segment = &released[Path::new(FIRST_SEGMENT)];
    let (mut rest, mut encoded) = (&segment[..], Vec::new());
    while !rest.is_empty() {
        raft_log::RaftLogRecord::<crate::log::tests::Form>::decode(&mut rest)
            .unwrap()
            .encode(&mut encoded)
            .unwrap();
    }
    assert!(encoded == *segment);
}

#[tokio::test]
async fn encoding_the_live_state_gives_the_same_snapshot_as_replaying_the_log() {
    let mut snapshots = Vec::new();
    for snapshot_after in [0, usize::MAX] {
        let directory = fixture("with-snapshot");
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
