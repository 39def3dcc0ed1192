//! A standalone server that is restored from its storage (`FI-8`, `CP-3`).

mod crashes;

use std::assert_matches;

use ticketing_proto::key::{KeyRef, Keys};
use ticketing_proto::limits::{Lease, LeaseSecs, Limits};
use ticketing_proto::lock::{Checkpoints, Command, Holds, Malformed, TokenRange};
use ticketing_proto::server::{Hub, NotReady, Role, ServerConfig, Store, StoreResult, Stored};
use ticketing_test_support::messages::*;

use crate::server::rig::{Id, Rig, START, config, millis, secs, token};

const BLOCK: u64 = 1 << 20;

impl Rig {
    fn poll_store(&mut self) -> Option<Store> {
        self.change(Hub::poll_store)
    }

    fn stored(&mut self, store: Store, result: StoreResult) {
        let now = self.now;
        self.change(|hub| hub.handle_stored(now, store, result));
    }

    /// Performs the one write that the server needs, and returns its bytes.
    #[track_caller]
    fn store(&mut self) -> Vec<u8> {
        let store = self.poll_store().expect("a write is needed");
        let bytes = store.bytes().to_vec();
        self.stored(store, StoreResult::Durable);
        assert!(self.poll_store().is_none());
        bytes
    }

    #[track_caller]
    fn fail_store(&mut self) {
        let store = self.poll_store().expect("a write is needed");
        self.stored(store, StoreResult::Failed);
    }

    /// Shuts down a server whose only connection is `id`.
    fn drain(&mut self, id: Id) {
        self.server.shut_down(self.now);
        self.reset(id);
    }

    fn readiness(&self) -> Result<(), NotReady> {
        self.server.hub().readiness(self.now)
    }
}

fn restore_with(config: ServerConfig, stored: Stored<'_>) -> (Rig, Id) {
    let mut rig = Rig::with(config);
    rig.change(|hub| hub.restore(START, stored)).unwrap();
    let id = rig.login_checkpoints();
    (rig, id)
}

fn restore(stored: Stored<'_>) -> (Rig, Id) {
    restore_with(config("", Limits::default()), stored)
}

/// Returns a server on which request 1 holds `k` for 30 s with token 1, and the contents of its storage.
fn holding() -> (Rig, Id, Vec<u8>) {
    let (mut rig, id) = restore(Stored::Nothing);
    rig.store();
    assert_eq!(rig.call(id, &acquire(1, 1, "k")), "", "the lease is not stored yet");
    let disk = rig.store();
    assert_eq!(rig.replies(id), "acquired id=1 token=1 queued_ms=0");
    (rig, id, disk)
}

/// Returns the storage of [`holding`] after an advance to 5 and a clean shutdown 10 s later.
fn shut_down() -> Vec<u8> {
    let (mut rig, id, _) = holding();
    assert_eq!(rig.call(id, &advance(2, 1, 1, "k", 5)), "", "the checkpoint is not stored yet");
    rig.store();
    assert_eq!(rig.replies(id), "checkpoint id=2 number=5 token=1 time=50 label=");
    rig.advance(secs(10));
    rig.drain(id);
    rig.store()
}

#[test]
fn nothing_is_served_until_the_first_write_is_durable() {
    let (mut rig, id) = restore(Stored::Nothing);
    rig.fail_store();
    rig.advance(millis(999));
    assert!(rig.poll_store().is_none(), "retries are paced");
    rig.advance(secs(600));
    assert_eq!(rig.call(id, &acquire(1, 1, "k")), "error id=1 reason=not_active");
    assert_eq!(rig.readiness(), Err(NotReady::NotActive));
    rig.store();
    assert_eq!(rig.readiness(), Ok(()));
}

#[test]
fn an_ordinary_grant_needs_no_write() {
    let (mut rig, id, _) = holding();
    assert_eq!(rig.call(id, &acquire(2, 2, "other")), "acquired id=2 token=2 queued_ms=0");
    assert!(rig.poll_store().is_none());
}

