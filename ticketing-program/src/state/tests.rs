use std::io::Write as _;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use ticketing_proto::id::RequestId;
use ticketing_proto::key::KeyRef;
use ticketing_proto::label::Label;
use ticketing_proto::limits::LeaseSecs;
use ticketing_proto::lock::{Change, Keys};

use super::*;

const fn secs(secs: u64) -> Duration {
    Duration::from_secs(secs)
}

#[test]
fn tokens_rise_across_restarts() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut last = 0;
    for _ in 0..3 {
        let mut state = StateDir::open(dir.path()).expect("a usable directory");
        let first = state.first(None).expect("a first token");
        assert!(first > last);
        last = state.reserve(first).expect("reserved");
        assert_eq!(last, first + BLOCK - 1);
        last = state.reserve_tokens().expect("reserved").value();
        assert_eq!(read(dir.path()).map(|state| state.map(|found| found.state.tokens)), Ok(Some(last)));
    }
}

#[test]
fn quarantine_survives_crashes_and_shrinks_at_a_clean_shutdown() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut state = StateDir::open(dir.path()).expect("a fresh directory");
    assert_eq!(state.earlier_leases(), Duration::ZERO);
    state.reserve(1).expect("reserved");
    state.record_leases(secs(30)).expect("recorded");
    drop(state);
    let mut state = StateDir::open(dir.path()).expect("reopened after a crash");
    assert_eq!(state.earlier_leases(), secs(30));
    state.reserve(state.first(None).expect("a first token")).expect("reserved");
    drop(state);
    let mut state = StateDir::open(dir.path()).expect("reopened after a crash during the quarantine");
    assert_eq!(state.earlier_leases(), secs(30));
    state.end(&ShutdownState { longest: Duration::from_millis(2001), holds: None }).expect("recorded");
    // A late write, such as one from the token reservation thread, must not change the state.
    assert!(state.reserve_tokens().is_err() && state.record_leases(secs(1)).is_err());
    drop(state);
    assert_eq!(
        StateDir::open(dir.path()).expect("reopened after a clean shutdown").earlier_leases(),
        secs(3)
    );
}

#[test]
fn saved_holds_are_restored_only_by_the_next_run() {
    let dir = tempfile::tempdir().expect("a directory");
    let open = || StateDir::open(dir.path()).expect("a usable directory");
    let mut written = Vec::new();
    Holds::new(Token::new(7).expect("not 0"), [1, 2]).write(&mut written);
    let mut state = open();
    state.reserve(1).expect("reserved");
    state.end(&ShutdownState { longest: secs(9), holds: Some(written) }).expect("recorded");
    drop(state);
    assert_eq!(open().holds().map(|holds| holds.last_given()), Some(6));
    let mut state = open();
    assert!(state.holds().is_some(), "opening alone keeps the holds");
    state.reserve(state.first(None).expect("a first token")).expect("reserved");
    assert!(state.holds().is_none());
    state.restore();
    drop(state);
    let mut state = open();
    assert!(state.holds().is_some(), "a failed start keeps the holds");
    state.reserve(state.first(None).expect("a first token")).expect("reserved");
    drop(state);
    assert!(open().holds().is_none(), "a crash invalidates the holds");
}

#[test]
fn extended_holds_are_saved_in_a_private_file() {
    let mut holds = Holds::new(Token::new(7).expect("not 0"), [1, 2]);
    holds.apply_change(&Change::Grant {
        keys: Keys::one(KeyRef::new(b"k").expect("a key")),
        lease: LeaseSecs::new(9).expect("not 0"),
        request: RequestId::from_bytes([1; 16]).expect("not 0"),
        label: Some(Label::truncated("deploy")),
    });
    let (mut saved, mut restored) = (Vec::new(), Vec::new());
    holds.write(&mut saved);
    let dir = tempfile::tempdir().expect("a directory");
    let mut state = StateDir::open(dir.path()).expect("opened");
    state.reserve(1).expect("reserved");
    fs::write(dir.path().join(TEMPORARY), "left by a failed write").expect("written");
    state.end(&ShutdownState { longest: secs(9), holds: Some(saved.clone()) }).expect("recorded");
    drop(state);
    assert_eq!(fs::metadata(dir.path().join(HOLDS)).expect("saved").mode() & 0o077, 0);
    StateDir::open(dir.path()).expect("opened").holds().expect("saved holds").write(&mut restored);
    assert_eq!(restored, saved);
}

