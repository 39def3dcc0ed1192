//! File system operations that make a state directory durable.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use ticketing_host::owner::{check_link, inherit_owner, open};

/// Returns a function that prefixes an error with `path`, unless the error already starts with it.
pub(crate) fn at(path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| {
        let prefix = format!("{}: ", path.display());
        if error.to_string().starts_with(&prefix) {
            return error;
        }
        io::Error::new(error.kind(), format!("{prefix}{error}"))
    }
}

pub(crate) fn copy_error(error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), error.to_string())
}

/// Opens a file for reading, if it exists.
pub(crate) fn open_existing(path: &Path) -> io::Result<Option<File>> {
    match open(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        file => file.map(Some).map_err(at(path)),
    }
}

/// Reads a file, if it exists.
pub(crate) fn read_existing(path: &Path) -> io::Result<Option<Vec<u8>>> {
    let Some(mut file) = open_existing(path)? else { return Ok(None) };
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes).map_err(at(path))?;
    Ok(Some(bytes))
}

/// Replaces a file in the state directory atomically and durably.
pub(crate) fn replace_file(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let replacement = Replacement::write(path, |file| file.write_all(bytes))?;
    replacement.rename()?;
    replacement.sync_directory()
}

/// A complete new version of a file in the state directory, under a temporary name.
pub(crate) struct Replacement<'a> {
    path: &'a Path,
    temporary: PathBuf,
    pub(crate) file: File,
}

impl<'a> Replacement<'a> {
    /// Creates the new version of `path`, and syncs it.
    pub(crate) fn write(path: &'a Path, write: impl FnOnce(&mut File) -> io::Result<()>) -> io::Result<Self> {
        let temporary = path.with_extension("new");
        if temporary.symlink_metadata().is_ok() {
            fs::remove_file(&temporary).map_err(at(&temporary))?;
        }
        let mut file = File::create_new(&temporary).map_err(at(&temporary))?;
        inherit_owner(&temporary);
        write(&mut file).and_then(|()| file.sync_all()).map_err(at(&temporary))?;
        Ok(Self { path, temporary, file })
    }

    /// Puts the new version in place.
    pub(crate) fn rename(&self) -> io::Result<()> {
        fs::rename(&self.temporary, self.path).map_err(at(&self.temporary))
    }

    /// Makes the rename durable.
    pub(crate) fn sync_directory(&self) -> io::Result<()> {
        sync_directory(self.path.parent().expect("the file is in the state directory"))
    }
}

/// Gives the entries of `directory` that root created the directory's owner.
pub(crate) fn inherit_owners(directory: &Path) -> io::Result<()> {
    check_link(directory)?;
    for entry in fs::read_dir(directory).map_err(at(directory))? {
        inherit_owner(&entry.map_err(at(directory))?.path());
    }
    Ok(())
}

/// Applies [`check_link`] to `directory` and its entries, if it exists.
pub(crate) fn check_links(directory: &Path) -> io::Result<()> {
    check_link(directory)?;
    match fs::read_dir(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        entries => entries
            .map_err(at(directory))?
            .try_for_each(|entry| check_link(&entry.map_err(at(directory))?.path())),
    }
}

/// Syncs a file left by an earlier process, if it exists, so that later reads return durable data.
pub(crate) fn sync_existing(path: &Path) -> io::Result<()> {
    let Some(file) = open_existing(path)? else { return Ok(()) };
    file.sync_data().map_err(at(path))?;
    // After a failed fsync, Linux can keep the unwritten pages cached and marked clean, so the next fsync
    // succeeds without writing them. Evicting them makes recovery read what is really on the disk.
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed) {
        tracing::debug!(file = %path.display(), %error, "failed to evict the file from the page cache");
    }
    Ok(())
}

pub(crate) fn sync_directory(path: &Path) -> io::Result<()> {
    File::open(path).and_then(|directory| directory.sync_all()).map_err(at(path))
}

/// Syncs the ancestors of `path` on its file system. An earlier process may have created any of them and
/// crashed before syncing.
pub(crate) fn sync_ancestors(path: &Path) -> io::Result<()> {
    let path = path.canonicalize().map_err(at(path))?;
    let device = path.metadata().map_err(at(&path))?.dev();
    let is_on_device = |ancestor: &&Path| ancestor.metadata().is_ok_and(|found| found.dev() == device);
    for ancestor in path.ancestors().skip(1).take_while(is_on_device) {
        match sync_directory(ancestor) {
            // A service account may be allowed only to traverse the upper directories.
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                #[cfg(target_os = "linux")]
                File::open(&path)
                    .and_then(|directory| Ok(rustix::fs::syncfs(directory)?))
                    .map_err(at(&path))?;
                #[cfg(not(target_os = "linux"))]
                rustix::fs::sync();
                break;
            }
            Err(error) if error.kind() == ErrorKind::ReadOnlyFilesystem => {}
            synced => synced?,
        }
    }
    Ok(())
}

/// Fails if `path` exists and this process may not write to it.
pub(crate) fn check_writable(path: &Path) -> io::Result<()> {
    match rustix::fs::access(path, rustix::fs::Access::WRITE_OK) {
        Ok(()) | Err(rustix::io::Errno::NOENT) => Ok(()),
        Err(error) => Err(at(path)(error.into())),
    }
}
