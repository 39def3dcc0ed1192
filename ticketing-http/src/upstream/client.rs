//! Runs exchanges on a broker that the host's client driver connects to the leader.

use std::future::{pending, poll_fn};
use std::io;
use std::sync::{Arc, Mutex, PoisonError};

use ticketing_host::client::internal::{Shared, drive, start_extended};
use ticketing_host::clock;
use ticketing_proto::client::{Broker, BrokerConfig, Event};
use ticketing_proto::time::Instant;
use ticketing_proto::wire::auth::Secret;
use ticketing_tokio::runtime::Tokio;
use tokio::time::sleep;

use super::stream::BackendConnector;
use crate::backend::Backend;
use crate::batch::{Batch, Results};
use crate::capacity::Share;
use crate::eager::Eager;
use crate::exchange::{Exchange, LEADER};
use crate::limits::RETRY_WINDOW;
use crate::metrics::Counter;
use crate::problem::Problem;
use crate::request::Request;

/// A client with one credential. Dropping it closes its connections gracefully.
pub(crate) struct Client {
    shared: Arc<Shared>,
    driver: Arc<Eager>,
    backend: Arc<dyn Backend>,
    /// When the last request ended.
    used_at: Mutex<Instant>,
    pub(crate) share: Share,
}

impl Client {
    /// Returns the client, and the task that drives it.
    pub(super) fn new(
        backend: Arc<dyn Backend>,
        secret: Secret,
        max_in_flight: usize,
    ) -> io::Result<(Self, impl Future<Output = ()> + Send + 'static)> {
        let config = BrokerConfig { secret, max_in_flight, ..BrokerConfig::new([LEADER], 0) };
        let shared = start_extended(config).map_err(io::Error::other)?;
        shared.call(|broker, _| broker.serve_gateway());
        let driver = drive::<Tokio, _>(
            Arc::clone(&shared),
            vec![LEADER.into()],
            BackendConnector(Arc::clone(&backend)),
        );
        let (driver, task) = Eager::new(driver);
        let used_at = Mutex::new(clock::now());
        Ok((Self { shared, driver, backend, used_at, share: Share::default() }, task))
    }

    /// Returns whether the client may still keep an acquire for a caller that repeats its request.
    pub(super) fn was_used_recently(&self) -> bool {
        clock::now() <= *self.used_at.lock().unwrap_or_else(PoisonError::into_inner) + RETRY_WINDOW
    }

    /// Starts a batch. `interruptions` counts its acquires if it is dropped before its results.
    pub(crate) fn start<'a>(
        &'a self,
        mut batch: Batch,
        received: Instant,
        interruptions: &'a Counter,
    ) -> Pending<'a> {
        let peer_time = self.backend.peer_time();
        self.driver.run(|| self.shared.call(|broker, now| batch.start(now, broker, received, peer_time)));
        Pending { client: self, batch, awaited: None, interruptions }
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.shared.close();
    }
}

/// A batch that is abandoned when dropped, unless it has completed.
pub(crate) struct Pending<'a> {
    client: &'a Client,
    pub(crate) batch: Batch,
    /// The event that wakes this task.
    awaited: Option<Event>,
    interruptions: &'a Counter,
}

impl Pending<'_> {
    pub(crate) async fn results(&mut self) -> Results {
        let Self { client: Client { shared, driver, backend, .. }, batch, awaited, .. } = self;
        let results = loop {
            let due = batch.poll_timeout();
            let timeout = async {
                match due {
                    Some(at) => sleep(at.saturating_since(clock::now())).await,
                    None => pending().await,
                }
            };
            let polled = poll_fn(|cx| {
                let peer_time = backend.peer_time();
                shared.poll_requests(cx, awaited, |broker, now| batch.poll(now, &peer_time, broker))
            });
            tokio::select! {
                biased;
                results = polled => break results,
                () = timeout => {}
            }
            shared.call(|broker, now| batch.handle_timeout(now, broker));
        };
        // Only a request that failed or was given up can leave the broker something to send, or an earlier timer.
        if results.each.iter().any(Result::is_err) {
            driver.run(|| shared.call(|_, _| ()));
        }
        results
    }

    /// Fails the requests for which `cause` returns a problem, and calls `give_up` on their exchanges.
    pub(crate) fn interrupt(
        &mut self,
        mut cause: impl FnMut(&Request) -> Option<Problem>,
        give_up: fn(&Exchange, Instant, &mut Broker),
    ) {
        self.batch.interrupt(|request, exchange| {
            cause(request).inspect(|_| self.client.shared.call(|broker, now| give_up(exchange, now, broker)))
        });
    }
}

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        *self.client.used_at.lock().unwrap_or_else(PoisonError::into_inner) = clock::now();
        let Self { client: Client { shared, .. }, batch, .. } = self;
        batch.requests().filter(|it| it.is_acquire()).for_each(|_| self.interruptions.increment());
        match self.awaited {
            Some(event) => shared.abandon_request(event, |broker, now| batch.abandon(now, broker)),
            None if batch.requests().next().is_some() => {
                shared.call(|broker, now| batch.abandon(now, broker));
            }
            None => {}
        }
    }
}
