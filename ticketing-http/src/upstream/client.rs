//! Async calls on a broker.

use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use ticketing_host::clock;
use ticketing_proto::client::{
    AcquireError, Broker, BrokerConfig, CallError, Cancelled, Grant, LockOptions, ReleaseError, Released,
};
use ticketing_proto::id::{RequestId, Token};
use ticketing_proto::key::Key;
use ticketing_proto::limits::Lease;
use ticketing_proto::time::Instant;
use ticketing_proto::wire::auth::Secret;

use super::driver::{Driver, Id, Shared};
use crate::backend::Backend;

/// The broker's only address. It is never resolved: the backend picks the destination.
const LEADER: &str = "leader.invalid:1";
/// How long an acquire waits past its deadline for the leader's verdict (`CA-12`).
const RESPONSE_GRACE: Duration = Duration::from_secs(3);

/// A client with one credential. Dropping it closes its connections gracefully.
pub(crate) struct Client(Arc<Shared>);

impl Client {
    pub(super) fn new(
        backend: Arc<dyn Backend>,
        secret: Secret,
        max_in_flight: usize,
    ) -> io::Result<(Self, Driver)> {
        let defaults = BrokerConfig::new([LEADER], getrandom::u64()?);
        let config = BrokerConfig { secret, max_in_flight, response_grace: RESPONSE_GRACE, ..defaults };
        let mut seed = [0; 32];
        getrandom::fill(&mut seed)?;
        let broker = Broker::with_extension(clock::now(), config, seed).map_err(io::Error::other)?;
        let shared = Arc::new(Shared::new(broker));
        Ok((Self(Arc::clone(&shared)), Driver::new(shared, backend)))
    }

    /// Starts an acquire, and returns its guard and a future for its result.
    ///
    /// A grant stays in the broker until the future returns it, so dropping the guard before then withdraws
    /// the waiter or the grant (`XA-5`).
    pub(crate) fn acquire(
        self: Arc<Self>,
        keys: &[Key],
        options: &LockOptions,
    ) -> Result<(Pending, impl Future<Output = Result<Grant, AcquireError>> + use<>), AcquireError> {
        let keys: Vec<_> = keys.iter().map(Key::as_str).collect();
        let id = self.0.call(|broker, now| broker.acquire_with(now, &keys, options))?;
        let claim = move |broker: &mut Broker| {
            let now = clock::now();
            let result = broker.claim(now, id)?;
            if let Ok(grant) = &result {
                broker.detach(now, &grant.key, grant.token);
            }
            Some(result)
        };
        let pending = Pending { client: Arc::clone(&self), id: Id::Acquire(id) };
        Ok((pending, async move { self.claimed(Id::Acquire(id), claim).await }))
    }

    pub(crate) async fn renew(
        self: Arc<Self>,
        key: &Key,
        token: Token,
        request_id: RequestId,
        lease: Lease,
    ) -> Result<Instant, CallError> {
        let id = self.0.call(|broker, now| broker.renew_by_id(now, key, token, request_id, lease.duration()));
        self.complete(Id::Call(id), |broker| broker.claim_renew(id)).await
    }

    pub(crate) async fn release(self: Arc<Self>, key: &Key, token: Token) -> Result<Released, ReleaseError> {
        let id = self.0.call(|broker, now| broker.release(now, key, token));
        self.complete(Id::Release(id), |broker| broker.claim_release(id)).await
    }

    pub(crate) async fn cancel(self: Arc<Self>, request_id: RequestId) -> Result<Cancelled, CallError> {
        let id = self.0.call(|broker, now| broker.cancel_by_id(now, request_id));
        self.complete(Id::Call(id), |broker| broker.claim_cancel(id)).await
    }

    async fn complete<T>(self: Arc<Self>, id: Id, claim: impl Fn(&mut Broker) -> Option<T>) -> T {
        let pending = Pending { client: self, id };
        pending.client.claimed(id, claim).await
    }

    async fn claimed<T>(&self, id: Id, claim: impl Fn(&mut Broker) -> Option<T>) -> T {
        poll_fn(|cx| {
            let mut inner = self.0.lock();
            if let Some(result) = claim(&mut inner.broker) {
                return Poll::Ready(result);
            }
            inner.callers.insert(id, cx.waker().clone());
            Poll::Pending
        })
        .await
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.0.call(Broker::close);
    }
}

/// Abandons a request when dropped, unless its result was claimed.
pub(crate) struct Pending {
    client: Arc<Client>,
    id: Id,
}

impl Drop for Pending {
    fn drop(&mut self) {
        self.client.0.lock().callers.remove(&self.id);
        self.client.0.call(|broker, now| match self.id {
            Id::Acquire(id) => broker.cancel(now, id),
            Id::Release(id) => broker.forget_release(now, id),
            Id::Call(id) => broker.forget_call(now, id),
        });
    }
}
