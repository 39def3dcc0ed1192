//! HTTP callers that use one node directly: scripted holders, and the batches of a [`Load`].

use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::sleep;

use super::{FINAL_ERRORS, RETRY_PAUSE, forward, promised_deadline, share};
use crate::client::Service;
use crate::job::{Job, Timeline};
use crate::load::{ACQUIRE_LEASE, BATCH_LEN, HOLD_LEASE, Load, RENEWED_LEASE};
use crate::oracle;

#[derive(Clone)]
pub(crate) struct Steady {
    pub(crate) number: u64,
    pub(crate) node: u64,
    pub(crate) service: Service,
}

/// An acquire, with the number that the oracle has given it.
struct Acquire {
    number: usize,
    key: String,
    lease: u16,
    request_id: String,
}

struct Hold {
    acquire: Acquire,
    token: u64,
    valid_until: Duration,
}

/// The result of an operation, and the end of the lease that it promises.
type Outcome = (Value, Option<Duration>);

impl Hold {
    fn renewal(&self) -> Value {
        let Acquire { key, lease, request_id, .. } = &self.acquire;
        json!({"op": "renew", "key": key, "token": self.token, "request_id": request_id, "lease": lease})
    }
}

impl Steady {
    /// Holds a job's lock.
    pub(crate) async fn run_job(self, job: Job) {
        self.sleep_until(job.starts).await;
        let holds = self.acquire(vec![job.key.to_owned()], job.lease as u16).await;
        if !holds.is_empty() {
            let timeline = self.keep(holds, self.time() + job.lasts).await;
            oracle::with(|oracle| oracle.timelines.insert(self.number, timeline));
        }
    }

    pub(crate) async fn run_holds(self, load: Load) {
        for (batch, at) in (0..).zip(batch_times(&load)) {
            self.sleep_until(at).await;
            let keys = self.keys(&load, batch);
            let caller = self.clone();
            tokio::spawn(async move {
                let holds = caller.acquire(keys, HOLD_LEASE).await;
                oracle::with(|oracle| oracle.confirmed.extend(holds.iter().map(|_| caller.time())));
                if caller.keep(holds, caller.service.calm_from).await.lost.is_some() {
                    oracle::with(|oracle| oracle.count_failure(&"lost"));
                }
            });
        }
    }

    /// Renews holds after a third of each lease, and releases them at `ends` or when one has expired. A failed
    /// renewal is repeated in a patient batch (`HB-2`).
    async fn keep(&self, mut holds: Vec<Hold>, ends: Duration) -> Timeline {
        let mut timeline = Timeline { granted: Some(self.time()), ..Timeline::default() };
        let mut is_patient = false;
        while let Some(first) = holds.iter().min_by_key(|hold| hold.valid_until) {
            let valid_until = first.valid_until;
            let lease = Duration::from_secs(first.acquire.lease.into());
            self.sleep_until(ends.min(valid_until - lease * 2 / 3)).await;
            if self.time() >= ends {
                break;
            }
            let mut due: Vec<_> =
                holds.iter_mut().filter(|hold| hold.valid_until < valid_until + lease / 6).collect();
            let renewals: Vec<_> = due.iter().map(|hold| hold.renewal()).collect();
            let outcomes = self.send_batch(json!({"operations": renewals, "patient": is_patient})).await;
            if self.time() >= valid_until {
                timeline.lost = Some(valid_until);
                break;
            }
            let mut confirmed = 0;
            for (hold, (_, until)) in due.iter_mut().zip(outcomes) {
                let Some(until) = until else { continue };
                hold.valid_until = until;
                confirmed += 1;
                timeline.renewed.push(self.time());
                oracle::with(|oracle| oracle.renewed(hold.token, until));
            }
            is_patient = confirmed < due.len();
            if is_patient {
                sleep(RETRY_PAUSE).await;
            }
        }
        self.release(&holds).await;
        timeline
    }

    pub(crate) async fn run_acquires(self, load: Load) {
        for (batch, at) in (0..).zip(batch_times(&load)) {
            self.sleep_until(at).await;
            let keys = self.keys(&load, batch);
            let caller = self.clone();
            tokio::spawn(async move {
                let holds = caller.acquire(keys, ACQUIRE_LEASE).await;
                oracle::with(|oracle| oracle.confirmed.extend(holds.iter().map(|_| caller.time())));
                caller.release(&holds).await;
            });
        }
    }

