//! Validity, renewal and release in the model HTTP client.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::fault::Fault;
use super::transport::{Outcome, TICK, Transport};

/// How long a release or a cancel is repeated, and how long an acquire may outlast its wait.
pub(super) const GRACE: Duration = Duration::from_secs(5);

/// A granted hold.
pub(super) struct Ticket {
    transport: Arc<Transport>,
    /// The body of a renewal.
    pub(super) renewal: Value,
    lease: Duration,
    pub(super) token: u64,
    pub(super) slot: u64,
    /// `None` once the ticket is lost.
    valid_until: Mutex<Option<Instant>>,
    pub(super) max_hold_end: Option<Instant>,
    pub(super) is_released: AtomicBool,
    /// The number of successful renewals.
    renewals: AtomicUsize,
}

impl Ticket {
    pub(super) fn new(transport: &Arc<Transport>, acquire: &Value, grant: &Value, sent: Instant) -> Self {
        let token = match transport.fault {
            Fault::FloatTokens => grant["token"].as_f64().expect("a number") as u64,
            _ => grant["token"].as_u64().expect("an integer"),
        };
        let lease = &acquire["lease"];
        let ticket = Self {
            transport: Arc::clone(transport),
            renewal: json!({
                "key": acquire["keys"][0], "token": token, "request_id": acquire["request_id"],
                "lease": (transport.fault != Fault::RenewsWithoutLease).then_some(lease),
            }),
            lease: Duration::from_secs(lease.as_u64().expect("whole seconds")),
            token,
            slot: grant["slot"].as_u64().unwrap_or(0),
            valid_until: Mutex::new(Some(sent)),
            max_hold_end: None,
            is_released: AtomicBool::new(false),
            renewals: AtomicUsize::new(0),
        };
        ticket.extend(grant, sent);
        ticket
    }

    fn extend(&self, response: &Value, sent: Instant) {
        let seconds = |name: &str| Duration::from_secs_f64(response[name].as_f64().expect("a number"));
        let start = match self.transport.fault {
            Fault::ValidFromArrival => Instant::now(),
            Fault::IgnoresWaited => sent,
            Fault::KeepsAMargin => sent + seconds("waited") - Duration::from_millis(500),
            _ => sent + seconds("waited"),
        };
        if let Some(until) = &mut *self.valid_until.lock().expect("no panic") {
            *until = (start + seconds("valid_for")).max(*until);
        }
    }

    fn lease_left(&self) -> Duration {
        let until = *self.valid_until.lock().expect("no panic");
        until.map_or(Duration::ZERO, |until| until.saturating_duration_since(Instant::now()))
    }

    pub(super) fn remaining(&self) -> Duration {
        let limit = self.max_hold_end.map(|end| end.saturating_duration_since(Instant::now()));
        self.lease_left().min(limit.unwrap_or(Duration::MAX))
    }

    /// Repeats a renewal until it succeeds or is interrupted. Returns false if the hold has ended.
    pub(super) fn renew(&self, is_interrupted: impl Fn() -> bool) -> bool {
        let fault = self.transport.fault;
        let whole_lease = json!({"waited": 0, "valid_for": self.lease.as_secs()});
        let ignores_not_held = match fault {
            Fault::IgnoresLaterNotHeld => self.renewals.load(SeqCst) >= 2,
            _ => fault == Fault::IgnoresNotHeld,
        };
        let mut call = self.transport.call("renew", is_interrupted);
        while !call.is_interrupted() {
            match call.send(&self.renewal, Duration::ZERO) {
                Outcome::Success(response) => {
                    self.extend(&response, call.sent);
                    self.renewals.fetch_add(1, SeqCst);
                    break;
                }
                Outcome::Error(code, _) if code == "not_held" && !ignores_not_held => {
                    return false;
                }
                Outcome::Error(..) if fault == Fault::RefusalExtends => self.extend(&whole_lease, call.sent),
                Outcome::Failed if fault == Fault::FailureExtends => self.extend(&whole_lease, call.sent),
                Outcome::Error(..) if fault == Fault::BusyIsLoss => return false,
                Outcome::Error(..) => call.pause(),
                Outcome::Failed | Outcome::Unsent if fault == Fault::NoLossTimer => break,
                Outcome::Failed | Outcome::Unsent => {}
            }
        }
        true
    }

    /// Renews the ticket until it is released or lost. Returns the reason of a loss.
    pub(super) fn keep(&self) -> Option<&'static str> {
        let fault = self.transport.fault;
        let threshold = match fault {
            Fault::RenewsLate => self.lease / 2,
            Fault::RenewsNearTheEnd => self.lease * 15 / 100,
            _ => self.lease * 2 / 3,
        };
        let is_released = || self.is_released.load(SeqCst) && fault != Fault::RenewsAfterRelease;
        let is_over = || is_released() || (self.remaining().is_zero() && fault != Fault::NoLossTimer);
        let mut is_held = true;
        while !is_released() && !self.transport.is_stopped.load(SeqCst) {
            if !is_held || self.remaining().is_zero() {
                let reason = match (is_held, self.lease_left().is_zero()) {
                    (false, _) => "not_held",
                    (true, true) => "expired",
                    (true, false) => "max_hold",
                };
                *self.valid_until.lock().expect("no panic") = None;
                return Some(reason);
            }
            match self.lease_left() <= threshold {
                true => is_held = self.renew(is_over),
                false => thread::sleep(TICK * 4),
            }
        }
        None
    }

    pub(super) fn release(&self) -> &'static str {
        self.is_released.store(true, SeqCst);
        let (fault, until) = (self.transport.fault, Instant::now() + GRACE);
        let mut call = self.transport.call("release", || Instant::now() >= until);
        let mut is_released = fault == Fault::AlwaysReleased;
        while !call.is_interrupted() {
            match call.send(&json!({"key": self.renewal["key"], "token": self.token}), Duration::ZERO) {
                Outcome::Success(response) if is_released || response["released"] == true => {
                    return "released";
                }
                Outcome::Success(_) => return "not_held",
                Outcome::Error(code, _) if code == "busy" => call.pause(),
                Outcome::Error(..) => break,
                Outcome::Failed => is_released |= fault != Fault::LostReleaseIsNotHeld,
                Outcome::Unsent => {}
            }
        }
        if fault == Fault::AlwaysReleased { "released" } else { "unconfirmed" }
    }
}
