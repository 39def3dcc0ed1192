//! Three server processes, each with a relay in front of its peer port and a controllable fsync.

use std::assert_matches;
use std::io::Read as _;
use std::net::TcpStream;
use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use serde_json::Value;
use ticketing_proto::wire::auth::Secret;
use ticketing_testkit::cluster;
pub(crate) use ticketing_testkit::cluster::{IDS, wait_until};
use ticketing_testkit::peer::{Peer, Received, Reply};

pub(crate) fn current() -> PathBuf {
    env::var_os("TICKETING_UNDER_TEST").map_or(env!("CARGO_BIN_EXE_ticketing").into(), PathBuf::from)
}

pub(crate) fn last_release() -> PathBuf {
    env::var_os("TICKETING_LAST_RELEASE").expect("TICKETING_LAST_RELEASE is not set").into()
}

pub(crate) fn others(id: usize) -> [usize; 2] {
    [id % 3 + 1, (id + 1) % 3 + 1]
}

pub(crate) struct Cluster(cluster::Cluster);

impl Cluster {
    /// Prepares a cluster without starting it. `settings` go into the cluster file.
    pub(crate) fn new(settings: &str) -> Self {
        let cluster = Self(cluster::Cluster::new(&current(), tempfile::tempdir().unwrap()).with_relays());
        cluster.configure(3, settings);
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cluster_faults/slow_fsync.c");
        let mut cc = Command::new("cc");
        cc.args(["-Wall", "-Wextra", "-Werror", "-shared", "-fPIC", source, "-o"]);
        assert!(cc.arg(cluster.path("slow_fsync.so")).status().expect("a C compiler").success());
        cluster
    }

    pub(crate) fn running(settings: &str) -> Self {
        let mut cluster = Self::new(settings);
        cluster.start_all(&current());
        cluster
    }

    pub(crate) fn start(&mut self, id: usize, program: &Path) {
        self.start_with(id, program, &[]);
    }

    pub(crate) fn start_with(&mut self, id: usize, program: &Path, options: &[&str]) {
        let mut command = self.serve(id, program);
        command.env("LD_PRELOAD", self.path("slow_fsync.so")).env("SLOW_FSYNC", format!("{id}.fsync"));
        command.args(options);
        self.spawn(id, command);
    }

    pub(crate) fn start_all(&mut self, program: &Path) {
        for id in IDS {
            self.start(id, program);
        }
        self.wait_until_healthy();
    }

    /// Returns the leader's view of a lock, or null if the key is free.
    pub(crate) fn lock(&self, key: &str) -> Value {
        let mut listed = Vec::new();
        wait_until("the leader lists its locks", || {
            let output = self.admin(self.leader(), "locks list --json");
            listed = output.stdout;
            output.status.success()
        });
        let mut locks =
            serde_json::Deserializer::from_slice(&listed).into_iter::<Value>().map(Result::unwrap);
        locks.find(|lock| lock["key"] == key).unwrap_or_default()
    }

    /// Delays each sync of the node's files whose path contains `text`.
    pub(crate) fn delay_fsync(&self, id: usize, millis: u32, text: &str) {
        fs::write(self.path(&format!("{id}.fsync")), format!("{millis} {text}")).unwrap();
    }

    /// Fails each sync of the node's files whose path contains `text`.
    pub(crate) fn fail_fsync(&self, id: usize, text: &str) {
        fs::write(self.path(&format!("{id}.fsync")), format!("-1 {text}")).unwrap();
    }

    pub(crate) fn connect(&self, id: usize) -> Peer {
        let mut peer = Peer::authenticated(self.node(id).client.address(), &Secret::default());
        assert_matches!(peer.receive(), Received::Reply(Reply::LeaderChanged { .. }));
        peer
    }

    /// Returns whether the node's challenge offers the extension, or `None` if the node is not running.
    pub(crate) fn offers_extension(&self, id: usize) -> Option<bool> {
        let mut challenge = [0; 43];
        TcpStream::connect(self.node(id).client.address()).ok()?.read_exact(&mut challenge).ok()?;
        Some(String::from_utf8_lossy(&challenge).contains("Tkt-Ext_"))
    }
}

impl Deref for Cluster {
    type Target = cluster::Cluster;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl DerefMut for Cluster {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.0
    }
}
