//! Connects a server's optional components to the reload and the admin API.

use std::mem;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use ticketing_http::Gateway;
use ticketing_program::admin::{Admin, Clustered, LockService, MetricsPage};
use ticketing_program::{
    Access, CredentialWatch, Credentials, Failure, FileHealth, Loaded, Settings, run_blocking,
};
use ticketing_tokio::ServerHandle;
use tokio::time::sleep;
use tracing::error;

use crate::profile::NextAccepted;

/// The interval between the checks of the files, for the log.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

type Reload = Box<dyn Fn(&Loaded, &Access) + Send + Sync>;
type PeerReload = Box<dyn Fn() -> Result<(), PeerRejection> + Send + Sync>;
type Metrics = Box<dyn Fn(&mut MetricsPage) + Send>;

/// A failed reload of the peer credentials.
pub(crate) struct PeerRejection {
    pub(crate) message: String,
    /// Clients use one of the rejected files too.
    pub(crate) affects_clients: bool,
}

/// The components that run beside the lock server.
pub(crate) struct Hooks {
    pub(crate) next_accepted: NextAccepted,
    pub(crate) files: Arc<FileHealth>,
    pub(crate) node: Option<Arc<dyn Clustered>>,
    /// Answers the admin requests of followers.
    pub(crate) lock_service: Option<LockService>,
    pub(crate) gateway: Arc<OnceLock<Gateway>>,
    pub(crate) admin: Option<Admin>,
    reloads: Vec<Reload>,
    pub(crate) watch: Option<CredentialWatch>,
    /// Reloads a node's peer credentials, on a blocking thread.
    pub(crate) peer_secrets: Option<PeerReload>,
    metrics: Vec<Metrics>,
}

impl Hooks {
    pub(crate) fn new(next_accepted: NextAccepted, files: Arc<FileHealth>) -> Self {
        Self {
            next_accepted,
            files,
            node: None,
            lock_service: None,
            gateway: Arc::default(),
            admin: None,
            reloads: Vec::new(),
            watch: None,
            peer_secrets: None,
            metrics: Vec::new(),
        }
    }

    /// Calls `reload` on a blocking thread after each successful reload.
    pub(crate) fn on_credentials(&mut self, reload: impl Fn(&Loaded, &Access) + Send + Sync + 'static) {
        self.reloads.push(Box::new(reload));
    }

    /// Calls `write` on every scrape of the admin API.
    pub(crate) fn add_metrics(&mut self, write: impl Fn(&mut MetricsPage) + Send + 'static) {
        self.metrics.push(Box::new(write));
    }

    /// Starts the admin API if it is enabled, and returns its address.
    pub(crate) fn start_admin(
        &mut self,
        settings: &Settings,
        server: &ServerHandle,
    ) -> Result<Option<SocketAddr>, Failure> {
        let Some(address) = settings.admin else { return Ok(None) };
        let access = settings.credentials.access();
        let admin = Admin::start(address, &settings.loaded, access, server.admin(), self.node.take())?;
        if let Some(service) = self.lock_service.take() {
            admin.share_history(service);
        }
        admin.report_files(Arc::clone(&self.files));
        if let Some(gateway) = self.gateway.get().cloned() {
            admin.report_http_limit(move || gateway.is_at_limit());
        }
        self.metrics.drain(..).for_each(|write| admin.add_metrics(write));
        let reloaded = admin.clone();
        self.on_credentials(move |loaded, access| reloaded.reload(loaded, access));
        Ok(Some(self.admin.insert(admin).local_addr()))
    }

    /// Takes the registered reloads. Call this after all components have started. The watch then runs until
    /// the current runtime shuts down.
    pub(crate) fn reloader(&mut self, credentials: Credentials, server: ServerHandle) -> Arc<Reloader> {
        let reloads = mem::take(&mut self.reloads);
        let peer_secrets = self.peer_secrets.take();
        let files = Arc::clone(&self.files);
        tokio::spawn(check_periodically(Arc::clone(&files)));
        let reloader =
            Arc::new(Reloader { credentials, server, reloads, peer_secrets, files, turn: Mutex::default() });
        if let Some(watch) = self.watch.take() {
            tokio::spawn(Arc::clone(&reloader).poll(watch));
        }
        reloader
    }
}

async fn check_periodically(files: Arc<FileHealth>) {
    loop {
        sleep(CHECK_INTERVAL).await;
        files.current().await;
    }
}

/// Reloads the credentials of all components.
pub(crate) struct Reloader {
    credentials: Credentials,
    server: ServerHandle,
    reloads: Vec<Reload>,
    peer_secrets: Option<PeerReload>,
    files: Arc<FileHealth>,
    /// Reloads run one at a time, so an older set of files never replaces a newer one.
    turn: Mutex<()>,
}

impl Reloader {
    /// Reloads and logs the result. Blocks on file I/O.
    pub(crate) fn reload(&self) -> Result<(), String> {
        let _turn = self.turn.lock().unwrap_or_else(PoisonError::into_inner);
        self.files.reload(|| self.apply())
    }

    fn apply(&self) -> Result<(), String> {
        let Self { credentials, server, reloads, peer_secrets, .. } = self;
        // A failure to reload the peer credentials does not prevent the client reload, and vice versa.
        let for_peers = match peer_secrets.as_ref().and_then(|reload| reload().err()) {
            Some(PeerRejection { message, affects_clients: true }) => return Err(message),
            rejection => rejection.map(|rejection| rejection.message),
        };
        let for_clients = credentials.try_reload(|loaded, access| {
            server.reload_credentials(loaded.tls.clone(), loaded.secret.clone(), access.named().cloned());
            for reload in reloads {
                reload(&loaded, &access);
            }
        });
        let errors = for_clients.err().map(|failure| failure.message).into_iter().chain(for_peers);
        errors.reduce(|first, second| format!("{first}; {second}")).map_or(Ok(()), Err)
    }

    async fn poll(self: Arc<Self>, watch: CredentialWatch) {
        let watch = Arc::new(Mutex::new(watch));
        let mut is_failing = false;
        loop {
            sleep(CredentialWatch::INTERVAL).await;
            let reloader = Arc::clone(&self);
            let watch = Arc::clone(&watch);
            let polled = run_blocking("credentials", move || {
                watch.lock().unwrap_or_else(PoisonError::into_inner).poll(|| reloader.reload().is_ok());
            });
            let polled = polled.await;
            if let Err(error) = &polled
                && !is_failing
            {
                error!(%error, "failed to check the credential files for changes");
            }
            is_failing = polled.is_err();
        }
    }
}
