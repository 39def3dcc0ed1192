//! Reloads the peer secrets on SIGHUP.

use std::path::{Path, PathBuf};

use ticketing_cluster::{ClusterConfig, NodeHandle, SecurityFiles};
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::spawn_blocking;
use tracing::{error, info, warn};

use crate::exit::Failure;

/// Rereads the secrets named in the cluster file at `path` on each SIGHUP.
pub(super) fn reload_on_hangup(path: PathBuf, node: NodeHandle) -> Result<(), Failure> {
    let mut hangup = signal(SignalKind::hangup())
        .map_err(|error| Failure::internal(format_args!("failed to install signal handlers: {error}")))?;
    tokio::spawn(async move {
        while hangup.recv().await.is_some() {
            let (file, node) = (path.clone(), node.clone());
            let reloaded = spawn_blocking(move || reload(&file, &node)).await;
            if let Err(Failure { message, .. }) =
                reloaded.unwrap_or_else(|panic| Err(Failure::internal(panic)))
            {
                error!(file = %path.display(), error = %message, "reload failed; keeping the current peer secrets");
            }
        }
    });
    Ok(())
}

/// Returns warnings about the extra secret files, such as loose permissions.
pub(super) fn extra_warnings(cluster: &ClusterConfig) -> Result<Vec<String>, Failure> {
    let mut warnings = Vec::new();
    for path in &cluster.extra_secret_files {
        warnings.extend(super::judge(&SecurityFiles::Secret(path.clone()))?.warnings);
    }
    Ok(warnings)
}

fn reload(path: &Path, node: &NodeHandle) -> Result<(), Failure> {
    let cluster = ClusterConfig::read(path).map_err(Failure::usage)?;
    for warning in [super::judge(&cluster.security_files)?.warnings, extra_warnings(&cluster)?].concat() {
        warn!("{warning}");
    }
    node.reload_secrets(&cluster).map_err(Failure::usage)?;
    info!(secrets = 1 + cluster.extra_secrets.len(), "peer secrets reloaded");
    Ok(())
}
