//! The results and due times of jobs (`JB`). `lock_model` compares all sequences of reports with a naive model.

use ticketing_proto::checkpoint::{Failure, Report, RunResult};
use ticketing_proto::lock::Change;

use super::*;

fn failure(number: u64, due: u64) -> Report {
    Report::new(RunResult::Failure(Label::new("r").unwrap()), number, 70, due)
}

/// Returns the checkpoint of `job`, which has started number 4 and failed before, as another server stored it.
fn troubled() -> Checkpoints {
    let mut failure = Failure::default();
    failure.token = Some(token(1));
    let mut checkpoint = Checkpoint::default();
    checkpoint.number = 4;
    checkpoint.token = Some(token(1));
    checkpoint.time = 40;
    checkpoint.due = 90;
    checkpoint.is_started = true;
    checkpoint.earlier_success = Some(30);
    checkpoint.failure = Some(failure.into());
    let mut checkpoints = Checkpoints::default();
    checkpoints.raise(key("job"), &checkpoint);
    checkpoints
}

#[test]
fn a_failure_is_confirmed_only_once_it_is_synced_and_counts_once() {
    let mut disk = Checkpoints::default();
    let (mut rig, a) = start(&disk);
    let failed = "job id=2 number=0 token=0 time=0 label= due=80 last_success=0 started=0 failures=1 \
                  failure_token=1 failure_time=70 failure_label=61 failure_reason=72";
    assert_eq!(rig.call(a, &report(2, 1, 1, "k", failure(5, 80))), "");
    rig.sync(&mut disk);
    assert_eq!(rig.replies(a), failed);
    assert_eq!(rig.call(a, &report(2, 1, 1, "k", failure(5, 81))), failed);
    assert_eq!(rig.server.hub().locks().checkpoints(), Ok(&disk));
    assert_eq!(rig.server.hub().statistics().checkpoints_raised, 0);
}

#[test]
fn a_report_needs_a_credential_for_its_key() {
    let (mut rig, _) = start(&checkpoints(&[("k", 1)]));
    rig.secret = Secret::new(*b"alice");
    let named = Credential::new("team", rig.secret.clone(), ["a/"]).unwrap();
    rig.change(|hub| {
        hub.set_credentials(Secret::new(*b"root"), Some(Credentials::new(vec![named]).unwrap()));
    });
    let b = rig.login_checkpoints();
    assert_eq!(rig.call(b, &report(2, 1, 1, "k", failure(5, 0))), "error id=2 reason=forbidden");
}

#[test]
fn an_import_keeps_the_job_fields_but_no_token() {
    let mut disk = Checkpoints::default();
    let (mut rig, a) = start(&disk);
    rig.locks(|table| table.import_checkpoints(START, &troubled())).unwrap();
    rig.sync(&mut disk);
    rig.call(a, &acquire(2, 2, "job"));
    assert_eq!(
        rig.call(a, &report(3, 2, 2, "job", Report::default())),
        "job id=3 number=4 token=0 time=40 label= due=90 last_success=30 started=1 failures=1 failure_token=0 \
         failure_time=0 failure_label= failure_reason="
    );
}

#[test]
fn clearing_a_free_job_keeps_its_number_and_last_success() {
    let mut disk = troubled();
    let (mut rig, _) = start(&disk);
    let (previous, _) = rig.locks(|table| table.clear_checkpoint(START, key("job"))).unwrap();
    assert_eq!(previous, troubled().get(key("job")));
    rig.sync(&mut disk);
    let cleared = disk.get(key("job")).unwrap();
    assert_eq!((cleared.number, cleared.last_success()), (4, 30));
    assert_eq!((cleared.due, cleared.is_started, cleared.failure), (0, false, None));

    let (mut rig, _) = start(&checkpoints(&[("k", 1)]));
    let refused = rig.locks(|table| table.clear_checkpoint(START, key("k")));
    assert_eq!(refused, Err(CheckpointError::Held(key("k").to_key())));
}

#[test]
fn format_6_has_a_fixed_encoding_and_is_used_only_for_job_fields() {
    let numbers = |numbers: &[u64]| Vec::from_iter(numbers.iter().flat_map(|it| it.to_be_bytes()));
    let head = [&b"\x06V\x03job"[..], &numbers(&[4, 1, 40]), &[0]].concat();
    let record = [&head, &numbers(&[90, 30])[..], &[1, 0, 0, 0, 1], &numbers(&[1, 0]), &[0, 0]].concat();
    let mut written = Vec::new();
    troubled().write(&mut written);
    assert_eq!(written, record);
    let needless = [&head, &numbers(&[0, 40])[..], &[0; 5]].concat();
    assert!(Checkpoints::default().apply(&needless).is_err());

    let snapshot = |holds: &Holds| {
        let mut bytes = Vec::new();
        holds.write(&mut bytes);
        assert_eq!(Holds::read(&bytes, [1, 2]).unwrap().checkpoints(), holds.checkpoints());
        bytes
    };
    let mut holds = Holds::new(token(5), [1, 2]);
    holds.apply_change(&Change::Checkpoint { key: key("plain"), checkpoint: Checkpoint::default() });
    let before = snapshot(&holds);
    holds.apply_change(&Change::read(&mut &record[..]).unwrap());
    let with_job = snapshot(&holds);
    assert_eq!((before[0], with_job[0]), (5, 6));
    assert_eq!(with_job[33..][..record.len() - 1], [&record[..1], &record[2..]].concat());
    holds.apply_change(&Change::Forget { key: key("job") });
    assert_eq!(snapshot(&holds), before);
}
