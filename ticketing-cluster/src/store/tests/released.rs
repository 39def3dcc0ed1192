//! Compatibility with state directories written by releases.

use ticketing_proto::id::Token;
use ticketing_proto::key::KeyRef;

use super::*;
use crate::record::assert_commands_round_trip;

/// Applies the log and checks what both fixtures of 0.1.1 have in common.
async fn replay_0_1_1(opened: &mut Opened) {
    replay(opened).await;
    let (_, members) = opened.machine.applied_state().await.unwrap();
    assert!(members.voter_ids().eq([1, 2, 3]));
    let member = members.membership().get_node(&3).unwrap();
    assert_eq!((member.instance, member.peer_address.as_str()), (opened.instance, "127.0.0.1:28703"));
    assert_eq!(opened.log.read_vote().await.unwrap(), Some(Ballot { term: 1, node: 1, is_won: true }.into()));
    assert_eq!(opened.machine.view().level(), BASE_LEVEL);
}

/// Returns the token and the lease of a held key.
fn hold(opened: &Opened, key: &str) -> Option<(u64, u16)> {
    let hold = opened.machine.view().inspect(|holds, _| holds.hold(KeyRef::new(key.as_bytes()).unwrap()))?;
    Some((hold.token.value(), hold.lease.secs()))
}

#[tokio::test]
async fn opens_a_released_log() {
    let directory = fixture("0.1.1/log-only");
    let mut opened = reopen(directory.path()).unwrap();
    replay_0_1_1(&mut opened).await;
    let holds = ["alpha", "beta", "gamma"].map(|key| hold(&opened, key));
    assert_eq!(holds, [Some((1000, 250)), None, Some((1002, 200))]);
}

#[tokio::test]
async fn opens_a_released_snapshot_and_the_log_after_it() {
    let directory = fixture("0.1.1/with-snapshot");
    let mut opened = reopen(directory.path()).unwrap();
    let holds = |opened: &Opened| [0, 126, 1, 127].map(|n| hold(opened, &format!("bench-bef2f8a2-{n}")));
    let totals =
        |opened: &Opened| opened.machine.view().inspect(|holds, _| (holds.len(), holds.last_given()));
    assert_eq!(opened.machine.applied(), Some(Place { term: 1, index: 7669 }));
    assert_eq!(holds(&opened), [Some((317_997, 30)), Some((318_060, 30)), None, None]);
    assert_eq!(totals(&opened), (64, 318_060));
    replay_0_1_1(&mut opened).await;
    assert_eq!(holds(&opened), [None, None, Some((318_061, 30)), Some((318_124, 30))]);
    assert_eq!(totals(&opened), (64, 318_124));
}

#[test]
fn the_base_level_is_written_in_the_released_format() {
    assert_rewrites_identically("0.1.1/with-snapshot");
}

fn assert_rewrites_identically(name: &str) {
    use raft_log::codeq::{Decode as _, Encode as _};

    let directory = fixture(name);
    let released = contents(directory.path());
    let applied = reopen(directory.path()).unwrap().machine.applied().unwrap();
    let archive = Archive::on_disk(directory.path());
    archive.add(vec![Record { place: applied, content: Content::Blank }], None);
    archive.update().unwrap();
    let rewritten = contents(directory.path());
    for (path, bytes) in &released {
        // Reopening brings the copy of the watermark in the second page up to date.
        let compared = if path.ends_with("synced") { 4096 } else { usize::MAX };
        assert!(rewritten[path].iter().take(compared).eq(bytes.iter().take(compared)), "{path:?}");
    }

    let segment = &released[Path::new(FIRST_SEGMENT)];
    let (mut rest, mut encoded) = (&segment[..], Vec::new());
    while !rest.is_empty() {
        raft_log::RaftLogRecord::<crate::log::tests::LogTypes>::decode(&mut rest)
            .unwrap()
            .encode(&mut encoded)
            .unwrap();
    }
    assert!(encoded == *segment);
}

