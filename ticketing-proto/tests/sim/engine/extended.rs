//! Extended clients: their options, their renewals, and faults aimed at the copies of an acquire.

use std::time::Duration;

use ticketing_proto::client::{AcquireId, AcquireOptions, LockOptions, Loss};
use ticketing_proto::lock::Status;
use ticketing_proto::time::Instant;
use ticketing_test_support::random::Random;

use super::facts::{CallNo, Event};
use super::plan::{AcquirePlan, Action, Ending, Plan};
use super::world::{Wake, World};

/// Situations that a batch of extended runs must reach.
pub(crate) const MARKS: [&str; 11] = [
    "a number was recorded",
    "a failure was reported",
    "a sync failed",
    "a key was shared",
    "a copy found its hold",
    "a copy found its request finished",
    "a copy was superseded",
    "a ticket was renewed",
    "lost: expired",
    "lost: maximum hold time",
    "lost: not held",
];

/// Just over the wait of an acquire whose copy is overtaken.
const PAST_DEADLINE: Duration = Duration::from_millis(4010);

/// The extended options and faults of an `AcquirePlan`.
#[derive(Clone, Default, Debug)]
pub(crate) struct ExtendedPlan {
    pub(super) second_key: Option<String>,
    pub(super) limit: Option<u16>,
    /// Whether the caller sends one advance or report.
    pub(super) advances: bool,
    is_auto_renewed: bool,
    max_hold: Option<Duration>,
    /// The delay from the claim to a manual renewal, and that renewal's lease.
    pub(super) renewal: Option<(Duration, Duration)>,
    /// A fault on the client's connections, and its duration.
    fault: Option<(CopyFault, Duration)>,
    /// How long the network delays the manual renewal's request (`true`) or reply.
    renewal_stall: Option<(bool, Duration)>,
}

#[derive(Clone, Copy, Debug)]
enum CopyFault {
    /// The client sees a reset, and the copy reaches the server later.
    DelayedCopy,
    /// Like `DelayedCopy`, but the reset follows a short wait's deadline, so the client cancels instead of resuming.
    OvertakenCopy,
    /// The client sees a reset, and the server learns later that it could not write the reply.
    UndeliveredReply,
    /// The write fails although the copy arrives, and the reply reaches the client after it has resumed.
    DelayedReply,
}

/// Returns whether a client of an extended run uses the extension. The others share its locks as base
/// clients.
pub(super) const fn is_extended(client: usize) -> bool {
    !client.is_multiple_of(4)
}

impl Plan {
    /// Adds extended options and faults to the acquires of extended clients.
    pub(super) fn extend(&mut self) {
        let random = &mut Random::stream(self.seed, 4);
        let sharing = &mut Random::stream(self.seed, 5);
        let advances = &mut Random::stream(self.seed, 6);
        let millis = |random: &mut Random, most| Duration::from_millis(random.between(1, most));
        let faults = [CopyFault::DelayedCopy, CopyFault::UndeliveredReply, CopyFault::DelayedReply];
        for (_, action) in &mut self.actions {
            let Action::Acquire(plan) = action else { continue };
            if !is_extended(plan.client) {
                continue;
            }
            // Less contention and longer work, so that many tickets outlive their first lease.
            if random.chance(60) {
                plan.key = format!("key-{}", random.between(12, 99));
                plan.works_for = millis(random, 8000);
            }
            let limit = sharing.chance(30).then(|| sharing.pick(&[2, 2, 3, 5, u16::MAX]));
            if limit.is_some() && sharing.chance(70) {
                plan.key = format!("key-{}", sharing.between(11, 13));
            }
            let second_key = random.chance(15).then(|| format!("set-{}", random.below(9)));
            plan.extended = Some(Box::new(ExtendedPlan {
                second_key: second_key.filter(|_| limit.is_none()),
                limit,
                advances: advances.chance(50),
                is_auto_renewed: random.chance(40),
                max_hold: random.chance(15).then(|| plan.budget + millis(random, 6000)),
                renewal: random.chance(50).then(|| (millis(random, 2000), millis(random, 6000))),
                fault: random.chance(25).then(|| (random.pick(&faults), millis(random, 4000))),
                renewal_stall: random.chance(30).then(|| (random.chance(50), millis(random, 3000))),
            }));
        }
    }
}

impl ExtendedPlan {
    /// Returns the options of a call. The label tells the oracle which call a copy belongs to.
    pub(super) fn options(&self, base: AcquireOptions, is_try: bool, call: CallNo) -> LockOptions {
        let options = LockOptions::from(base).label_if_supported(call.to_string());
        let options = if is_try { options.unless_full() } else { options };
        let options = if self.is_auto_renewed { options.auto_renew() } else { options };
        let options = self.limit.map(u32::from).into_iter().fold(options, LockOptions::limit);
        self.max_hold.into_iter().fold(options, LockOptions::max_hold)
    }

    /// Returns whether a leaked ticket would keep its lock forever.
    pub(super) const fn is_endless(&self) -> bool {
        self.is_auto_renewed && self.max_hold.is_none()
    }
}

