//! Starts, shares and evicts clients.

use std::collections::HashMap;
use std::mem;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ticketing_proto::wire::auth::Secret;
use tokio::task::JoinSet;

use super::Lane;
use super::client::Client;
use crate::backend::Backend;
use crate::limits::KEPT_CLIENTS;
use crate::problem::Problem;

pub(crate) struct Pool {
    backend: Arc<dyn Backend>,
    max_in_flight: usize,
    clients: Mutex<Clients>,
}

#[derive(Default)]
struct Clients {
    /// By [`Lane`] and secret. The number of credentials bounds them.
    lanes: [HashMap<Box<[u8]>, Arc<Client>>; 3],
    drivers: JoinSet<()>,
}

impl Pool {
    pub(crate) fn new(backend: Arc<dyn Backend>, max_in_flight: usize) -> Self {
        Self { backend, max_in_flight, clients: Mutex::default() }
    }

    /// Returns the client for a secret that the caller has already verified.
    pub(crate) fn client(&self, secret: &Secret, lane: Lane) -> Result<Arc<Client>, Problem> {
        let Clients { lanes, drivers } = &mut *self.lock();
        let by_secret = &mut lanes[lane as usize];
        if let Some(client) = by_secret.get(secret.expose()) {
            return Ok(Arc::clone(client));
        }
        if by_secret.len() >= KEPT_CLIENTS {
            by_secret.retain(|_, client| Arc::strong_count(client) > 1 || client.was_used_recently());
        }
        let (client, driver) = Client::new(Arc::clone(&self.backend), secret.clone(), self.max_in_flight)
            .map_err(Problem::unavailable)?;
        while drivers.try_join_next().is_some() {}
        drivers.spawn(driver);
        Ok(Arc::clone(by_secret.entry(secret.expose().into()).or_insert(Arc::new(client))))
    }

    /// Evicts the clients whose secret is no longer valid. Each closes after its last request.
    pub(crate) fn retain(&self, is_valid: impl Fn(&Secret) -> bool) {
        for by_secret in &mut self.lock().lanes {
            by_secret.retain(|secret, _| is_valid(&Secret::new(secret.clone())));
        }
    }

    /// Evicts every client and waits until all have closed.
    pub(crate) async fn close(&self) {
        let Clients { lanes, mut drivers } = mem::take(&mut *self.lock());
        drop(lanes);
        while drivers.join_next().await.is_some() {}
    }

    fn lock(&self) -> MutexGuard<'_, Clients> {
        self.clients.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
