//! Runs the operations of one HTTP request together, without I/O. The cluster simulation runs this code too.
//!
//! A request to an operation's own route is a batch of one. No result is claimed before all are due, so a caller
//! that disconnects leaves no grant behind, and each `valid_for` counts from the response.

use std::mem;

use serde::Serialize;
use ticketing_proto::client::{Broker, Event};
use ticketing_proto::time::Instant;

use crate::deadline::{Arrival, PeerTime};
use crate::exchange::Exchange;
use crate::limits::{PATIENT_SEND_TIMEOUT, SEND_TIMEOUT, SMALL_BATCH_LEN};
use crate::problem::Problem;
use crate::reply::Reply;
use crate::request::{Operation, Request, Requests};

/// The size of a typical result, in bytes.
const REPLY_LEN: usize = 128;

/// The operations of a request. [`start`](Self::start) them, and call [`poll`](Self::poll) until it returns their
/// results, or else [`abandon`](Self::abandon).
#[derive(Debug)]
pub struct Batch {
    requests: Requests,
    /// The exchange of each request that is in flight, by the same index.
    exchanges: Vec<Option<Exchange>>,
    /// The exchanges from this index on are settled. Replies mostly arrive in order, so waiting for the last
    /// unsettled one usually takes a single wake-up.
    settled_from: usize,
    /// Whether the request came through `/v1/batch`.
    is_list: bool,
    /// Whether the response is due within the time limit of a batch.
    is_prompt: bool,
    /// When to fail the operations that an overload has kept unsent.
    sheds_at: Option<Instant>,
}

/// The result of each operation of a [`Batch`].
#[derive(Debug)]
pub struct Results {
    pub(crate) each: Vec<Result<Reply, Problem>>,
    is_list: bool,
}

impl Batch {
    /// Parses a JSON body. `random` supplies the request id of a lone acquire that has none.
    ///
    /// # Errors
    /// Returns the response for an invalid body, or the error of `random`.
    pub fn parse(
        operation: Operation,
        body: &[u8],
        random: impl FnOnce() -> Result<[u8; 16], Problem>,
    ) -> Result<Self, Problem> {
        let (requests, is_patient) = operation.parse(body, random)?;
        let is_list = operation == Operation::Batch;
        // A grant must be claimed promptly, so a batch with an acquire is never patient.
        let is_prompt = is_list && (!is_patient || requests.iter().flatten().any(Request::is_acquire));
        Ok(Self { requests, exchanges: Vec::new(), settled_from: 0, is_list, is_prompt, sheds_at: None })
    }

    pub(crate) const fn len(&self) -> usize {
        self.requests.len()
    }

    pub(crate) const fn is_large(&self) -> bool {
        self.len() > SMALL_BATCH_LEN
    }

    /// Returns the requests that have not failed.
    pub(crate) fn requests(&self) -> impl Iterator<Item = &Request> {
        self.requests.iter().flatten()
    }

    /// Fails the requests that `check` rejects, before they start.
    pub(crate) fn admit(&mut self, mut check: impl FnMut(&mut Request) -> Result<(), Problem>) {
        for slot in &mut self.requests {
            if let Ok(request) = slot
                && let Err(problem) = check(request)
            {
                *slot = Err(request.interrupted(problem));
            }
        }
    }

    /// Passes the requests to the broker in order. The headers arrived at `received`, and `peer_time` is the
    /// [backend's](crate::Backend::peer_time), read after that.
    pub fn start(&mut self, now: Instant, broker: &mut Broker, received: Instant, peer_time: PeerTime) {
        let arrival = Arrival { at: received, peer_time };
        self.exchanges = Vec::with_capacity(self.requests.len());
        for slot in &mut self.requests {
            let mut exchange = None;
            if let Ok(request) = slot {
                match Exchange::start(now, broker, request, arrival.clone(), self.is_prompt) {
                    Ok(started) => exchange = Some(started),
                    Err(problem) => *slot = Err(request.interrupted(problem)),
                }
            }
            self.exchanges.push(exchange);
        }
        self.settled_from = self.exchanges.len();
        let send_timeout = if self.is_prompt { SEND_TIMEOUT } else { PATIENT_SEND_TIMEOUT };
        self.sheds_at = self.is_list.then(|| now + send_timeout);
    }

    /// Calls `end` for each request in flight. If it returns a problem, it must have given the exchange up.
    pub(crate) fn interrupt(&mut self, mut end: impl FnMut(&Request, &Exchange) -> Option<Problem>) {
        for (slot, running) in self.requests.iter_mut().zip(&mut self.exchanges) {
            if let (Ok(request), Some(exchange)) = (&*slot, &*running)
                && let Some(problem) = end(request, exchange)
            {
                *slot = Err(request.interrupted(problem));
                *running = None;
            }
        }
    }

