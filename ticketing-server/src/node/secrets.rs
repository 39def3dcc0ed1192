//! Validates and reloads the peer credentials.

use std::path::{Path, PathBuf};

use ticketing_cluster::{ClusterConfig, ClusterConfigError, NodeHandle, SecurityFiles};
use ticketing_program::{Credentials, Failure, Loaded, SecretSource};
use tracing::{error, info, warn};

use crate::hooks::PeerRejection;

/// Rereads the credentials named in the cluster file at `path`, and logs the result. `client_files` are those of
/// the client credentials. Blocks on file I/O.
pub(super) fn reload(path: &Path, node: &NodeHandle, client_files: &[PathBuf]) -> Result<(), PeerRejection> {
    let rejection = |why: String| {
        // Whatever the cause, the files are unverified, so clients must not get them either.
        let real = |file: &PathBuf| file.canonicalize().unwrap_or_else(|_| file.clone());
        let peer_files: Vec<PathBuf> = ClusterConfig::files(path).iter().map(real).collect();
        let affects_clients = client_files.iter().any(|file| peer_files.contains(&real(file)));
        let kept = if affects_clients { "credentials" } else { "peer secrets or certificate" };
        error!(file = %path.display(), error = %why, "reload failed; keeping the current {kept}");
        PeerRejection { message: format!("peer credentials of {}: {why}", path.display()), affects_clients }
    };
    let cluster = read(path).map_err(|failure| rejection(failure.message))?;
    match (node.reload_secrets(&cluster), &cluster.security_files) {
        (Ok(()), SecurityFiles::Tls { .. }) => info!("peer certificate reloaded"),
        (Ok(()), _) => info!(secrets = 1 + cluster.extra_secrets.len(), "peer secrets reloaded"),
        (Err(ClusterConfigError::Tls(error)), SecurityFiles::Tls { certificate, .. }) => {
            return Err(rejection(format!("{}: {error}", certificate.display())));
        }
        (Err(error), _) => return Err(rejection(error.to_string())),
    }
    Ok(())
}

/// Validates the peer secret or certificate with the same checks as client credentials.
pub(super) fn validate(files: &SecurityFiles) -> Result<Loaded, Failure> {
    let credentials = match files.clone() {
        SecurityFiles::Secret(path) => Credentials::new(SecretSource::File(path), None, None)?,
        SecurityFiles::Tls { certificate, key } => {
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

/// Reads the cluster file and logs the warnings about its credentials.
fn read(path: &Path) -> Result<ClusterConfig, Failure> {
    let cluster = ClusterConfig::read(path).map_err(Failure::usage)?;
    for warning in [validate(&cluster.security_files)?.warnings, extra_warnings(&cluster)?].concat() {
        warn!("{warning}");
    }
    Ok(cluster)
}
