//! These tests need birth times in the temporary directory.

use std::fs;
use std::thread::yield_now;

use tempfile::TempDir;

use super::*;
use crate::log::is_copy;

/// Returns a watermark at position 1, once a new file would have a later birth time.
fn watermark() -> (TempDir, WatermarkFile) {
    let directory = tempfile::tempdir().unwrap();
    let mark = Mark { instance: 7, position: 1 };
    let watermark = WatermarkFile::create(directory.path().join("synced"), mark).unwrap();
    // Birth times advance only with the kernel's tick.
    while FileId::of(&tempfile::tempfile_in(&directory).unwrap()).unwrap().born == id(&watermark).born {
        yield_now();
    }
    (directory, watermark)
}

fn id(watermark: &WatermarkFile) -> FileId {
    FileId::of(&File::open(&watermark.path).unwrap()).unwrap()
}

/// Asserts what a node would find if it were killed now.
#[track_caller]
fn assert_restarts_at(watermark: &WatermarkFile, position: u64) {
    assert!(!is_copy(&watermark.path).unwrap());
    assert_eq!(Mark::read(&watermark.path).unwrap(), Some(Mark { instance: 7, position }));
}

#[test]
fn a_backup_that_is_written_over_the_file_is_a_copy_once_the_log_has_changed() {
    let (_directory, watermark) = watermark();
    let backup = fs::read(&watermark.path).unwrap();
    watermark.sync().unwrap();
    fs::write(&watermark.path, &backup).unwrap();
    assert_restarts_at(&watermark, 1);

    watermark.raise(2).unwrap();
    watermark.sync().unwrap();
    assert_restarts_at(&watermark, 2);
    fs::write(&watermark.path, &backup).unwrap();
    assert!(is_copy(&watermark.path).unwrap());
}

#[test]
fn a_kill_at_any_step_of_a_replacement_leaves_the_latest_mark_and_no_copy() {
    let (_directory, watermark) = watermark();
    let before = id(&watermark);
    let mut position = 1;
    let mark = Mark { instance: 7, position };
    let raise = || {
        assert_restarts_at(&watermark, position);
        position += 1;
        watermark.raise(position).unwrap();
        assert_restarts_at(&watermark, position);
    };
    watermark.replace(&mut watermark.synced.lock().unwrap(), mark, raise).unwrap();
    assert_restarts_at(&watermark, 5);
    assert!(id(&watermark).born > before.born);
}

#[test]
fn a_failed_replacement_fails_no_write_and_is_repeated() {
    let (directory, watermark) = watermark();
    let before = id(&watermark);
    let obstacle = directory.path().join("synced.new");
    fs::create_dir(&obstacle).unwrap();
    watermark.raise(2).unwrap();
    watermark.sync().unwrap();
    assert_eq!(id(&watermark), before);

    fs::remove_dir(obstacle).unwrap();
    watermark.sync().unwrap();
    assert!(id(&watermark).born > before.born);
    assert_restarts_at(&watermark, 2);
}

#[test]
fn raises_reach_the_old_file_after_a_failed_rename() {
    let (directory, watermark) = watermark();
    let remove = || drop(fs::remove_file(directory.path().join("synced.new")));
    let mark = Mark { instance: 7, position: 1 };
    watermark.replace(&mut watermark.synced.lock().unwrap(), mark, remove).unwrap_err();
    watermark.raise(2).unwrap();
    assert_restarts_at(&watermark, 2);
}
