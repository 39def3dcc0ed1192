//! Storage with stable indices. Growing moves at most one chunk of values, and empty chunks are freed.

use alloc::vec::Vec;

/// The null index.
pub(super) const NONE: u32 = u32::MAX;

/// The number of entries in a chunk.
pub(super) const CHUNK: usize = 1024;
/// The number of bits in a word of the `room` bitmap.
const WORD: usize = 64;

/// Values by index, in chunks of 1024. The first chunk grows as it fills, which keeps a small slab small.
///
/// One empty chunk is kept to avoid repeated allocation. New values go to the lowest chunk with room, so that
/// the upper ones drain. Operations take constant time, apart from the bitmap search for that chunk.
#[derive(Debug)]
pub(super) struct Slab<T> {
    chunks: Vec<Chunk<T>>,
    /// A bit for each chunk that has room, allocated or not.
    room: Vec<u64>,
    /// All words of `room` below this index are 0.
    first_room: usize,
    /// The empty chunk that stays allocated.
    spare: Option<usize>,
    len: usize,
}

#[derive(Debug)]
struct Chunk<T> {
    entries: Vec<Entry<T>>,
    /// The head of the free list.
    vacant: u32,
    used: u32,
}

#[derive(Debug)]
enum Entry<T> {
    Vacant { next: u32 },
    Used(T),
}

impl<T> Slab<T> {
    /// The size of an entry in bytes.
    #[cfg(test)]
    pub(super) const ENTRY_LEN: usize = size_of::<Entry<T>>();

