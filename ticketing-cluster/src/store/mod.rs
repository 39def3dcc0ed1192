//! Opens and validates a node's persistent state: the Raft log, its watermark and the latest snapshot.

#[cfg(test)]
mod tests;

use std::fs::DirBuilder;
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;
use std::sync::Arc;

use ticketing_host::owner::{check_link, inherit_owner};
use ticketing_proto::lock::Checkpoints;

use crate::config::{NodeConfig, Storage};
use crate::environment::Environment;
use crate::files::{at, check_writable, inherit_owners, sync_ancestors, sync_directory, sync_existing};
use crate::log::{Disk, LogHeader, Mark, Memory, Scan, WatermarkFile, is_copy, segments};
use crate::opened::{Opened, check_complete, check_synced};
use crate::record::{BASE_LEVEL, Members};
use crate::state::{
    Archive, SnapshotFile, SnapshotInMemory, Snapshots as _, StateMachine, replay_checkpoints,
};

/// The log's subdirectory in the state directory.
const LOG: &str = "log";
/// The watermark's file. It is outside the log's directory, so that it also reveals an outdated copy of that.
const WATERMARK: &str = "synced";

/// Opens the node's state, or creates it. Everything in the returned log is durable.
pub(crate) async fn open(config: &NodeConfig) -> io::Result<Opened> {
    let owned = config.clone();
    let opened = config.environment.unblock(move || open_blocking(&owned)).await?;
    // Raft acknowledges the entries and the vote that it finds without writing them again, but after a
    // process crash they may exist only in the page cache.
    opened.log.flush().await?;
    Ok(opened)
}

/// Runs the validation of [`open`] without creating, locking or modifying anything, or loading the state. Returns
/// the stored members. Blocks.
pub(crate) fn check(config: &NodeConfig) -> io::Result<Members> {
    let Storage::Directory(directory) = &config.storage else { return Ok(Members::default()) };
    let log = directory.join(LOG);
    Disk::config(&log)?;
    let scan = validate(directory, config)?;
    let files = segments(&log)?.into_iter().map(|(_, path)| path);
    files.chain([log, directory.clone()]).try_for_each(|path| check_writable(&path))?;
    Ok(scan.members.unwrap_or_default())
}

/// Reads the checkpoints in the state directory of a stopped node, without modifying it (`CP-6`). Blocks.
///
/// The result includes entries that may not have committed, whose jobs did run or start. It lacks what the node
/// had not received, so merge the results of all surviving nodes.
///
/// Returns `None` if the directory has never been that of a serving cluster's node. Any
/// [checkpoints that it was to start with](NodeConfig::checkpoints) are then still the current ones.
///
/// # Errors
/// Fails if the log or the snapshot is missing, unreadable or damaged.
#[doc(hidden)]
pub fn read_checkpoints(directory: &Path) -> io::Result<Option<Checkpoints>> {
    let log = directory.join(LOG);
    let scan = Scan::with_entries(&log)?;
    let latest = SnapshotFile::new(directory).load()?;
    if scan.header.is_none() && (log.exists() || latest.is_some()) {
        return Err(at(directory)(io::Error::new(ErrorKind::NotFound, "the Raft log is missing")));
    }
    replay_checkpoints(latest, scan.purged, &scan.entries.unwrap_or_default()).map_err(at(directory))
}

/// Lets a stopped node start from a copy of its state directory. Returns `false`, and changes nothing, if the node
/// would not take the directory for a copy. Blocks.
///
/// This is safe only if the original has not run since the copy was made, and never runs again. A crash leaves the
/// directory either adopted or unchanged. The next start still checks the log for lost data.
///
/// # Errors
/// Fails if the directory has no Raft log, is in use, or cannot be read or written.
#[doc(hidden)]
pub fn adopt_copy(directory: &Path) -> io::Result<bool> {
    let log = directory.join(LOG);
    if segments(&log)?.is_empty() {
        let why = "there is no Raft log, so this is not a node's state directory";
        return Err(at(directory)(io::Error::new(ErrorKind::InvalidInput, why)));
    }
    let _lock = Disk::lock(&log)?;
    inherit_owners(&log)?;
    let path = directory.join(WATERMARK);
    match Mark::read(&path)? {
        Some(mark) if is_copy(&path)? => WatermarkFile::create(path, mark).map(|_| true),
        _ => Ok(false),
    }
}

