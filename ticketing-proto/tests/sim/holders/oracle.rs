//! Checks the invariants of holds against the server's lock table.

use std::collections::BTreeMap;
use std::mem;
use std::time::Duration;

use ticketing_proto::client::internal::{HoldWarning, Notice, Retry, TicketId};
use ticketing_proto::client::{Issued, Loss, ScopeOutcome};
use ticketing_proto::id::Token;
use ticketing_proto::key::Key;
use ticketing_proto::lock::LockAdmin as _;
use ticketing_proto::server::Server;
use ticketing_proto::time::Instant;

use super::adapter::Adapter;
use super::plan::{Pace, Plan};
use super::{Marks, TICK};

/// The time within which a client that nothing hinders connects and completes a request.
const RECOVERY: Duration = Duration::from_millis(1500);

/// Returns the violation of an invariant unless a condition holds.
macro_rules! require {
    ($condition:expr, $($violation:tt)+) => {
        if !$condition {
            return Err(format!($($violation)+));
        }
    };
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    Scoped,
    Term,
    Plain,
}

/// What the oracle knows of one hold.
#[derive(Debug)]
struct Record {
    key: Key,
    kind: Kind,
    limit: Option<Instant>,
    has_ticket: bool,
    guards: u64,
    /// The end of the lease at the server, when it last had the hold.
    deadline: Instant,
    /// The end of the ticket's validity at the close.
    closed_validity: Option<Instant>,
    /// The loss that the ticket has shown.
    loss: Option<Loss>,
    /// When the renewal had to stop.
    ended_at: Option<Instant>,
    /// Whether the release at `ended_at` has met no fault so far.
    is_release_due: bool,
    is_broken: bool,
    /// Whether a fault that holders need not survive may have started the grace.
    may_be_signalled: bool,
    /// Whether such a fault may have cost the hold.
    may_be_lost: bool,
}

#[derive(Default)]
pub(super) struct Oracle {
    records: BTreeMap<TicketId, Record>,
    /// The latest times of an outage, of a long one, and of a late runtime.
    outage_at: Option<Instant>,
    long_outage_at: Option<Instant>,
    late_at: Option<Instant>,
    /// The time since which the driver has been blocked.
    blocked_since: Option<Instant>,
    /// When the driver last ran.
    driver_at: Option<Instant>,
    standbys: u8,
    /// The validities in the broker at the previous step.
    confirmed: Vec<Instant>,
    broken: Option<Token>,
    violation: Option<String>,
    marks: Marks,
}

impl Oracle {
    pub(super) fn note_grant(
        &mut self,
        now: Instant,
        ticket: TicketId,
        issued: &Issued,
        kind: Kind,
        max_hold: Option<Duration>,
        guards: u64,
    ) {
        // A grant that a fault has delayed starts with less than its lease.
        let lease = issued.renewed_lease.expect("every lease renews");
        let is_delayed = issued.grant.valid_until < now + lease * 2 / 3;
        let record = Record {
            key: issued.grant.key.clone(),
            kind,
            limit: max_hold.map(|max_hold| now + max_hold),
            has_ticket: true,
            guards,
            deadline: issued.grant.valid_until,
            closed_validity: None,
            loss: None,
            ended_at: None,
            is_release_due: false,
            is_broken: false,
            may_be_signalled: is_delayed,
            may_be_lost: is_delayed,
        };
        self.records.insert(ticket, record);
    }

    pub(super) fn note_ticket_end(&mut self, now: Instant, ticket: TicketId) {
        self.end(now, ticket, |record| record.has_ticket = false);
    }

    pub(super) fn note_guard_end(&mut self, now: Instant, ticket: TicketId) {
        self.end(now, ticket, |record| record.guards -= 1);
    }

    fn end(&mut self, now: Instant, ticket: TicketId, change: impl FnOnce(&mut Record)) {
        let record = self.records.get_mut(&ticket).expect("a record outlasts its ticket and guards");
        change(record);
        if !record.has_ticket && record.guards == 0 && record.ended_at.is_none() {
            record.ended_at = Some(now);
            record.is_release_due = !record.may_be_signalled && record.limit.is_none_or(|limit| now < limit);
        }
    }

    pub(super) const fn note_break(&mut self, token: Token) {
        self.broken = Some(token);
    }

    pub(super) fn note_term_end(&mut self, outcome: &ScopeOutcome, retry: Option<Retry>) {
        let ScopeOutcome::Lost(loss) = outcome else { return };
        self.marks.insert("a leader lost its term");
        if retry.is_some() == (*loss == Loss::Closed) {
            self.violation = Some(format!("campaign: {retry:?} after {loss:?}"));
        }
    }

