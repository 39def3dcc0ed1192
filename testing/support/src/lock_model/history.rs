//! The committed holders of each key over time, against which slots and queries are checked.

use std::collections::BTreeMap;

use ticketing_proto::key::KeyRef;
use ticketing_proto::lock::Holds;
use ticketing_proto::sharing::{KeyState, Version};

/// The token, slot and limit of each hold, oldest first.
type Holders = Vec<(u64, u16, u16)>;

/// The history of one key.
pub(crate) struct History {
    key: KeyRef<'static>,
    /// Every committed state, in order.
    states: Vec<Holders>,
    versions: Vec<(Version, Holders)>,
    slots: BTreeMap<u64, u16>,
}

impl History {
    pub(crate) fn new(key: KeyRef<'static>) -> Self {
        Self { key, states: vec![Vec::new()], versions: Vec::new(), slots: BTreeMap::new() }
    }

    /// Records the state after a command or a snapshot, and checks its limits and slots (`SH-2`, `SH-4`).
    pub(crate) fn record(&mut self, replica: &Holds) {
        let holds =
            replica.shares(self.key).map(|(hold, slot, limit, _)| (hold.token.value(), slot, limit.get()));
        let holders: Holders = holds.collect();
        for &(token, slot, limit) in &holders {
            assert!(holders.len() <= limit.into(), "a limit is exceeded: {holders:?}");
            let is_free = |&slot: &u16| holders.iter().all(|other| other.0 == token || other.1 != slot);
            let lowest = (0..limit).find(is_free).expect("a slot is free");
            assert_eq!(slot, *self.slots.entry(token).or_insert(lowest), "the slot of {token}");
        }
        if holders != self.states[self.latest()] {
            self.states.push(holders);
        }
    }

    /// Returns the index of the current state.
    pub(crate) fn latest(&self) -> usize {
        self.states.len() - 1
    }

    /// Returns the slot of `token` if its hold is committed and has not ended.
    pub(crate) fn slot(&self, token: u64) -> Option<u16> {
        self.states[self.latest()].iter().find(|hold| hold.0 == token).map(|hold| hold.1)
    }

    /// Checks the reply to a query that was sent in state `since` (`WA-3`, `WA-5`).
    pub(crate) fn check_reply(&mut self, since: usize, state: &KeyState) {
        let holders: Holders = state
            .holders
            .iter()
            .map(|holder| (holder.token.value(), holder.slot, holder.limit.get()))
            .collect();
        assert_eq!(usize::from(state.holder_count), holders.len());
        assert!(self.states[since..].contains(&holders), "stale or not committed: {holders:?}");
        for (version, other) in &self.versions {
            assert_eq!(*version == state.version, *other == holders, "{other:?} and {holders:?}");
        }
        self.versions.push((state.version, holders));
    }

    /// Returns the version in a recent reply.
    pub(crate) fn recent_version(&self, back: usize) -> Option<Version> {
        self.versions.iter().nth_back(back).map(|&(version, _)| version)
    }

    /// Returns whether `version` names the current state.
    pub(crate) fn is_current(&self, version: Option<Version>) -> bool {
        self.versions.iter().any(|known| Some(known.0) == version && known.1 == self.states[self.latest()])
    }
}
