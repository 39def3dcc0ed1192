//! The checkpoints of all keys, and their encoding (`CP-1`).

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::borrow::Borrow;
use core::cmp::Ordering;
use core::fmt;
use core::ops::Bound;

use super::Change;
use super::encoding::{Input, Malformed, write_bytes};
use crate::checkpoint::{Checkpoint, MAX_NUMBER};
use crate::id::Token;
use crate::key::KeyRef;

/// The default limit on the number of checkpoints (`CP-5`).
pub const DEFAULT_MAX_CHECKPOINTS: u32 = 100_000;

/// A map from keys to their checkpoints, ordered by key.
#[derive(Clone, Default)]
pub struct Checkpoints(BTreeSet<Entry>);

/// The [encoding](write_checkpoint) of a key and its checkpoint, which needs only one allocation. Entries
/// compare by key.
#[derive(Clone)]
struct Entry(Box<[u8]>);

impl Checkpoints {
    /// Returns the number of checkpoints.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns whether there are no checkpoints.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the checkpoint of `key`.
    #[must_use]
    pub fn get(&self, key: KeyRef<'_>) -> Option<Checkpoint> {
        self.0.get(key.as_bytes()).map(|entry| entry.decode().1)
    }

    /// Stores `checkpoint` if `key` has none or a lower number, and returns whether it did.
    ///
    /// # Panics
    /// If the number or the time is above [`MAX_NUMBER`].
    pub fn raise(&mut self, key: KeyRef<'_>, checkpoint: &Checkpoint) -> bool {
        let is_raised = self.is_below(key, checkpoint.number);
        if is_raised {
            self.set(key, Some(checkpoint));
        }
        is_raised
    }

    /// Iterates over all checkpoints in key order.
    pub fn iter(&self) -> impl Iterator<Item = (KeyRef<'_>, Checkpoint)> {
        self.0.iter().map(Entry::decode)
    }

    /// Iterates in key order over the checkpoints whose keys start with `prefix` and follow `after`. Finding
    /// the first takes logarithmic time.
    pub fn list<'a>(
        &'a self,
        prefix: &'a [u8],
        after: Option<KeyRef<'_>>,
    ) -> impl Iterator<Item = (KeyRef<'a>, Checkpoint)> + use<'a> {
        let after = after.map(KeyRef::as_bytes).filter(|&after| after >= prefix);
        let start = after.map_or(Bound::Included(prefix), Bound::Excluded);
        let entries = self.0.range::<[u8], _>((start, Bound::Unbounded));
        entries.take_while(move |entry| entry.key().starts_with(prefix)).map(Entry::decode)
    }

    /// Appends one encoded [`Change::Checkpoint`] for each key. There is no header or checksum.
    pub fn write(&self, out: &mut Vec<u8>) {
        self.iter().for_each(|(key, checkpoint)| Change::Checkpoint { key, checkpoint }.write(out));
    }

    /// Applies the output of [`write`](Self::write), or of
    /// [`Table::take_checkpoint_changes`](super::Table::take_checkpoint_changes).
    ///
    /// # Errors
    /// Returns [`Malformed`] at the first record that is not a valid change of a checkpoint. The earlier ones
    /// stay applied.
    pub fn apply(&mut self, mut records: &[u8]) -> Result<(), Malformed> {
        while !records.is_empty() {
            match Change::read(&mut records)? {
                Change::Checkpoint { key, checkpoint } => self.set(key, Some(&checkpoint)),
                Change::Forget { key } => self.set(key, None),
                _ => return Err(Malformed::Checkpoint),
            }
        }
        Ok(())
    }

    /// Returns whether `key` has no checkpoint, or one below `number`.
    pub(super) fn is_below(&self, key: KeyRef<'_>, number: u64) -> bool {
        self.get(key).is_none_or(|stored| stored.number < number)
    }

    /// Replaces or removes the checkpoint of `key`.
    pub(super) fn set(&mut self, key: KeyRef<'_>, checkpoint: Option<&Checkpoint>) {
        let Some(checkpoint) = checkpoint else {
            self.0.remove(key.as_bytes());
            return;
        };
        assert!(checkpoint.number.max(checkpoint.time) <= MAX_NUMBER, "{checkpoint:?} is out of range");
        let mut bytes = Vec::with_capacity(26 + key.as_bytes().len() + checkpoint.label.as_bytes().len());
        write_checkpoint(key, checkpoint, &mut bytes);
        self.0.replace(Entry(bytes.into()));
    }

    /// Appends the checkpoints' part of a snapshot.
    pub(super) fn write_section(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&(self.len() as u64).to_be_bytes());
        self.0.iter().for_each(|entry| out.extend_from_slice(&entry.0));
    }

    pub(super) fn read_section(input: &mut Input<'_>) -> Result<Self, Malformed> {
        let (mut checkpoints, mut previous) = (Self::default(), None);
        for _ in 0..input.number()? {
            let (key, checkpoint) = read_checkpoint(input)?;
            if previous.replace(key) >= Some(key) {
                return Err(Malformed::Checkpoint);
            }
            checkpoints.set(key, Some(&checkpoint));
        }
        Ok(checkpoints)
    }
}

/// Writes the key, the number (u64), the token or 0 (u64), the time (u64) and the label.
pub(super) fn write_checkpoint(key: KeyRef<'_>, checkpoint: &Checkpoint, out: &mut Vec<u8>) {
    let Checkpoint { number, token, time, label } = checkpoint;
    write_bytes(key.as_bytes(), out);
    out.extend([*number, token.map_or(0, Token::value), *time].map(u64::to_be_bytes).as_flattened());
    write_bytes(label.as_bytes(), out);
}

#[inline(never)]
pub(super) fn read_checkpoint<'a>(input: &mut Input<'a>) -> Result<(KeyRef<'a>, Checkpoint), Malformed> {
    let (key, number, token, time) = (input.key()?, input.number()?, input.number()?, input.number()?);
    if number.max(time) > MAX_NUMBER {
        return Err(Malformed::Checkpoint);
    }
    Ok((
        key,
        Checkpoint { number, token: Token::new(token), time, label: input.label()?.unwrap_or_default() },
    ))
}

impl PartialEq for Checkpoints {
    fn eq(&self, other: &Self) -> bool {
        self.0.iter().map(|entry| &entry.0).eq(other.0.iter().map(|entry| &entry.0))
    }
}

impl Eq for Checkpoints {}

impl fmt::Debug for Checkpoints {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl Entry {
    fn key(&self) -> &[u8] {
        &self.0[1..=usize::from(self.0[0])]
    }

    fn decode(&self) -> (KeyRef<'_>, Checkpoint) {
        read_checkpoint(&mut Input(&self.0)).expect("only valid checkpoints are stored")
    }
}

impl Borrow<[u8]> for Entry {
    fn borrow(&self) -> &[u8] {
        self.key()
    }
}

impl Ord for Entry {
    fn cmp(&self, other: &Self) -> Ordering {
        self.key().cmp(other.key())
    }
}

impl PartialOrd for Entry {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Entry {
    fn eq(&self, other: &Self) -> bool {
        self.key() == other.key()
    }
}

impl Eq for Entry {}