#[test]
fn id_change_on_rename_is_not_mistaken_for_a_copy() {
    struct Copying;

    impl Disk for Copying {
        fn rename(&mut self, from: &Path, to: &Path) -> io::Result<()> {
            fs::copy(from, to).and_then(|_| fs::remove_file(from))
        }
    }

    let dir = tempfile::tempdir().expect("a directory");
    fs::write(dir.path().join(STATE), "tokens up to 999\n").expect("written");
    // File creation times are coarse, so wait until a new file's ID differs from the state file's.
    let old = FileId::of(&File::open(dir.path().join(STATE)).expect("opened")).expect("an id");
    while !FileFacts::of(&tempfile::tempfile_in(dir.path()).expect("a file")).expect("facts").is_copy_of(old)
    {
        std::thread::yield_now();
    }
    StateDir::open_on(dir.path(), Box::new(Copying)).expect("opened").reserve(1000).expect("reserved");
    let state = StateDir::open(dir.path()).expect("opened");
    assert_eq!((state.is_copy(), state.first(None)), (false, Ok(1000 + BLOCK)));
}

#[test]
fn two_servers_cannot_share_a_directory() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("made when missing");
    let state = StateDir::open(&path).expect("a fresh directory");
    let refused = StateDir::open(&path).map(drop).expect_err("the directory is locked");
    assert_eq!(refused.code, SYSTEM);
    assert!(refused.message.contains("another server"), "{}", refused.message);
    drop(state);
    assert!(StateDir::open(&path).is_ok());
}

#[test]
fn first_token_option_is_a_lower_bound() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut state = StateDir::open(dir.path()).expect("a fresh directory");
    assert_eq!(state.first(Some(5)), Ok(5));
    let last = state.reserve(5).expect("reserved");
    let reopen = |state| {
        drop(state);
        StateDir::open(dir.path()).expect("opened")
    };
    let mut state = reopen(state);
    assert_eq!((state.first(Some(5)), state.first(None)), (Ok(last + 1), Ok(last + 1)));
    assert_eq!(state.first(Some(last + 7)), Ok(last + 7));
    state.reserve(u64::MAX).expect("reserved");
    let mut state = reopen(state);
    assert!(state.first(None).is_err() && state.reserve_tokens().is_err(), "exhausted tokens fail closed");
}

#[test]
fn a_check_changes_nothing_and_needs_no_lock() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("state");
    assert_eq!(check(&path, None), Ok(()));
    assert!(!path.exists());
    let mut state = StateDir::open(&path).expect("a fresh directory");
    assert_eq!(check(&path, None), Ok(()));
    assert!(!path.join(STATE).exists());
    state.reserve(u64::MAX).expect("reserved");
    assert!(check(&path, None).is_err(), "all tokens are used up");
}

#[test]
fn check_rejects_a_missing_parent_or_a_non_directory() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("file");
    fs::write(&file, "").expect("written");
    for path in [dir.path().join("missing/state"), file.clone(), file.join("state")] {
        let refused = check(&path, Some(1)).expect_err("an unusable path");
        assert_eq!(refused.code, SYSTEM, "{}", path.display());
        assert!(StateDir::open(&path).is_err(), "opening also fails");
    }
}

#[test]
fn state_file_matches_the_documented_format() {
    let state = State {
        tokens: 1_867_348_242_432,
        leases: 30,
        file: Some(FileId { inode: 7, born: Some(9) }),
        ..State::default()
    };
    let written = "ticketing state 2\ntokens up to 1867348242432\nleases up to 30 s\nfile 7 9\ncheck ";
    assert!(state.encode().starts_with(written), "{}", state.encode());
    assert_eq!(State::parse(&state.encode()), Ok(state));
    let first_version = State { tokens: 5, leases: 250, ..State::default() };
    assert_eq!(State::parse("tokens up to 5\n"), Ok(first_version), "format 1 implies the maximum lease");
    assert!(State::parse("ticketing state 3\nwhatever").expect_err("a newer format").contains("version 3"));
}

