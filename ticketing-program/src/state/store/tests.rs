use std::collections::HashMap;
use std::fs;
use std::io::Write as _;
use std::sync::{Arc, Mutex};

use ticketing_proto::checkpoint::Checkpoint;
use ticketing_proto::key::KeyRef;

use super::super::disk::System;
use super::*;

fn records(key: &str, number: u64) -> Vec<u8> {
    let (mut checkpoints, mut checkpoint, mut records) =
        (Checkpoints::default(), Checkpoint::default(), vec![]);
    checkpoint.number = number;
    checkpoints.raise(KeyRef::new(key.as_bytes()).unwrap(), &checkpoint);
    checkpoints.write(&mut records);
    records
}

fn parse(bytes: &[u8]) -> io::Result<Contents> {
    Contents::parse(bytes, FileFacts::default())
}

fn number(bytes: &[u8], key: &str) -> u64 {
    let found = parse(bytes).expect("an intact store").checkpoints.get(KeyRef::new(key.as_bytes()).unwrap());
    found.map_or(0, |checkpoint| checkpoint.number)
}

/// What a power failure would leave of a directory, and the steps at which its disk fails.
#[derive(Default)]
struct Model {
    dir: PathBuf,
    /// The durable contents of each inode. The open file prevents the reuse of its number.
    synced: HashMap<u64, (File, Vec<u8>)>,
    /// The inodes whose data a failed sync has dropped. Later syncs succeed without writing it.
    dropped: Vec<u64>,
    /// The inode that the store's name durably refers to.
    named: Option<u64>,
    steps: usize,
    failing: std::ops::Range<usize>,
    /// Whether a failed step takes effect anyway.
    takes_effect: bool,
    /// The versions of the file that a crash before any step could have left.
    crashes: Vec<Option<Vec<u8>>>,
}

impl Model {
    fn crash(&mut self) {
        let durable = |inode: u64| self.synced.get(&inode).map_or_default(|(_, bytes)| bytes.clone());
        let path = self.dir.join(STORE);
        let mut versions = vec![fs::read(&path).ok(), self.named.map(durable)];
        // The rename and the header may also reach the disk before their syncs.
        if let (Ok(current), Ok(metadata)) = (fs::read(&path), path.metadata()) {
            let body = durable(metadata.ino()).into_iter().skip(HEADER_LEN);
            versions.push(Some(current.into_iter().take(HEADER_LEN).chain(body).collect()));
        }
        self.crashes.extend(versions);
    }
}

#[derive(Clone, Default)]
struct ModelDisk(Arc<Mutex<Model>>);

impl ModelDisk {
    fn store(&self, dir: &Path) -> Store {
        self.0.lock().unwrap().dir = dir.to_owned();
        Store::new(dir, Box::new(self.clone()))
    }

    fn step<T>(&self, act: impl FnOnce(&mut Model) -> io::Result<T>) -> io::Result<T> {
        let model = &mut *self.0.lock().unwrap();
        model.crash();
        model.steps += 1;
        if !model.failing.contains(&(model.steps - 1)) {
            return act(model);
        }
        if model.takes_effect {
            act(model)?;
        }
        Err(io::ErrorKind::StorageFull.into())
    }
}

impl Disk for ModelDisk {
    fn write(&mut self, file: &mut File, bytes: &[u8]) -> io::Result<usize> {
        self.step(|_| file.write(&bytes[..bytes.len().min(20.max(bytes.len() / 2))]))
    }

    fn write_header(&mut self, file: &File, bytes: &[u8]) -> io::Result<()> {
        self.step(|_| System.write_header(file, bytes))
    }

    fn sync(&mut self, file: &File) -> io::Result<()> {
        let metadata = file.metadata()?;
        let synced = self.step(|model| {
            if metadata.is_dir() {
                model.named = Some(model.dir.join(STORE).metadata()?.ino());
            } else if !model.dropped.contains(&metadata.ino()) {
                let mut bytes = vec![0; usize::try_from(metadata.len()).unwrap()];
                std::os::unix::fs::FileExt::read_exact_at(file, &mut bytes, 0)?;
                model.synced.insert(metadata.ino(), (file.try_clone()?, bytes));
            }
            Ok(())
        });
        synced.inspect_err(|_| {
            let mut model = self.0.lock().unwrap();
            model.dropped.push(metadata.ino());
            model.synced.entry(metadata.ino()).or_insert_with(|| (file.try_clone().unwrap(), Vec::new()));
        })
    }

    fn rename(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        self.step(|_| fs::rename(from, to))
    }
}

