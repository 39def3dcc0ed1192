//! Validates the peer credentials and reloads the peer secrets.

use std::path::Path;

use ticketing_cluster::{ClusterConfig, NodeHandle, SecurityFiles};
use ticketing_program::{Credentials, Failure, Loaded, SecretSource};
use tracing::{error, info, warn};

/// Rereads the secrets named in the cluster file at `path`, and logs the result. Blocks on file I/O.
pub(super) fn reload(path: &Path, node: &NodeHandle) -> Result<(), Failure> {
    replace(path, node).map_err(|Failure { message, .. }| {
        error!(file = %path.display(), error = %message, "reload failed; keeping the current peer secrets");
        Failure::usage(format_args!("peer secrets of {}: {message}", path.display()))
    })
}

/// Validates the peer secret or certificate with the same checks as client credentials.
pub(super) fn validate(files: &SecurityFiles) -> Result<Loaded, Failure> {
    let credentials = match files.clone() {
        SecurityFiles::Secret(path) => Credentials::new(SecretSource::File(path), None, None)?,
        SecurityFiles::Tls { certificate, key } if cfg!(feature = "tls") => {
            Credentials::new(SecretSource::None, Some(certificate), Some(key))?
        }
        _ => Credentials::default(),
    };
    credentials.read()
}

/// Returns warnings about the extra secret files, such as loose permissions.
pub(super) fn extra_warnings(cluster: &ClusterConfig) -> Result<Vec<String>, Failure> {
    let mut warnings = Vec::new();
    for path in &cluster.extra_secret_files {
        warnings.extend(validate(&SecurityFiles::Secret(path.clone()))?.warnings);
    }
    Ok(warnings)
}

fn replace(path: &Path, node: &NodeHandle) -> Result<(), Failure> {
    let cluster = ClusterConfig::read(path).map_err(Failure::usage)?;
    for warning in [validate(&cluster.security_files)?.warnings, extra_warnings(&cluster)?].concat() {
        warn!("{warning}");
    }
    node.reload_secrets(&cluster).map_err(Failure::usage)?;
    info!(secrets = 1 + cluster.extra_secrets.len(), "peer secrets reloaded");
    Ok(())
}
