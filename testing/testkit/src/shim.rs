//! The conformance shim for any adapter's client. It reads one command and writes one response per line, as
//! described in `conformance/README.md`.

use std::collections::HashMap;
use std::io::{BufRead, Write};
use std::process::ExitCode;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;

use serde_json::{Value, json};
use ticketing_host::tls::system_time;
use ticketing_proto::client::{
    AcquireError, AcquireOptions, CallError, LockOptions, Loss, ReleaseError, Released,
};
use ticketing_proto::id::Owner;
use ticketing_proto::key::InvalidKey;
use ticketing_proto::limits::DurationField;
use ticketing_proto::sharing::KeyState;
use ticketing_proto::tls::{ClientTls, Roots};
use ticketing_proto::wire::auth::Secret;

use crate::adapter::{Adapter, block_on};
use crate::client::{Boxed, Client, Ticket};

/// The error for a command that this shim does not support.
#[derive(Debug)]
pub struct NotImplemented;

impl From<NotImplemented> for ExitCode {
    /// Returns the exit code that tells the suite to skip the case.
    fn from(_: NotImplemented) -> Self {
        Self::from(89)
    }
}

/// Executes commands until EOF.
pub fn serve(
    adapter: Adapter,
    commands: impl BufRead,
    responses: impl Write + Send + 'static,
) -> Result<(), NotImplemented> {
    let responses = Responses::new(responses);
    let mut shim = Shim { adapter, client: None, calls: HashMap::new(), responses };
    for line in commands.lines().map_while(Result::ok) {
        let command: Value = serde_json::from_str(&line).map_err(|_| NotImplemented)?;
        shim.execute(&command).ok_or(NotImplemented)?;
    }
    Ok(())
}

struct Shim {
    adapter: Adapter,
    client: Option<Client>,
    calls: HashMap<u64, Arc<Mutex<State>>>,
    responses: Responses,
}

enum State {
    Acquiring(Boxed<Result<Ticket, AcquireError>>),
    Held(Ticket),
    /// The future sends the responses of the watch.
    Watching(Boxed<()>),
    Done,
}

impl Shim {
    /// Executes one command, or returns `None` if it is not supported.
    fn execute(&mut self, command: &Value) -> Option<()> {
        let number = |name: &str| command.get(name).and_then(Value::as_u64);
        match command.get("do")?.as_str()? {
            "open" => {
                self.client = Some(self.open(command)?);
                self.responses.send(&json!({"id": number("id")?, "result": "opened"}));
            }
            "acquire" => self.acquire(number("id")?, command)?,
            "require" if matches!(command.get("feature")?.as_str()?, "extension" | "sharing") => {
                self.responses.send(&json!({"id": number("id")?, "result": "supported"}));
            }
            "remaining" => {
                let State::Held(ticket) = &*lock(self.calls.get(&number("of")?)?) else { return None };
                let response = json!({"result": "remaining", "remaining_ms": remaining_ms(ticket)});
                self.responses.send(&with_id(number("id")?, response));
            }
            "watch" => self.watch(number("id")?, command.get("key")?.as_str()?)?,
            "release" => {
                let (id, responses) = (number("id")?, self.responses.clone());
                if let Some(ticket) = self.take_ticket(number("of")?) {
                    let releasing = ticket.release();
                    thread::spawn(move || responses.send(&with_id(id, released(block_on(releasing)))));
                }
            }
            "drop" => {
                drop(self.take_ticket(number("of")?));
                self.responses.send(&json!({"id": number("id")?, "result": "dropped"}));
            }
            "cancel" => {
                if let Some(state) = self.calls.remove(&number("of")?) {
                    *lock(&state) = State::Done;
                }
                self.responses.send(&json!({"id": number("id")?, "result": "cancelled"}));
            }
            "close" => {
                let (id, responses) = (number("id")?, self.responses.clone());
                let closing = self.client.as_ref()?.close();
                thread::spawn(move || {
                    block_on(closing);
                    responses.send(&json!({"id": id, "result": "closed"}));
                });
            }
            _ => return None,
        }
        Some(())
    }