    pub(super) fn check(
        &mut self,
        now: Instant,
        plan: &Plan,
        adapter: &Adapter,
        server: &Server,
    ) -> Result<(), String> {
        self.violation.take().map_or(Ok(()), Err)?;
        self.observe(now, plan, adapter);
        self.check_standby(now, plan, adapter)?;
        let mut records = mem::take(&mut self.records);
        for (&ticket, record) in &mut records {
            let held = server.hub().locks().inspect(now, record.key.as_key_ref(), 0);
            let deadline =
                held.filter(|(hold, _)| hold.token == ticket.0).map(|(hold, _)| now + hold.lease_left);
            record.deadline = deadline.unwrap_or(record.deadline);
            let view = View { now, plan, adapter, ticket, is_held: deadline.is_some() };
            self.excuse(&view, record);
            let checked = check_validity(&view, record)
                .and_then(|()| self.check_running_work(&view, record))
                .and_then(|()| self.check_end(&view, record));
            checked.map_err(|violation| format!("{violation}: {record:?}"))?;
        }
        records
            .retain(|_, record| record.has_ticket || record.guards > 0 || now < record.deadline + plan.lease);
        let confirmed =
            |(ticket, record): (&TicketId, &Record)| adapter.broker.valid_until(&record.key, ticket.0);
        self.confirmed = records.iter().filter_map(confirmed).collect();
        self.records = records;
        Ok(())
    }

    fn observe(&mut self, now: Instant, plan: &Plan, adapter: &Adapter) {
        if let Some(outage) = plan.outage(now) {
            self.outage_at = Some(now);
            self.long_outage_at = if outage.is_short { self.long_outage_at } else { Some(now) };
        }
        if !adapter.is_driver_stopped {
            self.driver_at = Some(now);
        }
        let pace = if adapter.is_driver_stopped { Pace::Prompt } else { plan.pace(now) };
        if pace != Pace::Prompt {
            self.late_at = Some(now);
        }
        self.blocked_since = (pace == Pace::Blocked).then(|| self.blocked_since.unwrap_or(now));
    }

    /// Before the close, a standby starts only if the runtime has just been late and a renewal is overdue.
    fn check_standby(&mut self, now: Instant, plan: &Plan, adapter: &Adapter) -> Result<(), String> {
        if mem::replace(&mut self.standbys, adapter.standbys) == adapter.standbys || now >= plan.close_at {
            return Ok(());
        }
        let was_late = self.late_at.is_some_and(|at| now <= at + plan.lease / 4 + TICK);
        require!(was_late, "needless standby: the runtime is not late");
        let overdue_below = now + (plan.lease * 2 / 3 - plan.lease / 16);
        let is_overdue = self.confirmed.iter().any(|&confirmed| confirmed <= overdue_below);
        require!(is_overdue, "needless standby: no renewal is overdue");
        Ok(())
    }

    /// Notes the faults after which a hold may end under its work.
    fn excuse(&self, view: &View<'_>, record: &mut Record) {
        let View { now, plan, .. } = *view;
        if self.long_outage_at.is_some_and(|at| now <= at + RECOVERY) {
            // The outage can also lose the reply to a renewal that the server has executed.
            let confirmed = view.adapter.broker.valid_until(&record.key, view.ticket.0).unwrap_or(now);
            record.may_be_signalled |= confirmed <= now + plan.grace + RECOVERY;
            record.may_be_lost |= confirmed <= now + RECOVERY;
        }
        record.is_broken = self.broken == Some(view.ticket.0);
        let hold = view.adapter.holds.get(view.ticket);
        let is_in_grace = hold.is_some_and(|hold| hold.deadline(Notice::Signal) <= now);
        let is_abandoned = record.kind != Kind::Plain && !record.has_ticket && is_in_grace;
        let is_bare = record.kind == Kind::Plain && record.guards == 0 && now >= plan.close_at;
        let is_at_limit = record.limit.is_some_and(|limit| limit <= now);
        if is_abandoned && record.may_be_signalled || is_bare || is_at_limit {
            record.ended_at.get_or_insert(now);
        }
    }

