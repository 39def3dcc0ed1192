//! Refuses a lock if the client's addresses belong to more than one service (`XN-6`).
//!
//! The check starts only once a server turns out to be standalone, so the clients of a cluster never make it. It
//! runs beside the acquire, whose result waits for it.

use std::pin::pin;
use std::time::Duration;

use ticketing_proto::wire::extended::Features;
use ticketing_tokio::now;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::client::{Client, Held, NotAcquired, POLL_INTERVAL};
use super::progress::Progress;
use super::request::Request;
use crate::connection::current_secret;
use crate::exit::Failure;
use crate::services::{Check, QUICK_TIMEOUT, random_key_after, uncompared_warning};

/// The time for a server that is alive to respond to the check, which may need a write to its disk.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(4);

/// Like [`Client::acquire`], with the check. At least `budget` of the lease remains after it.
pub(super) async fn acquire(
    client: &Client,
    request: &Request,
    budget: Duration,
    progress: &Progress<'_>,
) -> Result<Held, NotAcquired> {
    let warn = &|text: &str| progress.interrupt(text);
    if client.destination.addresses.len() == 1 {
        return client.acquire(request, warn).await;
    }
    let is_standalone = || client.inner.was_offered(Features::STANDALONE);
    let start_now = Notify::new();
    let mut checking = pin!(async {
        while !is_standalone() {
            tokio::select! {
                () = sleep(POLL_INTERVAL) => {}
                () = start_now.notified() => break,
            }
        }
        check(client, request, progress).await.map_err(NotAcquired::Other)
    });
    let mut acquiring = pin!(client.acquire(request, warn));
    let outcome = tokio::select! {
        outcome = &mut acquiring => outcome,
        checked = &mut checking => {
            checked?;
            return acquiring.await;
        }
    };
    // Servers without the extension, and third-party ones, may not say that they are standalone. A cluster node names
    // its leader before it grants a lock (`RD-3`).
    let is_granted_without_leader = outcome.is_ok() && !client.inner.has_leader_hint();
    let has_failed = matches!(outcome, Err(NotAcquired::Other(_)));
    if has_failed || !(is_standalone() || is_granted_without_leader) {
        return outcome;
    }
    start_now.notify_one();
    checking.await?;
    match outcome {
        Ok(held) if held.valid_until().saturating_since(now()) < budget => {
            held.release(std::future::pending::<()>()).await;
            client.acquire(request, warn).await
        }
        outcome => outcome,
    }
}

async fn check(client: &Client, request: &Request, progress: &Progress<'_>) -> Result<(), Failure> {
    let destination = client.destination.clone();
    let tls = client.tls.clone();
    let base_protocol = client.base_protocol;
    let key = random_key_after(request.key())?;
    let running = ticketing_program::run_blocking("services", move || {
        let secret = current_secret(&destination.secret, destination.secret_path.as_deref());
        let check = Check {
            addresses: destination.addresses,
            tls,
            secret,
            base_protocol,
            key,
            greeting_timeout: QUICK_TIMEOUT,
            timeout: RESPONSE_TIMEOUT,
        };
        check.run()
    });
    let uncompared = running.await.map_err(Failure::internal)??;
    if let Some(warning) = uncompared_warning(&uncompared) {
        // This may be the only sign of a second holder.
        progress.insist(&warning);
    }
    Ok(())
}
