//! Starts, shares and evicts clients.

use std::collections::HashMap;
use std::mem;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ticketing_proto::wire::auth::Secret;
use tokio::task::JoinSet;

use super::client::Client;
use crate::backend::Backend;
use crate::limits::ACTIVE_CREDENTIALS;
use crate::problem::Problem;

pub(crate) struct Pool {
    backend: Arc<dyn Backend>,
    max_in_flight: usize,
    clients: Mutex<Clients>,
}

#[derive(Default)]
struct Clients {
    by_secret: HashMap<Box<[u8]>, Arc<Client>>,
    drivers: JoinSet<()>,
}

impl Pool {
    pub(crate) fn new(backend: Arc<dyn Backend>, max_in_flight: usize) -> Self {
        Self { backend, max_in_flight, clients: Mutex::default() }
    }

    /// Returns the client for a secret that the caller has already verified.
    pub(crate) fn client(&self, secret: &Secret) -> Result<Arc<Client>, Problem> {
        let Clients { by_secret, drivers } = &mut *self.lock();
        if let Some(client) = by_secret.get(secret.expose()) {
            return Ok(Arc::clone(client));
        }
        if by_secret.len() >= ACTIVE_CREDENTIALS
            && by_secret.extract_if(|_, client| Arc::strong_count(client) == 1).next().is_none()
        {
            return Err(Problem::unavailable(format_args!(
                "this node already has requests in flight for {ACTIVE_CREDENTIALS} credentials"
            )));
        }
        let (client, driver) = Client::new(Arc::clone(&self.backend), secret.clone(), self.max_in_flight)
            .map_err(Problem::unavailable)?;
        while drivers.try_join_next().is_some() {}
        drivers.spawn(driver);
        Ok(Arc::clone(by_secret.entry(secret.expose().into()).or_insert(Arc::new(client))))
    }

    /// Evicts the clients whose secret is no longer valid. Each closes after its last request.
    pub(crate) fn retain(&self, is_valid: impl Fn(&Secret) -> bool) {
        self.lock().by_secret.retain(|secret, _| is_valid(&Secret::new(secret.clone())));
    }

    /// Evicts every client and waits until all have closed.
    pub(crate) async fn close(&self) {
        let Clients { by_secret, mut drivers } = mem::take(&mut *self.lock());
        drop(by_secret);
        while drivers.join_next().await.is_some() {}
    }

    fn lock(&self) -> MutexGuard<'_, Clients> {
        self.clients.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
