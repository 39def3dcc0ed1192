//! Checks the invariants of holds against the server's lock table.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::time::Duration;

use ticketing_proto::client::internal::{Ending, HoldWarning, Notice, Retry, TicketId, TrackedHold};
use ticketing_proto::client::{Issued, Loss, Released, ScopeOutcome};
use ticketing_proto::id::Token;
use ticketing_proto::key::Key;
use ticketing_proto::lock::LockAdmin as _;
use ticketing_proto::server::Server;
use ticketing_proto::time::Instant;

use super::adapter::Adapter;
use super::call::{Call, Kind};
use super::plan::{Pace, Plan};
use super::{Marks, TICK};

/// The time within which a client that nothing hinders connects and completes a request.
const RECOVERY: Duration = Duration::from_millis(1500);
/// The longest reconnect backoff with its jitter, and one turn of the standby.
const LONGEST_BACKOFF: Duration = Duration::from_millis(5000);

/// Returns the violation of an invariant unless a condition holds.
macro_rules! require {
    ($condition:expr, $($violation:tt)+) => {
        if !$condition {
            return Err(format!($($violation)+));
        }
    };
}

/// What the oracle knows of one hold.
#[derive(Debug)]
struct Record {
    keys: Vec<Key>,
    kind: Kind,
    is_detached: bool,
    /// Whether this is a job whose work was signalled, so that its number must stay due.
    is_stopped_job: bool,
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
    /// The late releases that their callers wait for.
    late_releases: Vec<TicketId>,
    /// The latest time at which the standby had a hung connection.
    hung_at: Option<Instant>,
    violation: Option<String>,
    marks: Marks,
}

