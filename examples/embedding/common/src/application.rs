//! A sample application that runs JSON commands against a client and prints one response per line. It uses the shim
//! protocol in `conformance/README.md`. You can also type the commands interactively.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use serde_json::{Value, json};
use ticketing_proto::client::{
    AcquireError, AcquireId, AcquireOptions, Broker, BrokerConfig, Event, Grant, LockOptions, Loss,
    ReleaseError, ReleaseId, Released,
};
use ticketing_proto::id::Owner;
use ticketing_proto::key::InvalidKey;
use ticketing_proto::limits::DurationField;
use ticketing_proto::time::Instant;
use ticketing_proto::wire::auth::Secret;

/// An invalid or unsupported command. Exit code 89 reports it to the conformance suite.
#[derive(Debug)]
pub struct NotImplemented;

/// Pending requests and held locks, indexed by command ID.
#[derive(Default, Debug)]
pub struct Application {
    acquiring: HashMap<u64, AcquireId>,
    releasing: HashMap<ReleaseId, u64>,
    held: HashMap<u64, Held>,
    /// The acquires that renew automatically, and therefore report a loss.
    renewing: HashSet<u64>,
    closing: Vec<u64>,
    is_closed: bool,
}

#[derive(Debug)]
struct Held {
    acquire: AcquireId,
    grant: Grant,
}

impl Application {
    /// Builds the client configuration from the first command.
    ///
    /// # Errors
    /// Returns [`NotImplemented`] if the command is invalid or requires TLS.
    pub fn open(line: &str, jitter_seed: u64) -> Result<BrokerConfig, NotImplemented> {
        let command = parse(line)?;
        if command.get("ca").is_some() {
            // The examples are built without TLS.
            return Err(NotImplemented);
        }
        let addresses = command["addresses"].as_array().ok_or(NotImplemented)?;
        let mut config = BrokerConfig::new(addresses.iter().filter_map(Value::as_str), jitter_seed);
        config.secret = Secret::new(command["secret"].as_str().unwrap_or_default().as_bytes());
        // Without a grace period, an ordinary timeout is indeterminate (CA-12).
        config.response_grace = Duration::from_secs(1);
        if let Some(most) = command["max_in_flight"].as_u64() {
            config.max_in_flight = most.try_into().map_err(|_| NotImplemented)?;
        }
        if let Some(first) = command["first_owner"].as_str() {
            config.first_owner = first.parse().ok().and_then(Owner::new).ok_or(NotImplemented)?;
        }
        answer(id(&command)?, json!({"result": "opened"}));
        Ok(config)
    }

    /// Executes one command. The caller must then poll the broker for events and output.
    ///
    /// # Errors
    /// Returns [`NotImplemented`] if the command is invalid or unsupported.
    pub fn execute(&mut self, now: Instant, line: &str, broker: &mut Broker) -> Result<(), NotImplemented> {
        let command = parse(line)?;
        let id = id(&command)?;
        let of = command["of"].as_u64();
        match command["do"].as_str() {
            Some("acquire") => self.acquire(now, id, &command, broker)?,
            Some("release") => {
                let grant = self.take(of)?;
                self.releasing.insert(broker.release(now, &grant.key, grant.token), id);
            }
            Some("drop") => {
                let grant = self.take(of)?;
                broker.discard(now, grant.key, grant.token);
                answer(id, json!({"result": "dropped"}));
            }
            Some("require") if command["feature"] == "extension" => {
                answer(id, json!({"result": "supported"}));
            }
            Some("remaining") => {
                let held = of.and_then(|of| self.held.get(&of)).ok_or(NotImplemented)?;
                let remaining = held.grant.valid_until.saturating_since(now);
                answer(id, json!({"result": "remaining", "remaining_ms": remaining.as_millis() as u64}));
            }
            Some("cancel") => {
                if let Some(acquire) = of.and_then(|of| self.acquiring.remove(&of)) {
                    broker.cancel(now, acquire);
                }
                answer(id, json!({"result": "cancelled"}));
            }
            Some("close") => {
                broker.close(now);
                self.closing.push(id);
                self.answer_closes();
            }
            _ => return Err(NotImplemented),
        }
        Ok(())
    }

