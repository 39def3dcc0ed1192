//! An application that acquires new keys, or renews one hold, at a fixed rate.

use std::collections::BTreeMap;
use std::time::Duration;

use ticketing_proto::client::{AcquireError, AcquireId, Broker, Grant, LockOptions};
use ticketing_proto::id::RequestId;

use super::Service;
use crate::clock::Clock;
use crate::load::{ACQUIRE_LEASE, BATCH_LEN, HOLD_LEASE, Kind, Load, RENEWED_LEASE};
use crate::model::Share;
use crate::oracle;

pub(crate) struct Flood {
    load: Load,
    started: u32,
    /// The oracle's number for each pending acquire.
    pending: BTreeMap<AcquireId, usize>,
    /// The holds that are being renewed.
    holds: Vec<Grant>,
}

impl Flood {
    pub(crate) const fn new(load: Load) -> Self {
        Self { load, started: 0, pending: BTreeMap::new(), holds: Vec::new() }
    }

    pub(super) fn is_extended(&self) -> bool {
        self.load.kind != Kind::BaseAcquires
    }

    const fn keeps_holds(&self) -> bool {
        matches!(self.load.kind, Kind::Holds { .. } | Kind::Renewals)
    }

    fn next_operation(&self) -> Option<Duration> {
        let in_batch = if self.keeps_holds() { self.started % BATCH_LEN } else { 0 };
        let at = self.load.during.start + Duration::from_secs(1) * (self.started - in_batch) / self.load.rate;
        self.load.during.contains(&at).then_some(at)
    }

    /// Returns when to call [`act`](Self::act).
    pub(super) fn next_step(&self, calm_from: Duration) -> Option<Duration> {
        self.next_operation().or_else(|| (!self.holds.is_empty()).then_some(calm_from))
    }

    /// Starts the operations that are due, and releases the holds once the faults have ended.
    pub(super) fn act(&mut self, client: u64, broker: &mut Broker, service: &Service) {
        let clock = service.clock;
        if service.calm_from <= clock.time() {
            self.holds.drain(..).for_each(|grant| discard(grant, broker, clock));
        }
        let lease = match self.load.kind {
            Kind::Holds { .. } => HOLD_LEASE,
            Kind::Renewals => RENEWED_LEASE,
            _ => ACQUIRE_LEASE,
        };
        let request = RequestId::from_bytes((!u128::from(client)).to_le_bytes()).expect("the id is not 0");
        while self.next_operation().is_some_and(|at| at <= clock.time()) {
            let key = self.load.key(client, self.started.into());
            self.started += 1;
            if self.load.kind == Kind::Renewals && self.started > 1 {
                if let Some(Grant { key, token, .. }) = self.holds.first() {
                    broker.renew_by_id(clock.now(), key, *token, request, Duration::from_secs(lease.into()));
                }
                continue;
            }
            let acquire = oracle::with(|oracle| oracle.start_acquire(client, &key, lease));
            let options = LockOptions::new(Duration::ZERO);
            let options = if self.load.awaits_first_reply { options.await_first_reply() } else { options };
            let options = options
                .wait(self.load.wait)
                .lease(Duration::from_secs(lease.into()))
                .label_if_supported(acquire.to_string());
            let options = match self.load.kind {
                Kind::Holds { .. } => options.auto_renew(),
                Kind::Renewals => options.renewable().request_id(request),
                _ => options,
            };
            let id = broker.acquire_with(clock.now(), &[&key], &options).expect("the options are valid");
            self.pending.insert(id, acquire);
        }
    }

    pub(super) fn claim(&mut self, client: u64, id: AcquireId, broker: &mut Broker, clock: Clock) {
        let Some(outcome) = broker.claim(clock.now(), id) else { return };
        let acquire = self.pending.remove(&id).expect("the acquire is pending");
        oracle::with(|oracle| oracle.time_acquire(acquire));
        if let Err(error) = &outcome {
            oracle::with(|oracle| oracle.count_failure(error));
        }
        match outcome {
            Ok(grant) => {
                let share = Share { token: grant.token.value(), slot: 0, limit: 1 };
                let until = clock.time_of_core(grant.valid_until);
                oracle::with(|oracle| {
                    oracle.ticket(client, grant.key.as_str(), share, until);
                    oracle.confirmed.push(clock.time());
                });
                if self.keeps_holds() {
                    self.holds.push(grant);
                } else {
                    discard(grant, broker, clock);
                }
            }
            Err(AcquireError::Indeterminate) => oracle::with(|oracle| oracle.tally.unknown += 1),
            Err(AcquireError::InsufficientLease { granted: Some(_), .. }) => {}
            Err(error) => oracle::with(|oracle| oracle.refused(acquire, error.to_string())),
        }
    }
}

fn discard(grant: Grant, broker: &mut Broker, clock: Clock) {
    oracle::with(|oracle| oracle.drop_ticket(grant.token.value()));
    broker.discard(clock.now(), grant.key, grant.token);
}
