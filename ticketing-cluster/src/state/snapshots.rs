//! Storage backends for the latest snapshot.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use bytes::Bytes;

use crate::files::{at, sync_directory};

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
}

impl Snapshots for SnapshotFile {
    fn load(&self) -> io::Result<Option<Bytes>> {
        match fs::read(self.path()) {
            Ok(bytes) => Ok(Some(bytes.into())),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn replace(&self, snapshot: &Bytes) -> io::Result<()> {
        let temporary = self.directory.join("snapshot.new");
        let mut file = File::create(&temporary).map_err(at(&temporary))?;
        file.write_all(snapshot).and_then(|()| file.sync_all()).map_err(at(&temporary))?;
        fs::rename(&temporary, self.path()).map_err(at(&temporary))?;
        sync_directory(&self.directory)
    }
}
