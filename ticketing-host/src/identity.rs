//! Distinguishes a file from its copies.
//!
//! A state file records its own [`FileId`]. A copy of it is born later than that. So is a newer file whose contents
//! were overwritten with the copy's. Renaming a file, writing to it, or changing its owner or mode has no effect.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::time::Duration;

/// What a file records about itself.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct FileId {
    /// The inode number.
    pub inode: u64,
    /// The birth time in nanoseconds since 1970, if the file system records it.
    pub born: Option<u128>,
}

impl FileId {
    /// Returns the id of an open file.
    ///
    /// # Errors
    /// Fails if the file's metadata cannot be read.
    pub fn of(file: &File) -> io::Result<Self> {
        Ok(FileFacts::of(file)?.id)
    }
}

/// What the file system reports about a file.
#[derive(Clone, Copy, Default, Debug)]
pub struct FileFacts {
    id: FileId,
    /// The ctime in nanoseconds since 1970.
    changed: Option<u128>,
}

impl FileFacts {
    /// Inspects an open file.
    ///
    /// # Errors
    /// Fails if the file's metadata cannot be read.
    pub fn of(file: &File) -> io::Result<Self> {
        let metadata = file.metadata()?;
        let id = FileId { inode: metadata.ino(), born: birth_time(file).filter(|&nanos| nanos > 0) };
        Ok(Self { id, changed: nanos(metadata.ctime(), metadata.ctime_nsec()) })
    }

    /// Returns whether the birth times show that this is a copy of the file that was born at `recorded`, or `None`
    /// unless both times exist.
    ///
    /// A time that no copy can have shows nothing. After a power loss, btrfs can report arbitrary birth times.
    #[must_use]
    pub fn is_born_after(self, recorded: Option<u128>) -> Option<bool> {
        let born = self.id.born?;
        Some(recorded? < born && Some(born) <= self.changed)
    }

    /// Like [`is_born_after`](Self::is_born_after), but compares the inode numbers unless both times exist. That is less
    /// reliable, because inode numbers are reused, and some file systems renumber them at each mount.
    #[must_use]
    pub fn is_copy_of(self, recorded: FileId) -> bool {
        self.is_born_after(recorded.born).unwrap_or(self.id.inode != recorded.inode)
    }
}

fn birth_time(file: &File) -> Option<u128> {
    cfg_select! {
        // With musl, the standard library reports no birth times.
        target_os = "linux" => {
            use rustix::fs::{AtFlags, StatxFlags, statx};

            let found = statx(file, c"", AtFlags::EMPTY_PATH, StatxFlags::BTIME).ok()?;
            if !StatxFlags::from_bits_retain(found.stx_mask).contains(StatxFlags::BTIME) {
                return None;
            }
            nanos(found.stx_btime.tv_sec, found.stx_btime.tv_nsec.into())
        }
        _ => {
            let born = file.metadata().ok()?.created().ok()?;
            Some(born.duration_since(std::time::UNIX_EPOCH).ok()?.as_nanos())
        }
    }
}

/// Converts a timestamp, unless it is before 1970.
fn nanos(seconds: i64, fraction: i64) -> Option<u128> {
    let whole = Duration::from_secs(seconds.try_into().ok()?);
    Some(whole.as_nanos() + u128::try_from(fraction).ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a file with inode 1 that last changed at the time 9.
    fn file(born: Option<u128>) -> FileFacts {
        FileFacts { id: FileId { inode: 1, born }, changed: Some(9) }
    }

    #[test]
    fn only_a_birth_between_the_recorded_one_and_the_last_change_shows_a_copy() {
        for (born, is_copy) in [(1, false), (5, false), (6, true), (9, true), (10, false)] {
            assert_eq!(file(Some(born)).is_born_after(Some(5)), Some(is_copy), "{born}");
            for inode in [1, 2] {
                assert_eq!(file(Some(born)).is_copy_of(FileId { inode, born: Some(5) }), is_copy, "{born}");
            }
        }
    }

    #[test]
    fn only_inodes_are_compared_without_both_birth_times() {
        for (recorded, actual) in [(None, None), (Some(5), None), (None, Some(6))] {
            assert_eq!(file(actual).is_born_after(recorded), None);
            assert!(!file(actual).is_copy_of(FileId { inode: 1, born: recorded }));
            assert!(file(actual).is_copy_of(FileId { inode: 2, born: recorded }));
        }
    }

    /// Earlier releases recorded the time that the standard library reports.
    #[test]
    #[cfg(not(target_env = "musl"))]
    fn the_birth_time_is_that_of_the_standard_library() {
        let file = tempfile::tempfile().unwrap();
        let born = file.metadata().unwrap().created().ok();
        let expected = born.map(|born| born.duration_since(std::time::UNIX_EPOCH).unwrap().as_nanos());
        assert_eq!(FileId::of(&file).unwrap().born, expected);
    }
}