fn open_blocking(config: &NodeConfig) -> io::Result<Opened> {
    let environment = &config.environment;
    match (&config.store, &config.storage) {
        (Some(store), _) => store.open(environment),
        (None, Storage::Directory(directory)) => open_directory(directory, config),
        (None, Storage::Memory) => {
            let archive = Archive::new(SnapshotInMemory::default(), environment);
            Opened::new(Memory::default(), archive, new_instance(environment))
        }
    }
}

fn open_directory(directory: &Path, config: &NodeConfig) -> io::Result<Opened> {
    let log = directory.join(LOG);
    check_link(&log)?;
    // The files contain every key and the tokens that release them.
    DirBuilder::new().recursive(true).mode(0o700).create(&log).map_err(at(&log))?;
    inherit_owner(&log);
    let lock = Disk::lock(&log)?;
    inherit_owners(&log)?;
    segments(&log)?.iter().try_for_each(|(_, path)| sync_existing(path))?;
    sync_existing(&SnapshotFile::new(directory).path())?;
    sync_directory(&log)?;
    sync_directory(directory)?;
    sync_ancestors(directory)?;

    let scan = validate(directory, config)?;
    let snapshot = SnapshotFile::new(directory);
    let path = snapshot.path();
    let machine = StateMachine::open(Archive::new(snapshot, &config.environment)).map_err(at(&path))?;
    let position = scan.end.unwrap_or(0);
    scan.repair()?;
    drop(lock);
    let header = LogHeader {
        cluster: config.cluster.name.clone(),
        id: config.id,
        instance: new_instance(&config.environment),
        version: BASE_LEVEL,
    };
    let (disk, instance) = Disk::open(&log, header)?;
    // The segments were synced above.
    let watermark = WatermarkFile::create(directory.join(WATERMARK), Mark { instance, position })?;
    Ok(Opened::from_parts(disk, Some(Arc::new(watermark)), machine, instance))
}

fn new_instance(environment: &Environment) -> u128 {
    u128::from_le_bytes(environment.random_bytes())
}

/// Reads and validates a state directory, and adds the remedy to errors about lost data.
fn validate(directory: &Path, config: &NodeConfig) -> io::Result<Scan> {
    read(directory, config).map_err(|error| {
        if error.kind() != ErrorKind::InvalidData {
            return error;
        }
        let message = format!(
            "{error}. To replace this node, give it a new id in the cluster file, start it with an empty state \
             directory, and run `ticketing cluster replace {} NEW-ID`. If no quorum remains, stop all \
             nodes and wait 250 s (or --t2-max-lease) for their leases to expire. Then bootstrap a cluster with a new \
             name and a first token above all earlier tokens",
            config.id
        );
        io::Error::new(ErrorKind::InvalidData, message)
    })
}

fn read(directory: &Path, config: &NodeConfig) -> io::Result<Scan> {
    // The order matters if the node is running. It writes the log before it raises the watermark, and saves a
    // snapshot before it purges the entries that the snapshot covers.
    let mark = Mark::read(&directory.join(WATERMARK))?;
    let mut scan = Scan::of(&directory.join(LOG))?;
    if let Some(header) = &scan.header {
        header.check(directory, &config.cluster.name, config.id)?;
        check_not_a_copy(directory)?;
    }
    let snapshot = SnapshotFile::new(directory);
    let (applied, members) = snapshot.verify().map_err(at(&snapshot.path()))?;
    scan.members.get_or_insert(members);
    check_complete(scan.is_used, scan.purged, applied).map_err(at(directory))?;
    // A release before 0.1.3 ignored the watermark, and may have created another log here after a rollback.
    let is_for_log = |mark: &Mark| scan.header.as_ref().is_none_or(|header| header.instance == mark.instance);
    let synced = mark.filter(is_for_log).map_or(0, |mark| mark.position);
    check_synced(scan.end.unwrap_or(0), synced).map_err(at(directory))?;
    Ok(scan)
}

/// Rejects a copy, because the original may have voted and stored entries since it was made (`CL-18`).
fn check_not_a_copy(directory: &Path) -> io::Result<()> {
    if !is_copy(&directory.join(WATERMARK))? {
        return Ok(());
    }
    let shown = directory.display();
    let message = format!(
        "{shown} is a copy, such as a restored backup, so this node could grant held locks again and repeat tokens. \
         Follow \"Replace a node\" in docs/runbooks.md, or \"Restore a cluster\" if no quorum remains. If you have \
         moved the directory, run `ticketing cluster adopt --state-dir {shown}`, which is safe only if the original \
         has not run since the copy was made"
    );
    Err(io::Error::new(ErrorKind::InvalidInput, message))
}
