//! A server's complete configuration, from the builder or the CLI.

use std::env;
use std::fmt;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::thread;

use rustix::process::{Resource, getrlimit};
use ticketing_cluster::ClusterConfig;
use ticketing_program::{CredentialWatch, Failure, HttpSettings, Settings};

use crate::http;
use crate::node::{Membership, NodeSetup};

/// The default size of a thread's stack.
const STACK: u64 = 2 << 20;
/// The threads for the admin API and Raft, beyond the workers and the threads that `ticketing-mio` has too.
const EXTRA_THREADS: u64 = 4;
/// A leader has its table and the committed state. A large snapshot takes a further copy.
const NODE_COPIES: u64 = 3;

/// A validated configuration.
pub struct Config {
    /// The options that all servers have.
    pub settings: Settings,
    pub(crate) http: HttpSettings,
    /// `None` for a standalone server.
    pub(crate) node: Option<NodeSetup>,
    /// Taken when the server starts.
    pub(crate) watch: Option<CredentialWatch>,
    /// `None` selects tokio's default.
    pub(crate) worker_threads: Option<NonZeroUsize>,
    /// The configuration file, if there is one.
    pub file: Option<PathBuf>,
    /// Resolves the configuration as the next start would. Without it, a restart is not checked.
    pub read_again: Option<ReadAgain>,
}

pub(crate) type ReadAgain = Box<dyn Fn() -> Result<Config, Failure> + Send + Sync>;

impl Config {
    /// Validates the options against each other, and reads a node's cluster file.
    ///
    /// # Errors
    /// Fails if the options conflict or the cluster's configuration is invalid.
    pub fn new(
        mut settings: Settings,
        http: HttpSettings,
        membership: Option<Membership>,
    ) -> Result<Self, Failure> {
        http::check(&http, &mut settings, membership.is_some())?;
        let file = membership.as_ref().and_then(Membership::file);
        let peer_files = move || file.as_deref().map_or_default(ClusterConfig::files);
        let watch = CredentialWatch::new(&settings.credentials, peer_files);
        let node = membership.map(|membership| NodeSetup::read(membership, &mut settings)).transpose()?;
        Ok(Self { settings, http, node, watch, worker_threads: None, file: None, read_again: None })
    }

    /// Makes the server refuse new work while the process's memory is short. See [`Settings::fit_to_memory`].
    pub fn fit_to_memory(&mut self) {
        let http = self.http.listen.is_some().then_some(&self.http);
        let given = env::var("TOKIO_WORKER_THREADS").ok().and_then(|count| count.parse().ok());
        let workers = given.or_else(|| thread::available_parallelism().ok()).map_or(1, NonZeroUsize::get);
        let copies = if self.node.is_some() { NODE_COPIES } else { 1 };
        self.settings.fit_to_memory((workers as u64 + EXTRA_THREADS) * STACK, copies, http);
    }

    /// Raises the process's open file limit, and lowers the connection limits if they still do not fit.
    ///
    /// # Errors
    /// Fails if no descriptor would be left for clients.
    pub fn reserve_descriptors(&mut self) -> Result<(), Failure> {
        let http = http::descriptors(&mut self.http, &mut self.settings);
        // The reserve for holders grows with the connection limit, which cannot exceed the open file limit.
        let mut limits = self.settings.limits;
        let files = getrlimit(Resource::Nofile).maximum;
        limits.connections =
            limits.connections.min(files.and_then(|it| it.try_into().ok()).unwrap_or(u32::MAX));
        let for_node = |node: &NodeSetup| node.descriptors() + u64::from(limits.reserved_connections());
        self.settings.reserve_descriptors(http + self.node.as_ref().map_or(0, for_node))
    }

    /// Runs the checks of `--check-config`, which change nothing.
    ///
    /// # Errors
    /// Fails if the server would not start, or clients or peers would reject its certificate.
    pub fn check(&self, warn: impl FnMut(fmt::Arguments<'_>)) -> Result<(), Failure> {
        match &self.node {
            Some(node) => node.check(&self.settings, &self.http, warn),
            None => self.settings.check_files(),
        }
    }
}
