//! Decides when a follower suspects the leader of having a bad link, from one round of probes at a time.
//!
//! A leader cannot distinguish its own bad link from a bad network, in which an election would only cost the holders
//! their leases. A follower can, because it probes all voters at the same moment and compares their replies.

#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, VecDeque};

use crate::peer::Suspect;

/// The number of recent rounds that a follower compares.
const WINDOW: usize = 20;
/// The number of late replies in the window from which the leader can be a suspect. Rounds are half an election
/// timeout apart, so a single pause that causes no election stays below it.
const LATE_REPLIES: usize = 4;
/// The maximum number of times that the observation of a new leader doubles.
const MAX_DOUBLINGS: u32 = 6;

/// The rule for suspecting a leader.
#[derive(Default)]
pub(super) struct Suspicion {
    leader: u64,
    /// The number of rounds since the leader changed.
    rounds: usize,
    /// The nodes that were prompt in each recent round, oldest first.
    window: VecDeque<BTreeSet<u64>>,
    /// Whether this leader has been a suspect since its last window without a late reply.
    was_suspect: bool,
    /// The number of suspects in a row before this leader. Each doubles the time for which this leader is observed
    /// first, because an overload moves with the role.
    doublings: u32,
}

impl Suspicion {
    /// Notes the current leader, which may be this node. Earlier rounds count only if the leader is the same node.
    pub(super) fn set_leader(&mut self, leader: u64) {
        if leader != self.leader {
            let doublings = (self.doublings + u32::from(self.was_suspect)).min(MAX_DOUBLINGS);
            *self = Self { leader, doublings, ..Self::default() };
        }
    }

    /// Records a round, and returns the leader if it was often late while a quorum never was.
    ///
    /// `prompt` has this node and the peers that replied in time. Joint consensus has two `voter_sets`.
    pub(super) fn record(&mut self, prompt: BTreeSet<u64>, voter_sets: &[BTreeSet<u64>]) -> Option<Suspect> {
        self.rounds = self.rounds.saturating_add(1);
        if self.window.len() == WINDOW {
            self.window.pop_front();
        }
        self.window.push_back(prompt);
        let late_replies = self.late_replies(self.leader);
        if self.rounds >= WINDOW && late_replies == 0 {
            self.was_suspect = false;
            self.doublings = 0;
        }
        let is_suspect = self.rounds >= WINDOW << self.doublings
            && late_replies >= LATE_REPLIES
            && voter_sets.iter().all(|voters| self.has_prompt_majority(voters));
        self.was_suspect |= is_suspect;
        is_suspect.then_some(Suspect { leader: self.leader, late_replies, probes: WINDOW })
    }

    fn late_replies(&self, node: u64) -> usize {
        self.window.iter().filter(|prompt| !prompt.contains(&node)).count()
    }

    fn has_prompt_majority(&self, voters: &BTreeSet<u64>) -> bool {
        let never_late = voters.iter().filter(|&&voter| self.late_replies(voter) == 0);
        2 * never_late.count() > voters.len()
    }
}