#[test]
fn a_crash_starts_a_quarantine_that_another_crash_does_not_end() {
    let (_, _, disk) = holding();
    let disk = restore(Stored::Snapshot(&disk)).0.store();
    let (mut rig, id) = restore(Stored::Snapshot(&disk));
    rig.store();
    rig.advance(millis(29_999));
    assert_eq!(rig.call(id, &acquire(1, 2, "k")), "error id=1 reason=not_active");
    rig.advance(millis(1));
    assert_eq!(
        rig.call(id, &acquire(2, 3, "k")),
        format!("acquired id=2 token={} queued_ms=0", 2 * BLOCK + 1)
    );
}

#[test]
fn the_later_of_two_quarantines_applies_in_either_order() {
    let (_, _, disk) = holding();
    for (disk, own, expected) in [(Some(&disk[..]), 2, 30), (Some(&disk[..]), 250, 250), (None, 250, 250)] {
        for is_restored_first in [false, true] {
            let mut rig = Rig::new();
            let quarantine = |hub: &mut Hub| hub.quarantine(START, START + secs(own));
            if !is_restored_first {
                rig.change(quarantine);
            }
            rig.change(|hub| hub.restore(START, disk.map_or(Stored::Nothing, Stored::Snapshot))).unwrap();
            if is_restored_first {
                rig.change(quarantine);
            }
            rig.store();
            assert_eq!(rig.readiness(), Err(NotReady::Quarantined { secs: expected }));
            rig.change(|hub| hub.set_role(START, Role::Active));
            assert_eq!(rig.readiness(), Ok(()), "`set_role` overrides both");
        }
    }
}

#[test]
fn an_extended_token_range_is_reserved_before_it_is_used() {
    let tokens = TokenRange { next: token(1), last: token(9) };
    let (mut rig, _) =
        restore_with(ServerConfig { tokens, ..config("", Limits::default()) }, Stored::Nothing);
    rig.store();
    rig.change(|hub| hub.extend_tokens(token(20)));
    rig.change(|hub| hub.extend_tokens(token(15)));
    assert_eq!(rig.server.hub().tokens_left(), 9);
    rig.store();
    assert_eq!(rig.server.hub().tokens_left(), 20);
}

#[test]
fn a_clean_shutdown_during_the_quarantine_keeps_its_rest() {
    let (_, _, disk) = holding();
    let (mut rig, id) = restore(Stored::Snapshot(&disk));
    rig.store();
    rig.advance(secs(10));
    rig.drain(id);
    let (mut rig, _) = restore(Stored::Snapshot(&rig.store()));
    rig.store();
    assert_eq!(rig.readiness(), Err(NotReady::Quarantined { secs: 20 }));
}

#[test]
fn a_clean_shutdown_keeps_holds_and_checkpoints_for_one_run() {
    let (mut rig, id) = restore(Stored::Snapshot(&shut_down()));
    let disk = rig.store();
    assert!(rig.call(id, &acquire_with(1, 2, "k", |copy| copy.wait = 0)).starts_with("blocked id=1"));
    assert_eq!(rig.call(id, &advance(2, 1, 1, "k", 0)), "checkpoint id=2 number=5 token=1 time=50 label=");
    let (mut rig, _) = restore(Stored::Snapshot(&disk));
    rig.store();
    assert_eq!(rig.readiness(), Err(NotReady::Quarantined { secs: 20 }));
}

#[test]
fn a_clean_shutdown_does_not_save_an_undelivered_grant() {
    let (mut rig, id) = restore(Stored::Nothing);
    let mut disk = rig.store();
    assert_eq!(rig.call(id, &acquire(1, 1, "k")), "", "the lease is not stored yet");
    rig.drain(id);
    while let Some(store) = rig.poll_store() {
        disk = store.bytes().to_vec();
        rig.stored(store, StoreResult::Durable);
    }
    assert_eq!(rig.server.hub().usage().acquires.used, 0);
    let (mut rig, _) = restore(Stored::Snapshot(&disk));
    rig.store();
    assert_eq!(rig.readiness(), Ok(()));
    assert_eq!(rig.server.hub().usage().keys.used, 0);
}

