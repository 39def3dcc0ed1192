//! Who holds what, and the token counter: what a cluster replicates.

mod extended;

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::slice;

use super::command::{Command, Effect};
use super::index::{Found, Index};
use super::registry::Registry;
use super::siphash::siphash_1_3;
use super::slab::{NONE, Slab};
use super::tombstones::Tombstones;
use crate::id::Token;
use crate::key::{Key, KeyRef, Keys};
use crate::label::Label;
use crate::limits::LeaseSecs;

pub(super) use extended::{Extension, Holder};

/// A lock that is held.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Hold {
    /// The hold's fencing token.
    pub token: Token,
    /// The granted lease.
    pub lease: LeaseSecs,
}

/// The replicated state machine: each held key's token and lease, the token counter, and finished request ids.
///
/// Only a [`Change`](super::Change) modifies the holds. The same commands produce the same effects and
/// [encoding](Self::write), regardless of the hash seed. There is no clock, and no limit except token
/// overflow. Only encoding and decoding visit every hold.
///
/// `X` is per-key data attached by the lock table. It is not part of the replicated state.
#[derive(Debug)]
pub struct Holds<X = ()> {
    hash_seed: [u64; 2],
    slots: Slab<Slot<X>>,
    index: Index,
    /// What tokens hold that hold several keys: their slots, in the order of the keys.
    sets: BTreeMap<Token, Box<[u32]>>,
    extensions: Registry<Extension>,
    labels: Slab<Label>,
    pub(super) tombstones: Tombstones,
    held_len: usize,
    /// The last token given, or the one before the first.
    given: u64,
}

/// A key that is held, or that the keeper works with. It fills a cache line of the usual size, and no more than one.
#[derive(Debug)]
#[repr(align(64))]
pub(super) struct Slot<X> {
    pub(super) key: Key,
    /// `None` while nobody holds it.
    pub(super) token: Option<Token>,
    pub(super) lease: LeaseSecs,
    pub(super) attached: X,
}

/// A key that was looked up. It is good until slots come or go.
#[derive(Clone, Copy, Debug)]
pub(super) enum Site<'a> {
    /// It has a slot.
    Slot(u32),
    /// It has none yet.
    New { hash: u32, key: KeyRef<'a> },
}

impl Site<'_> {
    pub(super) const fn slot(self) -> Option<u32> {
        match self {
            Self::Slot(slot) => Some(slot),
            Self::New { .. } => None,
        }
    }
}

/// What a command on one key has done, and the slot of a key that has one.
#[derive(Clone, Copy, Debug)]
pub(super) struct Done {
    pub(super) effect: Effect,
    pub(super) slot: u32,
}

impl Holds {
    /// Applies a command atomically and returns its effect.
    pub fn apply(&mut self, command: &Command<Keys<'_>>) -> Effect {
        if let Command::Expire { keys, .. } = command
            && self.has_extended()
            && self.last_renewal(keys.as_slice()[0]).is_some()
        {
            return Effect::NotCurrent;
        }
        self.apply_unchecked(command).effect
    }

    /// Applies a command regardless of renewals.
    #[inline(always)]
    fn apply_unchecked(&mut self, command: &Command<Keys<'_>>) -> Done {
        if let &[key] = command.keys().as_slice() {
            let hash = self.hash(key);
            let found = self.find(hash, key);
            let site = found.map_or(Site::New { hash, key }, |found| Site::Slot(found.slot));
            let done = self.execute(command.with_keys(site), |()| ());
            if let (Effect::Ended, Some(found)) = (done.effect, found) {
                self.remove(found);
            }
            return done;
        }
        let keys = command.keys().as_slice().iter();
        let slots: Vec<u32> = keys.map(|&key| self.slot_for(self.site(key))).collect();
        let effect = self.execute_all(command.with_keys(&slots), |()| ());
        for &slot in &slots {
            if self.slots[slot].token.is_none() {
                self.remove_slot(slot);
            }
        }
        Done { effect, slot: slots[0] }
    }

