//! A key has no more valid tickets than any of their limits allows, each with its own slot (SH-2, SH-4). A
//! multi-key hold is exclusive for each of its keys. A restarted server forgets its holds, so this applies
//! within each server incarnation.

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
            Event::Claimed { call, time, outcome: Ok(grant), .. } => {
                let call = &facts.calls[*call];
                let share = (call.limit, call.slot);
                call.keys().try_for_each(|key| self.check_fits(facts, *time, grant.token.value(), key, share))
            }
            Event::SetHeld { token, keys, time, until } => {
                keys.iter().try_for_each(|key| self.check_fits(facts, *time, *token, key, (1, 0)))?;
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
    fn check_fits(&self, facts: &Facts, time: Time, token: u64, key: &Key, share: (u16, u16)) -> Verdict {
        let ((mut limit, slot), mut count) = (share, 1);
        must!(slot < limit, "{token} has slot {slot} with limit {limit}");
        let incarnation = facts.incarnation_of(token);
        for other in facts.calls.iter().filter(|other| other.keys().any(|held| held == key)) {
            if let Some(ticket) = &other.ticket {
                let is_over = ticket.is_given_up || ticket.valid_until <= time;
                if is_over || facts.incarnation_of(ticket.token) != incarnation {
                    continue;
                }
                (limit, count) = (limit.min(other.limit), count + 1);
                must!(
                    count <= limit && other.slot != slot,
                    "{token} is holder {count} of {key}, in slot {slot}, while there is {other:?}"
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
