//! A cluster of `ticketing` processes on loopback. Node ids start at 1.

use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{env, thread};

use nix::sys::signal::Signal;
use serde_json::Value;
use tempfile::TempDir;

use crate::port::Port;
use crate::process::Process;
use crate::relay::Relay;

/// The ids of a three-node cluster.
pub const IDS: [usize; 3] = [1, 2, 3];
/// The token of [`Cluster::require_admin_token`].
pub const ADMIN_TOKEN: &str = "the token of the operators";

/// Polls until the condition holds. Panics after a minute.
#[track_caller]
pub fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !condition() {
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        thread::sleep(Duration::from_millis(100));
    }
}

/// Returns a command that inherits no `TICKETING_*` variables.
pub fn isolated_command(program: &Path) -> Command {
    let mut command = Command::new(program);
    for (name, _) in env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("TICKETING_")) {
        command.env_remove(name);
    }
    command
}

pub struct Node {
    pub process: Option<Process>,
    pub peer: Port,
    pub client: Port,
    pub admin: Port,
    relay: Option<Relay>,
}

/// Dropping the cluster kills its nodes, and prints their logs if the test has failed.
pub struct Cluster {
    nodes: Vec<Node>,
    directory: Arc<TempDir>,
    /// The binary for client commands.
    program: PathBuf,
    /// Environment variables for clients.
    pub client_env: Vec<(&'static str, PathBuf)>,
    admin_token_file: Option<PathBuf>,
}

impl Cluster {
    /// Prepares three nodes on 127.0.0.1.
    pub fn new(program: &Path, directory: TempDir) -> Self {
        Self::on(&[Ipv4Addr::LOCALHOST; 3], program, directory.into())
    }

    /// Starts three nodes for a benchmark, with these options and no admin API, and waits until they serve.
    pub fn start(program: &Path, options: &[&str]) -> std::io::Result<Self> {
        let program = program.canonicalize()?;
        let mut cluster = Self::new(&program, tempfile::tempdir()?);
        cluster.configure(3, "");
        for id in IDS {
            let mut command = cluster.serve_without_admin(id, &program);
            command.args(options);
            cluster.spawn(id, command);
        }
        wait_until("the cluster serves", || {
            cluster.client("ping").output().is_ok_and(|it| it.status.success())
        });
        Ok(cluster)
    }

    /// Reserves the ports of one node per host, and writes the peer secret.
    pub fn on(hosts: &[Ipv4Addr], program: &Path, directory: Arc<TempDir>) -> Self {
        let node = |&host| {
            let [peer, client, admin] = [host; 3].map(Port::reserve_on);
            Node { process: None, peer, client, admin, relay: None }
        };
        let nodes = hosts.iter().map(node).collect();
        let program = program.into();
        let cluster = Self { nodes, directory, program, client_env: Vec::new(), admin_token_file: None };
        fs::write(cluster.path("peers.secret"), format!("{:032x}", fastrand::u128(..))).expect("written");
        cluster
    }

    /// Puts a relay in front of each peer port.
    #[must_use]
    pub fn with_relays(mut self) -> Self {
        for node in &mut self.nodes {
            node.relay = Some(Relay::to(node.peer.address()));
        }
        self
    }

    /// Gives an admin token to the nodes and clients that start from now on. Nodes with a client secret need one.
    pub fn require_admin_token(&mut self) {
        let file = self.path("admin.token");
        fs::write(&file, ADMIN_TOKEN).expect("written");
        self.admin_token_file = Some(file);
    }

    /// Writes a cluster file with these settings and the first `count` nodes.
    pub fn configure(&self, count: usize, settings: &str) {
        let mut file = format!("cluster = \"tests\"\nsecret-file = \"peers.secret\"\n{settings}\n");
        for (id, node) in (1..=count).zip(&self.nodes) {
            let peer = node.relay.as_ref().map_or(node.peer.address(), |relay| relay.address);
            file +=
                &format!("[[node]]\nid = {id}\npeer = \"{peer}\"\nclient = \"{}\"\n", node.client.address());
        }
        fs::write(self.path("cluster.toml"), file).expect("written");
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub fn node(&self, id: usize) -> &Node {
        &self.nodes[id - 1]
    }

    pub fn process(&mut self, id: usize) -> &mut Process {
        self.nodes[id - 1].process.as_mut().expect("the node was started")
    }

    pub fn relay(&self, id: usize) -> &Relay {
        self.node(id).relay.as_ref().expect("the cluster has relays")
    }

    /// Returns the client addresses of all nodes.
    pub fn addresses(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.client.address().to_string()).collect()
    }