/// Creates, appends to and compacts a store, with a disk that is full for 1 or 3 steps from each step on.
#[test]
fn no_crash_or_failed_write_loses_a_confirmed_checkpoint() {
    for (len, takes_effect) in [(1, false), (1, true), (3, false)] {
        for at in 0.. {
            let (dir, disk) = (tempfile::tempdir().unwrap(), ModelDisk::default());
            let mut store = disk.store(dir.path());
            let model = || disk.0.lock().unwrap();
            model().failing = at..at + len;
            model().takes_effect = takes_effect;
            let (mut confirmed, mut failures) = (0, 0);
            while confirmed < 4 {
                if confirmed == 2 {
                    store.limit = 0;
                }
                let before = confirmed;
                match store.save(&records(&format!("job-{confirmed}"), 7)) {
                    Ok(()) => confirmed += 1,
                    Err(error) => {
                        assert!(error.to_string().contains(dir.path().to_str().unwrap()), "{error}");
                        failures += 1;
                    }
                }
                let check = |count| {
                    for version in model().crashes.drain(..).filter(|version| count > 0 || version.is_some())
                    {
                        let version = version.expect("the store exists");
                        assert!(parse(&version).is_ok(), "steps {at}+{len}");
                        assert!((0..count).all(|job| number(&version, &format!("job-{job}")) == 7));
                    }
                };
                check(before);
                model().crash();
                check(confirmed);
                assert!(failures <= len, "the store recovers with the disk");
            }
            if failures == 0 {
                assert!(at > 15, "the faults reached only {at} steps");
                break;
            }
        }
    }
}

#[test]
fn damage_or_truncation_of_confirmed_records_is_detected() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = ModelDisk::default().store(dir.path());
    (1..=3).for_each(|number| store.save(&records("job", number)).unwrap());
    let bytes = fs::read(dir.path().join(STORE)).unwrap();
    for at in 0..bytes.len() {
        assert!(parse(&bytes[..at]).is_err(), "cut at {at}");
        let mut changed = bytes.clone();
        changed[at] ^= 1 << (at % 8);
        assert!(parse(&changed).is_err(), "byte {at}");
    }
    assert_eq!(number(&bytes, "job"), 3);
}

#[test]
fn records_that_cross_chunks_are_read() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = Store::new(dir.path(), Box::new(System));
    let batch: Vec<_> = (0..3000).map(|job| records(&format!("job-{job}"), job + 1)).collect();
    store.save(&batch.concat()).unwrap();
    let mut bytes = fs::read(dir.path().join(STORE)).unwrap();
    assert!(bytes.len() > 4 * CHUNK_LEN);
    assert_eq!(parse(&bytes).unwrap().checkpoints, store.checkpoints);
    let error = |bytes: &[u8]| parse(bytes).err().unwrap().to_string();
    assert_eq!(error(&bytes[..3 * CHUNK_LEN]), "it is truncated");
    bytes[HEADER_LEN] ^= 0xff;
    assert_eq!(error(&bytes), "it is corrupt");
}

#[test]
fn torn_tail_is_ignored_and_overwritten() {
    let dir = tempfile::tempdir().unwrap();
    let (path, disk) = (dir.path().join(STORE), ModelDisk::default());
    disk.store(dir.path()).save(&records("job", 1)).unwrap();
    File::options().append(true).open(&path).unwrap().write_all(&[0xff; 99]).unwrap();
    let contents = Contents::read(&File::open(&path).unwrap()).unwrap();
    assert!(!contents.is_copy);
    let mut store = disk.store(dir.path());
    store.resume(&contents).unwrap();
    store.save(&records("other", 2)).unwrap();
    let bytes = fs::read(path).unwrap();
    assert_eq!((number(&bytes, "job"), number(&bytes, "other")), (1, 2));
}

type Tamper = fn(&Path, &[u8]);

/// Changes that another process can make to the file, given an old copy of it.
const TAMPERING: [Tamper; 5] = [
    |path, old| fs::write(path, old).unwrap(),
    |path, _| fs::remove_file(path).unwrap(),
    |path, _| fs::write(path, "").unwrap(),
    |path, old| {
        fs::write(path.with_extension("bak"), old).unwrap();
        fs::rename(path.with_extension("bak"), path).unwrap();
    },
    |path, _| {
        let file = File::options().write(true).open(path).unwrap();
        file.write_all_at(b"x", HEADER_LEN as u64 + 3).unwrap();
        file.set_modified(SystemTime::UNIX_EPOCH).unwrap();
    },
];

/// Returns a store in which `job` has number 2, and a copy of its file with number 1.
fn store_and_old_copy(dir: &Path, disk: Box<dyn Disk>) -> (Store, Vec<u8>) {
    let mut store = Store::new(dir, disk);
    store.save(&records("job", 1)).unwrap();
    let old = fs::read(dir.join(STORE)).unwrap();
    store.save(&records("job", 2)).unwrap();
    (store, old)
}

