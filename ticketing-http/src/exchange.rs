//! Runs one request on a broker, without I/O, and decides its response.
//!
//! The broker resends the request and knows whether a failure is definite. An exchange adds the long poll, and the
//! rules for a caller that has gone. The cluster simulation runs this code as the server does.

use std::time::Duration;

use serde_json::{Value, json};
use ticketing_proto::client::{AcquireId, Broker, CallId, Cancelled, Event, ReleaseId, Released};
use ticketing_proto::key::Key;
use ticketing_proto::sharing::{Holder, KeyState};
use ticketing_proto::time::Instant;

use crate::limits::{LEADER_TIMEOUT, PROMPT_GRANT, RETRY_WINDOW};
use crate::problem::Problem;
use crate::request::{AcquireTerms, Kind, Request};

/// A request in flight. Call [`poll`](Self::poll) until it returns a response, or else [`abandon`](Self::abandon).
#[derive(Debug)]
pub struct Exchange {
    /// When the request's headers arrived.
    received: Instant,
    pending: Pending,
}

#[derive(Clone, Copy, Debug)]
enum Pending {
    Acquire(AcquireId, AcquireTerms),
    Renew(CallId, Duration),
    Release(ReleaseId),
    Cancel(CallId),
    Watch(CallId),
}

impl Exchange {
    /// Passes a request, whose headers arrived at `received`, to the broker.
    ///
    /// # Errors
    /// Returns the response if the broker rejects an acquire.
    pub fn start(
        now: Instant,
        broker: &mut Broker,
        request: &Request,
        received: Instant,
    ) -> Result<Self, Problem> {
        let pending = match &request.0 {
            Kind::Acquire { keys, options, terms } => {
                let keys: Vec<_> = keys.iter().map(Key::as_str).collect();
                let started = broker.acquire_with(now, &keys, options);
                Pending::Acquire(started.map_err(|error| request.interrupted(error.into()))?, *terms)
            }
            Kind::Renew { keys, token, request_id, lease } => {
                let lease = lease.duration();
                Pending::Renew(broker.renew_by_id(now, &keys[0], *token, *request_id, lease), lease)
            }
            Kind::Release { keys, token } => Pending::Release(broker.release(now, &keys[0], *token)),
            Kind::Cancel(request_id) => Pending::Cancel(broker.cancel_by_id(now, *request_id)),
            Kind::Watch { key, version, wait } => {
                Pending::Watch(broker.query(now, key.as_str(), *version, *wait))
            }
        };
        Ok(Self { received, pending })
    }

    /// Returns the broker event after which to poll again.
    #[must_use]
    pub const fn awaited_event(&self) -> Event {
        match self.pending {
            Pending::Acquire(id, _) => Event::AcquireEnded(id),
            Pending::Renew(id, _) => Event::RenewEnded(id),
            Pending::Release(id) => Event::ReleaseEnded(id),
            Pending::Cancel(id) => Event::CancelEnded(id),
            Pending::Watch(id) => Event::QueryEnded(id),
        }
    }