    /// Returns the hold on `key`, if any.
    #[must_use]
    pub fn hold(&self, key: KeyRef<'_>) -> Option<Hold> {
        let &Slot { token, lease, .. } = &self.slots[self.find(self.hash(key), key)?.slot];
        Some(Hold { token: token?, lease })
    }
}

impl<X: Default> Holds<X> {
    /// Creates an empty state whose first token is `next`. `hash_seed` must be random and secret, because
    /// clients choose the keys.
    #[must_use]
    pub fn new(next: Token, hash_seed: [u64; 2]) -> Self {
        Self::counting_from(next.value() - 1, hash_seed)
    }

    pub(super) fn counting_from(given: u64, hash_seed: [u64; 2]) -> Self {
        let (slots, index, sets) = (Slab::new(), Index::new(), BTreeMap::new());
        let (extensions, labels) = (Registry::new(hash_seed), Slab::new());
        let tombstones = Tombstones::new(hash_seed);
        Self { hash_seed, slots, index, sets, extensions, labels, tombstones, held_len: 0, given }
    }

    /// The tokens that hold something, in their order, each with the slot of its first key. Looks at all holds.
    pub(super) fn in_order(&self) -> Vec<(Token, u32)> {
        let held = self.slots.iter().filter_map(|(slot, held)| {
            let token = held.token?;
            (self.slots_of(token, &slot)[0] == slot).then_some((token, slot))
        });
        let mut held: Vec<_> = held.collect();
        held.sort_unstable();
        held
    }

    /// All slots of a token, in the order of their keys, of which this is one.
    pub(super) fn slots_of<'a>(&'a self, token: Token, slot: &'a u32) -> &'a [u32] {
        self.sets.get(&token).map_or(slice::from_ref(slot), |slots| slots)
    }

    /// Whether a token, which holds something, holds several keys.
    #[inline]
    pub(super) fn is_set(&self, token: Token) -> bool {
        !self.sets.is_empty() && self.sets.contains_key(&token)
    }

    /// Advances the counter so that no token below `next` is issued.
    pub fn skip_to(&mut self, next: Token) {
        self.given = self.given.max(next.value() - 1);
    }

