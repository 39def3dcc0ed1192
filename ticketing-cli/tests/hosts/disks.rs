//! Full and corrupted disks.

use std::fs::{self, File};
use std::io::{Read as _, Seek as _, SeekFrom, Write as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::cluster::{Cluster, eventually};

/// A small tmpfs mount.
struct SmallDisk(PathBuf);

impl SmallDisk {
    fn mount(at: PathBuf) -> Self {
        let mount = ["-t", "tmpfs", "-o", "size=64m,mode=777", "tmpfs"];
        match Command::new("mount").args(mount).arg(&at).status() {
            Ok(status) if status.success() => Self(at),
            other => panic!("failed to mount a tmpfs: {other:?}"),
        }
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        Command::new("umount").arg("--lazy").arg(&self.0).status().ok();
    }
}

#[test]
#[ignore = "needs Docker and root: .ci/full containers"]
fn a_leader_with_a_full_disk_exits_and_recovers_once_space_is_freed() {
    let mut disks = Vec::new();
    let cluster = Cluster::prepare(3);
    disks.extend((1..=3).map(|id| SmallDisk::mount(cluster.disk(id))));
    let cluster = cluster.run();
    let load = cluster.load(600);
    let leader = cluster.leader();
    let ballast = disks[leader].0.join("ballast");
    let mut file = File::create(&ballast).expect("a file");
    while file.write_all(&[0; 4096]).is_ok() {}
    drop(file);

    assert_eq!(cluster.nodes[leader].wait(), 71);
    cluster.leader_among(&cluster.others(leader));
    let first = load.lock(&cluster, "between");
    // A restart fails the same way, without damaging the state.
    cluster.nodes[leader].restart();
    assert_eq!(cluster.nodes[leader].wait(), 71);
    fs::remove_file(ballast).expect("it is there");
    cluster.nodes[leader].restart();
    cluster.wait_until_ready();
    let second = load.lock(&cluster, "after-it");
    assert!(second > first, "{second} after {first}");
    load.end();
}

/// Returns the largest file in a directory.
fn largest_file(directory: &Path) -> PathBuf {
    let files = fs::read_dir(directory).expect("a directory").map(|entry| entry.expect("a file").path());
    files.max_by_key(|path| fs::metadata(path).expect("it is there").len()).expect("a log")
}

/// `CL-14`
#[test]
#[ignore = "needs Docker and root: .ci/full containers"]
fn a_node_with_a_damaged_log_refuses_to_start_and_deletes_nothing() {
    let cluster = Cluster::start(3);
    let load = cluster.load(600);
    let damaged = cluster.others(cluster.leader())[0];
    let log = cluster.disk(damaged + 1).join("log");
    // Wait until the log is large enough to corrupt.
    eventually("a log", || (fs::metadata(largest_file(&log)).ok()?.len() > 100_000).then_some(()));
    cluster.nodes[damaged].signal("KILL");
    cluster.nodes[damaged].wait();

    let path = largest_file(&log);
    let mut file = File::options().read(true).write(true).open(&path).expect("a file");
    let (middle, mut byte) = (file.metadata().expect("it is there").len() / 2, [0]);
    file.seek(SeekFrom::Start(middle)).and_then(|_| file.read_exact(&mut byte)).expect("a byte");
    file.seek(SeekFrom::Start(middle)).and_then(|_| file.write_all(&[byte[0] ^ 1])).expect("a byte");
    let before = fs::read(&path).expect("a file");

    cluster.nodes[damaged].restart();
    assert_eq!(cluster.nodes[damaged].wait(), 71);
    let output = cluster.nodes[damaged].log();
    assert!(output.contains("failed to open the Raft log or snapshot"), "{output}");
    assert!(fs::read(&path).expect("a file") == before, "the log was changed");
    load.lock(&cluster, "without-it");
    load.end();
}
