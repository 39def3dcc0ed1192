//! The lock operations. Each takes a request body and returns a response body.

use std::slice;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use ticketing_host::clock;
use ticketing_proto::client::{Cancelled, Grant, LockOptions, Released};
use ticketing_proto::id::RequestId;
use ticketing_proto::key::Key;
use ticketing_proto::time::Instant;
use ticketing_proto::wire::auth::Secret;
use tokio::runtime::Handle;
use tokio::time::sleep;

use crate::fields::{self, Fields};
use crate::limits::RETRY_WINDOW;
use crate::problem::Problem;
use crate::state::State;
use crate::upstream::{Client, Pending};

/// An authenticated request.
pub(crate) struct Call<'a> {
    pub(crate) state: &'a State,
    pub(crate) secret: Secret,
    /// When the request's headers arrived.
    pub(crate) received: Instant,
}

impl Call<'_> {
    pub(crate) async fn acquire(&self, body: Vec<u8>) -> Result<Value, Problem> {
        let given = Fields::parse(&body, &["key", "keys", "wait", "lease", "label", "request_id"])?;
        let keys = given.key_set()?;
        let chosen_id = given.optional("request_id", fields::request_id)?;
        let request_id = chosen_id.map_or_else(random_request_id, Ok)?;
        let options = LockOptions::new(Duration::ZERO)
            .wait(given.optional("wait", fields::wait)?.unwrap_or_default())
            .lease(given.optional("lease", fields::lease)?.unwrap_or_default().duration())
            .label(given.optional("label", fields::label)?.unwrap_or_default())
            .request_id(request_id)
            .long_wait()
            .unless_full();
        drop((given, body));

        let grant = self.wait_for_grant(&keys, &options, chosen_id.is_some()).await;
        let grant = grant.map_err(|problem| problem.with_request_id(request_id))?;
        let mut reply = validity(self.received, clock::now(), grant.valid_until);
        reply["token"] = grant.token.value().into();
        reply["request_id"] = request_id.expose_uuid().into();
        Ok(reply)
    }

    async fn wait_for_grant(
        &self,
        keys: &[Key],
        options: &LockOptions,
        may_retry: bool,
    ) -> Result<Grant, Problem> {
        let state = self.state;
        let client = self.client(keys)?;
        let full =
            || Problem::unavailable("this node has too many waiting requests (--http-max-connections)");
        let may_queue = !options.acquire_options().wait.is_zero();
        let _slot = may_queue.then(|| state.waiting.try_take().ok_or_else(full)).transpose()?;
        let (pending, granted) = client.acquire(keys, options)?;
        let mut interruption = Interruption { state, pending: Some(pending), may_retry };
        let result = tokio::select! {
            biased;
            problem = self.revoked(keys) => Err(problem.indeterminate()),
            result = granted => result.map_err(Problem::from),
            () = state.stopping(), if may_queue => return Err(Problem::shutting_down()),
        };
        drop(interruption.pending.take());
        result
    }

    /// Completes when a reload removes the caller's access to `keys`.
    async fn revoked(&self, keys: &[Key]) -> Problem {
        let mut access = self.state.access.subscribe();
        loop {
            if let Err(problem) = access.borrow_and_update().authorize(&self.secret, keys) {
                return problem;
            }
            access.changed().await.expect("the state owns the sender");
        }
    }

    pub(crate) async fn renew(&self, body: &[u8]) -> Result<Value, Problem> {
        let given = Fields::parse(body, &["key", "token", "request_id", "lease"])?;
        let key = given.required("key", fields::key)?;
        let token = given.required("token", fields::token)?;
        let request_id = given.required("request_id", fields::request_id)?;
        let lease = given.optional("lease", fields::lease)?.unwrap_or_default();
        let valid_until = self.client(slice::from_ref(&key))?.renew(&key, token, request_id, lease).await?;
        Ok(validity(self.received, clock::now(), valid_until))
    }

    pub(crate) async fn release(&self, body: &[u8]) -> Result<Value, Problem> {
        let given = Fields::parse(body, &["key", "token"])?;
        let key = given.required("key", fields::key)?;
        let token = given.required("token", fields::token)?;
        let released = self.client(slice::from_ref(&key))?.release(&key, token).await?;
        Ok(json!({ "released": released == Released::Released }))
    }

    pub(crate) async fn cancel(&self, body: &[u8]) -> Result<Value, Problem> {
        let request_id = Fields::parse(body, &["request_id"])?.required("request_id", fields::request_id)?;
        // Only the leader knows the request's keys, and checks them.
        let cancelled = match self.client(&[])?.cancel(request_id).await? {
            Cancelled::Waiter => "waiter",
            Cancelled::Hold => "hold",
            _ => "nothing",
        };
        Ok(json!({ "cancelled": cancelled }))
    }

    fn client(&self, keys: &[Key]) -> Result<Arc<Client>, Problem> {
        // The borrow keeps a reload from revoking the secret before its client is in the pool.
        let access = self.state.access.borrow();
        access.authorize(&self.secret, keys)?;
        self.state.pool.client(&self.secret)
    }
}

/// Withdraws an acquire whose handler stops early, after giving its caller time to retry.
///
/// Cancelling by request id would be unsafe, because a retry through another node may hold the lock. A
/// withdrawal affects only this copy of the request (`XA-5`).
struct Interruption<'a> {
    state: &'a State,
    pending: Option<Pending>,
    /// Whether the caller chose the request id.
    may_retry: bool,
}

impl Drop for Interruption<'_> {
    fn drop(&mut self) {
        let Some(pending) = self.pending.take() else { return };
        self.state.metrics.interrupted.increment();
        if self.may_retry
            && let Some(slot) = self.state.retained.try_take()
            && let Ok(runtime) = Handle::try_current()
        {
            runtime.spawn(async move {
                sleep(RETRY_WINDOW).await;
                drop((pending, slot));
            });
        }
    }
}

/// Generates a version 4 UUID.
fn random_request_id() -> Result<RequestId, Problem> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(Problem::unavailable)?;
    bytes[6] = bytes[6] & 0x0f | 0x40;
    bytes[8] = bytes[8] & 0x3f | 0x80;
    Ok(RequestId::from_bytes(bytes).expect("the version bits are not 0"))
}

/// Splits the time from `received` to `valid_until` into the part that has passed and the part that remains.
///
/// The caller sent the request before `received`, so its send time plus both parts is a safe deadline. Each part
/// is rounded down, after deducting 0.1% for drift between the caller's clock and the gateway's (`CD-3`).
fn validity(received: Instant, now: Instant, valid_until: Instant) -> Value {
    let seconds = |span: Duration| (span - span / 1000).as_millis() as f64 / 1000.0;
    json!({
        "waited": seconds(now.min(valid_until).saturating_since(received)),
        "valid_for": seconds(valid_until.saturating_since(now)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reported_validity_ends_before_the_hold_even_if_the_gateway_pauses() {
        let at = |seconds| Instant::from_origin(Duration::from_secs(seconds));
        assert_eq!(validity(at(5), at(1005), at(1015)), json!({"waited": 999.0, "valid_for": 9.99}));
        assert_eq!(validity(at(5), at(60), at(15)), json!({"waited": 9.99, "valid_for": 0.0}));
    }
}
