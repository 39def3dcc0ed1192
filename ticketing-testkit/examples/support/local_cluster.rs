//! A three-node cluster of `ticketing` processes on loopback. The nodes store their logs under `TMPDIR`.

use std::error::Error;
use std::fmt::Write as _;
use std::fs;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use tempfile::TempDir;
use ticketing_testkit::port::Port;
use ticketing_tokio::{Client, ClientBuilder};
use tokio::time::sleep;

/// Dropping the cluster kills its nodes.
pub(crate) struct LocalCluster {
    pub(crate) nodes: Vec<Child>,
    /// The client port and the peer port of each node.
    ports: [(Port, Port); 3],
    /// Contains each node's state directory, named by its id.
    pub(crate) directory: TempDir,
}

impl LocalCluster {
    /// Starts the nodes with these extra `serve` options, and waits until they have a leader.
    pub(crate) async fn start(binary: &Path, options: &[&str]) -> Result<Self, Box<dyn Error>> {
        let binary = binary.canonicalize().map_err(|error| format!("{}: {error}", binary.display()))?;
        let ports = [(); 3].map(|()| (Port::reserve(), Port::reserve()));
        let mut cluster = Self { nodes: Vec::new(), ports, directory: tempfile::tempdir()? };
        let directory = cluster.directory.path();
        let mut file = "cluster = \"benchmark\"\nsecret-file = \"secret\"\n".to_owned();
        for (id, (client, peer)) in (1..).zip(&cluster.ports) {
            let (client, peer) = (client.address(), peer.address());
            writeln!(file, "[[node]]\nid = {id}\nclient = \"{client}\"\npeer = \"{peer}\"")?;
        }
        fs::write(directory.join("cluster.toml"), file)?;
        fs::write(directory.join("secret"), format!("{:032x}", fastrand::u128(..)))?;
        for id in ["1", "2", "3"] {
            let mut command = Command::new(&binary);
            command.args(["serve", "--cluster", "cluster.toml", "--node", id, "--state-dir", id]);
            command.args(["--log-level", "error"]).args(options);
            cluster.nodes.push(command.env_clear().current_dir(directory).stdout(Stdio::null()).spawn()?);
        }
        let (client, start) = (cluster.connect()?, Instant::now());
        while let Err(error) = client.holders("ready").await {
            if start.elapsed() > Duration::from_secs(60) {
                return Err(format!("the cluster did not start: {error}").into());
            }
            sleep(Duration::from_millis(200)).await;
        }
        Ok(cluster)
    }

    /// Returns the client address of each node.
    pub(crate) fn addresses(&self) -> [String; 3] {
        self.ports.each_ref().map(|(client, _)| client.address().to_string())
    }

    /// Returns a new client that knows all nodes.
    pub(crate) fn connect(&self) -> Result<Client, Box<dyn Error>> {
        Ok(ClientBuilder::new().addresses(self.addresses()).build()?)
    }
}

impl Drop for LocalCluster {
    fn drop(&mut self) {
        for node in &mut self.nodes {
            drop(node.kill().and_then(|()| node.wait()));
        }
    }
}
