//! A key has at most one valid ticket at a time, and a multi-key hold counts for each of its keys. A
//! restarted server forgets its holds, so this applies within each server incarnation.

use super::{Invariant, Verdict, must};
use crate::engine::clock::Time;
use crate::engine::facts::{Event, Facts};
use crate::engine::wire::Key;

#[derive(Default)]
pub(crate) struct OneTicket {
    sets: Vec<Set>,
}

#[derive(Debug)]
struct Set {
    token: u64,
    keys: Vec<Key>,
    until: Time,
}

impl Invariant for OneTicket {
    fn name(&self) -> &'static str {
        "one ticket"
    }

    fn check(&mut self, facts: &Facts, event: &Event) -> Verdict {
        match event {
            Event::Claimed { call, time, outcome: Ok(grant), .. } => facts.calls[*call]
                .keys()
                .try_for_each(|key| self.check_free(facts, *time, grant.token.value(), key)),
            Event::SetHeld { token, keys, time, until } => {
                keys.iter().try_for_each(|key| self.check_free(facts, *time, *token, key))?;
                self.sets.retain(|set| *time < set.until);
                self.sets.push(Set { token: *token, keys: keys.clone(), until: *until });
                Ok(())
            }
            Event::SetGaveUp { token } => {
                self.sets.retain(|set| set.token != *token);
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

impl OneTicket {
    fn check_free(&self, facts: &Facts, time: Time, token: u64, key: &Key) -> Verdict {
        let incarnation = facts.incarnation_of(token);
        for other in facts.calls.iter().filter(|other| other.keys().any(|held| held == key)) {
            if let Some(ticket) = &other.ticket {
                let is_over = ticket.is_given_up || ticket.valid_until <= time;
                must!(
                    is_over || facts.incarnation_of(ticket.token) != incarnation,
                    "{token} is given for {key} while there is {ticket:?} of {other:?}"
                );
            }
        }
        for set in self.sets.iter().filter(|set| set.keys.contains(key)) {
            let is_over = set.until <= time || facts.incarnation_of(set.token) != incarnation;
            must!(is_over, "{token} is given for {key} while there is {set:?}");
        }
        Ok(())
    }
}
