//! Runs one plan, followed by the recovery, liveness and leak checks.

use std::collections::BTreeMap;
use std::time::Duration;

use ticketing_proto::client::{AcquireError, AcquireOptions, Broker};

use super::clock::Time;
use super::facts::Event;
use super::oracle::{Violation, Watch};
use super::plan::Plan;
use super::world::{Transport, World};

/// The time allowed for recovery after the last action. It covers the longest fault, wait, grace and lease.
const SETTLE_TIME: Duration = Duration::from_mins(2);

/// The maximum duration of a close (CC-6).
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct Report {
    pub(crate) violation: Option<Violation>,
    /// The number of occurrences of each outcome, fault and coverage mark.
    pub(crate) tally: BTreeMap<&'static str, u64>,
    pub(crate) trace: String,
}

pub(crate) fn run(plan: &Plan, transport: Transport, watch: Watch) -> Report {
    let mut world = World::new(plan.seed, &plan.setting, transport, watch);
    world.schedule(&plan.actions);
    world.run_until(plan.setting.end);
    let phases = [World::quiesce, World::make_progress, World::overtake_copy, World::drain];
    for phase in phases {
        if world.oracle.violation.is_none() {
            phase(&mut world);
        }
    }
    let World { oracle, tally, .. } = world;
    let (violation, trace) = oracle.into_trace();
    Report { violation, tally, trace }
}

impl World {
    /// Runs until all faults have ended, all calls have completed and no hold remains.
    pub(super) fn quiesce(&mut self) {
        let end = self.now + SETTLE_TIME;
        self.heal_links();
        while !self.is_quiet() && self.now < end && self.oracle.violation.is_none() {
            let next = self.now + Duration::from_millis(500);
            self.run_until(next);
        }
        if !self.is_quiet() {
            let left = (self.used(), self.outstanding());
            let what = format!("the system does not quiesce after the faults: {left:?} remains");
            self.oracle.fail(self.now, what);
        }
        // A retried fault may have been injected during this phase.
        self.heal_links();
    }

    fn heal_links(&mut self) {
        for link in &mut self.links {
            link.up.capacity = link.up.capacity.max(4096);
            link.down.capacity = link.down.capacity.max(4096);
            link.failing_write = None;
        }
    }

    /// Returns whether nothing is in flight and every client that knows the secret is connected.
    fn is_quiet(&self) -> bool {
        let is_rested = |number: usize| {
            let client = &self.clients[number];
            client.paused_until <= self.now
                && client.runs.is_empty()
                && client.back_after.is_none()
                && client.broker.is_some()
                && (!client.setting.knows_secret || self.is_ready(number))
        };
        self.host.server.is_some()
            && self.host.back_after.is_none()
            && self.pending_faults == 0
            && self.faults_end <= self.now
            && self.used() == [0; 3]
            && self.outstanding() == 0
            && (0..self.clients.len()).all(is_rested)
    }

    /// Checks liveness: after the faults, every client can acquire a lock.
    fn make_progress(&mut self) {
        for client in 0..self.clients.len() {
            let setting = &self.clients[client].setting;
            if !setting.knows_secret || setting.first_owner > 1 {
                continue;
            }
            // A reset may still be in transit on each of the two connections, so allow two failures.
            for is_last in [false, false, true] {
                if self.oracle.violation.is_some() {
                    return;
                }
                match self.acquire_and_release(client) {
                    Some(Err(AcquireError::Indeterminate)) if !is_last => {}
                    Some(Ok(())) => break,
                    outcome => {
                        return self.oracle.fail(self.now, format!("client {client} got {outcome:?}"));
                    }
                }
            }
        }
    }

    /// Acquires and releases a lock. Returns `None` if the acquire did not complete.
    fn acquire_and_release(&mut self, client: usize) -> Option<Result<(), AcquireError>> {
        let options = AcquireOptions::new(Duration::ZERO).wait(Duration::from_secs(20));
        let call = match self.acquire(client, "progress", options, false) {
            Ok(call) => call,
            Err(error) => return Some(Err(error)),
        };
        let end = self.now + Duration::from_secs(21);
        while !self.oracle.facts.calls[call].is_over && self.now < end && self.oracle.violation.is_none() {
            let next = self.next().unwrap_or(end).min(end);
            self.run_until(next);
        }
        let outcome = self.claim(call)?;
        Some(outcome.map(|_| _ = self.release(call)))
    }

    /// Closes every broker and checks that nothing leaks.
    fn drain(&mut self) {
        let second = self.now + Duration::from_secs(1);
        self.run_until(second);
        (0..self.clients.len()).for_each(|client| self.close(client));
        let end: Time = self.now + Duration::from_secs(30);
        self.run_until(end);
        let connections = self.host.server.as_ref().map_or(0, |server| server.hub().connections());
        let event = Event::Drained {
            used: self.used(),
            left: [connections, self.open_ends(), self.next().into_iter().count(), self.outstanding()],
        };
        self.see(&event);
    }

    pub(crate) fn close(&mut self, client: usize) {
        if self.clients[client].closes_by.is_none() {
            self.clients[client].closes_by = Some(self.client_now(client) + CLOSE_TIMEOUT);
        }
        self.with_broker(client, Broker::close);
    }

    /// Returns the server's numbers of holds, waiters and in-flight acquires.
    pub(crate) fn used(&self) -> [u64; 3] {
        let usage = self.host.server.as_ref().map(|server| server.hub().usage());
        usage.map_or([0; 3], |usage| [usage.keys.used, usage.waiters.used, usage.acquires.used])
    }

    /// Returns the total number of outstanding requests in all brokers.
    pub(crate) fn outstanding(&self) -> usize {
        let brokers = self.clients.iter().filter_map(|client| client.broker.as_ref());
        brokers.map(Broker::outstanding).sum()
    }

    pub(crate) fn open_ends(&self) -> usize {
        self.links
            .iter()
            .map(|link| usize::from(link.is_client_open) + usize::from(link.is_server_open))
            .sum()
    }

    pub(crate) fn is_ready(&self, client: usize) -> bool {
        self.clients[client].broker.as_ref().is_some_and(Broker::is_ready)
    }
}
