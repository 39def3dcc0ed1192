//! Mutants of the rules for holds, guards and the standby, which the simulation of holders must detect.

use crate::planting::{Bug, bug, edit};

const HOLD: &str = "client/internal/tracked_hold.rs";
const TRACKER: &str = "client/internal/hold_tracker.rs";
const STANDBY: &str = "client/internal/standby.rs";

/// These are numbered after `SCOPES`. Each name begins with the invariant that must fail.
pub const HOLDERS: &[Bug] = &[
    bug(
        "validity exceeds the lease: the standby counts a lease from its reply",
        20,
        &[edit(
            STANDBY,
            "client.handle_due_renewal(now, id, result);",
            "let delay = core::time::Duration::from_millis(if PLANTED { 200 } else { 0 });
            client.handle_due_renewal(now, id, result.map(|until| until + delay));",
        )],
    ),
    bug(
        "validity after the close: a renewal revives the ticket of a closed client",
        20,
        &[edit(HOLD, "if self.close == Close::Open {", "if self.close == Close::Open || PLANTED {")],
    ),
    bug(
        "released under running work: the first guard that ends releases",
        20,
        &[edit(
            TRACKER,
            "hold.guards -= 1;",
            "hold.guards -= 1;
            if PLANTED && hold.deferred.is_some() {
                broker.discard(now, hold.key.clone(), id.0);
            }",
        )],
    ),
    bug(
        "short outage not survived: a close ends the renewal",
        20,
        &[edit(HOLD, "return self.is_due(now);", "return self.is_due(now) && !PLANTED;")],
    ),
    bug(
        "renewal stopped under running work: a close ends the renewal of a bare ticket",
        100,
        &[edit(
            HOLD,
            "let is_at_limit =",
            "if PLANTED && self.outlives_close() && self.deadlines.signal_at().is_none() {
                return None;
            }
            let is_at_limit =",
        )],
    ),
    bug(
        "wrong loss: a bare ticket whose hold renews shows an expiry",
        100,
        &[edit(HOLD, "Loss::Expired if self.outlives_close()", "Loss::Expired if !PLANTED && self.outlives_close()")],
    ),
    bug(
        "warning of the close: only the first key of a set is named",
        100,
        &[edit(HOLD, "set.iter().skip(1)", "set.iter().skip(if PLANTED { set.len() } else { 1 })")],
    ),
    bug(
        "detached hold released: the last guard releases a detached ticket",
        100,
        &[edit(TRACKER, "Some(if ending == Ending::Release {", "Some(if PLANTED || ending == Ending::Release {")],
    ),
    bug(
        "needless connection: the standby keeps two to a standalone server",
        20,
        &[edit(STANDBY, "!is_standalone ||", "PLANTED || !is_standalone ||")],
    ),
    bug(
        "missing connection: the standby keeps one to a cluster",
        100,
        &[edit(STANDBY, "== Some(true);", "== Some(true) || PLANTED;")],
    ),
    bug(
        "short outage not survived: a hung connection gets no second one",
        400,
        &[edit(STANDBY, "any(|at| at <= now)", "any(|at| at <= now && !PLANTED)")],
    ),
    bug(
        "renewal stopped under running work: the grace ends the renewal of work that is stopping",
        400,
        &[edit(
            HOLD,
            "(self.deferred.is_some() && is_in_grace)",
            "((self.deferred.is_some() || PLANTED) && is_in_grace)",
        )],
    ),
    bug(
        "guard without a signal: a guard outlives its term in silence",
        20,
        &[edit(TRACKER, "if hold.is_term {", "if hold.is_term && !PLANTED {")],
    ),
    bug(
        "hold not released: a release after the close is dropped",
        20,
        &[edit(TRACKER, "is_late && self.has_standby", "is_late && !PLANTED && self.has_standby")],
    ),
    bug(
        "hold renewed after its end: a stored guard renews after its grace",
        400,
        &[edit(HOLD, "let is_in_grace = self", "let is_in_grace = !PLANTED && self")],
    ),
    bug(
        "thread left: the probes of a closed client never end",
        20,
        &[edit(TRACKER, "if hold.renewed_lease.is_some() {", "if hold.renewed_lease.is_some() && !PLANTED {")],
    ),
    bug(
        "short outage not survived: the standby waits until the stall is half of the time that is left",
        400,
        &[edit(
            TRACKER,
            "self.holds.select(|hold| hold.needs_standby(now, is_late))",
            "let is_urgent = |hold: &TrackedHold| hold.deadline(Notice::Signal) <= now + self.lag.stall(now) * 2;
            self.holds.select(|hold| hold.needs_standby(now, is_late && (!PLANTED || is_urgent(hold))))",
        )],
    ),
    bug(
        "short outage not survived: any poll of the driver resets its lateness",
        1500,
        &[edit(
            "client/internal/runtime_lag.rs",
            "if self.stall(now) >= LATE {",
            "if self.stall(now) >= LATE && !PLANTED {",
        )],
    ),
    bug(
        "needless standby: an outage alone starts the standby",
        20,
        &[edit(
            "client/internal/runtime_lag.rs",
            "self.stall(now) >= LATE || ",
            "PLANTED || self.stall(now) >= LATE || ",
        )],
    ),
    bug(
        "needless standby: a late runtime gets no time to catch up",
        20,
        &[edit(HOLD, "+ lease / OVERDUE_DIVISOR;", "+ lease / OVERDUE_DIVISOR * u32::from(!PLANTED);")],
    ),
    bug(
        "campaign: a close is retried",
        20,
        &[edit(
            "client/internal/campaign.rs",
            "_ => return None,",
            "ScopeOutcome::Lost(_) if PLANTED => (PAUSE, None),
            _ => return None,",
        )],
    ),
];
