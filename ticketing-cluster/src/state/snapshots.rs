//! Storage backends for the latest snapshot.

use std::io::{self, BufReader};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use bytes::Bytes;

use super::snapshot;
use crate::files::{open_existing, read_existing, replace_file};
use crate::record::{Members, Place};

/// Stores the latest snapshot. Both methods may block.
pub trait Snapshots: Send + Sync + 'static {
    /// Returns the latest snapshot, if there is one.
    fn load(&self) -> io::Result<Option<Bytes>>;

    /// Replaces the snapshot atomically and durably.
    fn replace(&self, snapshot: &Bytes) -> io::Result<()>;
}

#[derive(Default)]
pub(crate) struct SnapshotInMemory(Mutex<Option<Bytes>>);

impl Snapshots for SnapshotInMemory {
    fn load(&self) -> io::Result<Option<Bytes>> {
        Ok(self.0.lock().expect("not poisoned").clone())
    }

    fn replace(&self, snapshot: &Bytes) -> io::Result<()> {
        *self.0.lock().expect("not poisoned") = Some(snapshot.clone());
        Ok(())
    }
}

pub(crate) struct SnapshotFile {
    directory: PathBuf,
}

impl SnapshotFile {
    pub(crate) fn new(directory: &Path) -> Self {
        Self { directory: directory.to_owned() }
    }

    pub(crate) fn path(&self) -> PathBuf {
        self.directory.join("snapshot")
    }

    /// Verifies the snapshot without loading it, and returns the last entry that it includes and its members.
    /// Blocks.
    pub(crate) fn verify(&self) -> io::Result<(Option<Place>, Members)> {
        let Some(file) = open_existing(&self.path())? else { return Ok(Default::default()) };
        let len = file.metadata()?.len();
        let header = snapshot::verify(BufReader::new(file), len)?;
        Ok((header.applied, header.members.1))
    }
}

impl Snapshots for SnapshotFile {
    fn load(&self) -> io::Result<Option<Bytes>> {
        Ok(read_existing(&self.path())?.map(Bytes::from))
    }

    fn replace(&self, snapshot: &Bytes) -> io::Result<()> {
        replace_file(&self.path(), snapshot)
    }
}
