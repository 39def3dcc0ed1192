//! Network partitions and packet loss.

use std::thread::sleep;
use std::time::Duration;

use crate::cluster::Cluster;
use crate::docker::Host;

/// Longer than both the election timeout and the clients' leases.
const LONG: Duration = Duration::from_secs(8);

/// Partitions the leader from its peers, checks that it is replaced, and heals the partition. Clients can
/// still reach the old leader.
fn without_their_leader(cut: impl Fn(&Cluster, usize, usize)) {
    let cluster = Cluster::start(3);
    let load = cluster.load(600);
    let leader = cluster.leader();
    let others = cluster.others(leader);
    for &other in &others {
        cut(&cluster, leader, other);
    }
    cluster.leader_among(&others);
    let first = load.lock(&cluster, "between");
    sleep(LONG);
    // The old leader rejects clients, which then find the new one (`CL-12`).
    let second = load.lock(&cluster, "later");
    assert!(second > first, "{second} after {first}");
    cluster.nodes.iter().for_each(Host::ignore_nobody);
    cluster.is_whole();
    load.end();
}

#[test]
#[ignore = "needs Docker and root: .ci/full containers"]
fn a_leader_that_no_other_node_hears_or_reaches_is_replaced() {
    without_their_leader(|cluster, leader, other| {
        cluster.nodes[leader].ignore(&cluster.nodes[other]);
        cluster.nodes[other].ignore(&cluster.nodes[leader]);
    });
}

#[test]
#[ignore = "needs Docker and root: .ci/full containers"]
fn a_leader_that_no_other_node_hears_is_replaced() {
    without_their_leader(|cluster, leader, other| cluster.nodes[other].ignore(&cluster.nodes[leader]));
}

#[test]
#[ignore = "needs Docker and root: .ci/full containers"]
fn a_leader_that_hears_no_other_node_is_replaced() {
    without_their_leader(|cluster, leader, other| cluster.nodes[leader].ignore(&cluster.nodes[other]));
}

/// A node that alone loses contact with the leader must not depose it, whether its connections are reset or
/// go silent.
#[test]
#[ignore = "needs Docker and root: .ci/full containers"]
fn two_nodes_that_only_the_third_one_hears_leave_the_lead_where_it_is() {
    let cluster = Cluster::start(3);
    let load = cluster.load(600);
    let leader = cluster.leader();
    let cut_off = cluster.others(leader)[0];
    cluster.nodes[leader].refuse(&cluster.nodes[cut_off]);
    cluster.nodes[cut_off].refuse(&cluster.nodes[leader]);
    let mut last = 0;
    for time in 1..=10 {
        if time == 4 {
            cluster.nodes.iter().for_each(Host::ignore_nobody);
            cluster.nodes[leader].ignore(&cluster.nodes[cut_off]);
            cluster.nodes[cut_off].ignore(&cluster.nodes[leader]);
        }
        let token = load.lock(&cluster, &format!("through-the-third-{time}"));
        assert!(token > last, "{token} after {last}");
        last = token;
        sleep(Duration::from_secs(1));
    }
    assert_eq!(cluster.leader(), leader);
    cluster.nodes.iter().for_each(Host::ignore_nobody);
    cluster.is_whole();
    load.end();
}

/// Retransmissions delay all later data on the connection.
#[test]
#[ignore = "needs Docker and root: .ci/full containers"]
fn a_network_that_loses_packets_takes_no_lock_and_no_node() {
    let cluster = Cluster::start(3);
    let load = cluster.load(600);
    cluster.nodes.iter().for_each(|node| node.lose_one_of(30));
    let mut last = 0;
    for time in 1..=10 {
        let token = load.lock(&cluster, &format!("in-spite-of-it-{time}"));
        assert!(token > last, "{token} after {last}");
        last = token;
    }
    sleep(LONG);
    cluster.is_whole();
    load.end();
}

/// The leader is cut off from its clients too.
#[test]
#[ignore = "needs Docker and root: .ci/full containers"]
fn a_leader_whose_cable_is_out_is_replaced_and_comes_back() {
    let cluster = Cluster::start(3);
    let load = cluster.load(600);
    let leader = cluster.leader();
    let name = format!("node{}", leader + 1);
    cluster.nodes[leader].plug(&cluster.network, &name, false);
    cluster.leader_among(&cluster.others(leader));
    let first = load.lock(&cluster, "between");
    sleep(LONG);
    cluster.nodes[leader].plug(&cluster.network, &name, true);
    cluster.is_whole();
    let second = load.lock(&cluster, "after-it");
    assert!(second > first, "{second} after {first}");
    load.end();
}
