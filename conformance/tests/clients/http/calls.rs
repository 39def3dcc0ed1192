//! Acquires and watches of the model HTTP client.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::fault::Fault;
use super::ticket::{GRACE, Ticket};
use super::transport::{Outcome, TICK, Transport};

/// An acquire or a watch in progress.
pub(super) struct Operation<'a> {
    pub(super) transport: &'a Arc<Transport>,
    pub(super) command: &'a Value,
    /// The duration of a long poll, in seconds.
    pub(super) poll: u64,
    /// Returns `cancelled` or `closed` once the operation must end.
    pub(super) interruption: &'a dyn Fn() -> Option<&'static str>,
}

impl Operation<'_> {
    pub(super) fn has(&self, fault: Fault) -> bool {
        self.transport.fault == fault
    }

    fn duration(&self, name: &str) -> Option<Duration> {
        self.command[name].as_u64().map(Duration::from_millis)
    }

    /// Returns the first copy of the acquire, or `None` if an argument is invalid.
    fn validated(&self) -> Option<Value> {
        let command = self.command;
        let keys = command["keys"].as_array().cloned().unwrap_or_else(|| vec![command["key"].clone()]);
        let len =
            |text: &str| if self.has(Fault::CountsCharacters) { text.chars().count() } else { text.len() };
        let is_key = |key: &str| (1..=128).contains(&len(key)) && !key.contains([' ', '\r', '\n']);
        let (wait, lease) = (self.duration("wait_ms")?, self.duration("lease_ms")?);
        let lease = if self.has(Fault::RoundsDown) { lease.as_secs() } else { whole_seconds(lease) };
        let budget = self.duration("min_work_budget_ms")?;
        let (limit, is_shared) = (command["limit"].as_u64(), command["shared"] == true);
        let min_limit = u64::from(!self.has(Fault::AllowsLimitZero));
        let is_valid = (1..=16).contains(&keys.len())
            && keys.iter().filter_map(Value::as_str).all(is_key)
            && len(command["label"].as_str().unwrap_or_default()) <= 128
            && whole_seconds(wait) <= 65_535
            && (1..=250).contains(&lease)
            && budget <= Duration::from_secs(lease)
            && self.duration("max_hold_ms").is_none_or(|max| max >= budget && !max.is_zero())
            && limit.is_none_or(|limit| (min_limit..=65_535).contains(&limit) && !is_shared)
            && (keys.len() == 1 || (limit.unwrap_or(1) == 1 && !is_shared));
        let request_id = match self.has(Fault::PredictableIds) {
            true => format!("{:032x}", command["id"].as_u64()?).into(),
            false => new_id(),
        };
        is_valid.then(|| {
            json!({
                "keys": keys, "wait": whole_seconds(wait), "lease": lease, "poll": self.poll,
                "label": command["label"], "limit": limit, "shared": command["shared"],
                "request_id": request_id,
            })
        })
    }

    pub(super) fn acquire(&self) -> Result<Ticket, &'static str> {
        let mut body = self.validated().ok_or("invalid")?;
        let deadline = Instant::now() + Duration::from_secs(body["wait"].as_u64().expect("whole seconds"));
        let continues = self.has(Fault::ContinuesAfterCancel);
        let is_interrupted = || (self.interruption)().is_some() && !continues;
        let mut call =
            self.transport.call("acquire", || is_interrupted() || Instant::now() >= deadline + GRACE);
        let (mut is_in_doubt, mut is_cancelled) = (false, false);
        let (turns, turn) =
            (|| self.transport.turns.lock().expect("no panic"), (body["keys"].clone(), new_id()));
        if self.transport.fault.batches() && !self.has(Fault::IgnoresCallOrder) {
            turns().push(turn.clone());
        }
        while turns().iter().find(|it| it.0 == turn.0).is_some_and(|it| *it != turn) && !call.is_interrupted()
        {
            thread::sleep(TICK);
        }
        let error = loop {
            if call.is_interrupted() {
                turns().retain(|it| *it != turn);
                break (self.interruption)().unwrap_or("unavailable");
            }
            let wait = whole_seconds(deadline.saturating_duration_since(Instant::now()));
            if !self.has(Fault::RestartsTheWait) {
                body["wait"] = wait.into();
            }
            let outcome = call.send(&body, Duration::from_secs(wait.min(self.poll)));
            turns().retain(|it| *it != turn);
            let has_wait_ended = Instant::now() >= deadline;
            if continues && !is_cancelled && (self.interruption)().is_some() {
                is_cancelled = self.cancel(&body);
            }
            if self.has(Fault::ForgetsTheLimit) {
                body["limit"] = Value::Null;
            }
            match outcome {
                Outcome::Success(grant) => {
                    return self.issue(Ticket::new(self.transport, &body, &grant, call.sent), &body);
                }
                Outcome::Error(code, response) => match code.as_str() {
                    "still_waiting" if has_wait_ended && self.has(Fault::DoesNotCollect) => break "timeout",
                    "still_waiting" => {
                        is_in_doubt = true;
                        if !response["position"].is_null() || self.has(Fault::ForgetsThePosition) {
                            body["position"] = match self.transport.fault {
                                Fault::OmitsThePosition => Value::Null,
                                Fault::InventsThePosition => "invented".into(),
                                _ => response["position"].clone(),
                            };
                        }
                    }
                    "request_finished" if self.has(Fault::ReusesFinishedId) => {}
                    "request_finished" => {
                        (body["request_id"], body["position"]) = (new_id(), Value::Null);
                        is_in_doubt = false;
                    }
                    "locked" | "busy" | "storage_failed" if !self.has(Fault::DoubtsFinalErrors) => {
                        return Err(self.result_of(&code));
                    }
                    _ => break self.result_of(&code),
                },
                Outcome::Failed | Outcome::Unsent => {
                    is_in_doubt |= matches!(outcome, Outcome::Failed);
                    if (has_wait_ended && call.has_tried_all()) || self.has(Fault::GivesUpEarly) {
                        break (self.interruption)().unwrap_or("unavailable");
                    }
                    if self.has(Fault::NewIdOnRetry) {
                        body["request_id"] = new_id();
                    }
                }
            }
        };
        Err(if is_in_doubt { self.give_up(&body, error) } else { error })
    }

    fn issue(&self, mut ticket: Ticket, acquire: &Value) -> Result<Ticket, &'static str> {
        let budget = self.duration("min_work_budget_ms").unwrap_or_default();
        let is_short = || ticket.remaining() <= budget && !self.has(Fault::IgnoresTheBudget);
        if is_short() {
            let until = Instant::now() + GRACE;
            let is_held = ticket.renew(|| (self.interruption)().is_some() || Instant::now() >= until);
            if let Some(result) = (self.interruption)() {
                return Err(self.give_up(acquire, result));
            }
            if !is_held || is_short() {
                let error = "insufficient_lease";
                return Err(if self.has(Fault::LeaksShortGrant) {
                    error
                } else {
                    self.give_up(acquire, error)
                });
            }
        }
        let max_hold = self.duration("max_hold_ms").filter(|_| !self.has(Fault::IgnoresMaxHold));
        ticket.max_hold_end = max_hold.map(|max_hold| Instant::now() + max_hold);
        Ok(ticket)
    }

    /// Cancels an acquire that is in doubt. Returns `error` if that succeeds.
    fn give_up(&self, acquire: &Value, error: &'static str) -> &'static str {
        match self.has(Fault::NeverCancels) || self.cancel(acquire) || self.has(Fault::NeverIndeterminate) {
            true => error,
            false => "indeterminate",
        }
    }

    fn cancel(&self, acquire: &Value) -> bool {
        let until = Instant::now() + GRACE;
        let mut call = self.transport.call("cancel", || Instant::now() >= until);
        while !call.is_interrupted() {
            match call.send(&json!({"request_id": acquire["request_id"]}), Duration::ZERO) {
                Outcome::Success(_) => return true,
                Outcome::Failed | Outcome::Unsent if !self.has(Fault::CancelsOnce) => {}
                _ => break,
            }
        }
        false
    }

    /// Passes each new state to `report`, and returns the result that ends the watch.
    pub(super) fn watch(&self, report: impl Fn(Value)) -> &'static str {
        let mut call = self.transport.call("watch", || (self.interruption)().is_some());
        let mut body = json!({"key": self.command["key"], "wait": self.poll});
        while !call.is_interrupted() {
            match call.send(&body, Duration::from_secs(self.poll)) {
                Outcome::Success(state) => {
                    if state["version"] != body["version"] || self.has(Fault::RepeatsStates) {
                        body["version"] = state["version"].clone();
                        report(state);
                    }
                }
                Outcome::Error(code, _) if code == "busy" && !self.has(Fault::BusyEndsWatch) => call.pause(),
                Outcome::Error(code, _) => return self.result_of(&code),
                Outcome::Failed | Outcome::Unsent => {}
            }
        }
        "cancelled"
    }

    pub(super) fn result_of(&self, code: &str) -> &'static str {
        match code {
            "locked" => "timeout",
            "busy" if self.has(Fault::BusyIsTimeout) => "timeout",
            "busy" => "busy",
            "storage_failed" => "unavailable",
            "unauthorized" | "forbidden" => "auth",
            "unsupported" | "unknown_field" => "unsupported",
            _ => "rejected",
        }
    }
}

fn whole_seconds(duration: Duration) -> u64 {
    duration.as_secs() + u64::from(duration.subsec_nanos() > 0)
}

fn new_id() -> Value {
    format!("{:032x}", fastrand::u128(..)).into()
}
