//! The latest snapshot, and how the next one is made of it.

use std::io;
use std::sync::{Mutex, MutexGuard};

use bytes::Bytes;

use super::replica::Replica;
use super::snapshot;
use super::snapshots::Snapshots;
use crate::environment::Environment;
use crate::record::{Content, Record};

/// Keeps the latest snapshot, and what was applied since.
///
/// The next snapshot is the latest one with that carried out on it, on a thread of its own. So it costs those who
/// apply entries nothing, however many holds there are, and nobody copies the holds.
pub struct Archive {
    latest: Box<dyn Snapshots>,
    pub(super) environment: Environment,
    /// Held while a snapshot is made or replaced. Who reads the latest one does not wait for that: the engine does so between
    /// entries, which would wait, too.
    turn: Mutex<()>,
    /// In the order of the log, behind the latest snapshot.
    behind: Mutex<Vec<Vec<Record>>>,
}

impl Archive {
    /// Creates an archive that stores its snapshot in `latest`.
    pub fn new(latest: impl Snapshots, environment: &Environment) -> Self {
        Self {
            latest: Box::new(latest),
            environment: environment.clone(),
            turn: Mutex::default(),
            behind: Mutex::default(),
        }
    }

    /// Takes what was applied since the last call.
    pub(crate) fn add(&self, records: Vec<Record>) {
        self.behind().push(records);
    }

    /// The latest snapshot. It blocks.
    pub(crate) fn load(&self) -> io::Result<Option<Bytes>> {
        self.latest.load()
    }

    /// Makes a snapshot of all that was [added](Self::add), and keeps it. It blocks.
    pub(crate) fn update(&self) -> io::Result<Bytes> {
        let _turn = self.turn();
        let base = self.latest.load()?;
        let (header, mut replica) = match &base {
            Some(base) => snapshot::read(base, self.environment.hash_seed())?,
            None => (snapshot::Header::default(), Replica::new(self.environment.hash_seed())),
        };
        let snapshot::Header { mut applied, mut members, .. } = header;
        let behind = std::mem::take(&mut *self.behind());
        if let Some(base) = base
            && behind.iter().all(Vec::is_empty)
        {
            return Ok(base);
        }
        for Record { place, content } in behind.into_iter().flatten() {
            match content {
                Content::Blank => {}
                Content::Members(new) => members = (Some(place), new),
                Content::Change(change) => {
                    replica.apply(place.index, &change)?;
                }
            }
            applied = Some(place);
        }
        let made = snapshot::write(applied, members, &replica);
        self.latest.replace(&made)?;
        Ok(made)
    }

    /// Keeps a snapshot that came from elsewhere in place of everything else. It blocks.
    pub(crate) fn replace(&self, snapshot: &Bytes) -> io::Result<()> {
        let _turn = self.turn();
        self.behind().clear();
        self.latest.replace(snapshot)
    }

    fn turn(&self) -> MutexGuard<'_, ()> {
        self.turn.lock().expect("nothing panics that makes a snapshot")
    }

    fn behind(&self) -> MutexGuard<'_, Vec<Vec<Record>>> {
        self.behind.lock().expect("nothing panics that has it")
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
    fn the_latest_snapshot_is_read_while_the_next_one_is_made() {
        let directory = tempfile::tempdir().unwrap();
        for archive in [Archive::in_memory(), Archive::on_disk(directory.path())] {
            assert_eq!(archive.load().unwrap(), None);
            archive.add(vec![Record { place: Place { term: 1, index: 1 }, content: Content::Blank }]);
            let made = archive.update().unwrap();
            let _turn = archive.turn();
            assert_eq!(archive.load().unwrap(), Some(made));
        }
    }
}