#[test]
fn truncated_torn_or_bit_flipped_file_is_rejected() {
    let text = State {
        tokens: 1_867_348_242_432,
        leases: 30,
        file: Some(FileId { inode: 7, born: None }),
        has_checkpoints: true,
    }
    .encode();
    let refused = |bytes: &[u8]| State::parse(&String::from_utf8_lossy(bytes)).is_err();
    for at in 0..text.len() {
        assert!(refused(&text.as_bytes()[..at]), "cut at {at}");
        let mut zeros = text.clone().into_bytes();
        zeros[at..].fill(0);
        assert!(refused(&zeros), "zeros from {at}");
        for bit in 0..8 {
            let mut changed = text.clone().into_bytes();
            changed[at] ^= 1 << bit;
            assert!(refused(&changed), "bit {bit} of {at}");
        }
    }
    for old in ["", "tokens up to \n", "tokens up to 5", "tokens up to 5\n\n", "tokens up to -1\n"] {
        assert!(refused(old.as_bytes()), "{old:?}");
    }
    let dir = tempfile::tempdir().expect("a directory");
    fs::write(dir.path().join(STATE), &text[1..]).expect("written");
    let refused = StateDir::open(dir.path()).map(drop).expect_err("a corrupt file");
    assert!(refused.code == SYSTEM && refused.message.contains("--first-token"), "{}", refused.message);
}

/// The unreadable file may record tokens that were already granted.
#[test]
fn unreadable_state_file_is_not_treated_as_missing() {
    let dir = tempfile::tempdir().expect("a directory");
    fs::create_dir(dir.path().join(STATE)).expect("created");
    let refused = StateDir::open(dir.path()).map(drop).expect_err("not a regular file");
    assert!(refused.code == SYSTEM && refused.message.contains("cannot be read"), "{}", refused.message);
}

/// A disk that injects `fault` at step number `at`.
struct Faulty {
    steps: Arc<AtomicUsize>,
    at: usize,
    fault: Fault,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Fault {
    /// The step fails without any effect.
    Refused,
    /// The step takes effect but reports an error. For a write, only some of the bytes are written.
    Partial,
    /// This step and all later ones fail without any effect, as if the server had been killed.
    Killed,
}

impl Faulty {
    fn step<T>(&self, done: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let step = self.steps.fetch_add(1, Ordering::Relaxed);
        match self.fault {
            Fault::Killed if step >= self.at => {}
            Fault::Refused if step == self.at => {}
            Fault::Partial if step == self.at => drop(done()?),
            _ => return done(),
        }
        Err(io::ErrorKind::StorageFull.into())
    }
}

impl Disk for Faulty {
    fn write(&mut self, file: &mut File, bytes: &[u8]) -> io::Result<usize> {
        // Make every write short.
        self.step(|| file.write(&bytes[..bytes.len().div_ceil(3)]))
    }

    fn sync(&mut self, _: &File) -> io::Result<()> {
        // These tests never lose the page cache, so a real fsync would only slow them down.
        self.step(|| Ok(()))
    }

