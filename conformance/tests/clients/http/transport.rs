//! Requests of the model HTTP client. Each uses its own connection and thread.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, mpsc};
use std::time::{Duration, Instant};
use std::{fs, thread};

use httparse::Status;
use rustls::ClientConfig;
use serde_json::Value;

use super::batch::{BatchRoute, Lane, Response};
use super::fault::Fault;
use crate::fault::Fault as TlsFault;
use crate::tls;

/// How often a blocked call checks whether it was interrupted.
pub(super) const TICK: Duration = Duration::from_millis(40);
/// How long a response may be overdue (`HT-3`).
const MARGIN: Duration = Duration::from_secs(3);

/// The outcome of one request.
pub(super) enum Outcome {
    /// A 200 response with all required fields.
    Success(Value),
    /// A definite error or `still_waiting`, with its code.
    Error(String, Value),
    /// The request may have been executed (`HT-1`).
    Failed,
    /// No connection was established.
    Unsent,
}

/// The addresses and credentials of a client.
pub(super) struct Transport {
    pub(super) fault: Fault,
    addresses: Vec<String>,
    current: AtomicUsize,
    secret: String,
    secret_file: Option<String>,
    tls: Option<(Arc<ClientConfig>, TlsFault)>,
    in_flight: AtomicUsize,
    /// For each address: whether it takes batches, and the lanes of acquires and of other operations.
    lanes: Vec<(Mutex<BatchRoute>, [Lane; 2])>,
    /// The keys and a unique id of each acquire that has had no response, in call order (`HB-5`).
    pub(super) turns: Mutex<Vec<(Value, Value)>>,
    /// Set when the shim exits, to end all threads.
    pub(super) is_stopped: AtomicBool,
}

impl Transport {
    pub(super) fn new(fault: Fault, open: &Value) -> Self {
        let urls = open["addresses"].as_array().expect("a list").iter().filter_map(Value::as_str);
        let secret_file = open["secret_file"].as_str().map(str::to_owned);
        let tls_fault = match fault {
            Fault::TrustsAnyone => TlsFault::TrustsAnyone,
            Fault::IgnoresNames => TlsFault::IgnoresNames,
            _ => TlsFault::None,
        };
        Self {
            fault,
            lanes: urls.clone().map(|_| Default::default()).collect(),
            turns: Mutex::default(),
            addresses: urls.filter_map(|url| Some(url.split_once("://")?.1.to_owned())).collect(),
            current: AtomicUsize::new(0),
            secret: secret_file.as_deref().map_or_else(|| text(&open["secret"]), read_line),
            secret_file,
            tls: open["ca_file"].as_str().map(|path| (tls::config(tls_fault, &read_line(path)), tls_fault)),
            in_flight: AtomicUsize::new(0),
            is_stopped: AtomicBool::new(false),
        }
    }

    fn secret(&self) -> String {
        match &self.secret_file {
            Some(path) if self.fault != Fault::CachesTheSecret => read_line(path),
            _ => self.secret.clone(),
        }
    }

    /// Starts a call that ends early once `is_interrupted` returns true.
    pub(super) fn call<F: Fn() -> bool>(self: &Arc<Self>, route: &'static str, is_interrupted: F) -> Call<F> {
        if self.fault == Fault::ForgetsTheAddress {
            self.current.store(0, SeqCst);
        }
        Call {
            transport: Arc::clone(self),
            route,
            is_interrupted,
            is_polling: false,
            failures: 0,
            sent: Instant::now(),
        }
    }

