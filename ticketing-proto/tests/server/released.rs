//! Snapshots that releases wrote, which every later release must restore. See `released/README.md`.

use ticketing_proto::checkpoint::Report;
use ticketing_proto::server::{Hub, StoreResult, Stored};
use ticketing_test_support::messages::*;

use crate::server::rig::{Id, Rig, START, millis, secs};

const CLEAN: [&[u8]; 2] =
    [include_bytes!("released/0.1.6-clean.snapshot"), include_bytes!("released/0.1.13-clean.snapshot")];
const CRASH: [&[u8]; 2] =
    [include_bytes!("released/0.1.6-crash.snapshot"), include_bytes!("released/0.1.13-crash.snapshot")];
const NEXT_TOKEN: u64 = (1 << 20) + 1;

fn restore(snapshot: &[u8]) -> (Rig, Id) {
    let mut rig = Rig::new();
    rig.change(|hub| hub.restore(START, Stored::Snapshot(snapshot))).unwrap();
    finish_writes(&mut rig);
    let id = rig.login_checkpoints();
    (rig, id)
}

fn finish_writes(rig: &mut Rig) {
    let now = rig.now;
    while let Some(store) = rig.change(Hub::poll_store) {
        rig.change(|hub| hub.handle_stored(now, store, StoreResult::Durable));
    }
}

fn call(rig: &mut Rig, id: Id, request: &[u8]) -> String {
    rig.send(id, request);
    finish_writes(rig);
    rig.replies(id)
}

fn holders(rig: &mut Rig, id: Id, key: &str) -> String {
    let reply = call(rig, id, &query(1, key, None, 0));
    reply.split_once(" holders=").unwrap().1.to_owned()
}

#[test]
fn the_holds_of_a_clean_shutdown_are_restored() {
    for snapshot in CLEAN {
        let (mut rig, id) = restore(snapshot);
        assert_eq!(holders(&mut rig, id, "started"), "3/0/1/10000/1/63");
        assert_eq!(holders(&mut rig, id, "x"), "4/0/1/10000/0/");
        assert_eq!(holders(&mut rig, id, "y"), "4/0/1/10000/0/");
        assert_eq!(holders(&mut rig, id, "pool"), "5/0/2/10000/0/,6/1/3/10000/0/");
        rig.advance(millis(19_999));
        assert_eq!(call(&mut rig, id, &renew(2, 3, 3, "started")), "renewed id=2");
        rig.advance(millis(1));
        assert_eq!(holders(&mut rig, id, "pool"), "");
    }
}

#[test]
fn a_crash_is_followed_by_a_quarantine_of_the_stored_lease() {
    for snapshot in CRASH {
        let (mut rig, id) = restore(snapshot);
        rig.advance(millis(29_999));
        assert_eq!(call(&mut rig, id, &acquire(1, 7, "x")), "error id=1 reason=not_active");
        rig.advance(millis(1));
        assert!(call(&mut rig, id, &acquire(2, 8, "x")).starts_with("acquired id=2"));
    }
}

#[test]
fn tokens_and_job_results_are_restored() {
    let jobs = [
        ("done", "number=5 token=1 time=50 label=61 due=90 last_success=50 started=0 failures=0"),
        (
            "failed",
            "number=6 token=2 time=60 label=62 due=0 last_success=60 started=0 failures=1 failure_token=2 \
             failure_time=70 failure_label=62 failure_reason=72",
        ),
        ("started", "number=8 token=3 time=80 label=63 due=0 last_success=0 started=1 failures=0"),
    ];
    for snapshot in [CLEAN, CRASH].concat() {
        for (key, job) in jobs {
            let (mut rig, id) = restore(snapshot);
            rig.advance(secs(30));
            let grant = call(&mut rig, id, &acquire(1, 7, key));
            assert_eq!(grant, format!("acquired id=1 token={NEXT_TOKEN} queued_ms=0"));
            let read = report(2, 7, NEXT_TOKEN, key, Report::default());
            assert_eq!(call(&mut rig, id, &read), format!("job id=2 {job}"));
        }
    }
}
