//! Limits and stalls the links, with the kernel's traffic control, or the disks, with a preloaded library.

use std::fs;
use std::process::Command;

use clap::ValueEnum;
use serde::Serialize;
use ticketing_testkit::cluster::{Cluster, IDS};

use crate::Result;

const SLOW_FSYNC: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../../ticketing-cli/tests/cluster_faults/slow_fsync.c");
/// An fsync of the Raft log takes 20 ms, plus the time for its bytes at 50 KB/s.
const SLOW_DISK: &str = "20 /log/ 50000";
const STALLED_DISK: &str = "60000 /log/";
/// The queue holds 200 ms.
const SLOW_LINK: &str = "rate 1mbit burst 3000 limit 25000";
const STALLED_LINK: &str = "rate 8bit burst 3000 limit 25000";

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Bottleneck {
    /// Each node's peer port and client port have a link of their own
    Link,
    Disk,
}

fn run(line: &str) -> Result<()> {
    let mut words = line.split(' ');
    let program = words.next().ok_or("an empty command")?;
    let output = Command::new(program).args(words).output().map_err(|error| format!("{program}: {error}"))?;
    if !output.status.success() {
        return Err(format!("`{line}` failed: {}", String::from_utf8_lossy(&output.stderr)).into());
    }
    Ok(())
}

/// Brings up the loopback interface of a new network namespace.
pub(crate) fn start_network() -> Result<()> {
    run("ip link set lo up mtu 1500 gso_max_size 1500")?;
    // The namespace inherits the machine's congestion control, and BBR hides some faults of a saturated link.
    run("ip route change local 127.0.0.1 dev lo table local congctl cubic")?;
    run("ip route change local 127.0.0.0/8 dev lo table local congctl cubic")
}

fn ports(cluster: &Cluster, id: usize) -> [u16; 2] {
    let node = cluster.node(id);
    [node.peer.address().port(), node.client.address().port()]
}

impl Bottleneck {
    pub(crate) fn install(self, cluster: &Cluster) -> Result<()> {
        if self == Self::Disk {
            let library = cluster.path("slow_fsync.so");
            run(&format!("cc -shared -fPIC {SLOW_FSYNC} -o {}", library.display()))?;
            return self.set_stalled(cluster, &IDS, false);
        }
        run("tc qdisc add dev lo root handle 1: htb")?;
        for port in IDS.into_iter().flat_map(|id| ports(cluster, id)) {
            run(&format!("tc class add dev lo parent 1: classid 1:{port:x} htb rate 1gbit quantum 1500"))?;
            run(&format!("tc qdisc add dev lo parent 1:{port:x} handle {port:x}: tbf {SLOW_LINK}"))?;
            for end in ["sport", "dport"] {
                let filter = format!("protocol ip u32 match ip {end} {port} 0xffff");
                run(&format!("tc filter add dev lo parent 1: {filter} flowid 1:{port:x}"))?;
            }
        }
        Ok(())
    }

    pub(crate) fn apply_to(self, cluster: &Cluster, id: usize, node: &mut Command) {
        if self == Self::Disk {
            node.env("LD_PRELOAD", cluster.path("slow_fsync.so"));
            node.env("SLOW_FSYNC", cluster.path(&format!("{id}.fsync")));
        }
    }

    /// Starts or ends a stall of the links to these nodes' ports, or of their disks.
    pub(crate) fn set_stalled(self, cluster: &Cluster, ids: &[usize], is_stalled: bool) -> Result<()> {
        for &id in ids {
            if self == Self::Disk {
                // A node must never read a partly written file.
                fs::write(cluster.path("fsync"), if is_stalled { STALLED_DISK } else { SLOW_DISK })?;
                fs::rename(cluster.path("fsync"), cluster.path(&format!("{id}.fsync")))?;
                continue;
            }
            let link = if is_stalled { STALLED_LINK } else { SLOW_LINK };
            for port in ports(cluster, id) {
                run(&format!("tc qdisc change dev lo parent 1:{port:x} handle {port:x}: tbf {link}"))?;
            }
        }
        Ok(())
    }
}
