//! The additional state of holds that were acquired with the extended protocol.

use core::time::Duration;

use super::Holds;
use crate::id::{RequestId, Token};
use crate::key::KeyRef;
use crate::label::Label;
use crate::limits::LeaseSecs;
use crate::lock::encoding::Millis;
use crate::lock::slab::NONE;
use crate::lock::{Change, Command, Effect};

/// The request that an extended hold is granted to.
#[derive(Clone, Copy, Debug)]
pub(in crate::lock) struct Holder<'a> {
    pub(in crate::lock) request: RequestId,
    pub(in crate::lock) label: Option<&'a Label>,
    /// Whether other copies of the request may exist.
    pub(in crate::lock) is_resumed: bool,
}

/// The state of an extended hold. Packed, so that it takes 36 bytes with its request id.
#[derive(Clone, Copy, Debug)]
#[repr(Rust, packed(4))]
pub(in crate::lock) struct Extension {
    /// The number of the latest renewal.
    pub(in crate::lock) renewal: Option<Token>,
    /// The time from the grant to the current deadline.
    pub(in crate::lock) total: Millis,
    /// An index into the labels, or `NONE`.
    label: u32,
    /// Whether the request id is finished when the hold ends (`XA-4`). Not replicated.
    pub(in crate::lock) is_resumed: bool,
}

impl Holds {
    /// Applies a change atomically and returns its effect. A renewal returns [`Effect::Granted`] with the
    /// hold's unchanged token. Finishing an id returns [`Effect::Ended`], or [`Effect::NotCurrent`] if it was finished.
    pub fn apply_change(&mut self, change: &Change<'_>) -> Effect {
        match *change {
            Change::Base(ref command) => self.apply(command),
            Change::Grant { ref keys, lease, request, ref label } => {
                if let Some(token) = self.slot_of_request(request).and_then(|slot| self.slots[slot].token) {
                    return Effect::Held(token);
                }
                let done = self.apply_unchecked(&Command::Grant { keys: keys.clone(), lease });
                if let Effect::Granted(token) = done.effect {
                    let holder = Holder { request, label: label.as_ref(), is_resumed: false };
                    self.extend(token, done.slot, holder, None, Millis::new(lease.duration()));
                }
                done.effect
            }
            Change::Renew { key, token, lease, total } => match self.find(self.hash(key), key) {
                Some(found) => self.renew(found.slot, token, lease, total),
                None => Effect::NotCurrent,
            },
            Change::Expire { ref keys, token, renewal } => {
                if self.last_renewal(keys.as_slice()[0]) != Some(renewal) {
                    return Effect::NotCurrent;
                }
                self.apply_unchecked(&Command::Expire { keys: keys.clone(), token }).effect
            }
            Change::Finish { request, evict } => match self.tombstones.push(request, evict) {
                true => Effect::Ended,
                false => Effect::NotCurrent,
            },
        }
    }

    /// Returns the [number](Change::Renew) of the latest renewal of the hold on `key`, if any.
    #[must_use]
    pub fn last_renewal(&self, key: KeyRef<'_>) -> Option<Token> {
        self.extension(self.find(self.hash(key), key)?.slot)?.renewal
    }
}

impl<X: Default> Holds<X> {
    /// Returns whether any hold was acquired with the extended protocol. Releases without the extension cannot
    /// decode such a state.
    #[must_use]
    #[inline(always)]
    pub const fn has_extended(&self) -> bool {
        !self.extensions.is_empty()
    }

    #[inline(always)]
    pub(in crate::lock) fn extension(&self, slot: u32) -> Option<&Extension> {
        self.extensions.get(slot).map(|(_, extension)| extension)
    }

    pub(in crate::lock) fn holder(&self, slot: u32) -> Option<Holder<'_>> {
        let &(request, Extension { label, is_resumed, .. }) = self.extensions.get(slot)?;
        Some(Holder { request, label: self.labels.get(label), is_resumed })
    }

    /// Returns the slot of the first key that `request` holds.
    #[inline(always)]
    pub(in crate::lock) fn slot_of_request(&self, request: RequestId) -> Option<u32> {
        self.extensions.find(request)
    }

    pub(in crate::lock) fn set_resumed(&mut self, slot: u32, is_resumed: bool) {
        if let Some(extension) = self.extensions.get_mut(slot) {
            extension.is_resumed = is_resumed;
        }
    }

    /// Turns the new hold on `slot` into an extended hold.
    #[inline(always)]
    pub(in crate::lock) fn extend(
        &mut self,
        token: Token,
        slot: u32,
        holder: Holder<'_>,
        renewal: Option<Token>,
        total: Millis,
    ) {
        let label = holder
            .label
            .filter(|label| !label.is_empty())
            .map_or(NONE, |label| self.labels.insert(label.clone()));
        let extension = Extension { renewal, total, label, is_resumed: holder.is_resumed };
        match self.sets.get(&token) {
            Some(slots) => self.extensions.insert(slots, holder.request, extension),
            None => self.extensions.insert(&[slot], holder.request, extension),
        }
    }

    /// Applies [`Change::Renew`] to the hold on `slot`.
    pub(in crate::lock) fn renew(
        &mut self,
        slot: u32,
        token: Token,
        lease: LeaseSecs,
        total: Duration,
    ) -> Effect {
        if self.slots[slot].token != Some(token) || self.extension(slot).is_none() {
            return Effect::NotCurrent;
        }
        let Some(renewal) = self.next_token() else { return Effect::OutOfTokens };
        let extension = self.extensions.get_mut(slot).expect("the hold is extended");
        (extension.renewal, extension.total) = (Some(renewal), Millis::new(total));
        for &slot in self.sets.get(&token).map_or(&[slot][..], |slots| slots) {
            self.slots[slot].lease = lease;
        }
        Effect::Granted(token)
    }

    /// Drops the extension, if any, of the hold that had `slots`.
    #[inline(always)]
    pub(super) fn remove_extension(&mut self, slots: &[u32]) {
        self.extensions.remove(slots, |extension| {
            if extension.label != NONE {
                self.labels.remove(extension.label);
            }
        });
    }
}