    /// Returns when to poll again even without that event: at the end of a long poll.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        let Pending::Acquire(_, terms) = self.pending else { return None };
        terms.poll.filter(|&poll| poll < terms.wait).map(|poll| self.received + poll)
    }

    /// Returns the response, once there is one.
    pub fn poll(&self, now: Instant, broker: &mut Broker) -> Option<Result<Value, Problem>> {
        Some(match self.pending {
            Pending::Acquire(id, terms) => {
                self.poll_acquire(now, broker, id, terms)?.map_err(|it| it.with_request_id(terms.request_id))
            }
            Pending::Renew(id, lease) => broker
                .claim_renew(id)?
                .map(|until| renewed_validity(self.received, now, until, lease))
                .map_err(Problem::from),
            Pending::Release(id) => match broker.claim_release(id)? {
                Ok(released) => Ok(json!({ "released": released == Released::Released })),
                Err(error) => Err(error.into()),
            },
            Pending::Watch(id) => {
                broker.claim_query(id)?.map(|state| key_state(&state)).map_err(Problem::from)
            }
            Pending::Cancel(id) => match broker.claim_cancel(id)? {
                Ok(Cancelled::Waiter) => Ok(json!({ "cancelled": "waiter" })),
                Ok(Cancelled::Hold) => Ok(json!({ "cancelled": "hold" })),
                Ok(_) => Ok(json!({ "cancelled": "nothing" })),
                Err(error) => Err(error.into()),
            },
        })
    }

    fn poll_acquire(
        &self,
        now: Instant,
        broker: &mut Broker,
        id: AcquireId,
        terms: AcquireTerms,
    ) -> Option<Result<Value, Problem>> {
        // A proxy can hide the caller's disconnect, so end the poll instead of returning a late grant. A
        // caller that is still connected repeats the request and receives the grant then. A short lease
        // gives the same bound by itself, and could expire before the repeat.
        let is_caller_in_doubt = terms.poll.is_some() && now > self.received + PROMPT_GRANT;
        if is_caller_in_doubt && terms.lease > RETRY_WINDOW && broker.is_granted_from_queue(id) {
            return Some(Err(self.end_poll(now, broker, id, terms)));
        }
        match broker.claim(now, id) {
            Some(Ok(grant)) => {
                let slot = broker.slot(&grant.key, grant.token);
                broker.detach(now, &grant.key, grant.token);
                let mut reply = validity(self.received, now, grant.valid_until);
                reply["token"] = grant.token.value().into();
                reply["slot"] = slot.into();
                reply["request_id"] = terms.request_id.expose_uuid().into();
                Some(Ok(reply))
            }
            Some(Err(error)) => Some(Err(error.into())),
            None => self
                .poll_timeout()
                .filter(|&at| at <= now)
                .map(|_| Err(self.end_poll(now, broker, id, terms))),
        }
    }

    fn end_poll(&self, now: Instant, broker: &mut Broker, id: AcquireId, terms: AcquireTerms) -> Problem {
        let left = (self.received + terms.wait).saturating_since(now).as_secs_f64().ceil() as u64;
        let position = broker.position(id).or(terms.position);
        // Each repeated request restarts the leader timeout, so short polls would keep a caller on a
        // partitioned node. A 503 cannot carry `position`, so report a changed position before failing.
        let is_cut_off = terms.poll <= Some(LEADER_TIMEOUT) && !broker.is_ready();
        broker.cancel_after(now, id, RETRY_WINDOW);
        if is_cut_off && position == terms.position {
            return Problem::unavailable("this node has no connection to a leader");
        }
        Problem::still_waiting(left, position)
    }

    /// Gives up a request whose caller has disconnected.
    ///
    /// Withdraws an acquire, after `RETRY_WINDOW` if the caller can repeat the request. Cancelling by request
    /// id would be unsafe, because a repeat through another node may hold the lock (`XA-5`).
    pub fn abandon(&self, now: Instant, broker: &mut Broker) {
        match self.pending {
            Pending::Acquire(id, terms) if terms.may_repeat => broker.cancel_after(now, id, RETRY_WINDOW),
            Pending::Acquire(id, _) => broker.cancel(now, id),
            Pending::Release(id) => broker.forget_release(now, id),
            Pending::Renew(id, _) | Pending::Cancel(id) | Pending::Watch(id) => broker.forget_call(now, id),
        }
    }
}

fn key_state(state: &KeyState) -> Value {
    let holder = |holder: &Holder| {
        json!({
            "token": holder.token.value(),
            "slot": holder.slot,
            "limit": holder.limit.get(),
            "label": holder.label.as_str(),
            "age": holder.age.as_secs_f64(),
            "renews": holder.renews,
        })
    };
    json!({
        "holders": state.holders.iter().map(holder).collect::<Value>(),
        "holder_count": state.holder_count,
        "truncated": state.is_truncated(),
        "waiting": state.waiting,
        "needs": state.needs.iter().map(Key::as_str).collect::<Value>(),
        "version": state.version.to_string(),
    })
}

/// Splits the time from `received` to `valid_until` into the part that has passed and the part that remains.
///
/// The caller sent the request before `received`, so its send time plus both parts is a safe deadline. Each part
/// is rounded down, after deducting 0.1% for drift between the caller's clock and the gateway's (`CD-3`).
fn validity(received: Instant, now: Instant, valid_until: Instant) -> Value {
    let seconds = |span: Duration| (span - span / 1000).as_millis() as f64 / 1000.0;
    json!({
        "waited": seconds(now.min(valid_until).saturating_since(received)),
        "valid_for": seconds(valid_until.saturating_since(now)),
    })
}

/// Like [`validity`], but promises at most one lease from `received`.
///
/// Only this node's clock measures the time before a resend, and a fast clock would overstate it.
fn renewed_validity(received: Instant, now: Instant, valid_until: Instant, lease: Duration) -> Value {
    validity(received, now, valid_until.min(received + lease))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_resent_renewal_promises_one_lease_from_its_arrival() {
        let at = |seconds| Instant::from_origin(Duration::from_secs(seconds));
        let reported = renewed_validity(at(5), at(9), at(19), Duration::from_secs(10));
        assert_eq!(reported, json!({"waited": 3.996, "valid_for": 5.994}));
    }

    #[test]
    fn reported_validity_ends_before_the_hold_even_if_the_gateway_pauses() {
        let at = |seconds| Instant::from_origin(Duration::from_secs(seconds));
        assert_eq!(validity(at(5), at(1005), at(1015)), json!({"waited": 999.0, "valid_for": 9.99}));
        assert_eq!(validity(at(5), at(60), at(15)), json!({"waited": 9.99, "valid_for": 0.0}));
    }
}