    fn open(&self, command: &Value) -> Option<Client> {
        let mut client = Client::builder(self.adapter);
        for address in command.get("addresses")?.as_array()? {
            client = client.address(address.as_str()?);
        }
        if let Some(secret) = command.get("secret") {
            client = client.secret(Secret::new(secret.as_str()?.as_bytes()));
        }
        if let Some(max_in_flight) = command.get("max_in_flight") {
            client = client.max_in_flight(max_in_flight.as_u64()?.try_into().ok()?);
        }
        if let Some(owner) = command.get("first_owner") {
            client = client.first_owner(Owner::new(owner.as_str()?.parse().ok()?)?);
        }
        if let Some(authorities) = command.get("ca") {
            let roots = Roots::Pem(authorities.as_str()?.as_bytes());
            client = client.tls(Some(ClientTls::with_roots(roots, system_time()).ok()?));
        }
        client.build().ok()
    }

    fn acquire(&mut self, id: u64, command: &Value) -> Option<()> {
        let span = |name: &str| command.get(name).and_then(Value::as_u64).map(Duration::from_millis);
        let mut options = AcquireOptions::new(span("min_work_budget_ms")?);
        options.wait = span("wait_ms").unwrap_or(options.wait);
        options.lease = span("lease_ms").unwrap_or(options.lease);
        options.response_grace = span("response_grace_ms").or(options.response_grace);
        let client = self.client.as_ref()?;
        let acquiring = if EXTENDED_FIELDS.iter().any(|name| command.get(name).is_some()) {
            let keys =
                command["keys"].as_array().map_or(std::slice::from_ref(&command["key"]), Vec::as_slice);
            let keys: Vec<_> = keys.iter().filter_map(Value::as_str).collect();
            client.acquire_with(&keys, &lock_options(options, command)?)
        } else if command["try"] == true {
            client.acquire_unless_full(command["key"].as_str()?, options)
        } else {
            client.acquire(command["key"].as_str()?, options)
        };
        self.start(id, State::Acquiring(acquiring), command["auto_renew"] == true);
        Some(())
    }

    fn watch(&mut self, id: u64, key: &str) -> Option<()> {
        let (mut watch, responses) = (self.client.as_ref()?.watch(key), self.responses.clone());
        let reporting = async move {
            while let Some(outcome) = watch.next().await {
                responses.send(&with_id(id, watched(outcome)));
            }
        };
        self.start(id, State::Watching(Box::pin(reporting)), false);
        Some(())
    }

    /// Polls a call on its own thread. The future stays in `calls`, so that `cancel` drops it immediately.
    fn start(&mut self, id: u64, state: State, reports_loss: bool) {
        let state = Arc::new(Mutex::new(state));
        self.calls.insert(id, Arc::clone(&state));
        let responses = self.responses.clone();
        thread::spawn(move || {
            let waker = Waker::from(Arc::new(Unpark(thread::current())));
            let cx = &mut Context::from_waker(&waker);
            let loss = loop {
                let mut state = lock(&state);
                match &mut *state {
                    State::Acquiring(acquiring) => {
                        if let Poll::Ready(outcome) = acquiring.as_mut().poll(cx) {
                            responses.send(&with_id(id, acquired(&outcome)));
                            let loss = outcome.as_ref().ok().filter(|_| reports_loss).map(|it| it.watch());
                            *state = outcome.map_or(State::Done, State::Held);
                            break loss;
                        }
                    }
                    State::Watching(reporting) => {
                        if reporting.as_mut().poll(cx).is_ready() {
                            return;
                        }
                    }
                    State::Held(_) | State::Done => return,
                }
                drop(state);
                thread::park();
            };
            drop(state);
            if let Some(loss) = loss.and_then(block_on) {
                responses.send(&with_id(id, lost(loss)));
            }
        });
    }

    fn take_ticket(&mut self, id: u64) -> Option<Ticket> {
        let state = self.calls.remove(&id)?;
        match std::mem::replace(&mut *lock(&state), State::Done) {
            State::Held(ticket) => Some(ticket),
            State::Acquiring(_) | State::Watching(_) | State::Done => None,
        }
    }
}

/// The fields of an acquire that need [`LockOptions`].
const EXTENDED_FIELDS: [&str; 6] = ["keys", "label", "auto_renew", "max_hold_ms", "limit", "shared"];

fn lock_options(base: AcquireOptions, command: &Value) -> Option<LockOptions> {
    let mut options = LockOptions::from(base);
    for (name, value) in command.as_object()? {
        options = match name.as_str() {
            "label" => options.label(value.as_str()?),
            "max_hold_ms" => options.max_hold(Duration::from_millis(value.as_u64()?)),
            "limit" => options.limit(value.as_u64()?.try_into().ok()?),
            "auto_renew" if value == true => options.auto_renew(),
            "shared" if value == true => options.shared(),
            "try" if value == true => options.unless_full(),
            _ => options,
        };
    }
    Some(options)
}

