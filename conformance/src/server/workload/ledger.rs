//! State that the server confirms just before a fault, and the requests that reveal afterwards what it has lost.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use super::Workload;
use super::record::{Answer, Claim, Request, SHARED_COPY, Ticket};
use super::session::Session;
use crate::case::{Stop, Verdict};
use crate::wire::extended::{CHECKPOINTS, SHARING};

/// The key that has a checkpoint.
pub(super) const JOB: &str = "recorded";
/// The lease of the holds whose expiry the audit waits for.
const SHORT: u8 = 8;
/// The lease of the holds that outlast the audit.
const LONG: u8 = 60;
/// The first lease of a hold that depends on its renewal.
const BRIEF: u8 = 2;

/// A hold and the names of its keys.
type Entry = (Ticket, Vec<String>);

pub(crate) struct Ledger<'a> {
    workload: &'a Workload,
    base: Session<'a>,
    extended: Session<'a>,
    expiring: Vec<Entry>,
    lasting: Vec<Entry>,
    ended: Vec<Ticket>,
    /// The acquires whose request ids are durably finished (`XA-4`).
    finished: Vec<Arc<Claim>>,
}

impl<'a> Ledger<'a> {
    /// Leaves holds of every kind, ended holds, finished request ids and a checkpoint. The last tokens that it
    /// draws belong to no hold.
    pub(crate) fn write(workload: &'a Workload) -> Result<Self, Stop> {
        let mut ledger = Self {
            workload,
            base: workload.base(),
            extended: workload.extended(),
            expiring: Vec::new(),
            lasting: Vec::new(),
            ended: Vec::new(),
            finished: Vec::new(),
        };
        ledger.lasting = ledger.write_holds(LONG)?;
        if ledger.extended.is_extended {
            ledger.write_ended()?;
        }
        ledger.expiring = ledger.write_holds(SHORT)?;
        if workload.offers(CHECKPOINTS) {
            ledger.advance(workload.next_id())?;
        }
        for name in ["released-1", "released-2", "released-3"] {
            let ticket = ledger.base.hold(&[name], 1, LONG)?;
            ledger.base.insist(ticket.release())?;
            ledger.ended.push(ticket);
        }
        Ok(ledger)
    }

    fn write_holds(&mut self, lease: u8) -> Result<Vec<Entry>, Stop> {
        let hold = |session: &mut Session<'_>, names: &[&str], limit, first_lease| {
            let names: Vec<String> = names.iter().map(|name| format!("{name}-{lease}")).collect();
            let borrowed: Vec<&str> = names.iter().map(String::as_str).collect();
            Ok::<Entry, Stop>((session.hold(&borrowed, limit, first_lease)?, names))
        };
        let mut entries = vec![hold(&mut self.base, &["base"], 1, lease)?];

        // A grant from the queue may take another path than an immediate one.
        for (session, name) in [(&mut self.base, "waited"), (&mut self.extended, "also-waited")] {
            let (first, names) = hold(session, &[name], 1, lease)?;
            let ids = session.post([session.claim(&[&names[0]], 1, lease).acquire(10), first.release()])?;
            entries.extend(session.tickets(&ids)?.pop().map(|ticket| (ticket, names)));
            self.ended.push(first);
        }
        if !self.extended.is_extended {
            return Ok(entries);
        }

