//! Reloads credentials on SIGHUP, and connects optional components to the reload and the admin API.

use std::sync::Arc;

use ticketing_http::Gateway;
use ticketing_program::admin::{Admin, Clustered, MetricsPage};
use ticketing_program::{Access, Credentials, Failure, Loaded, Manager, Settings};
use ticketing_tokio::ServerHandle;
use tokio::signal::unix::Signal;
use tokio::task::spawn_blocking;
use tracing::error;

type Reload = Box<dyn Fn(&Loaded, &Access) + Send + Sync>;
type Metrics = Box<dyn Fn(&mut MetricsPage) + Send>;

/// The components that run beside the lock server.
#[derive(Default)]
pub(super) struct Hooks {
    node: Option<Arc<dyn Clustered>>,
    pub(super) gateway: Option<Gateway>,
    reloads: Vec<Reload>,
    metrics: Vec<Metrics>,
}

impl Hooks {
    pub(super) fn for_node(node: Arc<dyn Clustered>) -> Self {
        Self { node: Some(node), ..Self::default() }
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

    /// Reloads the credentials at each signal.
    pub(super) async fn reload_on(
        self,
        mut hangup: Signal,
        credentials: Credentials,
        server: ServerHandle,
        manager: Manager,
    ) {
        let reloads = self.reloads;
        let reload = Arc::new(move || {
            credentials.reload(|loaded, access| {
                server.reload_credentials(loaded.tls.clone(), loaded.secret.clone(), access.named().cloned());
                for reload in &reloads {
                    reload(&loaded, &access);
                }
            });
        });
        while hangup.recv().await.is_some() {
            let reload = Arc::clone(&reload);
            if let Err(panic) = spawn_blocking(move || manager.reloading(&*reload)).await {
                error!(error = %panic, "reload failed; keeping the current credentials");
            }
        }
    }
}