    /// Handles a broker event: a request has completed, a ticket has changed, or the client has closed.
    pub fn handle_event(&mut self, now: Instant, event: Event, broker: &mut Broker) {
        match event {
            Event::AcquireEnded(acquire) => {
                // A cancelled acquire no longer has a command ID.
                let Some(id) = self.acquiring.iter().find(|&(_, &it)| it == acquire).map(|(&id, _)| id)
                else {
                    return;
                };
                self.acquiring.remove(&id);
                match broker.claim(now, acquire) {
                    None => {}
                    Some(Err(error)) => answer(id, of_error(&error)),
                    Some(Ok(grant)) => {
                        let remaining = grant.valid_until.saturating_since(now);
                        answer(
                            id,
                            json!({
                                "result": "ticket", "token": grant.token.value().to_string(),
                                "remaining_ms": remaining.as_millis() as u64, "certain": true,
                            }),
                        );
                        self.held.insert(id, Held { acquire, grant });
                    }
                }
            }
            Event::ReleaseEnded(release) => {
                if let Some(outcome) = broker.claim_release(release)
                    && let Some(id) = self.releasing.remove(&release)
                {
                    answer(id, of_release(outcome));
                }
            }
            Event::Renewed { ticket, valid_until, .. } => {
                if let Some((_, grant)) = self.find(ticket) {
                    grant.valid_until = valid_until;
                }
            }
            Event::Lost { ticket, reason, .. } => {
                let Some((id, grant)) = self.find(ticket) else { return };
                grant.valid_until = now;
                if self.renewing.remove(&id) {
                    answer(id, of_loss(reason));
                }
            }
            Event::Closed => {
                self.is_closed = true;
                self.answer_closes();
            }
            _ => {}
        }
    }

    fn acquire(
        &mut self,
        now: Instant,
        id: u64,
        command: &Value,
        broker: &mut Broker,
    ) -> Result<(), NotImplemented> {
        let span = |name: &str| command[name].as_u64().map(Duration::from_millis);
        let mut options = AcquireOptions::new(span("min_work_budget_ms").ok_or(NotImplemented)?);
        options.wait = span("wait_ms").unwrap_or(options.wait);
        options.lease = span("lease_ms").unwrap_or(options.lease);
        options.response_grace = span("response_grace_ms").or(options.response_grace);
        let mut options = LockOptions::from(options);
        if let Some(label) = command["label"].as_str() {
            options = options.label(label);
        }
        if let Some(max_hold) = span("max_hold_ms") {
            options = options.max_hold(max_hold);
        }
        if command["auto_renew"] == true {
            options = options.auto_renew();
            self.renewing.insert(id);
        }
        if command["try"] == true {
            options = options.unless_full();
        }
        let keys = command["keys"].as_array().map_or(std::slice::from_ref(&command["key"]), Vec::as_slice);
        let keys: Vec<_> = keys.iter().filter_map(Value::as_str).collect();
        match broker.acquire_with(now, &keys, &options) {
            Ok(acquire) => _ = self.acquiring.insert(id, acquire),
            Err(error) => answer(id, of_error(&error)),
        }
        Ok(())
    }

    fn take(&mut self, id: Option<u64>) -> Result<Grant, NotImplemented> {
        let id = id.ok_or(NotImplemented)?;
        self.renewing.remove(&id);
        self.held.remove(&id).map(|held| held.grant).ok_or(NotImplemented)
    }

    /// Returns the command ID and the grant of a ticket.
    fn find(&mut self, ticket: AcquireId) -> Option<(u64, &mut Grant)> {
        self.held.iter_mut().find(|(_, held)| held.acquire == ticket).map(|(&id, held)| (id, &mut held.grant))
    }

    fn answer_closes(&mut self) {
        if self.is_closed {
            self.closing.drain(..).for_each(|id| answer(id, json!({"result": "closed"})));
        }
    }
}

fn parse(line: &str) -> Result<Value, NotImplemented> {
    serde_json::from_str(line).map_err(|_| NotImplemented)
}

fn id(command: &Value) -> Result<u64, NotImplemented> {
    command["id"].as_u64().ok_or(NotImplemented)
}

fn answer(id: u64, mut answer: Value) {
    answer["id"] = id.into();
    println!("{answer}");
}

fn of_release(outcome: Result<Released, ReleaseError>) -> Value {
    match outcome {
        Ok(Released::Released) => json!({"result": "released", "certain": true}),
        Ok(Released::NotHeld | Released::Over) => json!({"result": "not_held", "certain": true}),
        Err(error) => json!({"result": "unconfirmed", "certain": error.is_certain()}),
    }
}

fn of_loss(loss: Loss) -> Value {
    let reason = match loss {
        Loss::Expired => "expired",
        Loss::NotHeld => "not_held",
        Loss::MaxHold => "max_hold",
        _ => "other",
    };
    json!({"result": "lost", "reason": reason})
}

fn of_error(error: &AcquireError) -> Value {
    let mut answer = match error {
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
            let max = unsupported.max().as_millis() as u64;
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
        other => json!({"result": other.to_string()}),
    };
    answer["certain"] = error.is_certain().into();
    answer
}
