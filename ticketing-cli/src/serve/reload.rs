//! Reloads credentials on SIGHUP or request, and connects optional components to the reload and the admin
//! API.

use std::path::PathBuf;
use std::sync::Arc;

use ticketing_http::Gateway;
use ticketing_program::admin::{Admin, Clustered, MetricsPage};
use ticketing_program::{Access, Credentials, Failure, Loaded, Manager, Settings};
use ticketing_tokio::ServerHandle;
use tokio::signal::unix::Signal;
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tracing::error;

use crate::reload::ReloadListener;

type Reload = Box<dyn Fn(&Loaded, &Access) + Send + Sync>;
type PeerReload = Box<dyn Fn() -> Result<(), Failure> + Send + Sync>;
type Metrics = Box<dyn Fn(&mut MetricsPage) + Send>;

/// The components that run beside the lock server.
#[derive(Default)]
pub(super) struct Hooks {
    pub(super) node: Option<Arc<dyn Clustered>>,
    pub(super) gateway: Option<Gateway>,
    reloads: Vec<Reload>,
    /// Reloads a node's peer secrets, on a blocking thread.
    pub(super) peer_secrets: Option<PeerReload>,
    metrics: Vec<Metrics>,
    /// The path of the socket for `ticketing reload`.
    pub(super) reload_socket: Option<PathBuf>,
}

impl Hooks {
    pub(super) fn new(reload_socket: Option<PathBuf>) -> Self {
        Self { reload_socket, ..Self::default() }
    }

    /// Calls `reload` on a blocking thread after each successful reload.
    pub(super) fn on_credentials(&mut self, reload: impl Fn(&Loaded, &Access) + Send + Sync + 'static) {
        self.reloads.push(Box::new(reload));
    }

    /// Calls `write` on every scrape of the admin API.
    pub(super) fn add_metrics(&mut self, write: impl Fn(&mut MetricsPage) + Send + 'static) {
        self.metrics.push(Box::new(write));
    }

    /// Starts the admin API if it is enabled.
    pub(super) fn start_admin(&mut self, settings: &Settings, server: &ServerHandle) -> Result<(), Failure> {
        let Some(address) = settings.admin else { return Ok(()) };
        let access = settings.credentials.access();
        let admin =
            Admin::start_with(address, &settings.loaded, access, server.overseen(), self.node.take())?;
        self.metrics.drain(..).for_each(|write| admin.add_metrics(write));
        self.on_credentials(move |loaded, access| admin.reload_with(loaded, access));
        Ok(())
    }

    /// Reloads the credentials at each signal, and at each request on `socket`.
    pub(super) async fn reload_on(
        self,
        mut hangup: Signal,
        socket: Option<ReloadListener>,
        credentials: Credentials,
        server: ServerHandle,
        manager: Manager,
    ) {
        let Self { reloads, peer_secrets, .. } = self;
        let reload_all = Arc::new(move || {
            let for_clients = credentials.try_reload(|loaded, access| {
                server.reload_credentials(loaded.tls.clone(), loaded.secret.clone(), access.named().cloned());
                for reload in &reloads {
                    reload(&loaded, &access);
                }
            });
            // A failure to reload the client credentials does not prevent the peer reload, and vice versa.
            let for_peers = peer_secrets.as_ref().map_or(Ok(()), |reload| reload());
            let errors =
                [for_clients, for_peers].into_iter().filter_map(|result| Some(result.err()?.message));
            errors.reduce(|first, second| format!("{first}; {second}")).map_or(Ok(()), Err)
        });
        // Reloads run one at a time, so an older set of files never replaces a newer one.
        let turn = Mutex::new(());
        let reload = async || {
            let _turn = turn.lock().await;
            let reload_all = Arc::clone(&reload_all);
            let reloaded = spawn_blocking(move || {
                let mut result = Ok(());
                manager.reloading(|| result = reload_all());
                result
            });
            reloaded.await.unwrap_or_else(|panic| {
                error!(error = %panic, "reload failed; keeping the current credentials");
                Err(panic.to_string())
            })
        };
        let signals = async {
            while hangup.recv().await.is_some() {
                // The error is in the log.
                drop(reload().await);
            }
        };
        let requests = async {
            while let Some(socket) = &socket {
                socket.accept().await.reply(reload().await).await;
            }
        };
        tokio::join!(signals, requests);
    }
}
