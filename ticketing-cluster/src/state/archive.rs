//! Stores and builds snapshots.

use std::io;
use std::sync::{Mutex, MutexGuard, OnceLock};

use bytes::Bytes;

use super::replica::Replica;
use super::snapshot;
use super::snapshots::Snapshots;
use crate::environment::Environment;
use crate::record::{Content, Record};

/// Stores the latest snapshot and builds the next one.
///
/// A large state is rebuilt on another thread from the latest snapshot and the entries applied since, so that
/// it never delays the state machine. A small state arrives already encoded, which saves applying each entry
/// twice.
pub struct Archive {
    latest: Box<dyn Snapshots>,
    pub(super) environment: Environment,
    /// Held while a snapshot is built or replaced. Reads do not take it, because Raft reads the snapshot
    /// between entries and would stall.
    write_lock: Mutex<()>,
    /// The entries applied since the latest snapshot, in log order.
    pending: Mutex<Vec<Applied>>,
    log: OnceLock<Box<dyn Send + Sync>>,
}

/// Consecutive applied entries.
struct Applied {
    records: Vec<Record>,
    /// The snapshot after the last of them, if it is already encoded.
    encoded: Option<Bytes>,
}

impl Archive {
    /// Creates an archive that stores its snapshot in `latest`.
    pub fn new(latest: impl Snapshots, environment: &Environment) -> Self {
        Self {
            latest: Box::new(latest),
            environment: environment.clone(),
            write_lock: Mutex::default(),
            pending: Mutex::default(),
            log: OnceLock::new(),
        }
    }

    /// Keeps `log` open for as long as the archive exists. A snapshot can still be written after Raft has stopped, and
    /// the log's lock keeps another node out of the directory meanwhile.
    pub(crate) fn keep_open(&self, log: impl Send + Sync + 'static) {
        self.log.get_or_init(|| Box::new(log));
    }

    /// Takes the entries applied since the last call, and optionally the resulting snapshot.
    ///
    /// With a snapshot, [`update`](Self::update) only frees the entries, which keeps that work off the Raft
    /// thread.
    pub(crate) fn add(&self, records: Vec<Record>, encoded: Option<Bytes>) {
        self.pending().push(Applied { records, encoded });
    }

    /// Returns the latest snapshot. Blocks.
    pub(crate) fn load(&self) -> io::Result<Option<Bytes>> {
        self.latest.load()
    }

    /// Builds and stores a snapshot that includes all [added](Self::add) entries. Blocks.
    pub(crate) fn update(&self) -> io::Result<Bytes> {
        let _guard = self.write_lock();
        let pending = std::mem::take(&mut *self.pending());
        if let Some(Applied { encoded: Some(encoded), .. }) = pending.last() {
            self.latest.replace(encoded)?;
            return Ok(encoded.clone());
        }
        let base = self.latest.load()?;
        let (header, mut replica) = match &base {
            Some(base) => snapshot::read(base, self.environment.hash_seed())?,
            None => (snapshot::Header::default(), Replica::new(self.environment.hash_seed())),
        };
        let snapshot::Header { mut applied, mut members, .. } = header;
        if let Some(base) = base
            && pending.iter().all(|applied| applied.records.is_empty())
        {
            return Ok(base);
        }
        for Record { place, content } in pending.into_iter().flat_map(|applied| applied.records) {
            match content {
                Content::Blank => {}
                Content::Members(new) => members = (Some(place), new),
                Content::Change(change) => {
                    replica.apply(place.index, &change)?;
                }
            }
            applied = Some(place);
        }
        let built = snapshot::write(applied, members, &replica);
        self.latest.replace(&built)?;
        Ok(built)
    }

    /// Stores a snapshot from the leader, and discards the added entries. Blocks.
    pub(crate) fn replace(&self, snapshot: &Bytes) -> io::Result<()> {
        let _guard = self.write_lock();
        self.pending().clear();
        self.latest.replace(snapshot)
    }

    fn write_lock(&self) -> MutexGuard<'_, ()> {
        self.write_lock.lock().expect("not poisoned")
    }

    fn pending(&self) -> MutexGuard<'_, Vec<Applied>> {
        self.pending.lock().expect("not poisoned")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::Place;
    use crate::state::{SnapshotFile, SnapshotInMemory};

    impl Archive {
        pub(crate) fn in_memory() -> Self {
            Self::new(SnapshotInMemory::default(), &Environment::default())
        }

        pub(crate) fn on_disk(directory: &std::path::Path) -> Self {
            Self::new(SnapshotFile::new(directory), &Environment::default())
        }
    }

    #[test]
    fn the_latest_snapshot_is_readable_while_the_next_is_built() {
        let directory = tempfile::tempdir().unwrap();
        for archive in [Archive::in_memory(), Archive::on_disk(directory.path())] {
            assert_eq!(archive.load().unwrap(), None);
            archive.add(vec![Record { place: Place { term: 1, index: 1 }, content: Content::Blank }], None);
            let built = archive.update().unwrap();
            let _guard = archive.write_lock();
            assert_eq!(archive.load().unwrap(), Some(built));
        }
    }
}
