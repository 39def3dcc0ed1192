//! Three-node clusters on loopback, with default durability settings.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use tempfile::TempDir;
use ticketing_testkit::cluster::{self, IDS};
use ticketing_testkit::port::Port;
use tokio::time::{sleep, timeout};

use crate::client::{Locker, Result, System};

pub(crate) struct Cluster {
    pub(crate) system: System,
    pub(crate) http: [SocketAddr; 3],
    pub(crate) nodes: cluster::Cluster,
    _http_ports: [Port; 3],
}

impl Cluster {
    /// Starts the nodes, with their data under `parent`.
    pub(crate) async fn start(system: System, program: &Path, parent: &Path) -> Result<Self> {
        fs::create_dir_all(parent)?;
        // The nodes have their own working directory.
        let program = program.canonicalize().unwrap_or_else(|_| program.into());
        let mut nodes = cluster::Cluster::new(&program, TempDir::new_in(parent.canonicalize()?)?);
        nodes.configure(3, "");
        let ports = IDS.map(|_| Port::reserve());
        let http = ports.each_ref().map(Port::address);
        let members = IDS.map(|id| format!("{id}=http://{}", nodes.node(id).peer.address())).join(",");
        for (id, http) in IDS.into_iter().zip(http) {
            let peer = nodes.node(id).peer.address();
            let (mut command, arguments) = match system {
                System::Ticketing => (nodes.serve(id, &program), format!("--listen-http {http}")),
                System::Etcd => (
                    Command::new(&program),
                    format!(
                        "--name {id} --initial-cluster {members} --listen-peer-urls http://{peer} \
                     --initial-advertise-peer-urls http://{peer} --listen-client-urls http://{http} \
                     --advertise-client-urls http://{http} --logger zap --log-level error"
                    ),
                ),
            };
            command.args(arguments.split(' '));
            nodes.spawn(id, command);
        }
        Self { system, http, nodes, _http_ports: ports }.ready().await
    }

    /// Waits until every node grants locks.
    async fn ready(self) -> Result<Self> {
        let probe = async |address| Locker::new(self.system, address, 0).await?.lock_and_unlock().await;
        let ready = async {
            for &address in &self.http {
                while probe(address).await.is_err() {
                    sleep(Duration::from_millis(100)).await;
                }
            }
        };
        if timeout(Duration::from_secs(60), ready).await.is_err() {
            eprint!("{}", IDS.map(|id| self.nodes.log(id)).concat());
            return Err(format!("the {:?} cluster did not start", self.system).into());
        }
        Ok(self)
    }

    pub(crate) fn resident_bytes(&self) -> Result<u64> {
        let resident = |id| {
            let pid = self.nodes.node(id).process.as_ref().ok_or("a node was not started")?.0.id();
            let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
            let kib = status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.strip_suffix("kB"));
            Ok(1024 * kib.ok_or("a node has exited")?.trim().parse::<u64>()?)
        };
        IDS.into_iter().map(resident).sum()
    }
}