    fn rename(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        self.step(|| fs::rename(from, to))
    }
}

/// Injects a fault at each step in turn. The next run must account for every token and lease that this run
/// could have granted.
#[test]
fn no_write_fault_repeats_a_token_or_forgets_a_lease() {
    for fault in [Fault::Refused, Fault::Partial, Fault::Killed] {
        for at in 0.. {
            let dir = tempfile::tempdir().expect("a directory");
            let (mut granted, mut longest) = (0, Duration::ZERO);
            let steps = Arc::new(AtomicUsize::new(0));
            let open = || StateDir::open_on(dir.path(), Box::new(Recording(Arc::default())));
            let mut state = open().expect("a fresh directory");
            state.reserve(1).expect("reserved");
            state.disk = Box::new(Faulty { steps: Arc::clone(&steps), at, fault });
            for lease in [9, 30, 5, 60] {
                // After a failure, the server still grants leases up to the durable maximum.
                longest = match state.record_leases(secs(lease)) {
                    Ok(()) => secs(lease),
                    Err(error) => {
                        assert!(error.to_string().contains(dir.path().to_str().expect("UTF-8")), "{error}");
                        state.leases_on_record()
                    }
                };
                if let Ok(last) = state.reserve_tokens() {
                    assert!(last.value() > granted);
                    granted = last.value();
                }
            }
            drop(state);
            let next = open().expect("the state file is intact");
            assert!(next.first(None).expect("a first token") > granted, "{fault:?} at {at}");
            assert!(next.earlier_leases() >= longest, "{fault:?} at {at}");
            if steps.load(Ordering::Relaxed) <= at {
                break;
            }
        }
    }
}

#[test]
fn write_errors_propagate_through_the_record_trait() {
    let dir = tempfile::tempdir().expect("a directory");
    let state = Arc::new(Mutex::new(StateDir::open(dir.path()).expect("a fresh directory")));
    let record: Arc<Mutex<dyn StateStore>> = state;
    fs::create_dir(dir.path().join(TEMPORARY)).expect("something in the way");
    assert!(record.lock().expect("no panic").reserve_tokens().is_err());
}

/// Records the inode of every synced file.
struct Recording(Arc<Mutex<Vec<u64>>>);

impl Disk for Recording {
    fn sync(&mut self, file: &File) -> io::Result<()> {
        self.0.lock().expect("not poisoned").push(file.metadata()?.ino());
        Ok(())
    }
}

#[test]
fn open_syncs_the_files_the_directory_and_its_ancestors() {
    let root = tempfile::tempdir().expect("a directory");
    let assert_synced = |opened: &str, expected: &[&str]| {
        let synced = Arc::default();
        StateDir::open_on(&root.path().join(opened), Box::new(Recording(Arc::clone(&synced))))
            .expect("opened");
        for name in expected {
            let inode = root.path().join(name).metadata().expect("exists").ino();
            assert!(synced.lock().expect("not poisoned").contains(&inode), "{name} was not synced");
        }
    };
    fs::create_dir(root.path().join("a")).expect("created");
    assert_synced("a/b", &["a/b", "a", "."]);

    fs::write(root.path().join("a/b/tokens"), "tokens up to 5\n").expect("written");
    fs::write(root.path().join("a/b/holds"), "").expect("written");
    std::os::unix::fs::symlink("a/b", root.path().join("link")).expect("linked");
    assert_synced("link", &["a/b/tokens", "a/b/holds", "a/b", "a", "."]);
}

#[test]
fn open_fails_if_the_directory_or_its_parent_cannot_be_synced() {
    let root = tempfile::tempdir().expect("a directory");
    for at in 0..2 {
        let disk = Box::new(Faulty { steps: Arc::default(), at, fault: Fault::Refused });
        let failure = StateDir::open_on(&root.path().join("state"), disk).map(drop).expect_err("sync failed");
        assert!(failure.message.contains("cannot be synced"), "{}", failure.message);
    }
}

/// Copies a state directory from `tests/fixtures`.
fn fixture(name: &str) -> tempfile::TempDir {
    let copy = tempfile::tempdir().expect("a directory");
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures").join(name);
    for entry in fs::read_dir(source).expect("the fixture exists") {
        let entry = entry.expect("readable");
        fs::copy(entry.path(), copy.path().join(entry.file_name())).expect("copied");
    }
    copy
}

#[test]
fn released_state_files_keep_their_tokens_and_quarantine() {
    for (name, quarantine) in [("0.1.0", secs(250)), ("0.1.1-crash", secs(200)), ("0.1.2-crash", secs(240))] {
        let dir = fixture(name);
        let expected = (1000 + (1 << 20), quarantine);
        assert_eq!(check(dir.path(), None), Ok(()), "{name}");
        let state = StateDir::open(dir.path()).expect("opened");
        assert_eq!((state.first(None).expect("a token"), state.earlier_leases()), expected, "{name}");
        assert!(state.holds().is_none(), "{name}");
        drop(state);
        let node = StandaloneState::open(dir.path()).expect("opened").expect("a standalone state");
        assert_eq!((node.first(None).expect("a token"), node.leases(MAX_LEASE)), expected, "{name}");
    }
}

#[test]
fn a_released_state_file_with_an_identity_is_recognized_as_a_copy() {
    let dir = fixture("0.1.3-crash");
    let state = StateDir::open(dir.path()).expect("opened");
    assert!(state.first(None).expect("a token") > 1000 + (1 << 20), "a copy skips ahead");
    assert_eq!(state.earlier_leases(), secs(250));
    let released = include_str!("../../tests/fixtures/0.1.3-crash/tokens");
    let file = Some(FileId { inode: 5_490_605, born: Some(1_798_290_693_016_060_281) });
    assert_eq!(
        State { tokens: 999 + (1 << 20), leases: 250, file, has_checkpoints: false }.encode(),
        released
    );
}

#[test]
fn released_holds_are_restored() {
    let dir = fixture("0.1.1-clean");
    let state = StateDir::open(dir.path()).expect("opened");
    assert_eq!((state.first(None), state.earlier_leases()), (Ok(1000 + (1 << 20)), secs(200)));
    let holds = state.holds().expect("saved holds");
    let hold = |key: &str| {
        let hold = holds.hold(KeyRef::new(key.as_bytes()).expect("a key"))?;
        Some((hold.token.value(), hold.lease.secs()))
    };
    assert_eq!(hold("jobs/büro"), Some((1000, 200)));
    assert_eq!([hold("left"), hold("right")], [Some((1001, 100)); 2]);
    assert_eq!((hold("released"), holds.last_given()), (None, 1002));
}

#[test]
fn released_extended_holds_are_restored_whole() {
    let dir = fixture("0.1.2-clean");
    let state = StateDir::open(dir.path()).expect("opened");
    assert_eq!((state.first(None), state.earlier_leases()), (Ok(1000 + (1 << 20)), secs(240)));
    let holds = state.holds().expect("saved holds");
    let key = |key: &'static str| KeyRef::new(key.as_bytes()).expect("a key");
    let hold = |name| holds.hold(key(name)).map(|hold| (hold.token.value(), hold.lease.secs()));
    assert_eq!((hold("jobs/büro"), hold("plain")), (Some((1000, 200)), Some((1003, 90))));
    assert_eq!((hold("renewed"), holds.last_renewal(key("renewed"))), (Some((1001, 240)), Token::new(1005)));
    assert_eq!([hold("left"), hold("right")], [Some((1002, 100)); 2]);
    assert_eq!((hold("released"), holds.last_given()), (None, 1005));
    // Request ids and labels have no accessor, but the encoding contains them.
    let mut encoded = Vec::new();
    holds.write(&mut encoded);
    assert_eq!(encoded, fs::read(dir.path().join(HOLDS)).expect("readable")[8..]);
}

#[test]
fn released_shared_holds_and_finished_requests_are_restored_whole() {
    for (name, format, last_token) in [("0.1.3-finished", 3, 1000), ("0.1.3-clean", 4, 1003)] {
        let dir = fixture(name);
        let state = StateDir::open(dir.path()).expect("opened");
        let holds = state.holds().expect("saved holds");
        assert_eq!((holds.last_given(), holds.finished_len()), (last_token, 1), "{name}");
        let mut encoded = Vec::new();
        holds.write(&mut encoded);
        assert_eq!(encoded[0], format);
        assert_eq!(encoded, fs::read(dir.path().join(HOLDS)).expect("readable")[8..]);
    }
}

#[test]
fn released_holds_beside_checkpoints_are_restored() {
    for (name, token) in [("0.1.4-clean", 1004), ("0.1.5-clean", 1006)] {
        let dir = fixture(name);
        let state = StateDir::open(dir.path()).expect("opened");
        let holds = state.holds().expect("saved holds");
        let hold = holds.hold(KeyRef::new(b"alpha").expect("a key")).expect("a hold");
        assert_eq!((hold.token.value(), hold.lease.secs()), (token, 250), "{name}");
    }
}

#[test]
fn released_holds_of_every_kind_are_restored_whole() {
    let dir = fixture("0.1.13-clean");
    let state = StateDir::open(dir.path()).expect("opened");
    let holds = state.holds().expect("saved holds");
    let key = |key: &'static str| KeyRef::new(key.as_bytes()).expect("a key");
    let hold = |name| holds.hold(key(name)).map(|hold| (hold.token.value(), hold.lease.secs()));
    // Only 199 s of the base hold were left at the shutdown.
    assert_eq!([hold("base"), hold("alpha")], [Some((1003, 199)), Some((1010, 250))]);
    assert_eq!((hold("renewed"), holds.last_renewal(key("renewed"))), (Some((1004, 240)), Token::new(1005)));
    assert_eq!([hold("left"), hold("right")], [Some((1006, 100)); 2]);
    assert_eq!([hold("gpu"), hold("catalog")], [Some((1007, 200)), Some((1009, 240))]);
    assert_eq!((hold("migrate"), holds.last_given()), (None, 1010));
    // The encoding also has the second hold of `gpu`, the labels and the finished requests.
    let mut encoded = Vec::new();
    holds.write(&mut encoded);
    assert_eq!(encoded, fs::read(dir.path().join(HOLDS)).expect("readable")[8..]);
}

#[test]
fn a_released_state_file_with_checkpoints_keeps_its_tokens_and_quarantine() {
    let dir = fixture("0.1.13-crash");
    assert_eq!(check(dir.path(), None), Ok(()));
    let state = StateDir::open(dir.path()).expect("opened");
    assert!(state.first(None).expect("a token") > 1000 + (1 << 20), "a copy skips ahead");
    assert_eq!(state.earlier_leases(), secs(250));
    assert!(state.holds().is_none());
    let file = Some(FileId { inode: 10_725_456, born: Some(1_799_123_802_988_972_190) });
    assert_eq!(
        State { tokens: 999 + (1 << 20), leases: 250, file, has_checkpoints: true }.encode(),
        include_str!("../../tests/fixtures/0.1.13-crash/tokens")
    );
}