    fn exchange(&self, node: usize, route: &str, headers: &str, body: &Value, until: Instant) -> Response {
        let (address, body) = (&self.addresses[node], body.to_string());
        let stream = TcpStream::connect(address).ok().and_then(|stream| match &self.tls {
            Some((config, fault)) => tls::proxy(stream, config, address, *fault),
            None => Some(stream),
        });
        let mut stream = stream.ok_or(false)?;
        _ = stream.set_read_timeout(Some(until.saturating_duration_since(Instant::now()) + TICK));
        let head = format!("POST /v1/{route} HTTP/1.1\r\nHost: {address}\r\n{headers}");
        _ = stream.write_all(format!("{head}Content-Length: {}\r\n\r\n{body}", body.len()).as_bytes());
        let (mut received, mut buffer) = (Vec::new(), [0; 4096]);
        while let Ok(len @ 1..) = stream.read(&mut buffer) {
            received.extend_from_slice(&buffer[..len]);
            if let Some((status, body)) = parse(&received) {
                return Ok((status, serde_json::from_slice(&body).unwrap_or_default()));
            }
        }
        Err(true)
    }

    fn batch_route(&self, node: usize) -> MutexGuard<'_, BatchRoute> {
        self.lanes[node].0.lock().expect("no panic")
    }

    /// Sends an operation in a batch.
    fn batch(&self, node: usize, route: &str, headers: &str, mut body: Value, until: Instant) -> Response {
        let (_, lanes) = &self.lanes[node];
        body["op"] = route.into();
        let lane = &lanes[usize::from(route != "acquire" && self.fault != Fault::OneLane)];
        let response = lane.exchange(self.fault, body, |batch| {
            let response = self.exchange(node, "batch", headers, batch, until);
            let mut batch_route = self.batch_route(node);
            *batch_route = batch_route.after_batch(self.fault, &response);
            response
        })?;
        if response.0 == 404 {
            return Err(self.fault != Fault::TrustsNotFound);
        }
        Ok(response)
    }

    fn outcome(&self, response: Response) -> Outcome {
        let (status, body) = match response {
            Ok(response) => response,
            Err(true) => return Outcome::Failed,
            Err(false) => return Outcome::Unsent,
        };
        let is_final = body["definite"] == true || body["code"] == "still_waiting";
        match (status, body["code"].as_str()) {
            (200, _) => Outcome::Success(body),
            (_, Some(code)) if is_final => Outcome::Error(code.to_owned(), body),
            (400..500, None) if self.fault == Fault::TrustsProxyPages => Outcome::Error(String::new(), body),
            _ => Outcome::Failed,
        }
    }
}

/// The attempts of one operation.
pub(super) struct Call<F> {
    transport: Arc<Transport>,
    route: &'static str,
    is_interrupted: F,
    /// Whether an acquire has got `still_waiting`, so that it is no longer batched.
    is_polling: bool,
    failures: usize,
    /// The time of the latest attempt.
    pub(super) sent: Instant,
}

impl<F: Fn() -> bool> Call<F> {
    pub(super) fn is_interrupted(&self) -> bool {
        (self.is_interrupted)() || self.transport.is_stopped.load(SeqCst)
    }

    /// Returns whether every address has failed.
    pub(super) fn has_tried_all(&self) -> bool {
        self.failures >= self.transport.addresses.len()
    }

    /// Makes one attempt, whose response is due after `due`. After a failure, it selects the next address.
    pub(super) fn send(&mut self, body: &Value, due: Duration) -> Outcome {
        let (node, secret) = (self.transport.current.load(SeqCst), self.transport.secret());
        let outcome = match self.attempt(node, &secret, body, due) {
            Outcome::Error(code, _) if code == "unauthorized" && self.transport.secret() != secret => {
                return self.send(body, due);
            }
            Outcome::Success(response) if !self.is_complete(body, &response) => Outcome::Failed,
            outcome => outcome,
        };
        self.is_polling |= matches!(&outcome, Outcome::Error(code, _) if code == "still_waiting");
        if matches!(outcome, Outcome::Failed | Outcome::Unsent) && !self.is_interrupted() {
            if self.transport.fault != Fault::FirstAddressOnly {
                self.transport.current.store((node + 1) % self.transport.addresses.len(), SeqCst);
            }
            self.failures += 1;
            if self.has_tried_all() {
                self.pause();
            }
        }
        outcome
    }

