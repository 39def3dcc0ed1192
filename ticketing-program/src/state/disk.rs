//! The file operations of the state directory.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;

use ticketing_host::owner::inherit_owner;

/// The I/O steps that change a file. Tests implement this trait to inject a fault at each step.
pub(super) trait Disk: Send {
    fn write(&mut self, file: &mut File, bytes: &[u8]) -> io::Result<usize> {
        file.write(bytes)
    }

    /// Overwrites the start of a file. The bytes fit in one sector, so a crash leaves all or none of them.
    fn write_header(&mut self, file: &File, bytes: &[u8]) -> io::Result<()> {
        file.write_all_at(bytes, 0)
    }

    fn sync(&mut self, file: &File) -> io::Result<()> {
        file.sync_all()
    }

    fn rename(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }
}

pub(super) struct System;

impl Disk for System {}

impl dyn Disk {
    /// Writes `bytes` at the file's cursor and syncs the file.
    pub(super) fn write_synced(&mut self, file: &mut File, bytes: &[u8]) -> io::Result<()> {
        DiskWriter { disk: self, file }.write_all(bytes)?;
        self.sync(file)
    }

    /// Appends to the temporary file at `path`.
    pub(super) fn append(&mut self, file: &mut File, path: &Path, bytes: &[u8]) -> io::Result<()> {
        DiskWriter { disk: self, file }.write_all(bytes).map_err(|error| discard(path, &error))
    }

    /// Syncs the temporary file at `path`.
    pub(super) fn complete(&mut self, file: &File, path: &Path) -> io::Result<()> {
        self.sync(file).map_err(|error| discard(path, &error))
    }

    /// Renames the file `from` in the directory `dir` at `path`, and syncs the directory.
    pub(super) fn replace(&mut self, dir: &File, path: &Path, from: &str, to: &str) -> io::Result<()> {
        let to = path.join(to);
        self.rename(&path.join(from), &to).map_err(|error| with_path("replace", &to, &error))?;
        self.sync(dir).map_err(|error| with_path("sync", path, &error))
    }
}

/// Creates a temporary file.
pub(super) fn create_empty(path: &Path, mode: u32) -> io::Result<File> {
    let create = || {
        // A file left by a crash would keep its permissions, and a link would lead to another file.
        if path.symlink_metadata().is_ok() {
            fs::remove_file(path)?;
        }
        File::options().read(true).write(true).create_new(true).mode(mode).open(path)
    };
    let file = create().map_err(|error| with_path("write", path, &error))?;
    inherit_owner(path);
    Ok(file)
}

/// Removes a temporary file after a failed write, because it would take the rest of a full disk.
fn discard(path: &Path, error: &io::Error) -> io::Error {
    drop(fs::remove_file(path));
    with_path("write", path, error)
}

pub(super) fn with_path(action: &str, path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("cannot {action} {}: {error}", path.display()))
}

/// Adapts [`Disk::write`] to `io::Write`.
struct DiskWriter<'a> {
    disk: &'a mut dyn Disk,
    file: &'a mut File,
}

impl io::Write for DiskWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.disk.write(self.file, bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