#[tokio::test]
async fn opens_released_extended_holds() {
    let request = 0x7260_44a7_9f6c_bb68_ced0_8300_3bfc_2c15_u128.to_be_bytes();
    for name in ["0.1.2/log-only", "0.1.2/with-snapshot"] {
        let directory = fixture(name);
        let mut opened = reopen(directory.path()).unwrap();
        assert_eq!(opened.machine.view().level(), 3);
        replay(&mut opened).await;
        let holds = ["alpha", "beta", "gamma", "delta"].map(|key| hold(&opened, key).unwrap());
        assert_eq!(holds, [(1000, 250), (1001, 200), (1001, 200), (1005, 240)]);
        let mut encoded = Vec::new();
        opened.machine.view().inspect(|holds, _| {
            assert_eq!(holds.len(), 4);
            assert_eq!(holds.last_renewal(KeyRef::new(b"beta").unwrap()), Token::new(1002));
            holds.write(&mut encoded);
        });
        // The encoding is the only public view of request ids and labels.
        for field in [&request[..], b"nightly", b"gateway"] {
            assert!(encoded.windows(field.len()).any(|bytes| bytes == field), "{name}: {field:?}");
        }
    }
}

#[test]
fn level_3_is_written_in_the_released_format() {
    assert_rewrites_identically("0.1.2/with-snapshot");
}

#[tokio::test]
async fn opens_released_shared_holds_and_finished_requests() {
    let cancelled = 0x1011_1213_1415_1617_1819_1a1b_1c1d_1e1f_u128.to_be_bytes();
    for name in ["0.1.3/log-only", "0.1.3/with-snapshot"] {
        let directory = fixture(name);
        let mut opened = reopen(directory.path()).unwrap();
        assert_eq!(opened.machine.view().level(), 5);
        replay(&mut opened).await;
        let holds = ["alpha", "gpu", "catalog"].map(|key| hold(&opened, key).unwrap());
        assert_eq!(holds, [(1000, 250), (1001, 200), (1003, 240)]);
        let mut encoded = Vec::new();
        opened.machine.view().inspect(|holds, _| holds.write(&mut encoded));
        for field in [&cancelled[..], b"gateway", b"first", b"second", b"reader"] {
            assert!(encoded.windows(field.len()).any(|bytes| bytes == field), "{name}: {field:?}");
        }
    }
}

#[test]
fn a_released_watermark_still_detects_lost_entries() {
    let directory = fixture("0.1.3/log-only");
    let segment = fs::OpenOptions::new().write(true).open(directory.path().join(FIRST_SEGMENT)).unwrap();
    segment.set_len(segment.metadata().unwrap().len() / 2).unwrap();
    let error = reopen(directory.path()).err().unwrap();
    assert!(error.contains("synced"), "{error}");
}

#[test]
fn level_5_is_written_in_the_released_format() {
    assert_rewrites_identically("0.1.3/with-snapshot");
}

/// The CLI's tests compare the checkpoints with the release's own export.
#[tokio::test]
async fn opens_released_holds_beside_checkpoints() {
    for (release, level, token) in [("0.1.4", 6, 1004), ("0.1.5", 7, 1006)] {
        for name in ["log-only", "with-snapshot"].map(|name| format!("{release}/{name}")) {
            let directory = fixture(&name);
            let mut opened = reopen(directory.path()).unwrap();
            replay(&mut opened).await;
            assert_eq!(opened.machine.view().level(), level, "{name}");
            assert_eq!(hold(&opened, "alpha"), Some((token, 250)), "{name}");
            assert_eq!(hold(&opened, "broken"), None, "{name}");
        }
    }
}

#[test]
fn level_6_is_written_in_the_released_format() {
    assert_rewrites_identically("0.1.4/with-snapshot");
}

#[test]
fn level_7_is_written_in_the_released_format() {
    assert_rewrites_identically("0.1.5/with-snapshot");
}

#[test]
fn the_commands_in_released_logs_keep_their_encoding() {
    for release in ["0.1.1", "0.1.2", "0.1.3", "0.1.4", "0.1.5", "0.1.13/level-1", "0.1.13/level-7"] {
        let directory = fixture(&format!("{release}/log-only"));
        let records = entries(&mut reopen(directory.path()).unwrap());
        let is_batch = |record: &Record| matches!(record.content, Content::Change(Change::Batch { .. }));
        assert!(records.iter().any(is_batch), "{release}");
        records.iter().for_each(assert_commands_round_trip);
    }
}