    /// Returns the command that runs a node with the admin API enabled.
    pub fn serve(&self, id: usize, program: &Path) -> Command {
        let mut command = self.serve_without_admin(id, program);
        command.args(["--admin", &self.node(id).admin.address().to_string()]);
        if let Some(file) = &self.admin_token_file {
            command.arg("--admin-token-file").arg(file);
        }
        command
    }

    fn serve_without_admin(&self, id: usize, program: &Path) -> Command {
        let (node, mut command) = (self.node(id), isolated_command(program));
        command.args(["serve", "--node", &id.to_string()]);
        command.arg("--cluster").arg(self.path("cluster.toml"));
        command.arg("--state-dir").arg(self.path(&id.to_string()));
        if node.relay.is_some() {
            command.args(["--listen-peers", &node.peer.address().to_string()]);
        }
        command
    }

    /// Runs `command` as a node, in the cluster's directory, and appends its output to the node's log.
    pub fn spawn(&mut self, id: usize, mut command: Command) {
        let log = File::options().create(true).append(true).open(self.path(&format!("{id}.log")));
        let log = log.expect("a log file");
        command.current_dir(self.directory.path()).stdout(log.try_clone().expect("a descriptor")).stderr(log);
        self.nodes[id - 1].process = Some(Process::start(command));
    }

    /// Sends the signal and waits for the node to exit.
    pub fn stop(&mut self, id: usize, how: Signal) {
        self.process(id).signal(how);
        self.exit_code(id);
    }

    /// Waits for the node to exit, and returns its exit code.
    pub fn exit_code(&mut self, id: usize) -> Option<i32> {
        let child = &mut self.process(id).0;
        wait_until("the node exits", || child.try_wait().expect("a child").is_some());
        child.wait().expect("a child").code()
    }

    pub fn log(&self, id: usize) -> String {
        fs::read_to_string(self.path(&format!("{id}.log"))).unwrap_or_default()
    }

    pub fn set_round_trip(&self, millis: u64) {
        for id in IDS {
            self.relay(id).link().round_trip = Duration::from_millis(millis);
        }
    }

    /// Partitions one node from its peers, or heals the partition. Clients still reach the node.
    pub fn isolate(&self, isolated: Option<usize>) {
        for id in IDS {
            self.relay(id).link().blocked =
                if isolated == Some(id) { IDS.into() } else { Vec::from_iter(isolated) };
        }
    }

    /// Returns a client command that knows every node. Spaces separate the arguments.
    pub fn client(&self, arguments: &str) -> Command {
        self.client_of(&self.program, arguments)
    }

    pub fn client_of(&self, program: &Path, arguments: &str) -> Command {
        let mut command = isolated_command(program);
        command.args(arguments.split(' ')).env("TICKETING_SERVERS", self.addresses().join(","));
        command.envs(self.client_env.clone());
        if let Some(file) = &self.admin_token_file {
            command.env("TICKETING_ADMIN_TOKEN_FILE", file);
        }
        command
    }

    /// Acquires `key`, leaves it held, and returns its token.
    #[track_caller]
    pub fn acquire(&self, key: &str, lease: u8) -> u64 {
        let output =
            self.client(&format!("acquire --wait 60 --lease {lease} {key}")).output().expect("it starts");
        let token = String::from_utf8_lossy(&output.stdout).split_whitespace().next().map(str::parse);
        token.and_then(Result::ok).filter(|_| output.status.success()).unwrap_or_else(|| panic!("{output:?}"))
    }

    /// Runs a command against the node's admin API.
    pub fn admin(&self, id: usize, arguments: &str) -> Output {
        let arguments = format!("{arguments} --admin {}", self.node(id).admin.address());
        self.client(&arguments).output().expect("it starts")
    }

    /// Returns the node's status, or null if the node does not respond.
    pub fn status(&self, id: usize) -> Value {
        serde_json::from_slice(&self.admin(id, "status --json").stdout).unwrap_or_default()
    }

    #[track_caller]
    pub fn wait_until_healthy(&self) {
        for id in IDS {
            wait_until("any node may stop", || self.admin(id, "cluster status").status.success());
        }
    }

    pub fn leader(&self) -> usize {
        self.leader_among(&IDS)
    }

    pub fn leader_among(&self, ids: &[usize]) -> usize {
        let mut leader = None;
        wait_until("there is a leader", || {
            leader = ids.iter().copied().find(|&id| self.status(id)["node"]["is_leading"] == true);
            leader.is_some()
        });
        leader.expect("checked above")
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for (id, node) in (1..).zip(&self.nodes) {
            if thread::panicking() && node.process.is_some() {
                eprintln!("log of node {id}:\n{}", self.log(id));
            }
        }
    }
}