#[test]
fn holds_are_restored_beyond_the_admission_limits() {
    let (mut rig, id, _) = holding();
    for request in 2..=20 {
        rig.call(id, &acquire(request, request, &format!("k{request}")));
    }
    rig.drain(id);
    let config = config("", Limits { keys: 5, ..Limits::default() });
    let (mut rig, id) = restore_with(config, Stored::Snapshot(&rig.store()));
    rig.store();
    assert_eq!(rig.server.hub().usage().keys.used, 20);
    assert_eq!(rig.call(id, &release(1, 20, "k20")), "released id=1");
}

#[test]
fn tokens_stay_within_the_configured_range() {
    let (_, _, disk) = holding();
    let tokens = TokenRange { next: token(5 * BLOCK), last: token(5 * BLOCK + 1) };
    let config = ServerConfig { tokens, ..config("", Limits::default()) };
    let (mut rig, id) = restore_with(config, Stored::Snapshot(&disk));
    rig.store();
    rig.advance(secs(30));
    assert_eq!(rig.call(id, &acquire(1, 2, "k")), format!("acquired id=1 token={} queued_ms=0", 5 * BLOCK));
    assert_eq!(rig.server.hub().tokens_left(), 1);
}

#[test]
fn a_failed_write_fails_the_requests_that_need_it() {
    let (mut rig, id, _) = holding();
    rig.send(id, &acquire_with(2, 2, "long", |copy| copy.lease = lease(60)));
    rig.send(id, &advance(3, 1, 1, "k", 5));
    rig.fail_store();
    assert_eq!(rig.replies(id), "error id=2 reason=storage_failed; unknown id=3");
    assert_eq!(rig.call(id, &acquire(4, 4, "short")), "acquired id=4 token=3 queued_ms=0");
    assert_eq!(rig.readiness(), Err(NotReady::NotRecorded));
    rig.advance(secs(1));
    rig.store();
    assert_eq!(rig.readiness(), Ok(()));
}

/// The failed write may have reached the disk, and then a crash would be followed by no quarantine.
#[test]
fn a_lease_that_failed_to_drop_is_stored_again_before_it_is_granted() {
    let (mut rig, id, _) = holding();
    rig.advance(secs(700));
    rig.fail_store();
    assert_eq!(rig.call(id, &acquire(2, 2, "k")), "");
    rig.advance(secs(1));
    rig.store();
    assert!(rig.replies(id).starts_with("acquired id=2 token=2"));
}

#[test]
fn damaged_data_is_an_error_and_leaves_the_server_inactive() {
    let disk = shut_down();
    let truncated = (0..disk.len()).map(|len| disk[..len].to_vec());
    let flipped = (0..disk.len()).map(|at| {
        let mut bytes = disk.clone();
        bytes[at] ^= 1 << (at % 8);
        bytes
    });
    let mut holds = Vec::new();
    Holds::new(token(1), [1, 2]).write(&mut holds);
    for bytes in truncated.chain(flipped).chain([holds, [&disk[..], &[0]].concat()]) {
        let mut hub = Hub::new(START, config("", Limits::default())).unwrap();
        let error = hub.restore(START, Stored::Snapshot(&bytes)).unwrap_err();
        assert_matches!(error, Malformed::Truncated | Malformed::Checksum);
        assert_eq!(hub.readiness(START), Err(NotReady::NotActive));
        assert!(hub.poll_store().is_none(), "the damaged data is not overwritten");
    }
}

/// Every later release must read these bytes.
#[test]
fn the_snapshot_of_0_1_6_is_restored() {
    let (mut rig, id) = restore(Stored::Snapshot(include_bytes!("durable/0.1.6.snapshot")));
    rig.store();
    assert_eq!(rig.call(id, &advance(1, 1, 1, "k", 0)), "checkpoint id=1 number=5 token=1 time=50 label=");
    let short = acquire_with(2, 2, "other", |copy| copy.lease = lease(20));
    assert_eq!(rig.call(id, &short), format!("acquired id=2 token={} queued_ms=0", BLOCK + 1));
}

#[test]
#[should_panic(expected = "the store belongs to this server")]
fn the_write_of_another_run_confirms_nothing() {
    let (mut earlier, _) = restore(Stored::Nothing);
    let (mut rig, _) = restore(Stored::Snapshot(&shut_down()));
    let _unfinished = rig.poll_store().unwrap();
    rig.stored(earlier.poll_store().unwrap(), StoreResult::Durable);
}

