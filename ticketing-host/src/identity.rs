//! Distinguishes a file from its copies.
//!
//! A state file records its own [`FileId`]. A copy of it has another birth time. So has any other file whose contents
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

    /// Returns whether this is a copy of the file that recorded the birth time `born` and the inode number `inode`, or
    /// `None` unless both birth times exist.
    #[must_use]
    pub fn is_copy_by_birth(self, born: Option<u128>, inode: Option<u64>) -> Option<bool> {
        let recorded = born?;
        let actual = self.id.born?;
        // Some file systems renumber their inodes at each mount, so the inode alone proves nothing.
        if actual == recorded {
            return Some(false);
        }
        // Nor does the birth time alone: after a power loss, btrfs can report an arbitrary one for the original. A false
        // alarm stops a cluster, so a copy needs a second sign. The original keeps its inode, and changes only after its
        // recorded birth. Its arbitrary time is unlikely to fall between that birth and the last change.
        let has_other_inode = inode.is_some_and(|inode| inode != self.id.inode);
        let Some(changed) = self.changed.filter(|&changed| actual <= changed) else {
            return Some(has_other_inode);
        };
        let is_newer = recorded < actual;
        let was_written_while_clock_was_behind = changed < recorded;
        Some(has_other_inode || is_newer || was_written_while_clock_was_behind)
    }

    /// Like [`is_copy_by_birth`](Self::is_copy_by_birth), but compares only the inode numbers unless both times exist.
    /// That is less reliable, because inode numbers are reused and can change.
    #[must_use]
    pub fn is_copy_of(self, recorded: FileId) -> bool {
        self.is_copy_by_birth(recorded.born, Some(recorded.inode)).unwrap_or(self.id.inode != recorded.inode)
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
    fn another_birth_time_shows_a_copy_only_with_a_second_sign() {
        for (case, recorded, born, with_same_inode, with_other_inode) in [
            ("the original", 5, 5, false, false),
            ("the original, after the clock was set back", 20, 20, false, false),
            ("a newer file", 5, 6, true, true),
            ("a newer file that has not changed", 5, 9, true, true),
            ("an older file, or an arbitrary time", 5, 1, false, true),
            ("an older file that changed in the tick of the recorded birth", 9, 1, false, true),
            ("a time after the last change", 5, 10, false, true),
            ("a time after the last change, after the clock was set back", 20, 10, false, true),
            ("a copy that was made while the clock was behind", 10, 1, true, true),
            ("such a copy that has not changed", 10, 9, true, true),
        ] {
            let file = file(Some(born));
            assert_eq!(file.is_copy_of(FileId { inode: 1, born: Some(recorded) }), with_same_inode, "{case}");
            assert_eq!(
                file.is_copy_of(FileId { inode: 2, born: Some(recorded) }),
                with_other_inode,
                "{case}"
            );
            assert_eq!(file.is_copy_by_birth(Some(recorded), None), Some(with_same_inode), "{case}");
        }
    }

    #[test]
    fn only_inodes_are_compared_without_both_birth_times() {
        for (recorded, actual) in [(None, None), (Some(5), None), (None, Some(6))] {
            assert_eq!(file(actual).is_copy_by_birth(recorded, Some(2)), None);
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