#[test]
fn changed_file_is_written_again_by_the_next_save() {
    for tamper in TAMPERING {
        let dir = tempfile::tempdir().unwrap();
        let (mut store, old) = store_and_old_copy(dir.path(), Box::new(System));
        tamper(&dir.path().join(STORE), &old);
        store.save(&records("other", 3)).unwrap();
        let bytes = fs::read(dir.path().join(STORE)).unwrap();
        assert_eq!((number(&bytes, "job"), number(&bytes, "other")), (2, 3));
    }
}

#[test]
fn changed_file_is_written_again_without_a_save() {
    for tamper in TAMPERING {
        let dir = tempfile::tempdir().unwrap();
        let (store, old) = store_and_old_copy(dir.path(), Box::new(System));
        let store = WatchedStore::new(store, || Ok(())).unwrap();
        tamper(&dir.path().join(STORE), &old);
        drop(store);
        assert_eq!(number(&fs::read(dir.path().join(STORE)).unwrap(), "job"), 2);
    }
}

#[test]
fn save_fails_if_an_old_copy_arrives_during_a_sync() {
    struct Overwriting(PathBuf, Vec<u8>, usize);

    impl Disk for Overwriting {
        fn sync(&mut self, _: &File) -> io::Result<()> {
            self.2 = self.2.wrapping_sub(1);
            if self.2 == 0 { fs::write(&self.0, &self.1) } else { Ok(()) }
        }
    }

    for sync in [1, 2] {
        let dir = tempfile::tempdir().unwrap();
        let (mut store, old) = store_and_old_copy(dir.path(), Box::new(System));
        store.disk = Box::new(Overwriting(dir.path().join(STORE), old, sync));
        let error = store.save(&records("other", 3)).unwrap_err();
        assert!(error.to_string().contains("another process changed"), "{error}");
        store.save(&records("other", 3)).unwrap();
        let bytes = fs::read(dir.path().join(STORE)).unwrap();
        assert_eq!((number(&bytes, "job"), number(&bytes, "other")), (2, 3));
    }
}

#[test]
fn version_2_is_used_only_while_the_file_has_job_fields() {
    let dir = tempfile::tempdir().unwrap();
    let (mut store, old) = store_and_old_copy(dir.path(), Box::new(System));
    assert!(old.starts_with(MAGIC));
    let mut checkpoint = Checkpoint::default();
    checkpoint.due = 9;
    let mut checkpoints = Checkpoints::default();
    checkpoints.raise(KeyRef::new(b"due").unwrap(), &checkpoint);
    let mut with_due = Vec::new();
    checkpoints.write(&mut with_due);
    let read = || fs::read(dir.path().join(STORE)).unwrap();

    store.save(&with_due).unwrap();
    assert!(read().starts_with(MAGIC_WITH_JOBS));
    assert_eq!(parse(&read()).unwrap().checkpoints.get(KeyRef::new(b"due").unwrap()), Some(checkpoint));
    store.save(&records("due", 1)).unwrap();
    assert!(read().starts_with(MAGIC_WITH_JOBS), "the log still has the earlier record");
    store.replace().unwrap();
    assert!(read().starts_with(MAGIC));
}

#[test]
fn compaction_bounds_the_file_and_the_bytes_written() {
    struct Counting(Arc<Mutex<usize>>);

    impl Disk for Counting {
        fn write(&mut self, file: &mut File, bytes: &[u8]) -> io::Result<usize> {
            file.write(bytes).inspect(|len| *self.0.lock().unwrap() += len)
        }

        fn sync(&mut self, _: &File) -> io::Result<()> {
            Ok(())
        }
    }

    let (dir, written) = (tempfile::tempdir().unwrap(), Arc::default());
    let mut store = Store::new(dir.path(), Box::new(Counting(Arc::clone(&written))));
    let batches: Vec<_> = (0..1000).map(|job| records(&format!("{job:0>128}"), 1)).collect();
    let live = batches.concat().len();
    for batch in batches.iter().cycle().take(6000) {
        store.save(batch).unwrap();
    }
    assert!(dir.path().join(STORE).metadata().unwrap().len() <= 2 * live as u64 + MIN_GROWTH + 72);
    assert!(*written.lock().unwrap() < 2 * 6 * live);
}

#[test]
fn file_matches_the_documented_format() {
    let header = Confirmed::default().and(b"abc").header(FileId { inode: 7, born: Some(9) });
    let fields = [
        &b"ticketing checkpoints 1\n"[..],
        &3_u64.to_be_bytes(),
        &7_u64.to_be_bytes(),
        &9_u128.to_be_bytes(),
    ];
    let fields = fields.concat();
    assert_eq!(header, [&fields, &Sha256::digest([b"abc", &fields[..]].concat())[..16]].concat());
}
