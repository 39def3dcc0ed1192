//! Runs exchanges on a broker that the host's client driver connects to the leader.

use std::future::{pending, poll_fn};
use std::io;
use std::sync::{Arc, Mutex, PoisonError};

use serde_json::Value;
use ticketing_host::client::internal::{Shared, drive, start_extended};
use ticketing_host::clock;
use ticketing_proto::client::{BrokerConfig, Event};
use ticketing_proto::time::Instant;
use ticketing_proto::wire::auth::Secret;
use ticketing_tokio::runtime::Tokio;
use tokio::time::sleep;

use super::Lane;
use super::stream::BackendConnector;
use crate::backend::Backend;
use crate::exchange::Exchange;
use crate::limits::RETRY_WINDOW;
use crate::metrics::Counter;
use crate::problem::Problem;
use crate::request::Request;

/// The broker's only address. It is never resolved: the backend picks the destination.
const LEADER: &str = "leader.invalid:1";

/// A client with one credential. Dropping it closes its connections gracefully.
pub(crate) struct Client {
    shared: Arc<Shared>,
    backend: Arc<dyn Backend>,
    /// When the last request ended.
    used_at: Mutex<Instant>,
}

impl Client {
    /// Returns the client, and the task that drives it.
    pub(super) fn new(
        backend: Arc<dyn Backend>,
        secret: Secret,
        lane: Lane,
        max_in_flight: usize,
    ) -> io::Result<(Self, impl Future<Output = ()> + Send + 'static)> {
        let config = BrokerConfig { secret, max_in_flight, ..BrokerConfig::new([LEADER], 0) };
        let shared = start_extended(config).map_err(io::Error::other)?;
        let driver = drive::<Tokio, _>(
            Arc::clone(&shared),
            vec![LEADER.into()],
            BackendConnector(Arc::clone(&backend), lane),
        );
        Ok((Self { shared, backend, used_at: Mutex::new(clock::now()) }, driver))
    }

    /// Returns whether the client may still keep an acquire for a caller that repeats its request.
    pub(super) fn was_used_recently(&self) -> bool {
        clock::now() <= *self.used_at.lock().unwrap_or_else(PoisonError::into_inner) + RETRY_WINDOW
    }

    /// Starts a request. `interruptions` counts it if it is dropped before its response.
    pub(crate) fn start<'a>(
        &'a self,
        request: &Request,
        received: Instant,
        interruptions: Option<&'a Counter>,
    ) -> Result<Pending<'a>, Problem> {
        let peer_time = self.backend.peer_time();
        let exchange =
            self.shared.call(|broker, now| Exchange::start(now, broker, request, received, peer_time))?;
        Ok(Pending { client: self, exchange, is_complete: false, interruptions })
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.shared.close();
    }
}

/// An exchange that is abandoned when dropped, unless it has completed.
pub(crate) struct Pending<'a> {
    client: &'a Client,
    exchange: Exchange,
    is_complete: bool,
    interruptions: Option<&'a Counter>,
}

impl Pending<'_> {
    pub(crate) async fn response(&mut self) -> Result<Value, Problem> {
        let Self { client: Client { shared, backend, .. }, exchange, .. } = self;
        let event = exchange.awaited_event();
        let response = loop {
            let due = exchange.poll_timeout();
            let timeout = async {
                match due {
                    Some(at) => sleep(at.saturating_since(clock::now())).await,
                    None => pending().await,
                }
            };
            let polled = poll_fn(|cx| {
                let peer_time = backend.peer_time();
                shared.poll_request(cx, event, |broker, now| exchange.poll(now, &peer_time, broker))
            });
            tokio::select! {
                biased;
                response = polled => break response,
                () = timeout => {}
            }
            shared.call(|broker, now| exchange.handle_timeout(now, broker));
        };
        self.is_complete = true;
        response.map_err(|problem| match shared.connect_error() {
            Some(error) => problem.with_cause(error.trim_start_matches(LEADER).trim_start_matches(": ")),
            None => problem,
        })
    }

    /// Withdraws an acquire immediately, without time for a repeat.
    pub(crate) fn withdraw(mut self) {
        if let event @ Event::AcquireEnded(id) = self.exchange.awaited_event() {
            self.client.shared.abandon_request(event, |broker, now| broker.cancel(now, id));
            self.is_complete = true;
        }
    }
}

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        *self.client.used_at.lock().unwrap_or_else(PoisonError::into_inner) = clock::now();
        if !self.is_complete {
            self.interruptions.into_iter().for_each(Counter::increment);
            let exchange = &self.exchange;
            self.client
                .shared
                .abandon_request(exchange.awaited_event(), |broker, now| exchange.abandon(now, broker));
        }
    }
}
