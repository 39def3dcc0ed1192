//! Adding nodes, and replacing one that is permanently lost (`CL-16`).

use crate::cluster::{Cluster, eventually};

impl Cluster {
    /// Runs a membership change through node `by`. Retries, because a new node takes time to become
    /// reachable.
    fn change(&self, by: usize, arguments: &[&str]) {
        let command = [&["cluster"], arguments, &["--yes"]].concat();
        eventually("the members change", || {
            self.nodes[by].run(&command).inspect_err(|error| println!("{error}")).ok()
        });
    }

    /// Starts a new node and returns its id.
    fn start_new_node(&mut self) -> String {
        let id = self.nodes.len() + 1;
        self.list(id);
        self.nodes.push(self.host(id));
        id.to_string()
    }
}

#[test]
#[ignore = "needs Docker and root: .ci/full containers"]
fn a_cluster_grows_to_five_nodes_survives_two_failures_and_replaces_a_node() {
    let mut cluster = Cluster::start(3);
    let load = cluster.load(600);
    for _ in 0..2 {
        let id = cluster.start_new_node();
        cluster.change(0, &["add", &id, &format!("node{id}:5301")]);
        cluster.change(0, &["promote", &id]);
    }
    let first = load.lock(&cluster, "five");

    let leader = cluster.leader();
    let [lost, ref left @ ..] = cluster.others(leader)[..] else { unreachable!("there are five") };
    for gone in [leader, lost] {
        cluster.nodes[gone].signal("KILL");
        cluster.nodes[gone].wait();
    }
    cluster.leader_among(left);
    let second = load.lock(&cluster, "three-of-five");
    assert!(second > first, "{second} after {first}");

    let id = cluster.start_new_node();
    cluster.change(left[0], &["replace", &(lost + 1).to_string(), &id, &format!("node{id}:5301")]);
    cluster.nodes[leader].restart();
    cluster.wait_for_nodes(&[left, &[leader, 5]].concat());
    let third = load.lock(&cluster, "five-again");
    assert!(third > second, "{third} after {second}");
    load.end();
}
