//! Collects a server's options in code.

use std::ffi::OsString;
use std::net::{Ipv4Addr, SocketAddr};
use std::num::NonZeroUsize;
use std::path::PathBuf;

use ticketing_cluster::ClusterConfig;
use ticketing_program::{Failure, HTTP_OPTIONS, OPTIONS, Settings, Source, resolve, resolve_http};
use ticketing_proto::address::HostPort;
use ticketing_tokio::Secret;
use tracing::warn;

use crate::config::Config;
use crate::error::Error;
use crate::node::{ClusterSource, Membership};
use crate::server::{self, Server};

/// The options of the shared table that configure the `ticketing` process rather than its server.
const PROCESS_OPTIONS: [&str; 3] = ["check-config", "log-format", "log-level"];

/// Configures and starts a [`Server`]. [`start`](Self::start) validates all options.
///
/// The defaults are those of `ticketing serve`, except for the address and the number of threads. A test server on free
/// ports needs no options. Once any address for clients has a port other than 0, the rules of that command apply:
///
/// - The server needs a [state directory](Self::state_dir), or the option `in-memory`.
/// - If clients need a secret, the admin API needs the option `admin-token-file`.
/// - Beyond loopback, the admin API needs TLS, or the option `http-allow-plaintext`.
#[derive(Clone, Default, Debug)]
#[must_use = "a builder does nothing until `start` is called"]
pub struct Builder {
    options: Vec<(String, OsString)>,
    secret: Option<Secret>,
    cluster: Option<(ClusterSource, u64)>,
    listen_peers: Option<SocketAddr>,
    worker_threads: Option<NonZeroUsize>,
}

impl Server {
    /// Returns a builder with the default options.
    pub fn builder() -> Builder {
        Builder::default()
    }
}

impl Builder {
    /// Adds an `IP:PORT` for clients. Port 0 selects a free port, which [`Server::addr`] returns.
    ///
    /// The default is `127.0.0.1:0`, or a node's `client` address. An address that is not loopback requires a
    /// secret.
    pub fn listen(self, address: impl ToString) -> Self {
        self.address("listen", address)
    }

    /// Enables the HTTP lock API on an `IP:PORT`. See [`Server::http_addr`].
    pub fn listen_http(self, address: impl ToString) -> Self {
        self.address("listen-http", address)
    }

    /// Enables the admin API, metrics and web UI on an `IP:PORT`. See [`Server::admin_addr`].
    pub fn admin(self, address: impl ToString) -> Self {
        self.address("admin", address)
    }

    /// Sets the directory for persistent state, which a cluster node requires. It is created if it is missing.
    ///
    /// Without one, a restart forgets held locks and can grant them again. A server on a fixed port accepts that only
    /// with the option `in-memory`.
    pub fn state_dir(self, path: impl Into<PathBuf>) -> Self {
        self.option("state-dir", path.into())
    }

    /// Sets the secret that clients authenticate with, which must have at least 16 bytes.
    ///
    /// For a secret that [`Server::reload`] can replace, set the option `secret-file` instead.
    pub fn secret(mut self, secret: Secret) -> Self {
        self.secret = Some(secret);
        self
    }

    /// Runs node `id` of `cluster` instead of a standalone server. All nodes need the same `cluster`.
    ///
    /// With [`Security::Secret`](crate::Security::Secret), peer traffic is not encrypted.
    pub fn cluster(mut self, cluster: ClusterConfig, id: u64) -> Self {
        self.cluster = Some((ClusterSource::Config(Box::new(cluster)), id));
        self
    }

    /// Like [`cluster`](Self::cluster), but reads a cluster file, whose credentials [`Server::reload`] can replace.
    pub fn cluster_file(mut self, path: impl Into<PathBuf>, id: u64) -> Self {
        self.cluster = Some((ClusterSource::File(path.into()), id));
        self
    }

    /// Sets a node's bind address for peer connections. The default is its `peer` address.
    pub const fn listen_peers(mut self, address: SocketAddr) -> Self {
        self.listen_peers = Some(address);
        self
    }

    /// Sets the number of threads that serve clients. The default is 1. Raft and the admin API have their own.
    pub const fn worker_threads(mut self, count: NonZeroUsize) -> Self {
        self.worker_threads = Some(count);
        self
    }

    /// Sets any other option of `ticketing serve`, by the name of its flag without the dashes. A later value
    /// replaces an earlier one, except that listen addresses accumulate.
    ///
    /// ```no_run
    /// let server = ticketing_server::Server::builder()
    ///     .option("credentials-file", "/etc/shop/credentials")
    ///     .option("max-keys", "5000")
    ///     .option("no-quarantine", "true")
    ///     .start()?;
    /// # Ok::<(), ticketing_server::Error>(())
    /// ```
    ///
    /// The options of the process, such as `log-level` and `config`, are not available.
    pub fn option(mut self, name: &str, value: impl Into<OsString>) -> Self {
        self.options.push((name.to_owned(), value.into()));
        self
    }