        let session = &mut self.extended;
        entries.push(hold(session, &["set-1", "set-2"], 1, lease)?);
        // The renewed lease is the longest, so a quarantine that ignores renewals is too short.
        let renewed = hold(session, &["renewed"], 1, BRIEF)?;
        confirm(session, renewed.0.renew(BRIEF + 1))?;
        confirm(session, renewed.0.renew(lease + lease / 4))?;
        entries.push(renewed);
        let resumed = hold(session, &["resumed"], 1, BRIEF)?;
        let copy = Arc::new(Claim { lease, ..Claim::clone(&resumed.0.claim) }).copy(1);
        entries.extend(session.insist(copy)?.ticket().map(|ticket| (ticket, resumed.1)));
        let unshortened = hold(session, &["unshortened"], 1, lease)?;
        confirm(session, unshortened.0.renew(1))?;
        entries.push(unshortened);
        if self.workload.offers(SHARING) {
            let (first, _) = hold(session, &["semaphore"], 3, lease)?;
            entries.push(hold(session, &["semaphore"], 3, lease)?);
            let renewed = hold(session, &["semaphore"], 3, BRIEF)?;
            confirm(session, renewed.0.renew(lease + 1))?;
            entries.push(renewed);
            confirm(session, first.release())?;
            self.ended.push(first);
        }
        Ok(entries)
    }

    fn write_ended(&mut self) -> Verdict {
        let session = &mut self.extended;
        let expired = session.hold(&["expired"], 1, 1)?;
        let cancelled = session.hold(&["cancelled"], 1, LONG)?;
        let unsent = session.claim(&["unsent"], 1, LONG);
        let refused = session.claim(&["cancelled"], 1, LONG);
        session.insist(refused.copy(SHARED_COPY))?;
        session.insist(cancelled.claim.cancel())?;
        session.insist(unsent.cancel())?;
        self.finished = vec![Arc::clone(&cancelled.claim), unsent, refused];
        thread::sleep(Duration::from_millis(1100));
        session.insist(expired.renew(1))?;
        self.ended.extend([cancelled, expired]);
        Ok(())
    }

    fn advance(&mut self, number: u64) -> Verdict {
        let ticket = self.extended.hold(&[JOB], 1, LONG)?;
        self.extended.insist(ticket.advance(number))?;
        self.extended.insist(ticket.release()).map(drop)
    }

    /// Excuses the loss of finished request ids, which a standalone server keeps only across a graceful restart.
    pub(crate) fn forget_finished(&mut self) {
        self.finished.clear();
    }

    /// Probes everything that [`write`](Self::write) left, and releases it. The history check judges the replies.
    pub(crate) fn audit(mut self) -> Verdict {
        self.base = self.workload.base();
        self.extended = self.workload.extended();
        self.probe_lasting()?;
        for ticket in &self.ended {
            self.extended.insist(ticket.release())?;
        }
        for claim in &self.finished {
            try_and_release(&mut self.extended, claim.copy(SHARED_COPY))?;
        }
        if self.workload.offers(CHECKPOINTS) {
            self.advance(0)?;
        }
        self.await_expiry()?;
        self.probe_lasting()?;
        for (ticket, _) in &self.lasting {
            if ticket.claim.is_extended() {
                self.extended.insist(ticket.renew(1))?;
                try_and_release(&mut self.extended, ticket.claim.copy(100))?;
            }
            self.extended.insist(ticket.release())?;
        }
        Ok(())
    }

    /// Competes for the keys of the lasting holds, without renewing them.
    fn probe_lasting(&mut self) -> Verdict {
        for (ticket, names) in &self.lasting {
            if self.workload.offers(SHARING) {
                self.extended.insist(ticket.claim.query())?;
            }
            for name in names {
                let rival = self.extended.claim(&[name], ticket.claim.limit, 5);
                try_and_release(&mut self.extended, rival.acquire(0))?;
            }
        }
        Ok(())
    }

    /// Waits for each expiring hold's keys, so that the history shows when the hold ended.
    fn await_expiry(&mut self) -> Verdict {
        let mut names: Vec<&String> = self.expiring.iter().flat_map(|(_, names)| names).collect();
        names.dedup();
        // A new leader may start every lease again.
        let settings = &self.workload.settings;
        let wait = u64::from(SHORT + SHORT / 4) + (settings.timeout + settings.tolerance).as_secs();
        let wait = u8::try_from(wait).unwrap_or(u8::MAX);
        let claims: Vec<_> = names.iter().map(|name| self.base.claim(&[name], 1, 1)).collect();
        let ids = self.base.post(claims.iter().map(|claim| claim.acquire(wait)))?;
        for (mut record, name) in self.base.wait_all(&ids)?.into_iter().zip(names) {
            if !record.answer.is_decided() {
                record = self.base.insist(self.base.claim(&[name], 1, 1).acquire(wait))?;
            }
            if record.ticket().is_none() {
                return Err(Stop::late(
                    record.to_string(),
                    "a grant, because leases still expire after a fault",
                ));
            }
        }
        Ok(())
    }
}

/// Sends a request that only a delay can keep from being confirmed.
fn confirm(session: &mut Session<'_>, request: Request) -> Verdict {
    let record = session.insist(request)?;
    match record.answer {
        Answer::Confirmed => Ok(()),
        _ => Err(Stop::disturbed(record.to_string(), "a confirmation")),
    }
}

fn try_and_release(session: &mut Session<'_>, acquire: Request) -> Verdict {
    match session.insist(acquire)?.ticket() {
        Some(ticket) => session.insist(ticket.release()).map(drop),
        None => Ok(()),
    }
}
