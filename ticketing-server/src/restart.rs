//! Checks whether the files on disk would bring a running server back after a restart.

use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Instant;

use ticketing_cluster::{ClusterConfig, NodeAddresses, NodeHandle};
use ticketing_program::{Failure, FileHealth};
use ticketing_proto::address::HostPort;

use crate::config::Config;
use crate::node::NodeSetup;
use crate::profile::{Accepted, NextAccepted};

/// The state is read again only after this many times the duration of the last reading.
const DUTY_DIVISOR: u32 = 100;
/// The state is not read if it has a larger file, because a slow disk would then look like a blocked one.
const MAX_STATE_FILE: u64 = 16 << 20;

/// The running server, as far as the next start must agree with it.
pub(crate) struct Restart {
    /// A node's cluster name and addresses.
    member: Option<(String, NodeAddresses)>,
    listeners: Vec<SocketAddr>,
    state_dir: Option<PathBuf>,
    started: OnceLock<Started>,
    /// The result of the last reading of the state, and when the next one is due.
    state_check: Mutex<Option<(Result<(), String>, Instant)>>,
    pub(crate) accepted: NextAccepted,
}

/// What exists once the server has opened its state.
struct Started {
    /// The device and inode of the state directory.
    state_dir: Option<(u64, u64)>,
    node: Option<NodeHandle>,
}

impl Restart {
    /// Starts to track the files of `config`.
    pub(crate) fn track(config: &mut Config) -> (Arc<Self>, Arc<FileHealth>) {
        let restart = Arc::new(Self {
            member: config.node.as_ref().map(|setup| (setup.cluster.name.clone(), setup.node.clone())),
            listeners: listeners(config),
            state_dir: config.settings.state_dir.clone(),
            started: OnceLock::new(),
            state_check: Mutex::default(),
            accepted: Arc::default(),
        });
        let own_files = config.settings.credentials.files();
        let cluster_file = config.node.as_ref().and_then(|setup| setup.path.clone());
        let other_files: Vec<PathBuf> = config.file.iter().chain(&cluster_file).cloned().collect();
        let credential_files = move || {
            let readable = cluster_file.as_deref().filter(|path| path.is_file());
            let mut files = readable.map_or_default(ClusterConfig::files);
            // An edit of the cluster file, such as a new member, needs no reload.
            files.retain(|file| Some(file) != cluster_file.as_ref());
            [own_files.clone(), files].concat()
        };
        let checking = Arc::clone(&restart);
        let read_again = config.read_again.take();
        let would_start = move || read_again.as_ref().map_or(Ok(()), |read| checking.check(&read()?));
        (restart, Arc::new(FileHealth::new(credential_files, &other_files, would_start)))
    }

    /// Notes that the server has opened its state.
    pub(crate) fn set_started(&self, node: Option<NodeHandle>) {
        self.started
            .get_or_init(|| Started { state_dir: self.state_dir.as_deref().and_then(identity), node });
    }

    fn check(&self, next: &Config) -> Result<(), Failure> {
        let Some(Started { state_dir, node }) = self.started.get() else { return Ok(()) };
        let Config { settings, .. } = next;
        settings.check_certificate()?;
        match (&self.member, &next.node) {
            (Some(member), Some(setup)) => self.check_node(member, setup, next, node.as_ref())?,
            (Some(_), None) => return Err(Failure::usage("they configure no cluster")),
            (None, _) => settings.check_distinct(&settings.listen)?,
        }
        self.check_listeners(&listeners(next))?;
        if let Some(running) = state_dir {
            let path =
                settings.state_dir.as_deref().ok_or_else(|| Failure::usage("they set no state-dir"))?;
            if identity(path) != Some(*running) {
                return Err(Failure::usage(format_args!(
                    "{} is not the state directory in use",
                    path.display()
                )));
            }
            self.check_state(path, next)?;
        }
        let accepted =
            Accepted::new(&settings.loaded, settings.credentials.access(), settings.admin.is_some());
        *self.accepted.lock().unwrap_or_else(PoisonError::into_inner) = Some(accepted);
        Ok(())
    }

