//! A simulated HTTP caller, behind a proxy that duplicates and delays requests and can hide a disconnect.
//!
//! Some callers share a batcher, as the tasks of one client library do. The caller follows `docs/http-api.md`, and reports to the oracle what the responses promise.

mod steady;

use std::time::Duration;

use serde_json::{Value, json};
use ticketing_proto::time::Instant;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

pub(crate) use self::steady::Steady;
use super::client::{CONNECT_TIMEOUT, LEASES, SHORTEST_LEASE, Service, slot_name};
use super::clock::Clock;
use super::model::Share;
use super::network::{CLIENTS, Net};
use super::pipe::Pipe;
use super::random::Random;
use super::{gateway, oracle};
use ticketing_conformance::history::{Operation, Outcome};

/// The time after which the caller and its proxy stop waiting for a response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);
/// The pause before a request is repeated after an error.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The errors after which no copy of an acquire may hold the lock.
const FINAL_ERRORS: [&str; 4] = ["locked", "busy", "storage_failed", "request_finished"];

struct Caller {
    number: u64,
    service: Service,
    random: Random,
    /// The node that receives the next request.
    node: u64,
    batcher: Option<Batcher>,
}

/// Takes operations for the next batch.
pub(crate) type Batcher = UnboundedSender<Queued>;
/// The node that a caller prefers, its operation, and the channel for the result.
type Queued = (u64, (Value, oneshot::Sender<Value>));

/// An acquire, with the number that the oracle has given it.
struct Acquire {
    number: usize,
    key: String,
    lease: u64,
    limit: u16,
    request_id: String,
    began: Duration,
}

/// Returns a batcher, and the task that sends its batches through the proxy.
pub(crate) fn batcher(number: u64, service: Service, random: Random) -> (Batcher, impl Future<Output = ()>) {
    let (batcher, operations) = unbounded_channel();
    (batcher, send_batches(Caller { number, service, random, node: 1, batcher: None }, operations))
}

async fn send_batches(mut template: Caller, mut queue: UnboundedReceiver<Queued>) {
    while let Some((node, first)) = queue.recv().await {
        // There are few callers, so a batch needs some time to fill.
        sleep(Duration::from_millis(template.random.below(400))).await;
        let rest = std::iter::from_fn(|| Some(queue.try_recv().ok()?.1));
        let (operations, callers): (Vec<_>, Vec<_>) = [first].into_iter().chain(rest).unzip();
        let random = template.random.split();
        let mut sender =
            Caller { service: template.service.clone(), random, node, batcher: None, ..template };
        tokio::spawn(async move {
            let response = sender.send_alone("batch", &json!({"operations": operations})).await;
            let is_shared = callers.len() > 1 && !response.is_null();
            oracle::with(|oracle| oracle.tally.http_batches += u64::from(is_shared));
            for (index, caller) in callers.into_iter().enumerate() {
                drop(caller.send(response["results"][index].clone()));
            }
        });
    }
}

/// Takes locks until the faults end, and then one more.
pub(crate) async fn run(number: u64, service: Service, random: Random, batcher: Option<Batcher>) {
    let mut caller = Caller { number, service, random, node: 1, batcher };
    for count in 0.. {
        sleep(Duration::from_millis(caller.random.below(1000))).await;
        let is_last = caller.is_calm();
        let key = format!("key-{}", caller.random.below(caller.service.keys));
        let lease = SHORTEST_LEASE + number + count % LEASES * caller.service.clients;
        if !caller.service.limits.is_empty() {
            caller.query(&key).await;
        }
        let acquire = Acquire {
            number: oracle::with(|oracle| oracle.start_http_acquire(number, &key, lease as u16)),
            key,
            lease,
            limit: caller.service.pick_limit(&mut caller.random),
            request_id: format!("{:016x}{:016x}", caller.random.next(), caller.random.next() | 1),
            began: caller.time(),
        };
        let Some((share, valid_until)) = caller.acquire(&acquire, is_last).await else { continue };
        caller.hold(&acquire, share, valid_until, is_last).await;
        if is_last {
            return;
        }
    }
}

impl Caller {
    fn time(&self) -> Duration {
        self.service.clock.time()
    }