    pub(super) const fn new() -> Self {
        Self { chunks: Vec::new(), room: Vec::new(), first_room: 0, spare: None, len: 0 }
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Stores a value and returns its index, which can be reused after the value is removed.
    ///
    /// # Panics
    /// If more than 2^32 - 2 values are stored.
    #[cfg_attr(not(ticketing_small), inline(always))]
    pub(super) fn insert(&mut self, value: T) -> u32 {
        let at = self.chunk_with_room();
        let chunk = &mut self.chunks[at];
        if chunk.used == 0 {
            if self.spare == Some(at) {
                self.spare = None;
            } else if at > 0 {
                chunk.entries.reserve_exact(CHUNK);
            }
        }
        let entry = chunk.insert(value);
        if chunk.used as usize == CHUNK {
            self.room[at / WORD] &= !(1 << (at % WORD));
        }
        self.len += 1;
        index_of(at, entry)
    }

    /// Removes and returns a value.
    ///
    /// # Panics
    /// If `index` is vacant.
    #[cfg_attr(not(ticketing_small), inline(always))]
    pub(super) fn remove(&mut self, index: u32) -> T {
        let (at, entry) = locate(index);
        let chunk = &mut self.chunks[at];
        let value = chunk.remove(entry);
        self.len -= 1;
        match chunk.used as usize {
            0 => self.retire(at),
            used if used == CHUNK - 1 => self.mark_room(at),
            _ => {}
        }
        value
    }

    /// Converts every value and keeps its index.
    ///
    /// `collect` reuses each chunk's allocation if `U` has the layout of `T`. A new one would not do, because glibc
    /// cannot fit an aligned chunk into the space that the previous one has freed.
    pub(super) fn map<U>(self, convert: impl Fn(T) -> U) -> Slab<U> {
        let convert_entry = |entry| match entry {
            Entry::Vacant { next } => Entry::Vacant { next },
            Entry::Used(value) => Entry::Used(convert(value)),
        };
        let convert_chunk = |Chunk { entries, vacant, used }: Chunk<T>| {
            let spare = entries.capacity() - entries.len();
            let mut converted: Vec<_> = entries.into_iter().map(&convert_entry).collect();
            converted.reserve_exact(spare);
            Chunk { entries: converted, vacant, used }
        };
        let Self { chunks, room, first_room, spare, len } = self;
        Slab { chunks: chunks.into_iter().map(convert_chunk).collect(), room, first_room, spare, len }
    }

    pub(super) fn get(&self, index: u32) -> Option<&T> {
        let (at, entry) = locate(index);
        match self.chunks.get(at)?.entries.get(entry)? {
            Entry::Used(value) => Some(value),
            Entry::Vacant { .. } => None,
        }
    }

    /// Returns all values with their indices.
    pub(super) fn iter(&self) -> impl Iterator<Item = (u32, &T)> {
        (0..self.chunks.len()).flat_map(|at| self.iter_chunk(index_of(at, 0)))
    }

    /// Returns the values from index `from` to the end of its chunk, with their indices.
    pub(super) fn iter_chunk(&self, from: u32) -> impl Iterator<Item = (u32, &T)> {
        let (at, first) = locate(from);
        let entries = self.chunks.get(at).map_or(&[][..], |chunk| &chunk.entries);
        entries.iter().enumerate().skip(first).filter_map(move |(entry, value)| match value {
            Entry::Used(value) => Some((index_of(at, entry), value)),
            Entry::Vacant { .. } => None,
        })
    }

    /// Returns the first index of the next non-empty chunk after that of `index`.
    pub(super) fn next_chunk(&self, index: u32) -> Option<u32> {
        let (at, _) = locate(index);
        let mut later = self.chunks.iter().enumerate().skip(at + 1);
        later.find(|(_, chunk)| chunk.used > 0).map(|(at, _)| index_of(at, 0))
    }

    /// Returns the number of chunks, including unallocated ones below the last.
    pub(super) const fn chunks(&self) -> usize {
        self.chunks.len()
    }

    /// Returns the lowest chunk with room, and appends one if necessary.
    #[cfg_attr(not(ticketing_small), inline(always))]
    fn chunk_with_room(&mut self) -> usize {
        match self.room.get(self.first_room) {
            Some(&word) if word != 0 => self.first_room * WORD + word.trailing_zeros() as usize,
            _ => self.next_chunk_with_room(),
        }
    }

    #[cold]
    fn next_chunk_with_room(&mut self) -> usize {
        while let Some(&word) = self.room.get(self.first_room) {
            if word != 0 {
                return self.first_room * WORD + word.trailing_zeros() as usize;
            }
            self.first_room += 1;
        }
        let at = self.chunks.len();
        self.chunks.push(Chunk::new());
        if at.is_multiple_of(WORD) {
            self.room.push(0);
        }
        self.first_room = at / WORD;
        self.room[self.first_room] |= 1 << (at % WORD);
        at
    }

    #[inline(never)]
    fn mark_room(&mut self, at: usize) {
        self.room[at / WORD] |= 1 << (at % WORD);
        self.first_room = self.first_room.min(at / WORD);
    }

    /// Handles a chunk that has become empty. Of it and the spare chunk, the lower one stays allocated.
    #[inline(never)]
    fn retire(&mut self, at: usize) {
        self.chunks[at].clear();
        let dropped = match self.spare {
            Some(spare) => spare.max(at),
            None => {
                self.spare = Some(at);
                return;
            }
        };
        self.spare = self.spare.map(|spare| spare.min(at));
        self.chunks[dropped] = Chunk::new();
        while self.chunks.last().is_some_and(|chunk| chunk.entries.capacity() == 0) {
            self.chunks.pop();
        }
        let len = self.chunks.len();
        self.room.truncate(len.div_ceil(WORD));
        if let Some(word) = self.room.last_mut().filter(|_| !len.is_multiple_of(WORD)) {
            *word &= (1 << (len % WORD)) - 1;
        }
        if self.chunks.capacity() > 4 * len + WORD {
            self.chunks.shrink_to(2 * len);
            self.room.shrink_to_fit();
        }
    }
}

impl<T> core::ops::Index<u32> for Slab<T> {
    type Output = T;

    #[cfg_attr(not(ticketing_small), inline(always))]
    fn index(&self, index: u32) -> &T {
        let (at, entry) = locate(index);
        match &self.chunks[at].entries[entry] {
            Entry::Used(value) => value,
            Entry::Vacant { .. } => panic!("an index does not outlive its value"),
        }
    }
}

impl<T> core::ops::IndexMut<u32> for Slab<T> {
    #[cfg_attr(not(ticketing_small), inline(always))]
    fn index_mut(&mut self, index: u32) -> &mut T {
        let (at, entry) = locate(index);
        match &mut self.chunks[at].entries[entry] {
            Entry::Used(value) => value,
            Entry::Vacant { .. } => panic!("an index does not outlive its value"),
        }
    }
}

impl<T> Chunk<T> {
    const fn new() -> Self {
        Self { entries: Vec::new(), vacant: NONE, used: 0 }
    }

    /// Resets the free list of an empty chunk.
    fn clear(&mut self) {
        self.entries.clear();
        self.vacant = NONE;
    }

