//! The holds that share one key (`SH-2`, `SH-4`). Every operation is logarithmic in their number.

use alloc::collections::{BTreeMap, BTreeSet};

use super::record::HoldId;
use crate::id::Token;
use crate::sharing::Limit;

/// The holds of a key that all have a limit above 1. It is never empty.
#[derive(Default, Debug)]
pub(super) struct Group {
    /// Tokens increase, so the oldest hold is first.
    pub(super) members: BTreeMap<Token, Member>,
    by_limit: BTreeSet<(Limit, Token)>,
    /// The occupied slots, as maximal ranges from their start to their exclusive end.
    slots: BTreeMap<u16, u16>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Member {
    pub(super) id: HoldId,
    pub(super) slot: u16,
    pub(super) limit: Limit,
}

impl Group {
    /// Returns the number of holds, which their limits keep within `u16`.
    pub(super) fn len(&self) -> u16 {
        self.members.len() as u16
    }

    /// Returns whether a further hold with this limit would exceed no limit.
    pub(super) fn admits(&self, limit: Limit) -> bool {
        self.len() < self.by_limit.first().map_or(limit, |&(strictest, _)| strictest.min(limit)).get()
    }

    /// Returns the oldest hold that admits no other, or else the oldest hold.
    pub(super) fn blocker(&self) -> Option<HoldId> {
        let full = self.by_limit.first().filter(|(limit, _)| limit.get() == self.len());
        Some(full.map_or(self.members.values().next(), |(_, token)| self.members.get(token))?.id)
    }

    pub(super) fn lowest_free_slot(&self) -> u16 {
        self.slots.get(&0).copied().unwrap_or(0)
    }

    pub(super) fn is_free(&self, slot: u16) -> bool {
        self.slots.range(..=slot).next_back().is_none_or(|(_, &end)| end <= slot)
    }

    /// Adds a hold, whose slot must be free and below its limit.
    pub(super) fn insert(&mut self, token: Token, member: Member) {
        let Member { slot, limit, .. } = member;
        self.members.insert(token, member);
        self.by_limit.insert((limit, token));
        let end = self.slots.remove(&(slot + 1)).unwrap_or(slot + 1);
        match self.slots.range_mut(..slot).next_back() {
            Some((_, previous_end)) if *previous_end == slot => *previous_end = end,
            _ => _ = self.slots.insert(slot, end),
        }
    }

    pub(super) fn remove(&mut self, token: Token) {
        let Member { slot, limit, .. } = self.members.remove(&token).expect("the hold is a member");
        self.by_limit.remove(&(limit, token));
        let (&start, end) = self.slots.range_mut(..=slot).next_back().expect("its slot is occupied");
        let end = core::mem::replace(end, slot);
        if start == slot {
            self.slots.remove(&slot);
        }
        if slot + 1 < end {
            self.slots.insert(slot + 1, end);
        }
    }
}