    #[expect(clippy::needless_pass_by_value, reason = "callers pass a `&str` or a `SocketAddr`")]
    fn address(self, name: &str, address: impl ToString) -> Self {
        self.option(name, address.to_string())
    }

    /// Starts the server, and returns once it accepts connections. Blocks while it reads its files.
    ///
    /// A cluster node, or a server that has crashed, grants locks only later. See [`Server::ready`].
    ///
    /// # Errors
    /// Fails if an option is invalid, or an address or the state directory is unusable. Nothing then keeps running.
    pub fn start(self) -> Result<Server, Error> {
        let mut config = self.resolve()?;
        config.worker_threads = Some(self.worker_threads.unwrap_or(NonZeroUsize::MIN));
        config.settings.log_warnings();
        warn_if_unsafe(&config.settings);
        config.read_again = Some(Box::new(move || self.resolve()));
        Ok(server::start(config, || Ok(()))?.0)
    }

    fn resolve(&self) -> Result<Config, Failure> {
        let source = self.source()?;
        let no_file = Source::default();
        let mut settings = resolve(&source, |_| None, &no_file)?;
        if !settings.is_listen_given {
            settings.listen = vec![(Ipv4Addr::LOCALHOST, 0).into()];
        }
        let listen_peers = self.listen_peers;
        let membership = match self.cluster.clone() {
            Some((cluster, id)) => Some(Membership::new(cluster, id.to_string(), listen_peers)),
            None if listen_peers.is_some() => return Err(Failure::usage("listen_peers requires a cluster")),
            None => None,
        };
        let config = Config::new(settings, resolve_http(&source, |_| None, &no_file)?, membership)?;
        check_safe_defaults(&config)?;
        Ok(config)
    }

    fn source(&self) -> Result<Source, Failure> {
        let mut source = Source::default();
        for (name, value) in &self.options {
            let option = OPTIONS.iter().chain(HTTP_OPTIONS).find(|option| option.name == name);
            let option = option.filter(|option| !PROCESS_OPTIONS.contains(&option.name));
            source.add(option.ok_or_else(|| unknown(name))?, value, format!("--{name}"));
        }
        if let Some(secret) = &self.secret {
            source.set_secret(secret.clone());
        }
        Ok(source)
    }
}

/// Applies the checks of `ticketing serve`, except to a test server on free ports.
fn check_safe_defaults(config: &Config) -> Result<(), Failure> {
    let settings = &config.settings;
    if !has_fixed_port(config) {
        return if settings.is_in_memory { settings.check_state_choice() } else { Ok(()) };
    }
    if settings.state_dir.is_none() && !settings.is_in_memory {
        return Err(Failure::usage(
            "the server has a fixed port but no state directory, so a restart would forget held locks and could grant \
             them again; call `Builder::state_dir`, or `.option(\"in-memory\", \"true\")` for a test server",
        ));
    }
    settings.check_safe_defaults()
}

/// Returns whether clients would reach the server at the same address after a restart.
fn has_fixed_port(Config { settings, http, node, .. }: &Config) -> bool {
    let others = settings.listen_over.iter().map(|(_, address)| address);
    let mut ports: Vec<u16> =
        settings.listen.iter().chain(others).chain(&http.listen).map(SocketAddr::port).collect();
    if let Some(setup) = node
        && !settings.is_listen_given
    {
        ports.extend(HostPort::split(&setup.node.client).and_then(|parts| parts.port.parse::<u16>().ok()));
    }
    ports.iter().any(|&port| port != 0)
}

/// Warns of what [`check_safe_defaults`] allows a test server.
fn warn_if_unsafe(settings: &Settings) {
    if settings.state_dir.is_none() && !settings.is_in_memory {
        warn!(
            "no state directory is set, so a restart forgets held locks and can grant them again; set --state-dir"
        );
    }
    if let Some(admin) = settings.admin
        && settings.check_encrypted("--admin", admin).is_err()
    {
        warn!(%admin, "the admin token is sent unencrypted; set --tls-cert and --tls-key");
    }
}

fn unknown(name: &str) -> Failure {
    let advice = match name {
        "cluster" | "node" => "call `Builder::cluster_file`",
        "listen-peers" => "call `Builder::listen_peers`",
        "secret" => "call `Builder::secret`",
        "log-format" | "log-level" => "configure your program's `tracing` subscriber",
        _ => "use the name of a server flag of `ticketing serve`, without the dashes",
    };
    Failure::usage(format_args!("an embedded server has no option `{name}`; {advice}"))
}