impl World {
    /// Sets up the fault of an acquire that is about to start.
    pub(super) fn inject_copy_fault(&mut self, plan: &AcquirePlan) {
        let Some((fault, span)) = plan.extended.as_ref().and_then(|plan| plan.fault) else { return };
        for link in self.open_links(plan.client) {
            match fault {
                CopyFault::DelayedCopy => {
                    self.stall(link, true, span);
                    self.wake_at(self.now, Wake::Lost { link, is_server: false });
                }
                CopyFault::OvertakenCopy => {
                    self.stall(link, true, span);
                    self.wake_at(self.now + PAST_DEADLINE, Wake::Lost { link, is_server: false });
                }
                CopyFault::UndeliveredReply => {
                    let arrived = self.now + self.network.delay + Duration::from_millis(1);
                    self.links[link].down.capacity = 0;
                    self.wake_at(arrived, Wake::Vanish(link));
                    self.wake_at(arrived + span, Wake::Lost { link, is_server: true });
                }
                CopyFault::DelayedReply => {
                    self.stall(link, false, span / 2);
                    self.links[link].failing_write = Some((true, false));
                }
            }
        }
        self.faults_end = self.faults_end.max(self.now + span + Duration::from_secs(1));
    }

    /// Lets a cancel overtake the only copy of an acquire whose key is free (`XA-4`). Random faults rarely do, because a
    /// resumed copy is granted, or its timeout finishes the request id.
    pub(super) fn overtake_copy(&mut self) {
        let can_acquire =
            |client: usize| self.is_ready(client) && self.clients[client].setting.first_owner == 1;
        let client = (0..self.clients.len()).find(|&client| is_extended(client) && can_acquire(client));
        let Some(client) = client.filter(|_| self.transport.is_extended) else { return };
        let fault = Some((CopyFault::OvertakenCopy, PAST_DEADLINE + Duration::from_secs(3)));
        self.begin(AcquirePlan {
            client,
            key: "overtaken".into(),
            wait: Duration::from_secs(4),
            lease: Duration::from_secs(5),
            budget: Duration::ZERO,
            grace: Duration::from_secs(5),
            is_try: false,
            claims_after: Duration::ZERO,
            cancels_after: None,
            works_for: Duration::ZERO,
            ending: Ending::Release,
            extended: Some(Box::new(ExtendedPlan { fault, ..ExtendedPlan::default() })),
        });
        self.quiesce();
    }

    pub(super) fn renew(&mut self, call: CallNo) {
        let Some(client) = self.caller(call, Wake::Renew(call)) else { return };
        let plan = self.scripts[&call].extended.clone().expect("it has a renewal");
        self.stall_like_renewal(client, call);
        let (key, token) = self.ticket_of(call);
        self.with_broker(client, |broker, now| {
            let id = broker.renew(now, &key, token, plan.renewal.map(|(_, lease)| lease));
            broker.forget_call(now, id);
        });
    }

    /// Delays the client's next request or reply, if the call's plan does so for its renewal.
    pub(super) fn stall_like_renewal(&mut self, client: usize, call: CallNo) {
        if let Some((is_up, span)) = self.scripts[&call].extended.as_ref().and_then(|plan| plan.renewal_stall)
        {
            self.open_links(client).into_iter().for_each(|link| self.stall(link, is_up, span));
            self.faults_end = self.faults_end.max(self.now + span);
        }
    }

    /// Returns `None` for the ticket of a scoped call.
    fn call_of(&self, client: usize, ticket: AcquireId) -> Option<CallNo> {
        self.oracle.facts.by_owner.get(&(self.clients[client].process, ticket.owner().value())).copied()
    }

    pub(super) fn handle_renewed(&mut self, client: usize, ticket: AcquireId, valid_until: Instant) {
        let Some(call) = self.call_of(client, ticket) else { return };
        self.count("a ticket was renewed");
        let valid_until = self.clients[client].clock.when(valid_until);
        self.see(&Event::Renewed { call, time: self.now, valid_until });
    }

    pub(super) fn handle_lost(&mut self, client: usize, ticket: AcquireId, reason: Loss) {
        let Some(call) = self.call_of(client, ticket) else { return };
        self.count(match reason {
            Loss::MaxHold => "lost: maximum hold time",
            Loss::NotHeld => "lost: not held",
            _ => "lost: expired",
        });
        let resumed = self.clients[client].paused_until;
        self.see(&Event::Lost { call, time: self.now, resumed, reason });
    }

    /// Reports the results of extended operations, and the server's holders of each key that has a valid
    /// ticket.
    pub(super) fn report_extended(&mut self) {
        let now = self.server_now();
        let Some(server) = &self.host.server else { return };
        let (facts, locks) = (&self.oracle.facts, server.hub().locks());
        let mut events = locks.results.take();
        for (call, state) in facts.calls.iter().enumerate() {
            if state.ticket.is_some_and(|ticket| !ticket.is_given_up && self.now < ticket.valid_until) {
                let holders = state.keys().map(|key| locks.holders(now, key, self.cluster.as_ref()));
                events.push(Event::Inspected { call, holders: holders.collect() });
            }
        }
        for event in &events {
            match event {
                Event::Executed { status: Status::Found(_), .. } => self.count("a copy found its hold"),
                Event::Executed { status: Status::Finished, .. } => {
                    self.count("a copy found its request finished");
                }
                Event::Executed { status: Status::Superseded, .. } => self.count("a copy was superseded"),
                _ => {}
            }
            self.see(event);
        }
    }
}
