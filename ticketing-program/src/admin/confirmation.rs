//! Waits until what an admin request saw or changed is durable, which also confirms a leader's role (`CP-3`).

use std::time::Duration;

use hyper::StatusCode;
use ticketing_host::server::ServerAdmin;
use ticketing_proto::lock::{Durability, LockAdmin, Receipt};
use ticketing_proto::server::NotReady;
use ticketing_proto::time::Instant;
use tokio::time::{sleep, timeout};

use super::error::{ApiError, Result, unavailable};

/// How long a request waits for its receipts.
const TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Calls the lock table under the server's mutex.
pub(super) fn with_locks<T>(
    server: &dyn ServerAdmin,
    mut act: impl FnMut(Instant, &mut dyn LockAdmin) -> T,
) -> Result<T> {
    let mut result = None;
    server.with_locks(&mut |now, locks| result = Some(act(now, locks)));
    result.ok_or_else(|| unavailable(&NotReady::NotServing))
}

/// Runs `work` on the holds, and returns its result with the receipts that confirm it.
///
/// The earlier receipt fails if the node was not the leader throughout.
pub(super) fn with_receipts<T>(
    server: &dyn ServerAdmin,
    work: impl FnOnce() -> T,
) -> Result<(T, Vec<Receipt>)> {
    let before = with_locks(server, |_, locks| locks.confirm_holds())?;
    let result = work();
    let after = with_locks(server, |_, locks| locks.confirm_holds()).map_err(|_| unknown())?;
    Ok((result, before.into_iter().chain(after).collect()))
}

/// Waits until what a request has read may be shown.
pub(super) async fn confirm_read(server: &dyn ServerAdmin, receipts: &[Receipt]) -> Result<()> {
    let why = "this node cannot confirm that it is still the leader, so its answer may be wrong; retry, or check \
               `ticketing cluster status`";
    confirm_change(server, receipts).await.map_err(|_| unavailable(why))
}

/// Waits until a change is synced or committed.
pub(super) async fn confirm_change(server: &dyn ServerAdmin, receipts: &[Receipt]) -> Result<()> {
    let settled = timeout(TIMEOUT, async {
        for &receipt in receipts {
            while !is_durable(server, receipt)? {
                sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    });
    settled.await.map_err(|_| unknown())?
}

/// Returns the word that marks an unconfirmed change in the log, with a space after it.
pub(super) const fn qualifier(confirmed: &Result<()>) -> &'static str {
    if confirmed.is_ok() { "" } else { "possibly " }
}

fn is_durable(server: &dyn ServerAdmin, receipt: Receipt) -> Result<bool> {
    match with_locks(server, |_, locks| locks.durability(receipt)) {
        Ok(Durability::Durable) => Ok(true),
        Ok(Durability::Pending) => Ok(false),
        Ok(Durability::Unknown) | Err(_) => Err(unknown()),
    }
}

fn unknown() -> ApiError {
    let why = "the change may or may not take effect, because a write failed or the leader changed; check the \
               result, and repeat the change if necessary";
    ApiError(StatusCode::GATEWAY_TIMEOUT, why.to_owned())
}
