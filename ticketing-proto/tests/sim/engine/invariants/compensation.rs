//! A client releases dropped tickets, and grants that did not become tickets, as soon as it has a usable
//! connection (CR-3, CA-11). A closing client does not forget unclaimed grants (CC-6).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ticketing_proto::time::Instant;

use super::{Invariant, Verdict, must};
use crate::engine::facts::{CallNo, Event, Facts, ProcessNo};
use crate::engine::wire::Frame;

/// The time after which a client abandons a release.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(crate) struct Compensation {
    /// Grants that reached their client but are neither claimed nor abandoned.
    undecided: BTreeMap<CallNo, u64>,
    /// The tokens that must be released, each with the time at which that became necessary.
    owed: BTreeMap<ProcessNo, BTreeMap<u64, Instant>>,
    /// The tokens for which a release has been sent.
    released: BTreeSet<(ProcessNo, u64)>,
}

impl Invariant for Compensation {
    fn name(&self) -> &'static str {
        "compensation"
    }

    fn check(&mut self, facts: &Facts, event: &Event) -> Verdict {
        match event {
            Event::ClientReceived { process, now, frame: Frame::Acquired { token, owner, .. }, .. } => {
                let call = facts.by_owner[&(*process, *owner)];
                let asked = &facts.calls[call];
                if asked.is_cancelled || asked.is_claimed {
                    self.owe(*process, *token, *now);
                } else {
                    self.undecided.insert(call, *token);
                }
            }
            Event::Claimed { call, now, outcome, .. } => {
                if let Some(token) = self.undecided.remove(call)
                    && outcome.is_err()
                {
                    let call = &facts.calls[*call];
                    self.owe(call.process, token, call.deadline.min(*now));
                }
            }
            Event::Cancelled { call, now } => {
                if let Some(token) = self.undecided.remove(call) {
                    self.owe(facts.calls[*call].process, token, *now);
                }
            }
            Event::GaveUp { call, now } => {
                if let Some(ticket) = facts.calls[*call].ticket {
                    self.owe(facts.calls[*call].process, ticket.token, *now);
                }
            }
            Event::Begun { process, frame: Frame::Release { token, .. }, .. } => {
                self.released.insert((*process, *token));
                self.undecided
                    .retain(|&call, granted| facts.calls[call].process != *process || granted != token);
                if let Some(owed) = self.owed.get_mut(process) {
                    owed.remove(token);
                }
            }
            Event::Closed { process, is_early: true } => {
                let forgotten =
                    self.undecided.iter().find(|&(&call, _)| facts.calls[call].process == *process);
                must!(
                    forgotten.is_none(),
                    "process {process} is closed and forgets (call, token) {forgotten:?}"
                );
            }
            Event::Died { process } => {
                self.owed.remove(process);
                self.undecided.retain(|&call, _| facts.calls[call].process != *process);
            }
            Event::ClientTurnEnds { process, now, is_idle, .. } => {
                self.expire_unclaimed_grants(facts, *process, *now);
                if !is_idle {
                    return Ok(());
                }
                let Some(owed) = self.owed.get_mut(process) else { return Ok(()) };
                owed.retain(|_, &mut since| *now < since + RELEASE_TIMEOUT);
                must!(owed.is_empty(), "process {process} does not release {owed:?}");
            }
            _ => {}
        }
        Ok(())
    }
}

impl Compensation {
    /// Requires the release of grants that were not claimed by their deadline (CA-7).
    fn expire_unclaimed_grants(&mut self, facts: &Facts, process: ProcessNo, now: Instant) {
        let undecided = std::mem::take(&mut self.undecided);
        for (number, token) in undecided {
            let call = &facts.calls[number];
            if call.process == process && call.deadline <= now {
                self.owe(process, token, call.deadline);
            } else {
                self.undecided.insert(number, token);
            }
        }
    }

    fn owe(&mut self, process: ProcessNo, token: u64, now: Instant) {
        if !self.released.contains(&(process, token)) {
            self.owed.entry(process).or_default().insert(token, now);
        }
    }
}
