//! Writes the watermark's file, and replaces it as the log changes.

#[cfg(test)]
mod tests;

use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use ticketing_host::identity::FileId;
use ticketing_host::owner::open_with;

use super::{LATEST_AT, Mark, STABLE_AT, Watermark, contents};
use crate::files::{Replacement, at, copy_error, replace_file};

/// A watermark in a file.
pub(crate) struct WatermarkFile {
    path: PathBuf,
    /// Whether the file has recorded its birth time. Otherwise a replacement would reveal nothing.
    has_birth_time: bool,
    /// The error of a failed sync takes the place of the state.
    latest: Mutex<io::Result<Latest>>,
    /// Locked for the duration of a sync.
    synced: Mutex<Synced>,
}

/// What a raise needs. Its lock is never held while a file is synced, renamed or closed.
struct Latest {
    mark: Mark,
    /// The file, and its replacement while a crash could leave either.
    files: Vec<Arc<File>>,
}

struct Synced {
    file: Arc<File>,
    /// The durable position.
    position: u64,
    /// The position with which the file was created.
    first_position: u64,
    /// Whether the last replacement failed.
    is_failing: bool,
}

impl WatermarkFile {
    /// Durably replaces the file with one that contains `mark` and is not a [copy](super::is_copy). Blocks.
    pub(crate) fn create(path: PathBuf, mark: Mark) -> io::Result<Self> {
        let (replacement, born) = write_replacement(&path, mark)?;
        replacement.rename()?;
        replacement.sync_directory()?;
        drop(replacement);
        let open = || open_with(File::options().write(true), &path).map_err(at(&path));
        // If the file system changed the time on the write or the rename, every restart would be refused.
        let is_stable = FileId::of(&open()?).map_err(at(&path))?.born == born;
        if !is_stable {
            replace_file(&path, &contents(mark, FileId::default()))?;
        }
        let has_birth_time = is_stable && born.is_some();
        if !has_birth_time {
            tracing::info!(path = %path.display(), "a restored backup cannot be recognized on this file system");
        }
        let file = Arc::new(open()?);
        let latest = Latest { mark, files: vec![Arc::clone(&file)] };
        let synced =
            Synced { file, position: mark.position, first_position: mark.position, is_failing: false };
        Ok(Self { path, has_birth_time, latest: Mutex::new(Ok(latest)), synced: Mutex::new(synced) })
    }

    fn latest(&self) -> MutexGuard<'_, io::Result<Latest>> {
        self.latest.lock().expect("not poisoned")
    }

    fn with_latest<T>(&self, change: impl FnOnce(&mut Latest) -> io::Result<T>) -> io::Result<T> {
        change(self.latest().as_mut().map_err(|error| copy_error(error))?)
    }

    fn write_latest(&self, file: &File, mark: Mark) -> io::Result<()> {
        file.write_all_at(&mark.encode(), LATEST_AT as u64).map_err(at(&self.path))
    }

    /// Replaces the file with a newer one, whose durable contents are `mark`. Calls `after_step` between the steps.
    fn replace(&self, synced: &mut Synced, mark: Mark, mut after_step: impl FnMut()) -> io::Result<()> {
        let (replacement, _) = write_replacement(&self.path, mark)?;
        let new = Arc::new(replacement.file.try_clone().map_err(at(&self.path))?);
        after_step();
        self.with_latest(|latest| {
            self.write_latest(&new, latest.mark)?;
            latest.files.push(Arc::clone(&new));
            Ok(())
        })?;
        after_step();
        let renamed = replacement.rename();
        after_step();
        let kept = if renamed.is_ok() { &new } else { &synced.file };
        self.with_latest(|latest| {
            latest.files.retain(|file| Arc::ptr_eq(file, kept));
            Ok(())
        })?;
        renamed?;
        synced.file = new;
        after_step();
        replacement.sync_directory()?;
        synced.first_position = mark.position;
        Ok(())
    }
}

/// Writes a new version of the file at `path`, and returns it with the birth time that it has recorded.
fn write_replacement(path: &Path, mark: Mark) -> io::Result<(Replacement<'_>, Option<u128>)> {
    let mut born = None;
    let replacement = Replacement::write(path, |file| {
        let id = FileId::of(file)?;
        born = id.born;
        file.write_all(&contents(mark, id))
    })?;
    Ok((replacement, born))
}

impl Watermark for WatermarkFile {
    fn raise(&self, position: u64) -> io::Result<()> {
        self.with_latest(|Latest { mark, files }| {
            if position <= mark.position {
                return Ok(());
            }
            mark.position = position;
            files.iter().try_for_each(|file| self.write_latest(file, *mark))
        })
    }

    fn sync(&self) -> io::Result<()> {
        let mut synced = self.synced.lock().expect("not poisoned");
        let mark = self.with_latest(|latest| Ok(latest.mark))?;
        if mark.position > synced.position {
            let written = synced.file.write_all_at(&mark.encode(), STABLE_AT as u64);
            if let Err(error) = written.and_then(|()| synced.file.sync_data()).map_err(at(&self.path)) {
                *self.latest() = Err(copy_error(&error));
                return Err(error);
            }
            synced.position = mark.position;
        }
        if self.has_birth_time && mark.position > synced.first_position {
            let replaced = self.replace(&mut synced, mark, || {});
            if let Err(error) = &replaced
                && !synced.is_failing
            {
                tracing::warn!(
                    %error,
                    "failed to replace the watermark; until a retry succeeds, a backup that is restored over this \
                     node's files may go unnoticed"
                );
            }
            synced.is_failing = replaced.is_err();
        }
        Ok(())
    }
}
