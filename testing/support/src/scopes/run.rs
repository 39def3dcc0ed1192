//! Drives one `Scope`, and checks what its broker alone can show: the time of the signal, and of the release.

use ticketing_proto::checkpoint::Checkpoint;
use ticketing_proto::client::{Broker, Event, Loss, Scope, ScopeAction, ScopeOutcome};
use ticketing_proto::id::Token;
use ticketing_proto::key::Key;
use ticketing_proto::time::Instant;

use super::{Script, ensure};

/// A step of a call, for the [`Ledger`](super::Ledger).
#[derive(Debug)]
pub enum Progress {
    Started { token: Token, checkpoint: Option<Checkpoint> },
    CallerStopped,
    Signalled { loss: Option<Loss>, has_ticket: bool },
    RenewedInGrace,
    WorkEnded { is_success: bool, has_ticket: bool },
    Warned,
    Finished(ScopeOutcome),
}

/// A scoped call and its simulated work. Its times are on the client's clock.
#[derive(Debug)]
pub struct Run {
    key: Key,
    script: Script,
    scope: Scope,
    stops_at: Option<Instant>,
    work: Option<Work>,
    is_closing: bool,
}

#[derive(Debug)]
struct Work {
    token: Token,
    ends_at: Instant,
    valid_until: Instant,
    /// When the grace starts, by this module's own calculation.
    signal_at: Instant,
    is_signalled: bool,
}

impl Run {
    pub fn new(now: Instant, key: &str, label: &str, script: &Script) -> Self {
        let options = script.options(label);
        let mut scope = match script.job {
            Some(job) => Scope::job(now, key, &options, job),
            None => Scope::new(now, &[key], &options),
        };
        let wall_clock = now.since_origin().as_secs();
        scope.handle_wall_clock(wall_clock, wall_clock + 60, None);
        Self {
            key: Key::new(key.as_bytes()).expect("a valid key"),
            script: script.clone(),
            scope,
            stops_at: script.stopped_after.map(|after| now + after),
            work: None,
            is_closing: false,
        }
    }

    pub const fn key(&self) -> &Key {
        &self.key
    }

    pub fn poll_timeout(&self) -> Option<Instant> {
        let work_end = self.work.as_ref().map(|work| work.ends_at);
        [self.scope.poll_timeout(), self.stops_at, work_end].into_iter().flatten().min()
    }

    /// Takes an event of the broker, which the scope itself does not need.
    pub fn handle_event(&mut self, now: Instant, event: Event) {
        if let (Event::Lost { token, .. }, Some(work)) = (event, &mut self.work)
            && token == work.token
        {
            work.valid_until = work.valid_until.min(now);
            work.signal_at = work.signal_at.min(now);
        }
    }

    /// Takes the next step that is due. Call it after draining the broker's events, until it returns `None`.
    pub fn step(
        &mut self,
        now: Instant,
        broker: &mut Broker,
        is_closing: bool,
    ) -> Result<Option<Progress>, String> {
        self.is_closing = is_closing;
        // After a pause, the work can end before the scope has seen its timeout. It must see an early loss first.
        if let Some(work) = self.work.take_if(|work| work.ends_at <= now && work.valid_until < now) {
            return Ok(Some(self.end_work(now, &work)));
        }
        if self.stops_at.take_if(|at| *at <= now).is_some() {
            self.scope.stop(now, "shutdown");
            return Ok(Some(Progress::CallerStopped));
        }
        if let Some(action) = self.scope.drive(now, broker) {
            return self.handle_action(now, broker, action).map(Some);
        }
        if self.follow_ticket(now, broker)? {
            return Ok(Some(Progress::RenewedInGrace));
        }
        if let Some(work) = self.work.as_ref().filter(|work| !work.is_signalled) {
            let is_in_time = now < work.signal_at && self.scope.poll_timeout() == Some(work.signal_at);
            ensure!(is_in_time && !is_closing, "SC-3: the signal is not on time at {now:?}: {self:?}");
        }
        Ok(self.work.take_if(|work| work.ends_at <= now).map(|work| self.end_work(now, &work)))
    }

    fn end_work(&mut self, now: Instant, work: &Work) -> Progress {
        let is_success = self.script.is_success;
        self.scope.handle_work_end(now, is_success.ok_or("error"));
        Progress::WorkEnded { is_success, has_ticket: now < work.valid_until && !self.is_closing }
    }

    fn handle_action(
        &mut self,
        now: Instant,
        broker: &mut Broker,
        action: ScopeAction,
    ) -> Result<Progress, String> {
        match (action, &mut self.work) {
            (ScopeAction::Start { token, checkpoint, .. }, None) => {
                let validity = self.validity(broker, token).filter(|&(signal_at, _)| now < signal_at);
                let (signal_at, valid_until) =
                    validity.ok_or("SC-2: the work starts although its signal is due")?;
                let ends_at = now + self.script.works_for;
                self.work = Some(Work { token, ends_at, valid_until, signal_at, is_signalled: false });
                Ok(Progress::Started { token, checkpoint })
            }
            (ScopeAction::Stop(loss), Some(work)) if !work.is_signalled => {
                let is_due = loss.is_none() || now >= work.signal_at || self.is_closing;
                ensure!(is_due, "SC-3: {work:?} is signalled early, at {now:?}");
                work.is_signalled = true;
                work.ends_at = work.ends_at.min(now + self.script.stops_within);
                Ok(Progress::Signalled { loss, has_ticket: now < work.valid_until })
            }
            (ScopeAction::Warn(_), _) => Ok(Progress::Warned),
            (ScopeAction::Finish(outcome), None) => {
                let next = self.scope.drive(now, broker);
                ensure!(next.is_none(), "SC-6: {next:?} follows {outcome:?}");
                Ok(Progress::Finished(outcome))
            }
            (action, work) => Err(format!("{action:?} does not fit the work {work:?}")),
        }
    }

    /// Returns when the grace of a ticket starts, and when the ticket ends.
    fn validity(&self, broker: &Broker, token: Token) -> Option<(Instant, Instant)> {
        let until = broker.valid_until(&self.key, token)?;
        if broker.deadlines(&self.key, token)?.loss_at(until) == Loss::MaxHold {
            return Some((until, until));
        }
        Some((Instant::from_origin(until.since_origin().saturating_sub(self.script.grace())), until))
    }

    /// Checks that running work keeps its ticket, and returns whether a renewal has come too late to prevent its signal.
    fn follow_ticket(&mut self, now: Instant, broker: &Broker) -> Result<bool, String> {
        let validity = self.work.as_ref().and_then(|work| self.validity(broker, work.token));
        let Some(work) = self.work.as_mut().filter(|work| now < work.valid_until && !self.is_closing) else {
            return Ok(false);
        };
        let (signal_at, valid_until) = validity.ok_or("SC-5: the lock is released while the work runs")?;
        let is_renewed = valid_until > work.valid_until;
        work.valid_until = valid_until;
        if now < work.signal_at {
            work.signal_at = signal_at;
        }
        Ok(is_renewed && now >= work.signal_at)
    }
}
