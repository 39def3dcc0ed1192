//! The cluster, and its faults.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use nix::sys::signal::Signal;
use serde::Serialize;
use ticketing_testkit::cluster::{Cluster, IDS};
use ticketing_testkit::port::Port;
use tokio::task::spawn;
use tokio::time::sleep;

use crate::bottleneck::{self, Bottleneck};
use crate::{Result, http};

const STALL: Duration = Duration::from_secs(3);
const LEADER_POLL: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Fault {
    /// The links to the leader's ports stall, or its disk. Its own connections to the followers keep working.
    LeaderStall,
    /// All links or disks stall.
    FullStall,
    Transfer,
    Kill,
}

impl Fault {
    pub(crate) const ALL: [Self; 4] = [Self::LeaderStall, Self::FullStall, Self::Transfer, Self::Kill];
}

pub(crate) struct Site {
    pub(crate) cluster: Cluster,
    bottleneck: Bottleneck,
    http_ports: [Port; 3],
    /// The id of the node that last reported that it is the leader.
    pub(crate) leader: Arc<AtomicUsize>,
    /// The node that the routes through a follower use. No fault kills it, unless it has been elected.
    pub(crate) follower: usize,
    peak_megabytes: f64,
}

impl Site {
    pub(crate) fn start(binary: &Path, bottleneck: Bottleneck) -> Result<Self> {
        bottleneck::start_network()?;
        let binary = binary.canonicalize()?;
        let mut cluster = Cluster::new(&binary, tempfile::tempdir()?);
        cluster.configure(3, "");
        bottleneck.install(&cluster)?;
        let http_ports = IDS.map(|_| Port::reserve());
        for (id, port) in IDS.into_iter().zip(&http_ports) {
            let mut command = cluster.serve(id, &binary);
            command.args(["--listen-http", &port.address().to_string()]);
            bottleneck.apply_to(&cluster, id, &mut command);
            cluster.spawn(id, command);
        }
        cluster.wait_until_healthy();
        let first_leader = cluster.leader();
        let leader = Arc::new(AtomicUsize::new(first_leader));
        spawn(track_leader(IDS.map(|id| cluster.node(id).admin.address()), Arc::clone(&leader)));
        Ok(Self {
            cluster,
            bottleneck,
            http_ports,
            leader,
            follower: first_leader % 3 + 1,
            peak_megabytes: 0.0,
        })
    }

    pub(crate) fn http_addresses(&self) -> [SocketAddr; 3] {
        self.http_ports.each_ref().map(Port::address)
    }

    /// Returns when the fault has ended.
    pub(crate) async fn inject(&mut self, fault: Fault) -> Result<()> {
        let leader = self.cluster.leader();
        match fault {
            Fault::LeaderStall => self.stall(&[leader]).await,
            Fault::FullStall => self.stall(&IDS).await,
            Fault::Transfer => {
                let is_candidate = |&id: &usize| id != leader && id != self.follower;
                let successor = IDS.into_iter().find(is_candidate).ok_or("no successor")?;
                let output = self.cluster.admin(leader, &format!("cluster transfer --yes {successor}"));
                output.status.success().ok_or_else(|| format!("{output:?}").into())
            }
            Fault::Kill => {
                self.peak_megabytes = self.peak_megabytes()?;
                self.cluster.stop(leader, Signal::SIGKILL);
                Ok(())
            }
        }
    }

    async fn stall(&self, ids: &[usize]) -> Result<()> {
        self.bottleneck.set_stalled(&self.cluster, ids, true)?;
        sleep(STALL).await;
        self.bottleneck.set_stalled(&self.cluster, ids, false)
    }

    /// Returns the highest peak of any node's resident memory.
    pub(crate) fn peak_megabytes(&mut self) -> Result<f64> {
        let mut peak = self.peak_megabytes;
        for id in IDS {
            let process = &mut self.cluster.process(id).0;
            if process.try_wait()?.is_some() {
                continue;
            }
            let status = fs::read_to_string(format!("/proc/{}/status", process.id()))?;
            let kib = status.lines().find_map(|line| line.strip_circumfix("VmHWM:", "kB"));
            let kib: f64 = kib.ok_or("a node has exited")?.trim().parse()?;
            peak = peak.max(kib * 1024.0 / 1e6);
        }
        Ok(peak)
    }
}

async fn track_leader(admin_addresses: [SocketAddr; 3], leader: Arc<AtomicUsize>) {
    let is_leading = async |id: usize| {
        let status = http::get(admin_addresses[id - 1], "/api/status").await;
        status.is_ok_and(|status| status["node"]["is_leading"] == true)
    };
    loop {
        sleep(LEADER_POLL).await;
        let known = leader.load(Ordering::Relaxed);
        if !is_leading(known).await {
            for id in IDS {
                if is_leading(id).await {
                    leader.store(id, Ordering::Relaxed);
                }
            }
        }
    }
}