    /// No hold is released under running work, and its renewal stops only for a stated reason.
    fn check_running_work(&mut self, view: &View<'_>, record: &Record) -> Result<(), String> {
        let View { now, plan, adapter, is_held, .. } = *view;
        let Some(hold) = adapter.holds.get(view.ticket).filter(|_| !record.is_broken) else { return Ok(()) };
        require!(is_held || record.deadline <= now, "released under running work");
        let is_resigned = record.kind == Kind::Term && !record.has_ticket;
        let signal = hold.reason(now, Notice::Guard);
        require!(signal.is_some() || !is_resigned && now < plan.close_at, "guard without a signal");
        require!(signal != Some(Loss::Resigned) || is_resigned, "guard resigned early");
        if record.ended_at.is_some() {
            return Ok(());
        }
        require!(is_held || record.may_be_lost, "renewal stopped under running work");
        let is_in_grace = record.kind != Kind::Plain && hold.deadline(Notice::Signal) <= now;
        let has_expired = is_in_grace || signal == Some(Loss::Expired);
        require!(!has_expired || record.may_be_signalled, "short outage not survived");
        if record.may_be_lost || record.limit.is_some() {
            return Ok(());
        }
        let is_silent = self.blocked_since.is_some_and(|since| since + plan.lease + RECOVERY <= now);
        let is_blocked = |warning: &HoldWarning| matches!(warning, HoldWarning::Blocked(_));
        require!(!is_silent || adapter.warnings.iter().any(is_blocked), "blocked runtime without a warning");
        let is_after_outage = self.outage_at.is_some_and(|at| at + TICK == now);
        let reached = [
            (is_after_outage && self.blocked_since.is_some(), "a blocked holder survived an outage"),
            (
                is_after_outage && matches!(plan.pace(now), Pace::Crawling(_)),
                "a slow holder survived an outage",
            ),
            (is_after_outage && adapter.is_driver_stopped, "a closed holder survived an outage"),
            (plan.close_at + plan.lease < now && record.has_ticket, "work outlived a close by a lease"),
            (plan.close_at + plan.lease < now && !record.has_ticket, "a guard outlived a close by a lease"),
            (is_in_grace && record.deadline > now + plan.lease / 2, "work was renewed after its grace"),
            (signal == Some(Loss::Resigned), "a guard outlived its term"),
        ];
        self.marks.extend(reached.into_iter().filter_map(|(is_reached, mark)| is_reached.then_some(mark)));
        Ok(())
    }

    /// Every hold ends once its work and guards have: immediately if nothing hinders its release, or else with its lease.
    fn check_end(&mut self, view: &View<'_>, record: &mut Record) -> Result<(), String> {
        let View { now, plan, adapter, is_held, .. } = *view;
        let Some(ended_at) = record.ended_at.filter(|_| is_held) else { return Ok(()) };
        let is_late = self.late_at.is_some_and(|at| ended_at <= at + RECOVERY);
        // The release of a driver that is about to stop can be lost with its sockets.
        let is_cut_off = adapter.is_driver_stopped
            && self.driver_at.is_some_and(|at| ended_at <= at && at < ended_at + TICK * 3);
        record.is_release_due &=
            !is_late && !is_cut_off && self.outage_at.is_none_or(|at| at + RECOVERY * 2 < ended_at);
        require!(!record.is_release_due || now < ended_at + RECOVERY, "hold not released");
        if record.is_release_due && adapter.is_driver_stopped {
            self.marks.insert("the standby released a hold");
        }
        // A renewal that is in flight or was queued for the driver can still arrive.
        let hindered_at = self.late_at.max(self.outage_at).unwrap_or(ended_at);
        let last_renewal = hindered_at.max(ended_at + plan.lease / 3) + RECOVERY;
        require!(record.deadline <= last_renewal + plan.lease, "hold renewed after its end");
        Ok(())
    }

    pub(super) fn finish(mut self, adapter: &Adapter) -> Result<Marks, String> {
        require!(!adapter.is_running(), "thread left: the client still runs after its last hold");
        for warning in &adapter.warnings {
            self.marks.insert(match warning {
                HoldWarning::Blocked(_) => "a blocked runtime was logged",
                HoldWarning::Lost(..) => "a loss after the close was logged",
                HoldWarning::Resigned(_) => "a lingering guard was logged",
            });
        }
        Ok(self.marks)
    }
}

/// One hold at one moment.
#[derive(Clone, Copy)]
struct View<'a> {
    now: Instant,
    plan: &'a Plan,
    adapter: &'a Adapter,
    ticket: TicketId,
    /// Whether the server has the hold.
    is_held: bool,
}

/// No validity exceeds the server's lease, and a ticket gains none after a loss or the close.
fn check_validity(view: &View<'_>, record: &mut Record) -> Result<(), String> {
    let Some(hold) = view.adapter.holds.get(view.ticket) else { return Ok(()) };
    let shown = mem::replace(&mut record.loss, hold.loss(view.now));
    require!(shown.is_none() || shown == record.loss, "loss not final: {shown:?}");
    require!(record.limit.is_none_or(|limit| hold.expires_at() <= limit), "valid past the maximum hold");
    let validity = hold.expires_at();
    require!(validity <= record.deadline || record.is_broken, "validity exceeds the lease: {validity:?}");
    if view.now >= view.plan.close_at {
        let limit = if record.kind == Kind::Plain { validity } else { view.now };
        require!(
            validity <= *record.closed_validity.get_or_insert(limit),
            "validity after the close: {validity:?}"
        );
    }
    Ok(())
}