    /// Returns the number of held keys.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.held_len
    }

    /// Returns the number of [finished](super::Change::Finish) request ids.
    #[must_use]
    pub const fn finished_len(&self) -> usize {
        self.tombstones.len()
    }

    /// Returns whether no key is held.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.held_len == 0
    }

    /// Returns the last token issued, or one less than the first if none was.
    #[must_use]
    pub const fn last_given(&self) -> u64 {
        self.given
    }

    /// Does what a command on one key says, or nothing. A slot stays when its hold ends. If the command does
    /// something, `attached` gets what the keeper has attached to the key.
    ///
    /// Always inlined, with what it calls: the keeper knows which command it is, and a request costs 4 % more else.
    #[inline(always)]
    pub(super) fn execute(&mut self, command: Command<Site<'_>>, attached: impl FnOnce(&mut X)) -> Done {
        match command {
            Command::Grant { keys: site, lease } => self.grant_at(site, lease, attached),
            Command::Release { keys: site, token } | Command::Expire { keys: site, token } => {
                self.end_at(site, token, attached)
            }
        }
    }

    /// The same for slots in the order of their keys. `attached` gets what is attached to each.
    pub(super) fn execute_all(
        &mut self,
        command: Command<&[u32]>,
        mut attached: impl FnMut(&mut X),
    ) -> Effect {
        let slots = *command.keys();
        match command {
            Command::Grant { lease, .. } => {
                if let Some(token) = slots.iter().find_map(|&slot| self.slots[slot].token) {
                    return Effect::Held(token);
                }
                let Some(token) = self.next_token() else { return Effect::OutOfTokens };
                self.hold_all(slots, token, lease, attached);
                Effect::Granted(token)
            }
            Command::Release { token, .. } | Command::Expire { token, .. } => {
                if !self.holds_exactly(token, slots) {
                    return Effect::NotCurrent;
                }
                for &slot in slots {
                    self.slots[slot].token = None;
                    attached(&mut self.slots[slot].attached);
                }
                self.held_len -= slots.len();
                self.sets.remove(&token);
                self.remove_extension(slots);
                Effect::Ended
            }
        }
    }

    /// Whether a token holds all of these slots, which are in the order of their keys, and no others.
    pub(super) fn holds_exactly(&self, token: Token, slots: &[u32]) -> bool {
        self.slots[slots[0]].token == Some(token) && self.slots_of(token, &slots[0]) == slots
    }

    /// A token holds slots that nobody held.
    pub(super) fn hold_all(
        &mut self,
        slots: &[u32],
        token: Token,
        lease: LeaseSecs,
        mut attached: impl FnMut(&mut X),
    ) {
        for &slot in slots {
            self.put(Site::Slot(slot), token, lease, &mut attached);
        }
        if slots.len() > 1 {
            self.sets.insert(token, slots.into());
        }
    }

    /// The slot of a key. If it had none, nobody holds it.
    pub(super) fn slot_for(&mut self, site: Site<'_>) -> u32 {
        match site {
            Site::Slot(slot) => slot,
            Site::New { hash, key } => {
                let (key, lease) = (key.to_key(), LeaseSecs::MIN);
                self.add(hash, Slot { key, token: None, lease, attached: X::default() })
            }
        }
    }

    /// Looks a key up.
    pub(super) fn site<'a>(&self, key: KeyRef<'a>) -> Site<'a> {
        let hash = self.hash(key);
        self.find(hash, key).map_or(Site::New { hash, key }, |found| Site::Slot(found.slot))
    }

    #[inline]
    pub(super) fn hash(&self, key: KeyRef<'_>) -> u32 {
        siphash_1_3(self.hash_seed, key.as_bytes()) as u32
    }

    #[inline(always)]
    pub(super) fn find(&self, hash: u32, key: KeyRef<'_>) -> Option<Found> {
        self.index.find(hash, |slot| self.slots[slot].key.as_bytes() == key.as_bytes())
    }

    #[inline]
    pub(super) const fn slots(&self) -> &Slab<Slot<X>> {
        &self.slots
    }

    #[inline]
    pub(super) const fn slots_mut(&mut self) -> &mut Slab<Slot<X>> {
        &mut self.slots
    }

    /// Removes a slot that was just found and that nobody holds.
    #[inline]
    pub(super) fn remove(&mut self, found: Found) {
        debug_assert_eq!(self.slots[found.slot].token, None);
        self.index.remove(found);
        self.slots.remove(found.slot);
    }

    /// Removes a slot that nobody holds.
    pub(super) fn remove_slot(&mut self, slot: u32) {
        let hash = siphash_1_3(self.hash_seed, self.slots[slot].key.as_bytes()) as u32;
        self.remove(self.index.find(hash, |found| found == slot).expect("every slot is indexed"));
    }

    /// Gives back what one shard of the index has too much of. Whether there was anything.
    pub(super) fn shrink(&mut self, shard: usize) -> bool {
        self.index.shrink(shard) | self.extensions.shrink(shard, self.slots.chunks())
    }

    /// Whether there are no slots, and little memory is kept.
    pub(super) fn is_small(&self) -> bool {
        self.slots.is_empty() && self.index.is_small() && self.extensions.is_small()
    }

    #[inline(always)]
    fn grant_at(&mut self, site: Site<'_>, lease: LeaseSecs, attached: impl FnOnce(&mut X)) -> Done {
        if let Site::Slot(slot) = site
            && let Some(token) = self.slots[slot].token
        {
            return Done { effect: Effect::Held(token), slot };
        }
        let Some(token) = self.next_token() else { return Done { effect: Effect::OutOfTokens, slot: NONE } };
        let slot = self.put(site, token, lease, attached);
        Done { effect: Effect::Granted(token), slot }
    }

    #[inline(always)]
    fn end_at(&mut self, site: Site<'_>, token: Token, attached: impl FnOnce(&mut X)) -> Done {
        let Site::Slot(slot) = site else { return Done { effect: Effect::NotCurrent, slot: NONE } };
        let is_set = self.is_set(token);
        let held = &mut self.slots[slot];
        if held.token != Some(token) || is_set {
            return Done { effect: Effect::NotCurrent, slot };
        }
        held.token = None;
        attached(&mut held.attached);
        self.held_len -= 1;
        self.remove_extension(&[slot]);
        Done { effect: Effect::Ended, slot }
    }

    /// Adds a hold on a key that nobody holds.
    #[inline(always)]
    fn put(&mut self, site: Site<'_>, token: Token, lease: LeaseSecs, attached: impl FnOnce(&mut X)) -> u32 {
        self.held_len += 1;
        match site {
            Site::Slot(slot) => {
                let free = &mut self.slots[slot];
                free.token = Some(token);
                free.lease = lease;
                attached(&mut free.attached);
                slot
            }
            Site::New { hash, key } => {
                let mut slot = Slot { key: key.to_key(), token: Some(token), lease, attached: X::default() };
                attached(&mut slot.attached);
                self.add(hash, slot)
            }
        }
    }

    #[inline(always)]
    fn add(&mut self, hash: u32, slot: Slot<X>) -> u32 {
        let slot = self.slots.insert(slot);
        self.index.insert(hash, slot);
        slot
    }

    #[inline]
    fn next_token(&mut self) -> Option<Token> {
        if self.given == u64::MAX {
            return None;
        }
        self.given += 1;
        Token::new(self.given)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token(value: u64) -> Token {
        Token::new(value).unwrap()
    }

    fn keys<'a>(names: &[&'a str]) -> Keys<'a> {
        let keys: Vec<KeyRef<'_>> = names.iter().map(|name| KeyRef::new(name.as_bytes()).unwrap()).collect();
        Keys::set(keys).unwrap()
    }

    fn grant<'a>(names: &[&'a str]) -> Command<Keys<'a>> {
        Command::Grant { keys: keys(names), lease: LeaseSecs::new(9).unwrap() }
    }

    fn expire<'a>(value: u64, names: &[&'a str]) -> Command<Keys<'a>> {
        Command::Expire { keys: keys(names), token: token(value) }
    }

    #[test]
    fn keys_are_held_all_by_one_token_or_none_of_them() {
        let mut holds = Holds::new(token(5), [1, 2]);
        assert_eq!(holds.apply(&grant(&["a", "b", "c"])), Effect::Granted(token(5)));
        assert_eq!(holds.apply(&grant(&["c", "d"])), Effect::Held(token(5)));
        assert_eq!(holds.apply(&grant(&["b"])), Effect::Held(token(5)));
        assert_eq!(holds.apply(&grant(&["d"])), Effect::Granted(token(6)), "nothing was held by a part");
        assert_eq!((holds.len(), holds.last_given()), (4, 6));
    }

    #[test]
    fn a_hold_ends_by_its_token_with_exactly_its_keys() {
        let mut holds = Holds::new(token(5), [1, 2]);
        holds.apply(&grant(&["a", "b", "c"]));
        holds.apply(&grant(&["d"]));
        let others: [(u64, &[&str]); 7] = [
            (5, &["a"]),
            (5, &["a", "b"]),
            (5, &["a", "b", "c", "d"]),
            (5, &["d"]),
            (6, &["a", "d"]),
            (6, &["x"]),
            (4, &["a", "b", "c"]),
        ];
        for (token, names) in others {
            assert_eq!(holds.apply(&expire(token, names)), Effect::NotCurrent, "{token} {names:?}");
        }
        assert_eq!(holds.len(), 4);
        assert_eq!(holds.apply(&expire(5, &["a", "b", "c"])), Effect::Ended);
        assert_eq!(holds.apply(&expire(5, &["a", "b", "c"])), Effect::NotCurrent);
        assert_eq!(holds.apply(&expire(6, &["d"])), Effect::Ended);
        assert!(holds.is_empty() && holds.slots().is_empty(), "nothing is kept");
        assert_eq!(holds.apply(&grant(&["a"])), Effect::Granted(token(7)));
    }
}
