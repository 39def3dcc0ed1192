//! The checkpoints of all keys, and their encoding (`CP-1`).

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::borrow::Borrow;
use core::cmp::Ordering;
use core::fmt;
use core::ops::Bound;

use super::Change;
use super::encoding::{Format, Input, Malformed, write_bytes};
use super::stream::{Reader, Writer};
use crate::checkpoint::{Checkpoint, MAX_NUMBER};
use crate::id::Token;
use crate::key::KeyRef;

/// The default limit on the number of checkpoints (`CP-5`).
pub const DEFAULT_MAX_CHECKPOINTS: u32 = 100_000;

/// The bytes that an entry takes in the tree and in the allocator, beside its encoding.
const ENTRY_OVERHEAD: usize = 48;

/// A map from keys to their checkpoints, ordered by key.
#[derive(Clone, Default)]
pub struct Checkpoints {
    entries: BTreeSet<Entry>,
    /// The number of entries that have job fields.
    with_job_fields: usize,
    /// The total length of the entries.
    encoded_len: usize,
}

/// The format (u8) and [encoding](write_checkpoint) of a key and its checkpoint, which need only one allocation.
/// Entries compare by key.
#[derive(Clone)]
struct Entry(Box<[u8]>);

impl Checkpoints {
    /// Returns the number of checkpoints.
    #[must_use]
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns whether there are no checkpoints.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns the approximate bytes of memory in use.
    #[doc(hidden)]
    #[must_use]
    pub fn size(&self) -> usize {
        self.encoded_len + self.len() * ENTRY_OVERHEAD
    }

    /// Returns whether any checkpoint [has job fields](Checkpoint::has_job_fields).
    #[must_use]
    pub const fn has_job_fields(&self) -> bool {
        self.with_job_fields > 0
    }

    /// Returns the checkpoint of `key`.
    #[must_use]
    pub fn get(&self, key: KeyRef<'_>) -> Option<Checkpoint> {
        self.entries.get(key.as_bytes()).map(|entry| entry.decode().1)
    }

    /// Stores `checkpoint` if `key` has none or a lower number, and returns whether it did.
    ///
    /// # Panics
    /// If the number or a time is above [`MAX_NUMBER`].
    pub fn raise(&mut self, key: KeyRef<'_>, checkpoint: &Checkpoint) -> bool {
        let is_raised = self.is_below(key, checkpoint.number);
        if is_raised {
            self.set(key, Some(checkpoint));
        }
        is_raised
    }

    /// Iterates over all checkpoints in key order.
    pub fn iter(&self) -> impl Iterator<Item = (KeyRef<'_>, Checkpoint)> {
        self.entries.iter().map(Entry::decode)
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
        let entries = self.entries.range::<[u8], _>((start, Bound::Unbounded));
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
        let previous = match checkpoint {
            Some(checkpoint) => {
                let entry = Entry::new(key, checkpoint);
                self.encoded_len += entry.0.len();
                self.entries.replace(entry)
            }
            None => self.entries.take(key.as_bytes()),
        };
        self.encoded_len -= previous.as_ref().map_or(0, |entry| entry.0.len());
        self.with_job_fields += usize::from(checkpoint.is_some_and(Checkpoint::has_job_fields));
        self.with_job_fields -= usize::from(previous.is_some_and(|entry| entry.0[0] == Format::Jobs as u8));
    }

    /// Appends the checkpoints' part of a snapshot.
    pub(super) fn write_section(&self, writer: &mut Writer<'_, '_>) {
        writer.item().extend_from_slice(&(self.len() as u64).to_be_bytes());
        // Only a snapshot with job fields has a format for each entry.
        let start = usize::from(!self.has_job_fields());
        self.entries.iter().for_each(|entry| writer.item().extend_from_slice(&entry.0[start..]));
    }

    pub(super) fn read_section(reader: &mut Reader<'_>, format: Format) -> Result<Self, Malformed> {
        let mut checkpoints = Self::default();
        for _ in 0..reader.number()? {
            reader.item(|input| checkpoints.read_entry(input, format))?;
        }
        Ok(checkpoints)
    }

    /// Adds the next checkpoint of a snapshot, whose key must follow all others.
    fn read_entry(&mut self, input: &mut Input<'_>, format: Format) -> Result<(), Malformed> {
        let format = if format == Format::Jobs { input.format()? } else { format };
        let (key, checkpoint) = read_checkpoint(input, format)?;
        if self.entries.last().is_some_and(|last| last.key() >= key.as_bytes()) {
            return Err(Malformed::Checkpoint);
        }
        self.set(key, Some(&checkpoint));
        Ok(())
    }
}

/// Returns the lowest format that can express a checkpoint.
pub(super) fn format_of(checkpoint: &Checkpoint) -> Format {
    if checkpoint.has_job_fields() { Format::Jobs } else { Format::Checkpoints }
}

/// Writes the key, the number (u64), the token or 0 (u64), the time (u64), the label and any job fields.
pub(super) fn write_checkpoint(key: KeyRef<'_>, checkpoint: &Checkpoint, out: &mut Vec<u8>) {
    let Checkpoint { number, token, time, label, .. } = checkpoint;
    write_bytes(key.as_bytes(), out);
    out.extend([*number, token.map_or(0, Token::value), *time].map(u64::to_be_bytes).as_flattened());
    write_bytes(label.as_bytes(), out);
    if checkpoint.has_job_fields() {
        checkpoint.write_job_fields(out);
    }
}

#[inline(never)]
pub(super) fn read_checkpoint<'a>(
    input: &mut Input<'a>,
    format: Format,
) -> Result<(KeyRef<'a>, Checkpoint), Malformed> {
    let key = input.key()?;
    let number = input.number()?;
    let token = input.number()?;
    let time = input.number()?;
    if number.max(time) > MAX_NUMBER {
        return Err(Malformed::Checkpoint);
    }
    let label = input.label()?.unwrap_or_default();
    let mut checkpoint =
        Checkpoint { number, token: Token::new(token), time, label, ..Checkpoint::default() };
    if format == Format::Jobs {
        checkpoint = checkpoint.read_job_fields(&mut input.0).ok_or(Malformed::Checkpoint)?;
    }
    if format_of(&checkpoint) == format { Ok((key, checkpoint)) } else { Err(Malformed::Checkpoint) }
}

impl PartialEq for Checkpoints {
    fn eq(&self, other: &Self) -> bool {
        self.entries.iter().map(|entry| &entry.0).eq(other.entries.iter().map(|entry| &entry.0))
    }
}

impl Eq for Checkpoints {}

impl fmt::Debug for Checkpoints {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl Entry {
    fn new(key: KeyRef<'_>, checkpoint: &Checkpoint) -> Self {
        assert!(checkpoint.is_in_range(), "{checkpoint:?} is out of range");
        let mut bytes = Vec::with_capacity(27 + key.as_bytes().len() + checkpoint.label.as_bytes().len());
        bytes.push(format_of(checkpoint) as u8);
        write_checkpoint(key, checkpoint, &mut bytes);
        Self(bytes.into())
    }

    fn key(&self) -> &[u8] {
        &self.0[2..2 + usize::from(self.0[1])]
    }

    fn decode(&self) -> (KeyRef<'_>, Checkpoint) {
        let mut input = Input(&self.0);
        let format = input.format().expect("an entry starts with its format");
        read_checkpoint(&mut input, format).expect("only valid checkpoints are stored")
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
