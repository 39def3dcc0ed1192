//! Logs that lose data after it was synced.

use openraft::storage::RaftLogStorage as _;

use super::*;
use crate::log::Watermark as _;

const LOST_DATA: &str = "the Raft log has lost entries or a vote";

/// Returns a directory whose log has synced [`records`] and then a vote, and the length of its only segment.
pub(super) async fn synced() -> (TempDir, usize) {
    let directory = directory_with(&[(0, &segment(10))]);
    let Opened { mut log, closed, .. } = open(&config(directory.path())).await.unwrap();
    log.save_vote(&Ballot { term: 4, node: 1, is_won: false }.into()).await.unwrap();
    drop(log);
    closed.wait().await;
    let len = fs::read(directory.path().join(FIRST_SEGMENT)).unwrap().len();
    (directory, len)
}

pub(super) fn edit(directory: &TempDir, file: &str, edit: impl FnOnce(&mut Vec<u8>)) {
    let path = directory.path().join(file);
    let mut bytes = fs::read(&path).unwrap();
    edit(&mut bytes);
    fs::write(path, bytes).unwrap();
}

#[tokio::test]
async fn a_zeroed_or_shortened_tail_is_refused() {
    // The last of these loses only the vote.
    for intact in [512, segment(9).len(), segment(10).len()] {
        let (directory, _) = synced().await;
        edit(&directory, FIRST_SEGMENT, |bytes| bytes[intact..].fill(0));
        assert_needs_replacement(&directory, LOST_DATA);
        edit(&directory, FIRST_SEGMENT, |bytes| bytes.truncate(intact));
        assert_needs_replacement(&directory, LOST_DATA);
    }
}

#[tokio::test]
async fn a_missing_log_is_refused() {
    let (directory, _) = synced().await;
    edit(&directory, FIRST_SEGMENT, Vec::clear);
    assert_needs_replacement(&directory, LOST_DATA);
    fs::remove_dir_all(directory.path().join(LOG)).unwrap();
    assert_needs_replacement(&directory, LOST_DATA);
}

#[tokio::test]
async fn a_missing_segment_is_refused() {
    let directory = directory_with(&[]);
    let mut log = disk(directory.path(), BASE_LEVEL);
    let change = Change::Batch { leadership: 7, number: 0, commands: vec![1; 16 << 20].into() };
    log.append(vec![Record { content: Content::Change(change), ..records().remove(0) }]).unwrap();
    log.append(records().split_off(1)).unwrap();
    let end = log.position();
    drop(log);
    drop(open_blocking(&config(directory.path())).unwrap());
    assert_eq!(Mark::read(&directory.path().join(WATERMARK)).unwrap().unwrap().position, end);

    let segments = segments(&directory.path().join(LOG)).unwrap();
    let [(_, oldest), (_, newest)] = &segments[..] else { panic!("{segments:?}") };
    for (missing, problem) in [(newest, LOST_DATA), (oldest, "the first segment of the Raft log is missing")]
    {
        let aside = directory.path().join("aside");
        fs::rename(missing, &aside).unwrap();
        assert_needs_replacement(&directory, problem);
        fs::rename(&aside, missing).unwrap();
    }
}

#[tokio::test]
async fn a_power_loss_recovers_whichever_copy_of_the_watermark_is_torn() {
    for torn in [0..4096, 4096..4100] {
        let (directory, len) = synced().await;
        edit(&directory, WATERMARK, |bytes| bytes[torn].fill(0));
        edit(&directory, FIRST_SEGMENT, |bytes| bytes.resize(len + 5000, 0));
        assert_eq!(entries(&mut reopen(directory.path()).unwrap()), records());
    }
}

#[test]
fn a_sync_updates_the_second_copy() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join(WATERMARK);
    let watermark = WatermarkFile::create(path.clone(), Mark { instance: 7, position: 1 }).unwrap();
    for position in [9, 5] {
        watermark.raise(position).unwrap();
    }
    watermark.sync().unwrap();
    edit(&directory, WATERMARK, |bytes| bytes[..4096].fill(0));
    assert_eq!(Mark::read(&path).unwrap(), Some(Mark { instance: 7, position: 9 }));
}

#[tokio::test]
async fn a_destroyed_watermark_is_refused() {
    let (directory, _) = synced().await;
    edit(&directory, WATERMARK, |bytes| bytes.fill(0));
    assert_needs_replacement(&directory, "synced: the file is corrupt");
    edit(&directory, WATERMARK, Vec::clear);
    assert_needs_replacement(&directory, "synced: the file is corrupt");
}

#[test]
fn the_watermark_of_another_log_is_ignored() {
    let directory = directory_with(&[(0, &segment(10))]);
    WatermarkFile::create(directory.path().join(WATERMARK), Mark { instance: 8, position: 1 << 30 }).unwrap();
    assert_eq!(entries(&mut reopen(directory.path()).unwrap()), records());
}
