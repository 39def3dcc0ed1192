//! Copies of a state directory. These tests need birth times in the temporary directory.

use std::thread;
use std::time::Duration;

use openraft::storage::RaftLogStorage as _;

use super::watermark::{edit, synced};
use super::*;

/// The length of a watermark file of 0.2.0, which has no birth time.
const RELEASED_LEN: usize = 4125;
/// The offsets of the recorded birth time and inode number.
const BIRTH_AT: usize = 8192;
const INODE_AT: usize = BIRTH_AT + 16;

/// Writes `bytes` to a new file whose birth time differs from that of `original`.
fn write_newer(original: &Path, path: &Path, bytes: &[u8]) {
    let born = |path: &Path| path.metadata().unwrap().created().unwrap();
    fs::write(path, bytes).unwrap();
    // Birth times advance only with the kernel's tick.
    while born(path) == born(original) {
        thread::sleep(Duration::from_millis(1));
        fs::remove_file(path).unwrap();
        fs::write(path, bytes).unwrap();
    }
}

fn copy_of(original: &TempDir) -> TempDir {
    let copy = directory_with(&[]);
    for (name, bytes) in contents(original.path()) {
        write_newer(&original.path().join(&name), &copy.path().join(&name), &bytes);
    }
    copy
}

fn assert_refused(directory: &TempDir) {
    let error = reopen(directory.path()).err().expect("opened a copy");
    let adopt = format!("`ticketing cluster adopt --state-dir {}`", directory.path().display());
    for part in
        ["is a copy", "Replace a node", "Restore a cluster", &adopt, "only if the original has not run"]
    {
        assert!(error.contains(part), "{error}");
    }
}

#[tokio::test]
async fn a_copy_is_refused_until_it_is_adopted_with_all_its_data() {
    let (original, _) = synced().await;
    let copy = copy_of(&original);
    assert_refused(&copy);
    assert_refused(&copy);

    assert!(adopt_copy(copy.path()).unwrap());
    let mark = |directory: &TempDir| Mark::read(&directory.path().join(WATERMARK)).unwrap().unwrap();
    assert_eq!(mark(&copy), mark(&original));
    assert_refused(&copy_of(&copy));
    assert_eq!(entries(&mut reopen(copy.path()).unwrap()), records());
}

#[tokio::test]
async fn a_copy_from_before_the_first_vote_is_refused() {
    let original = tempfile::tempdir().unwrap();
    let _running = open(&config(original.path())).await.unwrap();
    assert_refused(&copy_of(&original));
}

#[tokio::test]
async fn a_restore_of_only_the_changed_files_is_refused() {
    let (directory, _) = synced().await;
    let backup = contents(directory.path());
    let watermark = directory.path().join(WATERMARK);
    let Opened { mut log, closed, .. } = open(&config(directory.path())).await.unwrap();
    let backup_while_running = contents(directory.path());
    log.save_vote(&Ballot { term: 5, ..BALLOT }.into()).await.unwrap();
    drop(log);
    closed.wait().await;

    for backup in [backup_while_running, backup] {
        let current = contents(directory.path());
        for (name, bytes) in backup.into_iter().filter(|(name, bytes)| current[name] != *bytes) {
            let temporary = directory.path().join("partial");
            write_newer(&watermark, &temporary, &bytes);
            fs::rename(temporary, directory.path().join(name)).unwrap();
        }
        assert_refused(&directory);
    }
}

#[tokio::test]
async fn a_backup_that_is_older_than_the_original_is_refused() {
    let (original, _) = synced().await;
    let backup = copy_of(&original);
    let watermark = original.path().join(WATERMARK);
    let born = |directory: &TempDir| directory.path().join(WATERMARK).metadata().unwrap().created().unwrap();
    while born(&original) <= born(&backup) {
        WatermarkFile::create(watermark.clone(), Mark::read(&watermark).unwrap().unwrap()).unwrap();
    }
    fs::write(backup.path().join(WATERMARK), fs::read(&watermark).unwrap()).unwrap();
    assert_refused(&backup);
    assert_eq!(entries(&mut reopen(original.path()).unwrap()), records());
}