    pub(super) fn pause(&self) {
        if self.transport.fault != Fault::NoBackoff {
            thread::sleep(Duration::from_millis(100));
        }
    }

    fn attempt(&mut self, node: usize, secret: &str, body: &Value, due: Duration) -> Outcome {
        let (transport, route, body) = (Arc::clone(&self.transport), self.route, body.clone());
        let fault = transport.fault;
        while fault == Fault::SmallPool && transport.in_flight.load(SeqCst) >= 64 && !self.is_interrupted() {
            thread::sleep(TICK);
        }
        let authorization = match (fault, route) {
            (Fault::AnonymousCancel, "cancel") => String::new(),
            _ => format!("Authorization: Bearer {secret}\r\n"),
        };
        let has_lane = fault.batches() && !self.is_polling && !matches!(route, "watch" | "advance");
        let is_batched = has_lane && transport.batch_route(node).takes(self.failures > 0);
        let due = if is_batched { Duration::ZERO } else { due };
        self.sent = Instant::now();
        let until = self.sent + due + if fault == Fault::LongTimeouts { MARGIN * 10 } else { MARGIN };
        let (sender, receiver) = mpsc::channel();
        transport.in_flight.fetch_add(1, SeqCst);
        thread::spawn(move || {
            let response = match is_batched {
                true => transport.batch(node, route, &authorization, body, until),
                false => transport.exchange(node, route, &authorization, &body, until),
            };
            let outcome = transport.outcome(response);
            let mut batch_route = transport.batch_route(node);
            if *batch_route == BatchRoute::Doubted
                && matches!(outcome, Outcome::Success(_) | Outcome::Error(..))
            {
                *batch_route = BatchRoute::Reachable;
            }
            drop(batch_route);
            _ = sender.send(outcome);
            transport.in_flight.fetch_sub(1, SeqCst);
        });
        while Instant::now() < until && !self.is_interrupted() {
            if let Ok(outcome) = receiver.recv_timeout(TICK) {
                return outcome;
            }
        }
        Outcome::Failed
    }

    fn is_complete(&self, request: &Value, response: &Value) -> bool {
        let required: &[&str] = match self.route {
            "acquire" => &["token", "request_id", "waited", "valid_for"],
            "renew" => &["waited", "valid_for"],
            "release" => &["released"],
            "cancel" => &["cancelled"],
            "advance" => &["number", "token"],
            _ => &["holders", "waiting", "version"],
        };
        let is_own_grant = match self.transport.fault {
            Fault::AcceptsAnyGrant => true,
            Fault::StrictFields if response.as_object().is_some_and(|it| it.len() > required.len()) => false,
            _ => response["request_id"] == request["request_id"],
        };
        required.iter().all(|name| !response[name].is_null()) && (self.route != "acquire" || is_own_grant)
    }
}

/// Returns the status and the body of a complete response.
fn parse(bytes: &[u8]) -> Option<(u16, Vec<u8>)> {
    let mut headers = [httparse::EMPTY_HEADER; 16];
    let mut head = httparse::Response::new(&mut headers);
    let Status::Complete(head_len) = head.parse(bytes).ok()? else { return None };
    let mut rest = &bytes[head_len..];
    if let Some(len) = head.headers.iter().find(|header| header.name == "Content-Length") {
        let len: usize = String::from_utf8_lossy(len.value).parse().ok()?;
        return Some((head.code?, rest.get(..len)?.to_vec()));
    }
    let mut body = Vec::new();
    loop {
        let Status::Complete((start, size)) = httparse::parse_chunk_size(rest).ok()? else { return None };
        if size == 0 {
            return Some((head.code?, body));
        }
        let end = start + size as usize;
        body.extend_from_slice(rest.get(start..end)?);
        rest = rest.get(end + 2..)?;
    }
}

pub(super) fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

/// Reads a file without its trailing newline. The file is gone once its case has ended.
fn read_line(path: &str) -> String {
    let contents = fs::read_to_string(path).unwrap_or_default();
    contents.trim_suffix('\n').to_owned()
}