    /// Returns when to call [`handle_timeout`](Self::handle_timeout) and poll again, even without an event.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        // The operations of a batch share their only timeout.
        let first = self.exchanges.iter().flatten().next()?;
        first.poll_timeout().into_iter().chain(self.sheds_at).min()
    }

    /// Handles the timeouts that are due at `now`.
    pub fn handle_timeout(&mut self, now: Instant, broker: &mut Broker) {
        self.exchanges.iter_mut().flatten().for_each(|exchange| exchange.handle_timeout(now, broker));
        if self.sheds_at.take_if(|at| *at <= now).is_some() {
            self.interrupt(|_, exchange| exchange.shed(now, broker).then(Problem::overloaded));
        }
    }

    /// Takes the results. `peer_time` is the backend's, read before `now`.
    ///
    /// # Errors
    /// Returns the broker event after which to poll again.
    pub fn poll(
        &mut self,
        now: Instant,
        peer_time: &PeerTime,
        broker: &mut Broker,
    ) -> Result<Results, Event> {
        while let Some(last) = self.exchanges[..self.settled_from].last() {
            match last {
                Some(exchange) if !exchange.is_settled(now, broker) => return Err(exchange.awaited_event()),
                _ => self.settled_from -= 1,
            }
        }
        let finish = |(request, exchange): (Result<Request, Problem>, Option<Exchange>)| {
            let request = request?;
            let exchange = exchange.expect("a request that has not failed is in flight");
            exchange.finish(now, peer_time, broker).map_err(|problem| request.interrupted(problem))
        };
        let operations = mem::take(&mut self.requests).into_iter().zip(mem::take(&mut self.exchanges));
        Ok(Results { each: operations.map(finish).collect(), is_list: self.is_list })
    }

    /// Gives up the requests of a caller that has disconnected.
    pub fn abandon(&self, now: Instant, broker: &mut Broker) {
        self.exchanges.iter().flatten().for_each(|exchange| exchange.abandon(now, broker));
    }
}

impl Results {
    /// Returns the body of a 200 response.
    ///
    /// # Errors
    /// Returns the problem of an operation that came through its own route.
    pub fn into_body(mut self) -> Result<Vec<u8>, Problem> {
        #[derive(Serialize)]
        struct List {
            results: Vec<Reply>,
        }
        let mut body = Vec::with_capacity(self.each.len() * REPLY_LEN);
        let written = if self.is_list {
            let results =
                self.each.into_iter().map(|it| it.unwrap_or_else(|problem| Reply::Other(problem.to_json())));
            serde_json::to_writer(&mut body, &List { results: results.collect() })
        } else {
            serde_json::to_writer(&mut body, &self.each.pop().expect("a batch is not empty")?)
        };
        written.expect("a reply is serializable");
        body.push(b'\n');
        Ok(body)
    }
}

#[cfg(test)]
mod tests {
    use ticketing_proto::client::BrokerConfig;

    use super::*;
    use crate::exchange::LEADER;
    use crate::limits::BATCH_TIMEOUT;

    #[test]
    fn only_a_patient_batch_without_acquires_outlasts_a_slow_commit() {
        let start = Instant::ORIGIN;
        for (patient, op, is_answered) in
            [(false, "renew", true), (true, "renew", false), (true, "acquire", true)]
        {
            let token = if op == "renew" { r#""token": 1,"# } else { "" };
            let operation = format!(r#"{{"op": "{op}", "key": "k", {token} "request_id": "{:032x}"}}"#, 1);
            let body = format!(r#"{{"patient": {patient}, "operations": [{operation}]}}"#);
            let mut batch = Batch::parse(Operation::Batch, body.as_bytes(), || Ok([1; 16])).unwrap();
            let mut broker = Broker::with_extension(start, BrokerConfig::new([LEADER], 0), [0; 32]).unwrap();
            batch.start(start, &mut broker, start, None);
            assert!(batch.poll(start, &None, &mut broker).is_err(), "{body}");
            let results = batch.poll(start + BATCH_TIMEOUT, &None, &mut broker);
            assert_eq!(results.is_ok(), is_answered, "{body}");
        }
    }

    #[test]
    fn a_slow_body_does_not_use_up_the_time_of_its_batch() {
        let body = format!(r#"{{"operations": [{{"op": "cancel", "request_id": "{:032x}"}}]}}"#, 1);
        let mut batch = Batch::parse(Operation::Batch, body.as_bytes(), || Ok([1; 16])).unwrap();
        let now = Instant::ORIGIN + 2 * BATCH_TIMEOUT;
        let mut broker = Broker::with_extension(now, BrokerConfig::new([LEADER], 0), [0; 32]).unwrap();
        batch.start(now, &mut broker, Instant::ORIGIN, None);
        assert!(batch.poll(now, &None, &mut broker).is_err());
    }
}