/// The file keeps its inode, as a copy can, and records a birth time that the clock has not reached.
#[tokio::test]
async fn a_copy_that_was_made_while_the_clock_was_behind_is_refused() {
    for has_inode in [true, false] {
        let (directory, _) = synced().await;
        edit(&directory, WATERMARK, |bytes| {
            let born = u128::from_be_bytes(*bytes[BIRTH_AT..].first_chunk().unwrap());
            let later = born + Duration::from_hours(24).as_nanos();
            bytes[BIRTH_AT..INODE_AT].copy_from_slice(&later.to_be_bytes());
            if !has_inode {
                bytes.truncate(INODE_AT);
            }
        });
        assert_refused(&directory);
    }
}

#[tokio::test]
async fn a_renumbered_inode_does_not_make_a_copy() {
    let (directory, _) = synced().await;
    edit(&directory, WATERMARK, |bytes| bytes[INODE_AT] ^= 1);
    assert_eq!(entries(&mut reopen(directory.path()).unwrap()), records());
}

#[tokio::test]
async fn a_directory_without_an_inode_number_opens_and_records_one() {
    let (original, _) = synced().await;
    edit(&original, WATERMARK, |bytes| bytes.truncate(INODE_AT));
    assert_refused(&copy_of(&original));
    assert_eq!(entries(&mut reopen(original.path()).unwrap()), records());
    let watermark = original.path().join(WATERMARK);
    assert_eq!(fs::read(&watermark).unwrap()[INODE_AT..], watermark.metadata().unwrap().ino().to_be_bytes());
}

#[tokio::test]
async fn a_rename_and_a_new_mode_do_not_make_a_copy() {
    let (directory, _) = synced().await;
    let renamed = tempfile::tempdir().unwrap();
    fs::rename(directory.path(), renamed.path()).unwrap();
    fs::set_permissions(renamed.path().join(WATERMARK), fs::Permissions::from_mode(0o660)).unwrap();
    let before = contents(renamed.path());
    assert!(!adopt_copy(renamed.path()).unwrap());
    assert!(contents(renamed.path()) == before);
    assert_eq!(entries(&mut reopen(renamed.path()).unwrap()), records());
}

#[tokio::test]
async fn a_directory_without_a_birth_time_opens_and_records_one() {
    let (original, _) = synced().await;
    edit(&original, WATERMARK, |bytes| bytes.truncate(RELEASED_LEN));
    let copy = copy_of(&original);
    assert_eq!(entries(&mut reopen(copy.path()).unwrap()), records());
    assert_refused(&copy_of(&copy));
}

#[tokio::test]
async fn an_interrupted_adoption_leaves_a_copy_and_can_be_repeated() {
    let (original, _) = synced().await;
    let copy = copy_of(&original);
    fs::write(copy.path().join("synced.new"), [1; 100]).unwrap();
    assert_refused(&copy);
    assert!(adopt_copy(copy.path()).unwrap());
    assert_eq!(entries(&mut reopen(copy.path()).unwrap()), records());
}

#[tokio::test]
async fn adoption_does_not_hide_lost_entries() {
    let (original, _) = synced().await;
    let copy = copy_of(&original);
    edit(&copy, FIRST_SEGMENT, |bytes| bytes.truncate(segment(9).len()));
    assert!(adopt_copy(copy.path()).unwrap());
    assert_needs_replacement(&copy, "the Raft log has lost entries or a vote");
}

#[tokio::test]
async fn adoption_needs_the_directory_of_a_stopped_node() {
    let empty = tempfile::tempdir().unwrap();
    assert_eq!(adopt_copy(empty.path()).unwrap_err().kind(), ErrorKind::InvalidInput);
    assert_eq!(fs::read_dir(empty.path()).unwrap().count(), 0);

    let _running = open(&config(empty.path())).await.unwrap();
    assert_eq!(adopt_copy(empty.path()).unwrap_err().kind(), ErrorKind::WouldBlock);
}