impl Oracle {
    pub(super) fn note_grant(&mut self, now: Instant, ticket: TicketId, issued: &Issued, call: &Call) {
        // A grant that a fault has delayed starts with less than its lease.
        let lease = issued.renewed_lease.expect("every lease renews");
        let is_delayed = issued.grant.valid_until < now + lease * 2 / 3;
        let record = Record {
            keys: call.keys.clone(),
            kind: call.kind,
            is_detached: call.ending == Ending::Detach,
            is_stopped_job: false,
            limit: call.max_hold.map(|max_hold| now + max_hold),
            has_ticket: true,
            guards: 0,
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

    fn record(&mut self, ticket: TicketId) -> &mut Record {
        self.records.get_mut(&ticket).expect("a record outlasts its ticket and guards")
    }

    pub(super) fn note_guard(&mut self, ticket: TicketId) {
        self.record(ticket).guards += 1;
    }

    pub(super) fn note_work_end(&mut self, now: Instant, ticket: TicketId, hold: &TrackedHold) {
        let signal = hold.reason(now, Notice::Signal);
        let record = self.record(ticket);
        record.is_stopped_job = matches!(record.kind, Kind::Job(_)) && signal.is_some();
        if record.is_stopped_job && signal == Some(Loss::Closed) {
            self.marks.insert("a job finished after the close");
        }
    }

    pub(super) fn note_job_end(&mut self, outcome: &ScopeOutcome) {
        if matches!(outcome, ScopeOutcome::Ran(_)) {
            self.marks.insert("a job was recorded");
        }
    }

    pub(super) fn note_late_release(&mut self, ticket: TicketId) {
        self.late_releases.push(ticket);
    }

    /// The warning names every key that the standby keeps, and no key that the client has given up.
    pub(super) fn note_driver_stop(&mut self, plan: &Plan, named: &BTreeSet<Box<str>>) {
        let keys_where = |filter: &dyn Fn(&Record) -> bool| -> BTreeSet<Box<str>> {
            let in_use =
                self.records.values().filter(|it| plan.has_standby && (it.has_ticket || it.guards > 0));
            in_use.filter(|it| filter(it)).flat_map(|it| &it.keys).map(|key| key.as_str().into()).collect()
        };
        let required = keys_where(&|record| {
            let ends_with_runtime = plan.is_shutdown && record.kind != Kind::Plain && record.guards == 0;
            let may_have_ended = record.ended_at.is_some() || record.may_be_signalled || record.is_broken;
            !ends_with_runtime && !may_have_ended && record.limit.is_none()
        });
        if !named.is_superset(&required) || !named.is_subset(&keys_where(&|_| true)) {
            self.violation =
                Some(format!("warning of the close: {named:?}, but at least {required:?} are held"));
        }
    }

    pub(super) fn note_ticket_end(&mut self, now: Instant, ticket: TicketId) {
        self.end(now, ticket, |record| record.has_ticket = false);
    }

    pub(super) fn note_guard_end(&mut self, now: Instant, ticket: TicketId) {
        self.end(now, ticket, |record| record.guards -= 1);
    }

    fn end(&mut self, now: Instant, ticket: TicketId, change: impl FnOnce(&mut Record)) {
        let record = self.record(ticket);
        change(record);
        if !record.has_ticket && record.guards == 0 && record.ended_at.is_none() {
            record.ended_at = Some(now);
            record.is_release_due = !record.is_detached
                && !record.may_be_signalled
                && record.limit.is_none_or(|limit| now < limit);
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
        self.check_connections(now, plan, adapter)?;
        let mut records = mem::take(&mut self.records);
        for (&ticket, record) in &mut records {
            let deadline_of = |key: &Key| {
                let held = server.hub().locks().inspect(now, key.as_key_ref(), 0);
                held.filter(|(hold, _)| hold.token == ticket.0).map(|(hold, _)| now + hold.lease_left)
            };
            // `None` if any of the keys is not held.
            let deadline = record.keys.iter().map(deadline_of).min().flatten();
            record.deadline = deadline.unwrap_or(record.deadline);
            let view = View { now, plan, adapter, ticket, is_held: deadline.is_some() };
            self.excuse(&view, record);
            let checked = check_validity(&view, record)
                .and_then(|()| check_checkpoint(record, server))
                .and_then(|()| self.check_running_work(&view, record))
                .and_then(|()| self.check_end(&view, record));
            checked.map_err(|violation| format!("{violation}: {record:?}"))?;
        }
        records
            .retain(|_, record| record.has_ticket || record.guards > 0 || now < record.deadline + plan.lease);
        let confirmed =
            |(ticket, record): (&TicketId, &Record)| adapter.broker.valid_until(&record.keys[0], ticket.0);
        self.confirmed = records.iter().filter_map(confirmed).collect();
        self.records = records;
        Ok(())
    }

    fn observe(&mut self, now: Instant, plan: &Plan, adapter: &Adapter) {
        if !adapter.is_driver_stopped {
            self.driver_at = Some(now);
        }
        let pace = if adapter.is_driver_stopped { Pace::Prompt } else { plan.pace(now) };
        if pace != Pace::Prompt {
            self.late_at = Some(now);
        }
        let outage = plan.outage(now);
        if outage.is_some() {
            self.outage_at = Some(now);
        }
        // Without a standby, a late runtime delays renewals as an outage does, and adds to the next one.
        let is_unbacked = !plan.has_standby && self.late_at.is_some_and(|at| now <= at + plan.lease);
        if is_unbacked || outage.is_some_and(|outage| !outage.is_short) {
            self.long_outage_at = Some(now);
        }
        self.blocked_since = (pace == Pace::Blocked).then(|| self.blocked_since.unwrap_or(now));
    }

    /// Before the close, a standby starts only if the runtime has just been late and a renewal is overdue.
    fn check_standby(&mut self, now: Instant, plan: &Plan, adapter: &Adapter) -> Result<(), String> {
        require!(plan.has_standby || adapter.standbys == 0, "needless standby: the client has none");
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

    /// A standby that nothing hinders has one connection to a standalone server, and two to any other.
    fn check_connections(&mut self, now: Instant, plan: &Plan, adapter: &Adapter) -> Result<(), String> {
        let Some(sockets) = adapter.standby_sockets() else { return Ok(()) };
        if sockets.has_hung() {
            self.hung_at = Some(now);
        } else if self.hung_at.is_some_and(|at| at + TICK == now) && adapter.is_driver_stopped {
            self.marks.insert("a closed holder replaced a hung connection");
        }
        // Connections that no request needs wait for their whole backoff, and may then open together.
        if self.outage_at.max(self.hung_at).is_some_and(|at| now <= at + LONGEST_BACKOFF) {
            return Ok(());
        }
        let count = sockets.len();
        require!(count <= 1 || !plan.is_standalone, "needless connection: the standby has {count}");
        require!(count == 2 || plan.is_standalone, "missing connection: the standby has {count}");
        Ok(())
    }

    /// Notes the faults after which a hold may end under its work.
    fn excuse(&self, view: &View<'_>, record: &mut Record) {
        let View { now, plan, .. } = *view;
        if self.long_outage_at.is_some_and(|at| now <= at + RECOVERY) {
            // The outage can also lose the reply to a renewal that the server has executed.
            let confirmed = view.adapter.broker.valid_until(&record.keys[0], view.ticket.0).unwrap_or(now);
            record.may_be_signalled |= confirmed <= now + plan.grace + RECOVERY;
            record.may_be_lost |= confirmed <= now + RECOVERY;
        }
        record.is_broken = self.broken == Some(view.ticket.0);
        let hold = view.adapter.holds.get(view.ticket);
        let is_in_grace = hold.is_some_and(|hold| hold.deadline(Notice::Signal) <= now);
        let has_work = record.has_ticket && !record.is_stopped_job;
        let is_abandoned = record.kind != Kind::Plain && !has_work && is_in_grace;
        let is_unbacked = !plan.has_standby && now >= plan.close_at;
        let is_at_limit = record.limit.is_some_and(|limit| limit <= now);
        if is_abandoned && record.may_be_signalled || is_unbacked || is_at_limit {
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
        let is_plain = record.kind == Kind::Plain;
        if is_plain && !plan.has_standby && record.has_ticket && now >= plan.close_at {
            require!(record.loss != Some(Loss::Closed), "wrong loss: the hold has not outlived the close");
            self.marks.extend(record.loss.map(|_| "a ticket without a standby expired after the close"));
        }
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
        require!(
            !is_plain || record.loss.is_none_or(|loss| loss == Loss::Closed),
            "wrong loss: the hold renews"
        );
        let is_silent =
            plan.has_standby && self.blocked_since.is_some_and(|since| since + plan.lease + RECOVERY <= now);
        let is_blocked = |warning: &HoldWarning| matches!(warning, HoldWarning::Blocked(_));
        require!(!is_silent || adapter.warnings.iter().any(is_blocked), "blocked runtime without a warning");
        let is_after_outage = self.outage_at.is_some_and(|at| at + TICK == now);
        let has_outlived_close = plan.close_at + plan.lease < now;
        let reached = [
            (is_after_outage && self.blocked_since.is_some(), "a blocked holder survived an outage"),
            (
                is_after_outage && matches!(plan.pace(now), Pace::Crawling(_)),
                "a slow holder survived an outage",
            ),
            (is_after_outage && adapter.is_driver_stopped, "a closed holder survived an outage"),
            (has_outlived_close && record.has_ticket && !is_plain, "work outlived a close by a lease"),
            (has_outlived_close && !record.has_ticket, "a guard outlived a close by a lease"),
            (
                has_outlived_close && is_plain && record.guards == 0,
                "a bare ticket outlived a close by a lease",
            ),
            (has_outlived_close && record.keys.len() > 1, "a key set outlived a close by a lease"),
            (is_in_grace && record.deadline > now + plan.lease / 2, "work was renewed after its grace"),
            (signal == Some(Loss::Resigned), "a guard outlived its term"),
        ];
        self.marks.extend(reached.into_iter().filter_map(|(is_reached, mark)| is_reached.then_some(mark)));
        Ok(())
    }

    /// Every hold ends once its work and guards have: immediately if nothing hinders its release, or else with its lease.
    fn check_end(&mut self, view: &View<'_>, record: &mut Record) -> Result<(), String> {
        let View { now, plan, adapter, is_held, .. } = *view;
        if record.is_detached && record.ended_at.is_some() && !record.is_broken {
            require!(is_held || record.deadline <= now, "detached hold released");
            if plan.close_at + plan.lease < now && is_held {
                self.marks.insert("a hold was detached after the close");
            }
        }
        let Some(ended_at) = record.ended_at.filter(|_| is_held) else { return Ok(()) };
        let is_late = self.late_at.is_some_and(|at| ended_at <= at + RECOVERY);
        // The release of a driver that is about to stop can be lost with its sockets.
        let is_cut_off = adapter.is_driver_stopped
            && self.driver_at.is_some_and(|at| ended_at <= at && at < ended_at + TICK * 3);
        let is_unbacked = !plan.has_standby && plan.close_at <= ended_at;
        record.is_release_due &= !is_unbacked
            && !is_late
            && !is_cut_off
            && self.outage_at.is_none_or(|at| at + RECOVERY * 2 < ended_at);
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
        for &ticket in &self.late_releases {
            let result = adapter.holds.late_releases.result(ticket);
            require!(result.is_some(), "late release without a result");
            if result == Some(Ok(Released::Released)) {
                self.marks.insert("a late release was confirmed");
            }
        }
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

/// A job whose work was told to stop runs again.
fn check_checkpoint(record: &Record, server: &Server) -> Result<(), String> {
    if record.is_stopped_job {
        let checkpoints = server.hub().locks().checkpoints().expect("the server stores checkpoints");
        let recorded = checkpoints.get(record.keys[0].as_key_ref()).map(|it| Kind::Job(it.number));
        require!(recorded != Some(record.kind), "stopped job recorded");
    }
    Ok(())
}
