//! Formats the warnings and feature levels of cluster nodes.

use ticketing_program::admin::Diagnostics;

/// Returns the last lines of `status` and `cluster status`. A standalone server has none.
pub(super) fn lines(nodes: &[Diagnostics]) -> String {
    let Some(level) = nodes.iter().map(|node| node.feature_level).max() else { return String::new() };
    let mut text = format!("feature level {level}");
    let newest = nodes.iter().map(|node| node.max_feature_level).max();
    for node in nodes.iter().filter(|node| Some(node.max_feature_level) < newest) {
        text += &format!("; node {} supports only level {}", node.id, node.max_feature_level);
    }
    text.push('\n');
    for node in nodes {
        for warning in &node.warnings {
            text += &format!("warning: node {}: {warning}\n", node.id);
        }
    }
    text
}