    fn is_calm(&self) -> bool {
        self.time() >= self.service.calm_from
    }

    fn any_node(&mut self) -> u64 {
        self.random.between(1, self.service.nodes)
    }

    /// Sends a request, in a batch unless it is a watch or continues a long poll. Returns `Value::Null` if no
    /// response arrives.
    async fn send(&mut self, operation: &str, body: &Value) -> Value {
        let is_batched = operation != "watch" && body.get("position").is_none();
        let response = if let Some(batcher) = self.batcher.as_ref().filter(|_| is_batched) {
            let (mut body, (respond, response)) = (body.clone(), oneshot::channel());
            body["op"] = operation.into();
            drop(batcher.send((self.node, (body, respond))));
            response.await.unwrap_or_default()
        } else {
            self.send_alone(operation, body).await
        };
        if response.is_null() || matches!(response["status"].as_u64(), Some(500..)) {
            self.node = self.node % self.service.addresses.len() as u64 + 1;
            sleep(RETRY_PAUSE).await;
        }
        response
    }

    /// Sends one HTTP request through the proxy.
    async fn send_alone(&mut self, operation: &str, body: &Value) -> Value {
        let (line, net, is_faulty) =
            (format!("{operation} {body}\n"), self.service.net.clone(), !self.is_calm());
        if is_faulty && self.random.chance(25) {
            let (node, delay) = (self.any_node(), self.random.pick(&[0, 100, 3000, 15_000]));
            let delay = Duration::from_millis(self.random.below(delay + 1));
            tokio::spawn(forward(net.clone(), node, delay, line.clone()));
        }
        if is_faulty && self.random.chance(50) {
            self.node = self.any_node();
        }
        let delay = if is_faulty && self.random.chance(10) { self.random.below(4000) } else { 0 };
        let mut proxy = tokio::spawn(forward(net, self.node, Duration::from_millis(delay), line));
        let patience = match is_faulty && self.random.chance(20) {
            true => Duration::from_millis(self.random.below(2000)),
            false => RESPONSE_TIMEOUT,
        };
        let response = timeout(patience, &mut proxy).await.ok().and_then(|it| it.ok()?).unwrap_or_default();
        if self.random.chance(50) {
            proxy.abort();
        }
        let (number, node, time) = (self.number, self.node, self.time());
        oracle::with(|it| {
            it.note(time, format_args!("caller {number}, node {node}: {operation} {body}: {response}"))
        });
        response
    }

    /// Sends an acquire or a renewal, and returns the response with the deadline that it promises.
    async fn send_for_lease(&mut self, operation: &str, body: &Value) -> (Value, Option<Duration>) {
        let sent_at = self.service.clock.now();
        let response = self.send(operation, body).await;
        let deadline = promised_deadline(self.service.clock, sent_at, &response);
        (response, deadline)
    }

    async fn query(&mut self, key: &str) {
        let since = oracle::with(|oracle| oracle.start_query());
        let response = self.send("watch", &json!({"key": key})).await;
        let Some(holders) = response["holders"].as_array() else { return };
        let limit = |holder: &Value| holder["limit"].as_u64().expect("a limit") as u16;
        let seen: Vec<Share> = holders.iter().filter_map(|holder| share(holder, limit(holder))).collect();
        oracle::with(|oracle| oracle.queried(self.number, key, since, &seen));
    }