    #[cfg_attr(not(ticketing_small), inline(always))]
    fn insert(&mut self, value: T) -> usize {
        self.used += 1;
        if self.vacant == NONE {
            self.entries.push(Entry::Used(value));
            return self.entries.len() - 1;
        }
        let at = self.vacant as usize;
        let entry = &mut self.entries[at];
        let Entry::Vacant { next } = *entry else {
            unreachable!("the vacant entries are those that were removed")
        };
        self.vacant = next;
        *entry = Entry::Used(value);
        at
    }

    #[cfg_attr(not(ticketing_small), inline(always))]
    fn remove(&mut self, at: usize) -> T {
        let Entry::Used(value) =
            core::mem::replace(&mut self.entries[at], Entry::Vacant { next: self.vacant })
        else {
            panic!("an index does not outlive its value")
        };
        self.vacant = at as u32;
        self.used -= 1;
        value
    }
}

#[inline]
pub(super) const fn locate(index: u32) -> (usize, usize) {
    (index as usize / CHUNK, index as usize % CHUNK)
}

#[inline]
fn index_of(chunk: usize, entry: usize) -> u32 {
    u32::try_from(chunk * CHUNK + entry)
        .ok()
        .filter(|&index| index != NONE)
        .expect("the limits keep the values below 2^32 - 1")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn allocated<T>(slab: &Slab<T>) -> usize {
        slab.chunks.iter().filter(|chunk| chunk.entries.capacity() > 0).count()
    }

    #[test]
    fn indices_are_stable_and_reused() {
        let mut slab = Slab::new();
        let indices: Vec<u32> = (0..3000).map(|value| slab.insert(value)).collect();
        assert_eq!(slab.len, 3000);
        for (value, &index) in indices.iter().enumerate() {
            assert_eq!(slab[index], value);
        }
        slab.remove(indices[5]);
        slab.remove(indices[2500]);
        slab[indices[6]] = 60;
        assert_eq!(slab.insert(7), indices[5], "the lowest chunk with room comes first");
        assert_eq!(slab[indices[6]], 60);
        assert_eq!(slab.len, 2999);
    }

    #[test]
    #[should_panic(expected = "outlive")]
    fn indexing_a_removed_value_panics() {
        let mut slab = Slab::new();
        let index = slab.insert(1);
        slab.insert(2);
        slab.remove(index);
        let _ = slab[index];
    }

    #[test]
    fn all_empty_chunks_but_one_are_freed() {
        let mut slab = Slab::new();
        let indices: Vec<u32> = (0..200 * CHUNK).map(|value| slab.insert(value)).collect();
        assert_eq!(allocated(&slab), 200);
        for &index in &indices[CHUNK..] {
            slab.remove(index);
        }
        assert_eq!((allocated(&slab), slab.len), (2, CHUNK));
        for &index in &indices[..CHUNK] {
            slab.remove(index);
        }
        assert_eq!((allocated(&slab), slab.chunks.len(), slab.len), (1, 1, 0));
        assert!(slab.chunks.capacity() <= WORD, "the directory shrinks too");
        let again: Vec<u32> = (0..200 * CHUNK).map(|value| slab.insert(value)).collect();
        assert!(again == indices);
    }

    #[test]
    fn a_lower_empty_chunk_becomes_the_spare_one() {
        let mut slab = Slab::new();
        let indices: Vec<u32> = (0..3 * CHUNK).map(|value| slab.insert(value)).collect();
        let chunk = |at: usize| &indices[at * CHUNK..(at + 1) * CHUNK];
        for &index in chunk(1).iter().chain(chunk(0)) {
            slab.remove(index);
        }
        assert_eq!(slab.spare, Some(0));
        assert_eq!((allocated(&slab), slab.chunks.len()), (2, 3));
        assert_eq!(slab.insert(0), indices[0]);
        assert_eq!(slab.spare, None);
    }

    #[test]
    fn growing_and_shrinking_at_random_keeps_every_value() {
        let mut slab = Slab::new();
        let mut kept: Vec<(u32, u64)> = Vec::new();
        let mut random = 1_u64;
        for step in 0..200_000_u64 {
            random = random.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1);
            let grows = (step / 20_000) % 2 == 0;
            if (random >> 60 < 12) == grows || kept.is_empty() {
                kept.push((slab.insert(step), step));
            } else {
                let (index, value) = kept.swap_remove((random >> 33) as usize % kept.len());
                assert_eq!(slab[index], value);
                slab.remove(index);
            }
        }
        assert_eq!(slab.len, kept.len());
        for (index, value) in kept {
            assert_eq!(slab[index], value);
            slab.remove(index);
        }
        assert_eq!(allocated(&slab), 1);
    }
}
