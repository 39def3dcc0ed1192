//! Clients that run scoped calls and jobs with the real `Scope`.

use std::time::Duration;

use ticketing_proto::id::Token;
use ticketing_test_support::random::Random;

use super::checkpoints::number_at;
use super::extended::is_extended;
use super::facts::{Event, ProcessNo};
use super::plan::{Action, Plan};
use super::world::{Wake, World};
use crate::scopes::{Mark, Progress, Run, Script, Servers};

/// Situations that a batch of extended runs must reach, and their names in the tally.
pub(crate) const MARKS: [(Mark, &str); 16] = [
    (Mark::Grace, "scope: the grace signalled the work"),
    (Mark::RenewalInGrace, "scope: a renewal came during the grace"),
    (Mark::ForcedRepeat, "scope: a done number was forced"),
    (Mark::ConfirmedFailure, "scope: a failure was confirmed"),
    (Mark::Succeeded, "scope: succeeded"),
    (Mark::Failed, "scope: failed"),
    (Mark::Lost, "scope: lost"),
    (Mark::Cancelled, "scope: cancelled"),
    (Mark::NotAcquired, "scope: not acquired"),
    (Mark::Ran, "scope: ran"),
    (Mark::AlreadyDone, "scope: already done"),
    (Mark::RunningElsewhere, "scope: running elsewhere"),
    (Mark::StillDue, "scope: stopped, and still due"),
    (Mark::UnconfirmedRecord, "scope: ran, but may not be recorded"),
    (Mark::NotRun, "scope: not run, but may be recorded"),
    (Mark::CheckFailed, "scope: the check failed"),
];

const CALLS: usize = 60;

#[derive(Clone, Debug)]
pub(crate) struct ScopePlan {
    pub(super) client: usize,
    key: String,
    script: Script,
    /// A fault that begins with the work, and its duration.
    fault: Option<(WorkFault, Duration)>,
}

#[derive(Clone, Copy, Debug)]
enum WorkFault {
    /// The client's requests (`true`) or replies are delayed.
    Stall(bool),
    Pause,
}

/// A call that has begun. Its index is its number in the ledger.
pub(super) struct ScopedCall {
    process: ProcessNo,
    fault: Option<(WorkFault, Duration)>,
    token: Option<Token>,
}

impl Plan {
    /// Adds scoped calls, of which some compete with plain acquires.
    pub(super) fn add_scopes(&mut self) {
        let random = &mut Random::stream(self.seed, 7);
        let clients: Vec<_> = (0..self.setting.clients.len()).filter(|&client| is_extended(client)).collect();
        let faults = [WorkFault::Stall(true), WorkFault::Stall(false), WorkFault::Pause];
        for _ in 0..CALLS {
            let at = Duration::from_nanos(random.below(self.setting.end.as_nanos() as u64));
            let lease = Duration::from_secs(random.between(1, 4));
            let prefix = if random.chance(20) { "key" } else { "job" };
            let plan = ScopePlan {
                client: random.pick(&clients),
                key: format!("{prefix}-{}", random.below(6)),
                script: Script::new(lease, number_at(at), |bound| random.below(bound)),
                fault: random
                    .chance(30)
                    .then(|| (random.pick(&faults), lease * random.below(200) as u32 / 100)),
            };
            self.actions.push((at, Action::Scope(Box::new(plan))));
        }
        self.actions.sort_by_key(|&(at, _)| at);
    }
}

impl World {
    pub(super) fn begin_scope(&mut self, plan: &ScopePlan) {
        let ScopePlan { client, ref key, ref script, fault } = *plan;
        if self.clients[client].broker.is_none() {
            return;
        }
        let number = self.ledger.begin(key, script, &self.durable(key).unwrap_or_default());
        self.scoped_calls.push(ScopedCall { process: self.clients[client].process, fault, token: None });
        let run = Run::new(self.client_now(client), key, "scope", script);
        self.clients[client].runs.insert(number, run);
        self.client_turn(client);
    }

    /// Takes the due steps of a client's scoped calls, and returns whether there were any.
    pub(super) fn drive_scopes(&mut self, client: usize) -> bool {
        let now = self.client_now(client);
        let host = &mut self.clients[client];
        let Some(broker) = host.broker.as_mut().filter(|_| self.oracle.violation.is_none()) else {
            return false;
        };
        let is_closing = host.closes_by.is_some();
        let step = host.runs.iter_mut().find_map(|(&number, run)| {
            Some((number, run.step(now, broker, is_closing).transpose()?, run.key().as_str().to_owned()))
        });
        let Some((number, progress, key)) = step else { return false };
        self.oracle.note(self.now, || format!("scope {number} of client {client}: {progress:?}"));
        if let Err(what) = progress.and_then(|progress| self.handle_progress(number, &key, &progress)) {
            self.oracle.violate(self.now, "scopes", what);
        }
        true
    }

    fn handle_progress(&mut self, number: usize, key: &str, progress: &Progress) -> Result<(), String> {
        let client = self.processes[self.scoped_calls[number].process];
        match *progress {
            Progress::Started { token, .. } => {
                self.scoped_calls[number].token = Some(token);
                self.check_next_holder(key, token.value())?;
                if let Some((fault, span)) = self.scoped_calls[number].fault {
                    self.inject_work_fault(client, fault, span);
                }
            }
            Progress::Finished(_) => drop(self.clients[client].runs.remove(&number)),
            _ => {}
        }
        let token = self.scoped_calls[number].token;
        let servers = Servers {
            durable: self.durable(key).unwrap_or_default(),
            has_forgotten: token.is_some_and(|token| self.oracle.facts.was_forgotten(token.value())),
        };
        for mark in self.ledger.see(number, progress, &servers)? {
            self.count(MARKS.iter().find(|(it, _)| *it == mark).expect("every mark has a name").1);
        }
        Ok(())
    }

    fn inject_work_fault(&mut self, client: usize, fault: WorkFault, span: Duration) {
        match fault {
            WorkFault::Stall(is_up) => {
                self.open_links(client).into_iter().for_each(|link| self.stall(link, is_up, span));
            }
            // The process finishes its turn first.
            WorkFault::Pause => {
                self.wake_at(self.now + Duration::from_millis(1), Wake::Pause { client, span });
            }
        }
        self.faults_end = self.faults_end.max(self.now + span);
    }

    /// Checks the scoped calls if `event` shows that a plain acquire has got its keys.
    pub(super) fn check_scopes(&mut self, event: &Event) {
        let (token, keys): (_, Vec<_>) = match event {
            Event::Claimed { call, outcome: Ok(grant), .. } => {
                (grant.token.value(), self.oracle.facts.calls[*call].keys().cloned().collect())
            }
            Event::SetHeld { token, keys, time, until } if time < until => (*token, keys.clone()),
            _ => return,
        };
        if let Err(what) = keys.iter().try_for_each(|key| self.check_next_holder(key, token)) {
            self.oracle.violate(self.now, "scopes", what);
        }
    }

    /// A paused process cannot signal, and a restarted server has forgotten its holds.
    fn check_next_holder(&mut self, key: &str, next: u64) -> Result<(), String> {
        let facts = &self.oracle.facts;
        self.ledger.check_next_holder(key, next, |number, token| {
            let host = &self.clients[self.processes[self.scoped_calls[number].process]];
            let is_related = facts.incarnation_of(token.value()) == facts.incarnation_of(next);
            (is_related && host.runs.contains_key(&number)).then_some(host.paused_until < self.now)
        })
    }
}