    fn check_node(
        &self,
        (cluster, running): &(String, NodeAddresses),
        setup: &NodeSetup,
        next: &Config,
        node: Option<&NodeHandle>,
    ) -> Result<(), Failure> {
        let NodeAddresses { id, peer, .. } = &setup.node;
        if (&setup.cluster.name, id, peer) != (cluster, &running.id, &running.peer) {
            return Err(Failure::usage(format_args!(
                "they configure node {id} of cluster {:?} at {peer}, but this is node {} of {cluster:?} at {}",
                setup.cluster.name, running.id, running.peer
            )));
        }
        if let Some(refusal) = &setup.refusal {
            return Err(Failure::usage(refusal));
        }
        setup.check_listen(&next.settings, &next.http, &setup.literal_listen(&next.settings))?;
        let next_listeners = listeners(next);
        for address in [&running.peer, &running.client] {
            let port = HostPort::split(address).and_then(|parts| parts.port.parse().ok());
            let has_port = |all: &[SocketAddr]| all.iter().any(|listener| Some(listener.port()) == port);
            if has_port(&self.listeners) && !has_port(&next_listeners) {
                return Err(Failure::usage(format_args!(
                    "it would no longer listen on the port of {address}"
                )));
            }
        }
        node.map_or(Ok(()), |node| node.check_next_secrets(&setup.cluster).map_err(Failure::usage))
    }

    /// Binds each new address that does not overlap one of the server's own.
    fn check_listeners(&self, next: &[SocketAddr]) -> Result<(), Failure> {
        let overlaps = |one: &SocketAddr, other: &SocketAddr| {
            let has_wildcard = one.ip().is_unspecified() || other.ip().is_unspecified();
            one.port() == other.port() && (one.ip() == other.ip() || has_wildcard)
        };
        for address in next.iter().filter(|new| !self.listeners.iter().any(|own| overlaps(own, new))) {
            let bound = TcpListener::bind(address);
            bound
                .map_err(|error| Failure::usage(format_args!("it could not listen on {address}: {error}")))?;
        }
        Ok(())
    }

    /// Reads the stored state, or returns the last result if that was costly and is recent.
    fn check_state(&self, directory: &Path, next: &Config) -> Result<(), Failure> {
        let mut last = self.state_check.lock().unwrap_or_else(PoisonError::into_inner);
        let start = Instant::now();
        if let Some((result, _)) = last.as_ref().filter(|(_, due)| start < *due) {
            return result.clone().map_err(Failure::usage);
        }
        let read = || match &next.node {
            _ if largest_file(directory) > MAX_STATE_FILE => Ok(()),
            Some(setup) => setup.check_storage().map(drop),
            None => next.settings.check_files(),
        };
        // The server may have replaced a file during the first attempt.
        let result = read().or_else(|_| read());
        let message = result.as_ref().map_err(|failure| failure.message.clone()).copied();
        *last = Some((message, start + DUTY_DIVISOR * start.elapsed()));
        result
    }
}

/// Returns the addresses that a server binds, except those that need DNS.
fn listeners(Config { settings, http, node, .. }: &Config) -> Vec<SocketAddr> {
    let mut all =
        node.as_ref().map_or_else(|| settings.listen.clone(), |setup| setup.literal_listen(settings));
    all.extend(node.as_ref().and_then(NodeSetup::literal_listen_peers));
    all.extend(settings.listen_over.iter().map(|&(_, address)| address));
    all.extend(settings.admin.into_iter().chain(http.listen));
    all
}

fn identity(directory: &Path) -> Option<(u64, u64)> {
    fs::metadata(directory).ok().map(|metadata| (metadata.dev(), metadata.ino()))
}

fn largest_file(directory: &Path) -> u64 {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.metadata().ok()).map(|metadata| metadata.len()).max().unwrap_or(0)
}