    pub(crate) async fn run_renewals(self, load: Load) {
        self.sleep_until(load.during.start).await;
        let holds = self.acquire(self.keys(&load, 0), RENEWED_LEASE).await;
        for at in batch_times(&load).skip_while(|&at| at < self.time()) {
            self.sleep_until(at).await;
            let renewals = holds.iter().map(Hold::renewal).collect();
            let tokens: Vec<u64> = holds.iter().map(|hold| hold.token).collect();
            let caller = self.clone();
            tokio::spawn(async move {
                for (token, (_, until)) in tokens.into_iter().zip(caller.send(renewals).await) {
                    let Some(until) = until.filter(|_| caller.time() < caller.service.calm_from) else {
                        continue;
                    };
                    oracle::with(|oracle| {
                        oracle.renewed(token, until);
                        oracle.confirmed.push(caller.time());
                    });
                }
            });
        }
        self.sleep_until(self.service.calm_from).await;
        self.release(&holds).await;
    }

    fn time(&self) -> Duration {
        self.service.clock.time()
    }

    async fn sleep_until(&self, at: Duration) {
        // The margin covers the clock's drift and rounding.
        while self.time() < at {
            sleep(at - self.time() + Duration::from_micros(1)).await;
        }
    }

    fn keys(&self, load: &Load, batch: u32) -> Vec<String> {
        (0..BATCH_LEN).map(|index| load.key(self.number, (batch * BATCH_LEN + index).into())).collect()
    }

    async fn send(&self, operations: Vec<Value>) -> Vec<Outcome> {
        self.send_batch(json!({"operations": operations})).await
    }

    /// Sends one batch. Returns no outcomes if no response arrives.
    async fn send_batch(&self, body: Value) -> Vec<Outcome> {
        let Service { net, clock, .. } = &self.service;
        let sent_at = clock.now();
        let line = format!("batch {body}\n");
        let mut response = forward(net.clone(), self.node, Duration::ZERO, line).await.unwrap_or_default();
        let Value::Array(results) = response["results"].take() else { return Vec::new() };
        let with_deadline = |result| {
            let deadline = promised_deadline(*clock, sent_at, &result);
            (result, deadline)
        };
        results.into_iter().map(with_deadline).collect()
    }

    /// Tries each key once, and returns the holds.
    async fn acquire(&self, keys: Vec<String>, lease: u16) -> Vec<Hold> {
        let start = |key: String| {
            let number = oracle::with(|oracle| oracle.start_http_acquire(self.number, &key, lease));
            Acquire { number, key, lease, request_id: format!("{:032x}", number + 1) }
        };
        let acquires: Vec<Acquire> = keys.into_iter().map(start).collect();
        let operation = |Acquire { number, key, request_id, .. }: &Acquire| {
            let label = number.to_string();
            json!({"op": "acquire", "key": key, "lease": lease, "label": label, "request_id": request_id})
        };
        let outcomes = self.send(acquires.iter().map(operation).collect()).await;
        let mut holds = Vec::new();
        for (acquire, (result, deadline)) in acquires.into_iter().zip(outcomes) {
            // After `still_waiting`, a library collects the result on the acquire's own route (`HB-1`).
            if let Some(code) = result["code"].as_str().filter(|&code| code != "still_waiting") {
                oracle::with(|oracle| oracle.count_failure(&code));
            }
            if let Some((share, valid_until)) = share(&result, 1).zip(deadline) {
                oracle::with(|oracle| oracle.ticket(self.number, &acquire.key, share, valid_until));
                holds.push(Hold { acquire, token: share.token, valid_until });
            } else if FINAL_ERRORS.iter().any(|&code| result["code"] == code) && result["definite"] == true {
                oracle::with(|oracle| oracle.refused(acquire.number, result["code"].to_string()));
            }
        }
        holds
    }

    async fn release(&self, holds: &[Hold]) {
        let release = |Hold { acquire, token, .. }: &Hold| {
            oracle::with(|oracle| oracle.drop_ticket(*token));
            json!({"op": "release", "key": acquire.key, "token": token})
        };
        if !holds.is_empty() {
            self.send(holds.iter().map(release).collect()).await;
        }
    }
}

/// Returns when each batch of a load is due.
fn batch_times(load: &Load) -> impl Iterator<Item = Duration> {
    let interval = Duration::from_secs(1) * BATCH_LEN / load.rate;
    (0..).map(move |batch| load.during.start + interval * batch).take_while(|at| load.during.contains(at))
}