#[test]
#[should_panic(expected = "only a new server can be restored")]
fn a_server_that_has_served_cannot_be_restored() {
    let mut rig = Rig::new();
    rig.login();
    let _ = rig.change(|hub| hub.restore(START, Stored::Nothing));
}

fn in_parts(last_token: u64) -> (Rig, Id) {
    let tokens = TokenRange { next: token(1), last: token(last_token) };
    let mut rig = Rig::with(ServerConfig { tokens, ..config("", Limits::default()) }).extended();
    let checkpoints = Some(Checkpoints::default());
    let parts = Stored::Parts { reserves_tokens: true, leases: Some(secs(0)), holds: None, checkpoints };
    rig.change(|hub| hub.restore(START, parts)).unwrap();
    let id = rig.login_checkpoints();
    (rig, id)
}

/// The lease of a restored hold may exceed the persisted maximum.
#[test]
fn in_parts_restored_holds_do_not_raise_the_persisted_lease() {
    let mut holds = Holds::new(token(1), [1, 2]);
    let keys = Keys::one(KeyRef::new(b"k").unwrap());
    holds.apply(&Command::Grant { keys, lease: LeaseSecs::new(30).unwrap() });
    let holds = Some(Box::new(holds));
    let mut rig = Rig::new().extended();
    let parts = Stored::Parts { reserves_tokens: false, leases: Some(secs(0)), holds, checkpoints: None };
    rig.change(|hub| hub.restore(START, parts)).unwrap();
    let id = rig.login_extended();
    assert_eq!(rig.call(id, &acquire(1, 1, "other")), "", "the lease is not stored yet");
    let store = rig.poll_store().unwrap();
    assert_matches!(store, Store::Leases { longest, .. } if longest == secs(30));
    assert_eq!(rig.readiness(), Ok(()));
    rig.stored(store, StoreResult::FailedWith(secs(0)));
    assert_eq!(rig.replies(id), "error id=1 reason=storage_failed");
    assert_eq!(rig.readiness(), Err(NotReady::NotRecorded));
    rig.advance(secs(1));
    let retry = rig.poll_store().unwrap();
    assert_matches!(retry, Store::Leases { longest, .. } if longest == secs(30));
    rig.stored(retry, StoreResult::Durable);
    assert_eq!(rig.readiness(), Ok(()));
}

#[test]
fn in_parts_a_slow_write_of_checkpoints_delays_no_lease() {
    let (mut rig, id) = in_parts(BLOCK);
    rig.send(id, &acquire(1, 1, "k"));
    rig.store();
    rig.call(id, &advance(2, 1, 1, "k", 5));
    let slow = rig.poll_store().unwrap();
    rig.send(id, &acquire_with(3, 3, "long", |copy| copy.lease = lease(60)));
    rig.store();
    assert_eq!(rig.replies(id), "acquired id=3 token=2 queued_ms=0");
    rig.stored(slow, StoreResult::Failed);
    assert_eq!(rig.replies(id), "unknown id=2");
    assert!(rig.poll_store().is_none(), "retries are paced");
    rig.advance(millis(500));
    assert_matches!(rig.poll_store(), Some(Store::Checkpoints { .. }));
}

#[test]
fn in_parts_the_host_can_add_tokens_that_it_has_reserved() {
    let (mut rig, _) = in_parts(9);
    rig.change(|hub| hub.extend_tokens(token(20)));
    assert_eq!(rig.server.hub().tokens_left(), 20);
}

#[test]
fn in_parts_a_reservation_that_adds_no_tokens_has_failed() {
    let (mut rig, _) = in_parts(9);
    let store = rig.poll_store().unwrap();
    rig.stored(store, StoreResult::Reserved(token(9)));
    assert!(rig.poll_store().is_none(), "retries are paced");
    rig.advance(secs(1));
    let store = rig.poll_store().unwrap();
    rig.stored(store, StoreResult::Reserved(token(BLOCK)));
    assert_eq!(rig.server.hub().tokens_left(), BLOCK);
}

fn lease(secs: u8) -> Lease {
    Lease::from_secs(secs).unwrap()
}
