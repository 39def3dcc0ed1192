//! Keeps the results of renewals, advances, cancels, pings and queries until the application claims them.

use alloc::collections::{BTreeMap, VecDeque};

use super::calls::{Answer, Outcome};
use super::error::CallError;
use super::event::{CallId, Event};

#[derive(Debug)]
enum Claim {
    /// Contains the event that announces the result.
    Pending(Event),
    Ended(Outcome),
}

#[derive(Default, Debug)]
pub(super) struct CallResults {
    claims: BTreeMap<CallId, Claim>,
    pub(super) events: VecDeque<Event>,
}

impl CallResults {
    /// Registers a call whose result `event` will announce.
    pub(super) fn expect(&mut self, id: CallId, event: Event) {
        self.claims.insert(id, Claim::Pending(event));
    }

    /// Stores the result of a call, if the application waits for it.
    pub(super) fn complete(&mut self, id: CallId, outcome: Outcome) {
        if let Some(&Claim::Pending(event)) = self.claims.get(&id) {
            self.claims.insert(id, Claim::Ended(outcome));
            self.events.push_back(event);
        }
    }

    pub(super) fn has_result(&self, id: CallId) -> bool {
        matches!(self.claims.get(&id), Some(Claim::Ended(_)))
    }

    /// Takes the result of a call, if it has ended and `extract` accepts its answer.
    pub(super) fn claim<T>(
        &mut self,
        id: CallId,
        extract: fn(Answer) -> Option<T>,
    ) -> Option<Result<T, CallError>> {
        let Claim::Ended(outcome) = self.claims.get(&id)? else { return None };
        let result = outcome.clone().map(extract).transpose()?;
        self.forget(id);
        Some(result)
    }

    pub(super) fn forget(&mut self, id: CallId) {
        self.claims.remove(&id);
    }
}
