//! The record of a cluster's nodes, from which all configuration files are generated.

use std::fmt;
use std::net::IpAddr;

use serde::Deserialize;
use ticketing_cluster::NodeAddresses;

use super::host::{Host, Name};
use crate::exit::Failure;

#[derive(PartialEq, Eq, Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(crate) struct Inventory {
    pub(super) cluster: String,
    /// Above every ID that was ever issued, including those of nodes that are gone.
    next_id: u32,
    /// The extra names in every certificate.
    #[serde(default)]
    pub(super) aliases: Vec<Name>,
    /// Overrides the address that nodes listen on.
    pub(super) bind: Option<IpAddr>,
    #[serde(rename = "node")]
    pub(crate) nodes: Vec<Node>,
}

#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Node {
    pub(crate) id: u64,
    pub(crate) host: Host,
}

impl Node {
    /// Returns the name of the node's directory.
    pub(crate) fn directory(&self) -> String {
        format!("node{}", self.id)
    }

    pub(super) fn addresses(&self) -> NodeAddresses {
        NodeAddresses { id: self.id, peer: self.host.peer(), client: self.host.client(), client_t2: None }
    }
}

impl Inventory {
    pub(crate) const fn new(cluster: String) -> Self {
        Self { cluster, next_id: 1, aliases: Vec::new(), bind: None, nodes: Vec::new() }
    }

    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let inventory: Self = toml::from_str(text).map_err(|error| error.to_string())?;
        match inventory.nodes.iter().find(|node| node.id >= inventory.next_id.into()) {
            Some(node) => Err(format!("next-id must be above {}", node.id)),
            None => Ok(inventory),
        }
    }

    /// Adds a node with the next unused ID.
    pub(crate) fn add(&mut self, host: Host) -> Result<Node, Failure> {
        let new = host.client();
        for Node { id, host: other } in &self.nodes {
            let old = other.client();
            if host.overlaps(other) {
                return Err(Failure::usage(format_args!(
                    "{new} repeats the host of node {id} ({old}); give each node its own host, or a \
                     HOST:PORT with ports at least 3 apart"
                )));
            }
            if host.name.is_loopback() != other.name.is_loopback() {
                return Err(Failure::usage(format_args!(
                    "only one of {old} and {new} is a loopback address, which other hosts cannot reach; use \
                     loopback for all nodes or for none"
                )));
            }
        }
        let node = Node { id: self.next_id.into(), host };
        self.next_id = self.next_id.checked_add(1).ok_or_else(|| Failure::usage("next-id is too large"))?;
        self.nodes.push(node.clone());
        Ok(node)
    }

    pub(super) fn remove(&mut self, id: u64) -> Result<Node, Failure> {
        Ok(self.nodes.remove(self.position(id)?))
    }

    pub(super) fn position(&self, id: u64) -> Result<usize, Failure> {
        self.nodes.iter().position(|node| node.id == id).ok_or_else(|| {
            let ids: Vec<String> = self.nodes.iter().map(|node| node.id.to_string()).collect();
            Failure::usage(format_args!("node {id} is not in the inventory, which lists {}", ids.join(", ")))
        })
    }

    /// Returns one address of each node, separated by commas.
    pub(crate) fn list(&self, address: impl Fn(&Host) -> String) -> String {
        self.nodes.iter().map(|node| address(&node.host)).collect::<Vec<_>>().join(",")
    }
}

/// Formats the inventory as TOML.
impl fmt::Display for Inventory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "# The input of `ticketing cluster issue` and `renew`. After `ticketing cluster remove`, delete"
        )?;
        writeln!(f, "# the node's entry. Never lower next-id: a cluster does not accept an id twice.")?;
        let aliases: Vec<String> = self.aliases.iter().map(Name::to_string).collect();
        writeln!(f, "cluster = {:?}\nnext-id = {}\naliases = {aliases:?}", self.cluster, self.next_id)?;
        if let Some(bind) = self.bind {
            writeln!(f, "bind = \"{bind}\"")?;
        }
        for Node { id, host } in &self.nodes {
            writeln!(f, "\n[[node]]\nid = {id}\nhost = {:?}", host.client())?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn inventory(hosts: &[&str]) -> Result<Inventory, String> {
        let mut inventory = Inventory::new("shop".to_owned());
        for host in hosts {
            inventory.add(host.parse()?).map_err(|failure| failure.message)?;
        }
        Ok(inventory)
    }

    #[test]
    fn a_repeated_host_is_rejected_in_any_spelling() {
        for hosts in [["a", "A."], ["a", "a:5227"], ["::1", "[0::1]:5223"], ["localhost", "127.0.0.1"]] {
            assert!(
                inventory(&hosts).is_err_and(|why| why.contains("repeats the host of node 1")),
                "{hosts:?}"
            );
        }
        assert!(inventory(&["a", "a:5228", "b"]).is_ok());
        assert!(inventory(&["a", "localhost"]).is_err_and(|why| why.contains("loopback")));
    }

    #[test]
    fn the_id_of_a_removed_node_is_not_reused_after_a_round_trip() {
        let mut written = inventory(&["a", "2001:db8::1", "c"]).expect("valid");
        written.aliases = ["lb", "::1"].map(|name| name.parse().expect("a name")).into();
        written.bind = "::".parse().ok();
        let old = written.remove(3).expect("listed");
        let mut read = Inventory::parse(&written.to_string()).expect("valid");
        assert_eq!(read, written);
        assert_eq!(read.add(old.host).expect("free").id, 4);
        let lowered = read.to_string().replace("next-id = 5", "next-id = 4");
        assert_eq!(Inventory::parse(&lowered), Err("next-id must be above 4".to_owned()));
    }
}
