//! The log and the state machine keep entries in sequence, whatever order Raft's calls arrive in.

use openraft::storage::RaftLogStorage as _;

use super::*;

async fn apply(machine: &mut StateMachine, indexes: &[u64]) -> io::Result<()> {
    let record = |&index| Record { place: Place { term: 3, index }, content: Content::Blank };
    let entries = indexes.iter().map(record).map(|record| Ok((to_raft_entry(record).unwrap(), None)));
    machine.apply(futures_util::stream::iter(entries.collect::<Vec<_>>())).await
}

fn last_applied(machine: &StateMachine) -> Option<u64> {
    machine.applied().map(|place| place.index)
}

#[tokio::test]
async fn the_state_machine_refuses_a_gap_and_a_repeat() {
    let mut machine = StateMachine::open(Archive::in_memory()).unwrap();
    apply(&mut machine, &[1]).await.unwrap_err();
    apply(&mut machine, &[0, 1]).await.unwrap();
    for index in [1, 3] {
        let error = apply(&mut machine, &[index]).await.unwrap_err();
        assert!(error.to_string().contains("instead of 2"), "{error}");
    }
    assert_eq!(last_applied(&machine), Some(1));
}

#[tokio::test]
async fn an_older_snapshot_replaces_neither_the_state_nor_the_latest_snapshot() {
    let mut machine = StateMachine::open(Archive::in_memory()).unwrap();
    let mut snapshots = Vec::new();
    for index in [0, 1] {
        apply(&mut machine, &[index]).await.unwrap();
        snapshots.push(machine.get_snapshot_builder().await.build_snapshot().await.unwrap());
    }
    machine.install_snapshot(&snapshots[0].meta, snapshots[0].snapshot.clone()).await.unwrap_err();
    assert_eq!(last_applied(&machine), Some(1));
    assert_eq!(machine.get_current_snapshot().await.unwrap().unwrap().snapshot, snapshots[1].snapshot);
}

#[tokio::test]
async fn a_read_never_starts_late_after_a_purge() {
    let directory = directory_with(&[]);
    disk(directory.path(), BASE_LEVEL).append(records()).unwrap();
    let mut memory = Memory::default();
    memory.append(records()).unwrap();
    for mut log in [Log::new(memory, None).0, reopen(directory.path()).unwrap().log] {
        log.purge(Place { term: 3, index: 4 }.into()).await.unwrap();
        log.limited_get_log_entries(3, 8).await.unwrap_err();
        log.try_get_log_entries(3..8).await.unwrap_err();
        assert_eq!(log.limited_get_log_entries(5, 8).await.unwrap().len(), 3);
        assert_eq!(log.try_get_log_entries(..).await.unwrap().len(), 5);
    }
}
