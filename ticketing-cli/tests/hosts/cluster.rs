//! A cluster whose nodes are hosts, and clients on one more host.

use std::fs;
use std::os::unix::fs::chown;
use std::path::PathBuf;
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::Value;
use tempfile::TempDir;

use crate::docker::{Host, Network, image};

/// For what must happen, on a machine that does a lot besides.
const PATIENCE: Duration = Duration::from_secs(60);
/// So many nodes a cluster has at most.
const MOST: usize = 6;
/// The user of the image.
const USER: u32 = 65532;
/// Where the cluster's file is on each host.
const CONFIG: &str = "/etc/ticketing";
const STATE: &str = "/var/lib/ticketing";

/// Waits for what must happen.
pub(crate) fn eventually<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(seen) = look() {
            return seen;
        }
        assert!(start.elapsed() < PATIENCE, "{what}: not within {PATIENCE:?}");
        sleep(Duration::from_millis(50));
    }
}

pub(crate) struct Cluster {
    // In the order in which they end.
    pub(crate) nodes: Vec<Host>,
    pub(crate) network: Network,
    directory: TempDir,
    image: String,
    founders: usize,
}

impl Cluster {
    /// Starts `count` nodes, named `node1` and so on.
    pub(crate) fn start(count: usize) -> Self {
        Self::prepare(count).run()
    }

    /// Starts the nodes of a prepared cluster.
    pub(crate) fn run(mut self) -> Self {
        self.nodes = (1..=self.founders).map(|id| self.host(id)).collect();
        self.is_whole();
        self
    }

    /// Everything but the nodes.
    pub(crate) fn prepare(founders: usize) -> Self {
        let image = image().unwrap_or_else(|error| panic!("{error}"));
        let directory = tempfile::tempdir().expect("a directory");
        let cluster = Self { nodes: Vec::new(), network: Network::new(), directory, image, founders };
        let config = cluster.config();
        fs::create_dir(&config).expect("a directory");
        fs::write(config.join("peers.secret"), "a secret of the tests\n").expect("a file");
        cluster.list(founders);
        cluster
    }

    /// Has the cluster's file say that there are the first so many nodes.
    pub(crate) fn list(&self, count: usize) {
        let mut file =
            "cluster = 'tests'\nsecret-file = 'peers.secret'\nunencrypted-network = true\nelection-timeout = 5\n"
                .to_owned();
        for id in 1..=count {
            file += &format!("[[node]]\nid = {id}\npeer = 'node{id}:5301'\nclient = 'node{id}:5225'\n");
        }
        fs::write(self.config().join("cluster.toml"), file).expect("a file");
    }

    fn config(&self) -> PathBuf {
        self.directory.path().join("config")
    }

    /// Where this machine has a node's disk.
    pub(crate) fn disk(&self, id: usize) -> PathBuf {
        let disk = self.directory.path().join(format!("disk{id}"));
        if !disk.exists() {
            fs::create_dir(&disk).expect("a directory");
            chown(&disk, Some(USER), Some(USER)).expect("root may");
        }
        disk
    }

    /// Starts a node, with what is on its disk.
    pub(crate) fn host(&self, id: usize) -> Host {
        let [config, disk] = [
            format!("{}:{CONFIG}:ro", self.config().display()),
            format!("{}:{STATE}", self.disk(id).display()),
        ];
        let options = ["--read-only", "--volume", &config, "--volume", &disk];
        let (id, file) = (id.to_string(), format!("{CONFIG}/cluster.toml"));
        let serve = ["serve", "--allow-no-secret", "--admin", "5226", "--state-dir", STATE];
        let arguments = [&serve[..], &["--cluster", &file, "--node", &id]].concat();
        Host::start(&self.network, &format!("node{id}"), &self.image, &options, &arguments)
    }

    /// All nodes but one.
    pub(crate) fn others(&self, node: usize) -> Vec<usize> {
        (0..self.nodes.len()).filter(|&at| at != node).collect()
    }

    /// Waits until each node would have a lock granted, itself or by the one that leads.
    pub(crate) fn is_whole(&self) {
        self.are_ready(&self.others(usize::MAX));
    }

    /// The same of some of them.
    pub(crate) fn are_ready(&self, nodes: &[usize]) {
        for &node in nodes {
            eventually("the nodes are ready", || self.nodes[node].run(&["status"]).ok());
        }
    }

    /// Where clients reach all nodes that there will ever be (`CL-19`).
    pub(crate) fn addresses(&self) -> String {
        (1..=MOST).map(|id| format!("node{id}:5225")).collect::<Vec<_>>().join(",")
    }

    /// Waits until a node leads, and gives its place among the nodes. Only for clusters none of whose nodes is paused.
    pub(crate) fn leader(&self) -> usize {
        self.leader_among(&self.others(usize::MAX))
    }

    /// The same, among some of them.
    pub(crate) fn leader_among(&self, nodes: &[usize]) -> usize {
        let leads = |&&at: &&usize| {
            self.nodes[at].run(&["ping", "--server", &format!("node{}:5225", at + 1)]).is_ok()
        };
        eventually("a leader", || nodes.iter().find(leads).copied())
    }

    /// Lets clients loose on the cluster, for at most this many seconds.
    pub(crate) fn load(&self, seconds: u32) -> Load {
        let seconds = seconds.to_string();
        let addresses = self.addresses();
        let bench = ["bench", "--quiet", "--json", "--across-restarts", "holds", "--duration", &seconds];
        // Some wait for each other, and no lock is lost for long.
        let kind =
            ["--connections", "3", "--window", "8", "--rate", "500", "--contention", "5", "--hold", "0.002"];
        let times = ["--wait", "1", "--lease", "6", "--server", &addresses];
        Load(Host::start(&self.network, "clients", &self.image, &[], &[&bench[..], &kind, &times].concat()))
    }
}

/// Clients at work, who judge what they get: no lock has two holders, and tokens rise.
pub(crate) struct Load(Host);

impl Load {
    /// Acquires a lock of such a name, which is then held, and gives its token.
    pub(crate) fn lock(&self, cluster: &Cluster, name: &str) -> u64 {
        let (addresses, mut tries) = (cluster.addresses(), 0);
        // A leader that has lost its majority for a moment leaves an acquire unanswered, and the lock perhaps held.
        let said = eventually(name, || {
            tries += 1;
            let key = format!("{name}-{tries}");
            let acquire = ["acquire", "--server", &addresses, "--wait", "60", "--lease", "120", &key];
            self.0.run(&acquire).inspect_err(|error| println!("{error}")).ok()
        });
        said.split_whitespace().next().and_then(|token| token.parse().ok()).expect("a token")
    }

    /// Works under a lock for a moment, on the clients' host, and fails if it is not granted within 10 s.
    pub(crate) fn work(&self, cluster: &Cluster, key: &str) {
        let addresses = cluster.addresses();
        let run =
            ["run", "--verbose", "--wait", "10", "--server", &addresses, key, "--", "ticketing", "--version"];
        self.0.run(&run).unwrap_or_else(|error| panic!("{error}"));
    }

    /// Ends it, and gives its report. It fails where the locks did.
    pub(crate) fn end(self) {
        if self.0.is_running() {
            self.0.signal("INT");
        }
        let code = self.0.wait();
        assert!([0, 130].contains(&code), "the clients ended with {code}: {}{}", self.0.said(), self.0.log());
        let report: Value = serde_json::from_str(&self.0.said()).expect("a report");
        assert!(report["operations"].as_u64() > Some(0), "{report}");
        println!("{} operations, errors {}", report["operations"], report["errors"]);
    }
}
