//! Three-node clusters on loopback, with default durability settings.

use std::fs::{self, File};
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use tempfile::TempDir;
use tokio::time::{sleep, timeout};

use crate::client::{Locker, Result, System};

const NODES: usize = 3;

pub(crate) struct Cluster {
    pub(crate) system: System,
    pub(crate) http: Vec<SocketAddr>,
    pub(crate) admin: Vec<SocketAddr>,
    peer: Vec<SocketAddr>,
    client: Vec<SocketAddr>,
    nodes: Vec<Child>,
    dir: TempDir,
}

impl Cluster {
    pub(crate) async fn ticketing(program: &Path, parent: &Path) -> Result<Self> {
        let mut cluster = Self::new(System::Ticketing, parent)?;
        let mut config = String::from("cluster = 'bench'\nsecret-file = 'secret'\n");
        for (id, (peer, client)) in (1..).zip(cluster.peer.iter().zip(&cluster.client)) {
            config += &format!("[[node]]\nid = {id}\npeer = '{peer}'\nclient = '{client}'\n");
        }
        fs::write(cluster.dir.path().join("cluster.toml"), config)?;
        fs::write(cluster.dir.path().join("secret"), format!("{:032x}", fastrand::u128(..)))?;
        for node in 0..NODES {
            let (id, http, admin) = (node + 1, cluster.http[node], cluster.admin[node]);
            let arguments = format!(
                "serve --cluster cluster.toml --node {id} --state-dir {id} --listen-http {http} --admin {admin}"
            );
            cluster.spawn(program, &arguments)?;
        }
        cluster.ready().await
    }

    pub(crate) async fn etcd(program: &Path, parent: &Path) -> Result<Self> {
        let mut cluster = Self::new(System::Etcd, parent)?;
        let members: Vec<_> =
            (0..NODES).map(|node| format!("{node}=http://{}", cluster.peer[node])).collect();
        for node in 0..NODES {
            let (http, peer) = (cluster.http[node], cluster.peer[node]);
            let arguments = format!(
                "--name {node} --initial-cluster {} --listen-peer-urls http://{peer} \
                 --initial-advertise-peer-urls http://{peer} --listen-client-urls http://{http} \
                 --advertise-client-urls http://{http} --logger zap --log-level error",
                members.join(",")
            );
            cluster.spawn(program, &arguments)?;
        }
        cluster.ready().await
    }

    fn new(system: System, parent: &Path) -> Result<Self> {
        // Outgoing connections use 127.0.0.1, so they cannot take these ports before the nodes bind them.
        let reserved: Vec<_> =
            (0..4 * NODES).map(|_| Ok(TcpListener::bind("127.0.0.2:0")?)).collect::<Result<_>>()?;
        let free: Vec<_> = reserved.iter().map(|socket| Ok(socket.local_addr()?)).collect::<Result<_>>()?;
        let [http, admin, peer, client] = std::array::from_fn(|kind| free[kind * NODES..][..NODES].to_vec());
        fs::create_dir_all(parent)?;
        Ok(Self { system, http, admin, peer, client, nodes: Vec::new(), dir: TempDir::new_in(parent)? })
    }

    fn spawn(&mut self, program: &Path, arguments: &str) -> Result<()> {
        let log = File::options().create(true).append(true).open(self.dir.path().join("log"))?;
        let mut command = Command::new(program.canonicalize().as_deref().unwrap_or(program));
        command.args(arguments.split(' ')).current_dir(&self.dir).stdout(Stdio::null()).stderr(log);
        self.nodes
            .push(command.spawn().map_err(|error| format!("cannot run {}: {error}", program.display()))?);
        Ok(())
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
            eprint!("{}", fs::read_to_string(self.dir.path().join("log"))?);
            return Err(format!("the {:?} cluster did not start", self.system).into());
        }
        Ok(self)
    }

    pub(crate) fn resident_bytes(&self) -> Result<u64> {
        let resident = |node: &Child| {
            let status = fs::read_to_string(format!("/proc/{}/status", node.id()))?;
            let kib = status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.strip_suffix("kB"));
            Ok(1024 * kib.ok_or("a node has exited")?.trim().parse::<u64>()?)
        };
        self.nodes.iter().map(resident).sum()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for node in &mut self.nodes {
            let _ = node.kill();
            let _ = node.wait();
        }
    }
}