fn lock<T: ?Sized>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The shared writer for response lines.
#[derive(Clone)]
struct Responses(Arc<Mutex<dyn Write + Send>>);

impl Responses {
    fn new(responses: impl Write + Send + 'static) -> Self {
        Self(Arc::new(Mutex::new(responses)))
    }

    fn send(&self, response: &Value) {
        let mut responses = lock(&self.0);
        // The suite may have closed the pipe.
        let _ = responses.write_all(format!("{response}\n").as_bytes()).and_then(|()| responses.flush());
    }
}

fn with_id(id: u64, mut response: Value) -> Value {
    response["id"] = id.into();
    response
}

fn acquired(outcome: &Result<Ticket, AcquireError>) -> Value {
    let error = match outcome {
        Ok(ticket) => {
            return json!({
                "result": "ticket", "token": ticket.token().value().to_string(), "slot": ticket.slot(),
                "remaining_ms": remaining_ms(ticket),
            });
        }
        Err(error) => error,
    };
    let mut response = match error {
        AcquireError::InvalidKey(invalid) => {
            let (rule, bytes) = match *invalid {
                InvalidKey::Empty => ("empty", None),
                InvalidKey::TooLong { len } => ("too_long", Some(len)),
                InvalidKey::Space { .. } => ("space", None),
                InvalidKey::LineFeed { .. } => ("lf", None),
                InvalidKey::CarriageReturn { .. } => ("cr", None),
                _ => ("other", None),
            };
            json!({"result": "invalid_key", "rule": rule, "bytes": bytes})
        }
        AcquireError::UnsupportedDuration(unsupported) => {
            let field = match unsupported.field {
                DurationField::Wait => "wait",
                DurationField::Lease => "lease",
                DurationField::MinWorkBudget => "min_work_budget",
                DurationField::ResponseGrace => "response_grace",
                _ => "other",
            };
            let max = u64::try_from(unsupported.max().as_millis()).unwrap_or(u64::MAX);
            json!({"result": "unsupported_duration", "field": field, "max_ms": max})
        }
        AcquireError::InsufficientLease { .. } => json!({"result": "insufficient_lease"}),
        AcquireError::Timeout { .. } => json!({"result": "timeout"}),
        AcquireError::Busy => json!({"result": "busy"}),
        AcquireError::ClientCapacity => json!({"result": "client_capacity"}),
        AcquireError::Closed => json!({"result": "closed"}),
        AcquireError::OwnersExhausted => json!({"result": "owners_exhausted"}),
        AcquireError::Auth => json!({"result": "auth"}),
        AcquireError::Rejected(_) => json!({"result": "rejected"}),
        AcquireError::Protocol(_) => json!({"result": "protocol"}),
        AcquireError::Indeterminate => json!({"result": "indeterminate"}),
        AcquireError::Unsupported => json!({"result": "unsupported"}),
        AcquireError::InvalidLimit(_) => json!({"result": "invalid_limit"}),
        other => json!({"result": other.to_string()}),
    };
    response["certain"] = error.is_certain().into();
    response
}

fn remaining_ms(ticket: &Ticket) -> u64 {
    u64::try_from(ticket.remaining().as_millis()).unwrap_or(u64::MAX)
}

fn lost(loss: Loss) -> Value {
    let reason = match loss {
        Loss::Expired => "expired",
        Loss::NotHeld => "not_held",
        Loss::MaxHold => "max_hold",
        _ => "other",
    };
    json!({"result": "lost", "reason": reason})
}

fn watched(outcome: Result<KeyState, CallError>) -> Value {
    let state = match outcome {
        Ok(state) => state,
        Err(CallError::Unsupported) => return json!({"result": "unsupported"}),
        Err(other) => return json!({"result": other.to_string()}),
    };
    let holders = state.holders.iter().map(|holder| {
        json!({
            "token": holder.token.value().to_string(), "slot": holder.slot, "limit": holder.limit.get(),
            "label": holder.label.as_str(),
        })
    });
    json!({"result": "holders", "holders": holders.collect::<Vec<_>>(), "waiting": state.waiting})
}

fn released(outcome: Result<Released, ReleaseError>) -> Value {
    match outcome {
        Ok(Released::Released) => json!({"result": "released", "certain": true}),
        Ok(Released::NotHeld | Released::Over) => json!({"result": "not_held", "certain": true}),
        Err(error) => json!({"result": "unconfirmed", "certain": error.is_certain()}),
    }
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}