    /// Repeats an acquire until it is granted, fails definitely or is cancelled.
    async fn acquire(&mut self, acquire: &Acquire, is_last: bool) -> Option<(Share, Duration)> {
        let Acquire { number, key, lease, limit, request_id, began } = acquire;
        let wait = Duration::from_secs(if is_last { 200 } else { self.random.pick(&[0, 1, 3, 10]) });
        let mut body =
            json!({"key": key, "lease": lease, "label": number.to_string(), "request_id": request_id});
        if *limit > 1 {
            body["limit"] = (*limit).into();
        }
        if is_last || self.random.chance(60) {
            body["poll"] = self.random.pick(&[1, 2, 5]).into();
        }
        let refusal = loop {
            body["wait"] = (*began + wait).saturating_sub(self.time()).as_secs_f64().ceil().into();
            let (response, deadline) = self.send_for_lease("acquire", &body).await;
            if let Some(granted) = share(&response, *limit).zip(deadline) {
                return Some(granted);
            }
            if FINAL_ERRORS.iter().any(|&code| response["code"] == code) && response["definite"] == true {
                oracle::with(|oracle| oracle.tally.http_refusals += 1);
                break response["code"].to_string();
            }
            if response["code"] == "still_waiting" {
                oracle::with(|oracle| oracle.tally.http_polls += 1);
                body["position"] = response["position"].clone();
            }
            if !is_last && self.random.chance(25) {
                let cancel = json!({"request_id": request_id});
                while self.send("cancel", &cancel).await["cancelled"].is_null() {}
                oracle::with(|oracle| oracle.tally.http_cancels += 1);
                break "that its cancel succeeded".to_owned();
            }
        };
        oracle::with(|oracle| oracle.refused(*number, refusal));
        None
    }

    /// Uses a lock, renews it a few times, and releases it.
    async fn hold(&mut self, acquire: &Acquire, share: Share, mut valid_until: Duration, is_last: bool) {
        let Acquire { key, lease, request_id, began, .. } = acquire;
        let (token, slot) = (share.token, slot_name(key, share.slot));
        self.record(&slot, *began, Outcome::Granted { lease: *lease, token });
        oracle::with(|oracle| oracle.tally.http_tickets += 1);
        if valid_until > self.time() {
            oracle::with(|oracle| oracle.ticket(self.number, key, share, valid_until));
        }
        let mut body = json!({"keys": [key], "token": token, "request_id": request_id});
        for _ in 0..if is_last { 0 } else { self.random.below(3) } {
            sleep(Duration::from_millis(self.random.below(1000))).await;
            body["lease"] = (*lease).into();
            let (response, deadline) = self.send_for_lease("renew", &body).await;
            let is_valid = valid_until > self.time();
            if is_valid && response["code"] == "not_held" {
                oracle::with(|oracle| {
                    oracle.fail(format_args!("token {token} is not held before its deadline"))
                });
            } else if let Some(deadline) = deadline.filter(|&deadline| is_valid && deadline > valid_until) {
                valid_until = deadline;
                oracle::with(|oracle| oracle.renewed(token, deadline));
            }
        }
        oracle::with(|oracle| oracle.drop_ticket(token));
        let (began, release) = (self.time(), json!({"key": key, "token": token}));
        // A duplicate may have released the hold, so `false` proves nothing.
        let is_released = self.send("release", &release).await["released"] == true;
        self.record(
            &slot,
            began,
            if is_released { Outcome::Released { token } } else { Outcome::Unconfirmed { token } },
        );
    }

    fn record(&self, key: &str, began: Duration, outcome: Outcome) {
        let [began, ended] = [began, self.time()].map(|at| at.as_nanos() as u64);
        let operation = Operation { client: self.number, key: key.to_owned(), began, ended, outcome };
        oracle::with(|oracle| oracle.history.push(operation));
    }
}

/// Returns until when a grant or a renewal is valid, given when its request was sent.
fn promised_deadline(clock: Clock, sent_at: Instant, response: &Value) -> Option<Duration> {
    let seconds = response["waited"].as_f64()? + response["valid_for"].as_f64()?;
    Some(clock.time_of_core(sent_at + Duration::from_secs_f64(seconds)))
}

/// Reads the token and slot of a grant or a holder.
fn share(body: &Value, limit: u16) -> Option<Share> {
    Some(Share { token: body["token"].as_u64()?, slot: body["slot"].as_u64()? as u16, limit })
}

/// Delivers one copy of a request after `delay`, and returns its response.
async fn forward(net: Net, node: u64, delay: Duration, mut line: String) -> Option<Value> {
    sleep(delay).await;
    let pipe =
        timeout(CONNECT_TIMEOUT, Pipe::connect(&net, CLIENTS, &gateway::address(node))).await.ok()?.ok()?;
    pipe.write(line.as_bytes()).ok()?;
    line.clear();
    timeout(RESPONSE_TIMEOUT, BufReader::new(pipe).read_line(&mut line)).await.ok()?.ok()?;
    serde_json::from_str(&line).ok()
}
