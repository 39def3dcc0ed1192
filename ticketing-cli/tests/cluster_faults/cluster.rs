//! Three server processes, each with a relay in front of its peer port and a controllable fsync.

use std::fs::{self, File};
use std::io::Read as _;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::{Duration, Instant};
use std::{env, thread};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use tempfile::TempDir;
use ticketing_proto::wire::auth::Secret;
use ticketing_testkit::peer::{Peer, Received, Reply};
use ticketing_testkit::port::Port;
use ticketing_testkit::process::Process;

use crate::relay::Relay;

pub(crate) const IDS: [usize; 3] = [1, 2, 3];

pub(crate) fn current() -> PathBuf {
    env::var_os("TICKETING_UNDER_TEST").map_or(env!("CARGO_BIN_EXE_ticketing").into(), PathBuf::from)
}

pub(crate) fn released(commit: &str) -> PathBuf {
    let variable = format!("TICKETING_RELEASE_{}", commit.to_uppercase());
    env::var_os(&variable).unwrap_or_else(|| panic!("{variable} is not set")).into()
}

pub(crate) fn others(id: usize) -> [usize; 2] {
    [id % 3 + 1, (id + 1) % 3 + 1]
}

#[track_caller]
pub(crate) fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !condition() {
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        thread::sleep(Duration::from_millis(100));
    }
}

pub(crate) fn signal(process: &Process, signal: Signal) {
    kill(Pid::from_raw(process.0.id().cast_signed()), signal).unwrap();
}

pub(crate) struct Node {
    pub(crate) process: Option<Process>,
    pub(crate) relay: Relay,
    peer: Port,
    pub(crate) client: Port,
    pub(crate) admin: Port,
}

