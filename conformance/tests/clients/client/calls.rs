//! The model client's API: acquire, cancel, release and close.

use std::time::{Duration, Instant};

use super::{Acquire, AcquireArgs, Client, Done, Outcome, Release};
use crate::fault::Fault;

impl Client {
    pub(crate) fn acquire(&mut self, args: &AcquireArgs, done: Done) -> Option<u64> {
        if let Fault::AlwaysReturns(result) = self.fault {
            done(result.into());
            return None;
        }
        match self.begin(args) {
            Ok(mut acquire) => {
                acquire.done = Some(done);
                let Some(owner) = self.next_owner else {
                    acquire.done.take().into_iter().for_each(|done| done("owners_exhausted".into()));
                    return None;
                };
                self.next_owner = match self.fault {
                    Fault::OwnersWrap => Some(owner.wrapping_add(1).max(1)),
                    _ => owner.checked_add(1),
                };
                self.acquires.insert(owner, acquire);
                Some(owner)
            }
            Err(outcome) => {
                done(outcome);
                None
            }
        }
    }

    fn begin(&self, args: &AcquireArgs) -> Result<Acquire, Outcome> {
        let key = self.check_key(&args.key)?;
        let wait = self.span("wait", args.wait, 0, 255)?;
        let wait = if self.is(Fault::WaitsForAMinute) { wait.min(60) } else { wait };
        let lease = self.span("lease", args.lease, 1, 250)?;
        if args.budget > 250_000 {
            return Err(Outcome {
                field: Some(("min_work_budget", 250_000)),
                .."unsupported_duration".into()
            });
        }
        if args.grace > 10_000 {
            return Err(Outcome { field: Some(("response_grace", 10_000)), .."unsupported_duration".into() });
        }
        if args.budget > lease * 1000 {
            return Err("insufficient_lease".into());
        }
        if self.closing_until.is_some() && !self.is(Fault::AcquiresAfterClose) {
            return Err("closed".into());
        }
        if self.is_refused() {
            return Err("auth".into());
        }
        if !args.may_wait && self.acquires.len() >= self.max_in_flight {
            return Err("client_capacity".into());
        }
        let budget =
            if self.is(Fault::RoundsTheBudget) { args.budget.next_multiple_of(1000) } else { args.budget };
        let now = Instant::now();
        Ok(Acquire {
            key,
            wait,
            lease,
            budget: Duration::from_millis(budget),
            grace: Duration::from_millis(if self.is(Fault::NoGrace) { 0 } else { args.grace }),
            called_at: now,
            deadline: now + Duration::from_secs(if wait == 0 { 5 } else { wait }),
            done: None,
            link: None,
            sent_at: now,
            not_before: None,
            for_leader_until: None,
            pauses: 0,
        })
    }

    fn check_key(&self, text: &str) -> Result<Vec<u8>, Outcome> {
        let invalid = |rule, len| Err(Outcome { rule: Some((rule, len)), ..Outcome::from("invalid_key") });
        match text.as_bytes() {
            [] => invalid("empty", None),
            key if key.len() > 128 => invalid("too_long", Some(key.len())),
            key if key.contains(&b' ') => invalid("space", None),
            key if key.contains(&b'\n') => invalid("lf", None),
            key if key.contains(&b'\r') && !self.is(Fault::SendsCr) => invalid("cr", None),
            key => Ok(key.to_vec()),
        }
    }

    fn span(&self, field: &'static str, ms: u64, min: u64, max: u64) -> Result<u64, Outcome> {
        let secs = if self.is(Fault::RoundsDown) { ms / 1000 } else { ms.div_ceil(1000) };
        match secs {
            secs if (min..=max).contains(&secs) => Ok(secs),
            secs if self.is(Fault::Clamps) => Ok(secs.clamp(min, max)),
            _ => Err(Outcome { field: Some((field, max * 1000)), ..Outcome::from("unsupported_duration") }),
        }
    }

    pub(crate) fn cancel(&mut self, owner: u64) {
        let Some(acquire) = self.acquires.get_mut(&owner) else { return };
        acquire.done = None;
        let is_unsent = acquire.link.is_none();
        if (is_unsent && !self.is(Fault::SendsCancelled))
            || (!is_unsent && self.is(Fault::ForgetsCancelledAcquires))
        {
            self.acquires.remove(&owner);
        }
    }

    pub(crate) fn release(&mut self, key: &str, token: u64, done: Done) {
        let from = self.tickets.remove(&token);
        if self.is_closed {
            return done("unconfirmed".into());
        }
        self.queue_release(key.as_bytes(), token, from, Some(done));
    }

    pub(crate) fn drop_ticket(&mut self, key: &str, token: u64) {
        let from = self.tickets.remove(&token);
        if !self.is_closed && !self.is(Fault::KeepsDroppedTickets) {
            self.queue_release(key.as_bytes(), token, from, None);
        }
    }

    /// Queues a release. `from` is the link and session that delivered the grant.
    pub(super) fn queue_release(
        &mut self,
        key: &[u8],
        token: u64,
        from: Option<(usize, u64)>,
        done: Option<Done>,
    ) {
        let background = self.releases.values().filter(|release| release.done.is_none()).count();
        let max = if self.is(Fault::FewerReleaseSlots) { 256 } else { 512 };
        if done.is_none() && background >= max && !self.is(Fault::NoBoundForReleases) {
            return;
        }
        let deadline = Instant::now() + Duration::from_secs(5);
        let (key, links) = (key.to_vec(), Vec::new());
        self.releases
            .insert(token, Release { key, deadline, done, from, links, not_before: None, pauses: 0 });
    }

    pub(crate) fn close(&mut self, done: Done) {
        self.closing_until = Some(Instant::now() + Duration::from_secs(5));
        self.when_closed = Some(done);
        let owners: Vec<_> = self.acquires.keys().copied().collect();
        for owner in owners {
            if self.acquires[&owner].link.is_none() {
                self.end(owner, "closed");
            } else if let Some(done) = self.acquires.get_mut(&owner).and_then(|acquire| acquire.done.take()) {
                done("indeterminate".into());
            }
        }
        if self.is(Fault::RejectsReleasesAfterClose) {
            self.closing_until = Some(Instant::now());
            self.finish_close();
        }
    }
}
