//! Records the notable events of the entries that this node applies promptly.
//!
//! Entries carry no times. A node therefore records an entry only if its leader had not reached it a moment ago.
//! That excludes a replay after a restart, and the backlog of a node that was frozen or cut off.

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use ticketing_host::server::history::{Ending, History, Notable};
use ticketing_proto::id::Token;
use ticketing_proto::lock::history::{MIN_DURATION, TokenTimes};
use ticketing_proto::lock::{Change, Holds};
use tokio::time::Instant;

use super::ages::Ages;
use crate::record::Place;

/// The longest delay with which an entry is recorded, apart from the network's. It spans two probes of the leader.
const MAX_DELAY: Duration = Duration::from_millis(2500);
/// The maximum number of token ranges with unknown times. Older ones are merged.
const MAX_UNKNOWN: usize = 64;
/// The number of terms whose leaders are remembered.
const MAX_TERMS: usize = 8;

/// A recent observation of how far a member had got.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Observation {
    pub(crate) member: u64,
    pub(crate) term: u64,
    /// The member's last applied index, if it was serving as the leader.
    pub(crate) led_until: Option<u64>,
    /// A time at or before the observation.
    pub(crate) at: Instant,
    pub(crate) round_trip: Duration,
}

impl Observation {
    fn is_fresh(&self, now: Instant) -> bool {
        now <= self.at + MAX_DELAY + 3 * self.round_trip
    }

    /// Returns whether an entry that this member proposed was committed after the observation.
    fn precedes(&self, entry: Place) -> bool {
        let is_later_in_term = self.led_until.is_some_and(|applied| applied < entry.index);
        self.term < entry.term || (self.term == entry.term && is_later_in_term)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Witness {
    history: Option<Arc<History>>,
    observations: Vec<Observation>,
    /// The leader of each recent term.
    leaders: BTreeMap<u64, u64>,
    /// The tokens that were issued at unknown times, in ascending order.
    unknown: VecDeque<RangeInclusive<u64>>,
    /// The last hold that an operator broke. Its release is not a second event.
    last_broken: Option<Token>,
}

impl Witness {
    pub(crate) fn record_in(&mut self, history: Arc<History>) {
        self.history = Some(history);
    }

    pub(crate) fn add(&mut self, observation: Observation) {
        let now = Instant::now();
        self.observations.retain(|earlier| earlier.is_fresh(now));
        // A node that is starting may not have loaded its term.
        if observation.term > 0 {
            self.observations.push(observation);
        }
    }

    pub(crate) fn set_leader(&mut self, term: u64, leader: u64) {
        self.leaders.insert(term, leader);
        if self.leaders.len() > MAX_TERMS {
            self.leaders.pop_first();
        }
    }

    /// Returns an observer for the entry that is about to be applied, if it was committed just now.
    pub(super) fn observe<'a>(&'a mut self, entry: Place, ages: &'a Ages) -> Option<Observer<'a>> {
        let history = Arc::clone(self.history.as_ref()?);
        let leader = *self.leaders.get(&entry.term)?;
        let now = Instant::now();
        let mut of_leader = self.observations.iter().filter(|observation| observation.member == leader);
        if !of_leader.any(|observation| observation.is_fresh(now) && observation.precedes(entry)) {
            return None;
        }
        let newest_old = ages.newest_older_than(MIN_DURATION, now);
        Some(Observer { witness: self, history, ages, now, newest_old, events: Vec::new() })
    }

    /// Notes that changes were applied without an observer, and issued these tokens.
    pub(super) fn missed(&mut self, tokens: RangeInclusive<u64>) {
        if let Some(history) = &self.history {
            history.missed_entries();
        }
        self.add_unknown(tokens);
    }

    /// Notes that the ages of the tokens up to `last_given` were lowered, so that they are only bounds.
    pub(crate) fn doubt_ages(&mut self, last_given: u64) {
        self.unknown.clear();
        self.unknown.push_back(0..=last_given);
    }

    fn add_unknown(&mut self, tokens: RangeInclusive<u64>) {
        match self.unknown.back_mut() {
            _ if tokens.is_empty() => {}
            Some(last) if last.end() + 1 >= *tokens.start() => *last = *last.start()..=*tokens.end(),
            _ => self.unknown.push_back(tokens),
        }
        if self.unknown.len() > MAX_UNKNOWN {
            self.unknown[1] = *self.unknown[0].start()..=*self.unknown[1].end();
            self.unknown.pop_front();
        }
    }
}

/// Collects the events of one entry.
pub(super) struct Observer<'a> {
    witness: &'a mut Witness,
    history: Arc<History>,
    ages: &'a Ages,
    now: Instant,
    newest_old: u64,
    events: Vec<Notable>,
}

impl Observer<'_> {
    /// Notes a change that is about to be applied to `holds`.
    #[inline]
    pub(super) fn see(&mut self, holds: &Holds, change: &Change<'_>) {
        if !change.may_be_notable(self.newest_old) {
            return;
        }
        let Some(event) = holds.notable(change, self) else { return };
        match event.outcome {
            Ending::Broken => self.witness.last_broken = event.token,
            Ending::Released if event.token == self.witness.last_broken => return,
            _ => {}
        }
        self.events.push(event);
    }

    pub(super) fn finish(self) {
        self.history.saw_entry(SystemTime::now());
        self.history.record(self.events);
    }
}

impl TokenTimes for Observer<'_> {
    fn age(&self, token: Token) -> Duration {
        self.ages.age(token, self.now)
    }

    fn is_exact(&self, token: Token) -> bool {
        !self.witness.unknown.iter().any(|range| range.contains(&token.value()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn witness() -> Witness {
        let mut witness = Witness::default();
        witness.record_in(Arc::new(History::of_node()));
        witness.set_leader(4, 1);
        witness.set_leader(5, 2);
        witness
    }

    fn observation(member: u64, term: u64, led_until: Option<u64>) -> Observation {
        Observation { member, term, led_until, at: Instant::now(), round_trip: Duration::ZERO }
    }

    fn records(witness: &mut Witness, term: u64, index: u64) -> bool {
        witness.observe(Place { term, index }, &Ages::default()).is_some()
    }

    #[tokio::test(start_paused = true)]
    async fn only_entries_that_the_leader_reached_just_now_are_recorded() {
        let mut witness = witness();
        witness.add(observation(1, 4, Some(100)));
        assert!(!records(&mut witness, 4, 100), "a replay");
        assert!(records(&mut witness, 4, 101));
        tokio::time::advance(2 * MAX_DELAY).await;
        assert!(!records(&mut witness, 4, 101), "a backlog");
    }

    #[tokio::test(start_paused = true)]
    async fn a_follower_vouches_only_for_its_own_later_terms() {
        let mut witness = witness();
        witness.add(observation(3, 4, None));
        witness.add(observation(1, 4, None));
        assert!(!records(&mut witness, 4, 101), "its leader has restarted");
        assert!(!records(&mut witness, 5, 102), "both may be cut off from its leader");
        witness.add(observation(2, 4, None));
        assert!(records(&mut witness, 5, 102));
    }

    #[test]
    fn unknown_tokens_stay_unknown_in_bounded_memory() {
        let mut witness = witness();
        let tokens = || (1..1000).map(|number| 10 * number);
        tokens().for_each(|token| witness.missed(token..=token));
        assert_eq!(witness.unknown.len(), MAX_UNKNOWN);
        assert!(tokens().all(|token| witness.unknown.iter().any(|range| range.contains(&token))));
        assert_eq!(witness.unknown.back(), Some(&(9990..=9990)));
    }
}