pub(crate) struct Cluster {
    nodes: [Node; 3],
    directory: TempDir,
    /// Environment variables for clients.
    pub(crate) client_env: Vec<(&'static str, PathBuf)>,
}

impl Cluster {
    /// Prepares a cluster without starting it. `settings` go into the cluster file.
    pub(crate) fn new(settings: &str) -> Self {
        let nodes = IDS.map(|_| {
            let [peer, client, admin] = [(); 3].map(|()| Port::reserve());
            Node { process: None, relay: Relay::to(peer.address()), peer, client, admin }
        });
        let mut file = format!("cluster = 'tests'\nsecret-file = 'secret'\n{settings}\n");
        for (id, node) in IDS.iter().zip(&nodes) {
            let (peer, client) = (node.relay.address, node.client.address());
            file += &format!("[[node]]\nid = {id}\npeer = '{peer}'\nclient = '{client}'\n");
        }
        let cluster = Self { nodes, directory: tempfile::tempdir().unwrap(), client_env: Vec::new() };
        fs::write(cluster.path("cluster.toml"), file).unwrap();
        fs::write(cluster.path("secret"), "the peer secret of this test").unwrap();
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

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(crate) fn node(&self, id: usize) -> &Node {
        &self.nodes[id - 1]
    }

    pub(crate) fn process(&mut self, id: usize) -> &mut Process {
        self.nodes[id - 1].process.as_mut().expect("the node was started")
    }

    pub(crate) fn start(&mut self, id: usize, program: &Path) {
        self.start_with(id, program, &[]);
    }

    pub(crate) fn start_with(&mut self, id: usize, program: &Path, options: &[&str]) {
        let log = File::options().create(true).append(true).open(self.path(&format!("{id}.log"))).unwrap();
        let (peer, admin) = (self.node(id).peer.address(), self.node(id).admin.address());
        let arguments = format!(
            "serve --cluster cluster.toml --node {id} --state-dir {id} --listen-peers {peer} --admin {admin}"
        );
        let mut command = Command::new(program);
        command.args(arguments.split(' ')).args(options).current_dir(&self.directory);
        command.env("LD_PRELOAD", self.path("slow_fsync.so")).env("SLOW_FSYNC", format!("{id}.fsync"));
        command.stdout(log.try_clone().unwrap()).stderr(log);
        self.nodes[id - 1].process = Some(Process::start(command));
    }

    pub(crate) fn start_all(&mut self, program: &Path) {
        for id in IDS {
            self.start(id, program);
        }
        self.wait_until_healthy();
    }

    pub(crate) fn stop(&mut self, id: usize, how: Signal) {
        signal(self.process(id), how);
        self.exit_code(id);
    }

    pub(crate) fn set_round_trip(&self, millis: u64) {
        for node in &self.nodes {
            node.relay.link().round_trip = Duration::from_millis(millis);
        }
    }

    /// Partitions one node from its peers, or heals the partition. Clients still reach the node.
    pub(crate) fn isolate(&self, isolated: Option<usize>) {
        for id in IDS {
            self.node(id).relay.link().blocked =
                if isolated == Some(id) { IDS.into() } else { Vec::from_iter(isolated) };
        }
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

    /// Waits for the node to exit, and returns its exit code.
    pub(crate) fn exit_code(&mut self, id: usize) -> Option<i32> {
        let process = self.process(id);
        wait_until("the node exits", || process.0.try_wait().unwrap().is_some());
        process.0.wait().unwrap().code()
    }

    pub(crate) fn log(&self, id: usize) -> String {
        fs::read_to_string(self.path(&format!("{id}.log"))).unwrap_or_default()
    }

    /// Returns a client command that knows every node.
    pub(crate) fn client(&self, arguments: &str) -> Command {
        self.client_of(&current(), arguments)
    }

    pub(crate) fn client_of(&self, program: &Path, arguments: &str) -> Command {
        let servers = IDS.map(|id| self.node(id).client.address().to_string()).join(",");
        let mut command = Command::new(program);
        command.args(arguments.split(' ')).env("TICKETING_SERVERS", servers).envs(self.client_env.clone());
        command
    }

    /// Acquires `key`, leaves it held, and returns its token.
    #[track_caller]
    pub(crate) fn acquire(&self, key: &str, lease: u8) -> u64 {
        let output = self.client(&format!("acquire --wait 30 --lease {lease} {key}")).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stdout).split_whitespace().next().unwrap().parse().unwrap()
    }

    pub(crate) fn connect(&self, id: usize) -> Peer {
        let mut peer = Peer::authenticated(self.node(id).client.address(), &Secret::default());
        assert!(matches!(peer.receive(), Received::Reply(Reply::LeaderChanged { .. })));
        peer
    }

    /// Returns whether the node's challenge offers the extension, or `None` if the node is not running.
    pub(crate) fn offers_extension(&self, id: usize) -> Option<bool> {
        let mut challenge = [0; 43];
        TcpStream::connect(self.node(id).client.address()).ok()?.read_exact(&mut challenge).ok()?;
        Some(String::from_utf8_lossy(&challenge).contains("Tkt-Ext_"))
    }

    pub(crate) fn admin(&self, id: usize, arguments: &str) -> Output {
        self.client(&format!("{arguments} --admin {}", self.node(id).admin.address())).output().unwrap()
    }

    /// Returns the node's status, or null if the node does not respond.
    pub(crate) fn status(&self, id: usize) -> Value {
        serde_json::from_slice(&self.admin(id, "status --json").stdout).unwrap_or_default()
    }

    #[track_caller]
    pub(crate) fn wait_until_healthy(&self) {
        for id in IDS {
            wait_until("any node may stop", || self.admin(id, "cluster status").status.success());
        }
    }

    pub(crate) fn leader(&self) -> usize {
        self.leader_among(&IDS)
    }

    pub(crate) fn leader_among(&self, ids: &[usize]) -> usize {
        let mut leader = None;
        wait_until("there is a leader", || {
            leader = ids.iter().copied().find(|&id| self.status(id)["node"]["is_leading"] == true);
            leader.is_some()
        });
        leader.unwrap()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if thread::panicking() {
            for id in IDS {
                eprintln!("log of node {id}:\n{}", self.log(id));
            }
        }
    }
}
