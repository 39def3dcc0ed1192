//! Warnings and feature levels of cluster nodes.

use serde::{Deserialize, Serialize};

/// The warnings and feature levels that one node reports.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Diagnostics {
    /// The node ID.
    pub id: u64,
    /// Current problems, such as a slow peer link or disk. Each is a one-line message.
    pub warnings: Vec<String>,
    /// What would keep the node from serving its clients after a restart or as the leader. Each is a one-line
    /// message without a subject, such as "rejected its last reload".
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub faults: Vec<String>,
    /// The cluster feature level that the node has applied.
    pub feature_level: u32,
    /// The highest feature level that the node's binary supports.
    pub max_feature_level: u32,
    /// When the certificate for clients and the admin API expires, in seconds since the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate_expiry: Option<u64>,
    /// When the certificate for peers expires, in seconds since the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peer_certificate_expiry: Option<u64>,
}

impl Diagnostics {
    /// Creates the diagnostics of node `id`.
    #[must_use]
    pub const fn new(id: u64, warnings: Vec<String>, feature_level: u32, max_feature_level: u32) -> Self {
        Self {
            id,
            warnings,
            faults: Vec::new(),
            feature_level,
            max_feature_level,
            certificate_expiry: None,
            peer_certificate_expiry: None,
        }
    }
}

/// A problem of a cluster, and its remedy.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Finding {
    /// Whether the problem makes stopping a node unsafe. Otherwise the finding is only a recommendation.
    pub is_fault: bool,
    /// The message.
    pub text: String,
}

impl Finding {
    /// Creates a finding.
    #[must_use]
    pub const fn new(is_fault: bool, text: String) -> Self {
        Self { is_fault, text }
    }
}