#[tokio::test]
async fn opens_level_1_of_0_1_13() {
    for (name, delta) in [("log-only", None), ("with-snapshot", Some((313_676, 200)))] {
        let directory = fixture(&format!("0.1.13/level-1/{name}"));
        let mut opened = reopen(directory.path()).unwrap();
        // Only a snapshot has holds before the replay.
        assert_eq!(hold(&opened, "alpha").is_some(), delta.is_some(), "{name}");
        assert_eq!(hold(&opened, "epsilon"), delta.map(|_| (297_835, 250)), "{name}");
        replay(&mut opened).await;
        assert_eq!(opened.machine.view().level(), BASE_LEVEL, "{name}");
        let holds = ["alpha", "beta", "gamma", "delta"].map(|key| hold(&opened, key));
        assert_eq!(holds, [Some((1000, 250)), None, Some((1002, 240)), delta], "{name}");
        let (_, members) = opened.machine.applied_state().await.unwrap();
        assert!(members.voter_ids().eq([1, 2, 3]), "{name}");
        assert_eq!(members.membership().get_node(&3).unwrap().instance, opened.instance, "{name}");
    }
}

#[tokio::test]
async fn opens_level_7_of_0_1_13() {
    let request = 0x0001_0203_0405_0607_0809_0a0b_0c0d_0e0f_u128.to_be_bytes();
    let key = |key: &'static str| KeyRef::new(key.as_bytes()).unwrap();
    for (name, delta) in [("log-only", None), ("with-snapshot", Some((284_340, 200)))] {
        let directory = fixture(&format!("0.1.13/level-7/{name}"));
        let mut opened = reopen(directory.path()).unwrap();
        assert_eq!(opened.machine.view().level(), 7, "{name}");
        replay(&mut opened).await;
        let holds =
            ["alpha", "base", "left", "right", "gpu", "catalog"].map(|key| hold(&opened, key).unwrap());
        assert_eq!(holds, [(1000, 250), (1001, 250), (1002, 240), (1002, 240), (1004, 230), (1006, 220)]);
        assert_eq!(
            ["broken", "migrate", "delta"].map(|key| hold(&opened, key)),
            [None, None, delta],
            "{name}"
        );
        let mut encoded = Vec::new();
        opened.machine.view().inspect(|holds, _| {
            assert_eq!(holds.last_renewal(key("left")), Token::new(1003), "{name}");
            let numbers = ["failed", "forgotten", "migrate", "seeded"]
                .map(|job| holds.checkpoints().get(key(job)).map(|checkpoint| checkpoint.number));
            assert_eq!(numbers, [Some(0), None, Some(42), Some(5)], "{name}");
            holds.write(&mut encoded);
        });
        for field in
            [&request[..], b"gateway", b"pair", b"first", b"second", b"reader", b"nightly", b"exit code 1"]
        {
            assert!(encoded.windows(field.len()).any(|bytes| bytes == field), "{name}: {field:?}");
        }
    }
}

/// A rollback depends on this.
#[test]
fn both_levels_are_written_in_the_formats_of_0_1_13() {
    assert_rewrites_identically("0.1.13/level-1/with-snapshot");
    assert_rewrites_identically("0.1.13/level-7/with-snapshot");
}

/// Git does not keep birth times, so each fixture is a copy.
#[tokio::test]
async fn opens_adopted_directories_with_and_without_an_inode_number() {
    for (name, len) in [("0.4.0/node", 8208), ("0.5.0/node", 8216)] {
        let directory = fixture(name);
        assert_eq!(fs::read(directory.path().join(WATERMARK)).unwrap().len(), len);
        let error = reopen(directory.path()).err().expect("opened a copy");
        assert!(error.contains("is a copy"), "{name}: {error}");
        assert!(adopt_copy(directory.path()).unwrap());
        let mut opened = reopen(directory.path()).unwrap();
        replay(&mut opened).await;
        assert_eq!(["alpha", "migrate"].map(|key| hold(&opened, key)), [Some((1000, 250)), None], "{name}");
        let job = KeyRef::new(b"migrate").unwrap();
        let number =
            opened.machine.view().inspect(|holds, _| holds.checkpoints().get(job).map(|it| it.number));
        assert_eq!(number, Some(42), "{name}");
    }
}
