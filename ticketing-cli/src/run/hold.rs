//! Keeps the lock for `--hold-at-least`.
//!
//! The whole remaining time is taken as the lease, up to the protocol's maximum, so that an outage does not
//! end the hold. Renewals continue at the usual interval to detect a lost lock.

use std::cell::Cell;
use std::future::pending;
use std::time::Duration;

use ticketing_proto::limits::MAX_LEASE;
use ticketing_tokio::{CallError, Instant, now};
use tokio::time::{sleep, timeout};

use super::monitor::Monitor;
use crate::clock::sleep_interval;
use crate::lock::client::Held;
use crate::lock::plan::Plan;
use crate::lock::signals::Signals;

const MIN_LEASE: Duration = Duration::from_secs(1);
/// The pause after a failed renewal.
const RETRY: Duration = Duration::from_millis(250);
/// The longest that the first renewal delays the command.
const START_DELAY: Duration = Duration::from_secs(1);

/// How the wait for the minimum hold ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum HoldEnd {
    /// The time has passed.
    Elapsed,
    /// The lease covers the rest as the server counts it, so the lock must be left to expire.
    LeftToExpire,
    Interrupted,
    /// No renewal was confirmed in time, and the lease ended this much too early.
    Expired(Duration),
    /// The server no longer has the lock.
    Lost,
}

#[derive(Debug)]
pub(super) struct MinimumHold<'a> {
    held: &'a Held,
    plan: Plan,
    until: Instant,
    /// Whether the hold needs renewals to last until `until`.
    exceeds_lease: bool,
    /// When the last confirmed renewal was sent.
    confirmed: Cell<Option<Instant>>,
}

impl<'a> MinimumHold<'a> {
    pub(super) fn new(held: &'a Held, plan: Plan) -> Self {
        let until = held.since + plan.hold_at_least;
        let exceeds_lease = plan.renews && until > held.valid_until() && !held.is_at_max_hold(plan);
        Self { held, plan, until, exceeds_lease, confirmed: Cell::new(None) }
    }

    pub(super) fn remaining(&self) -> Duration {
        self.until.saturating_since(now())
    }

    /// Returns whether the minimum hold is not known to be complete. The lease may have expired before its
    /// end.
    pub(super) fn is_pending(&self) -> bool {
        now().min(self.held.valid_until()) < self.until
    }

    /// Returns whether the server has confirmed that the lock was still held at `instant`.
    pub(super) fn was_held_at(&self, instant: Instant) -> bool {
        self.confirmed.get().is_some_and(|sent| sent >= instant)
    }

    /// Extends the lease before the command starts. A slow server delays the command only briefly.
    pub(super) async fn secure(&self) {
        if self.exceeds_lease {
            _ = timeout(START_DELAY.min(self.plan.lease / 10), self.renew()).await;
        }
    }

    /// Keeps the lease extended while the command runs.
    pub(super) async fn maintain(&self) -> ! {
        if !self.exceeds_lease {
            pending::<()>().await;
        }
        if self.confirmed.get().is_some() {
            sleep(self.plan.lease / 3).await;
        }
        self.renew_repeatedly().await
    }

    /// Waits out the rest of the minimum hold after the command has exited.
    pub(super) async fn finish(&self, monitor: &Monitor, signals: &mut Signals) -> HoldEnd {
        tokio::select! {
            biased;
            _ = signals.next_terminating() => HoldEnd::Interrupted,
            end = self.watch(monitor) => end,
            never = self.renew_repeatedly() => match never {},
        }
    }

    async fn watch(&self, monitor: &Monitor) -> HoldEnd {
        let mut reported = Instant::ORIGIN;
        loop {
            let now = now();
            let valid_until = self.held.valid_until();
            if self.held.is_lost() {
                return HoldEnd::Lost;
            } else if now >= self.until && valid_until >= self.until {
                return HoldEnd::Elapsed;
            } else if now >= valid_until {
                return match self.plan.renews {
                    // Both limits are the same, but were counted from slightly different instants.
                    true if self.held.is_at_max_hold(self.plan) => HoldEnd::Elapsed,
                    true => HoldEnd::Expired(self.until.saturating_since(valid_until)),
                    false => HoldEnd::LeftToExpire,
                };
            }
            if valid_until > reported {
                monitor.note_renewal(valid_until);
                reported = valid_until;
            }
            sleep(sleep_interval(now, self.until.min(valid_until))).await;
        }
    }

    async fn renew_repeatedly(&self) -> ! {
        while !self.remaining().is_zero() {
            match self.renew().await {
                Ok(()) => sleep(self.plan.lease / 3).await,
                Err(CallError::NotHeld | CallError::Unsupported) => break,
                Err(_) => sleep(RETRY).await,
            }
        }
        pending().await
    }

    async fn renew(&self) -> Result<(), CallError> {
        let sent = now();
        let remaining = self.remaining();
        let longest = if self.plan.renews { MAX_LEASE } else { self.plan.lease };
        // Add a margin, because the client subtracts 0.1% from the lease for clock drift (`CD-3`).
        self.held.renew_for((remaining + remaining / 500).clamp(MIN_LEASE, longest)).await?;
        self.confirmed.set(Some(sent));
        Ok(())
    }
}
