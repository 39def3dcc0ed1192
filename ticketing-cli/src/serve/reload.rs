//! Reloads the server's credentials on SIGHUP or at the request of `ticketing reload`.

use std::sync::Arc;

use ticketing_program::{Manager, run_blocking};
use ticketing_server::Server;
use tokio::signal::unix::Signal;
use tokio::sync::Mutex;
use tracing::error;

use crate::reload::ReloadListener;

/// Reloads the credentials at each signal, and at each request on `socket`.
pub(super) async fn on_request(
    server: Arc<Server>,
    mut hangup: Signal,
    socket: Option<ReloadListener>,
    manager: Manager,
) {
    // The service manager's notifications of two reloads must not interleave.
    let turn = Mutex::new(());
    let reload = async || {
        let _turn = turn.lock().await;
        let server = Arc::clone(&server);
        let reloaded = run_blocking("reload", move || {
            let mut result = Ok(());
            manager.reloading(|| result = server.reload());
            result.map_err(|error| error.to_string())
        });
        reloaded.await.unwrap_or_else(|error| {
            error!(%error, "reload failed; keeping the current credentials");
            Err(error.to_string())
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
