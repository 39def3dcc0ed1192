//! Optional data for the entries of a slab.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::slab::{CHUNK, locate};

/// One value per slab index, stored beside the slab so that it costs nothing until it is used.
///
/// Chunks are allocated on the first write. Unwritten entries read as the default value.
#[derive(Default, Debug)]
pub(super) struct Column<T> {
    chunks: Vec<Option<Box<[T; CHUNK]>>>,
}

impl<T: Copy + Default> Column<T> {
    #[inline]
    pub(super) fn get(&self, index: u32) -> T {
        let (chunk, entry) = locate(index);
        self.chunks.get(chunk).and_then(Option::as_ref).map_or_else(T::default, |chunk| chunk[entry])
    }

    #[inline]
    pub(super) fn set(&mut self, index: u32, value: T) {
        let (chunk, entry) = locate(index);
        match self.chunks.get_mut(chunk) {
            Some(Some(chunk)) => chunk[entry] = value,
            _ => self.allocate(chunk)[entry] = value,
        }
    }

    /// Frees the chunks beyond the slab's current number.
    pub(super) fn shrink(&mut self, chunks: usize) {
        if chunks < self.chunks.len() {
            self.chunks.truncate(chunks);
            self.chunks.shrink_to_fit();
        }
    }

    #[cold]
    fn allocate(&mut self, chunk: usize) -> &mut [T; CHUNK] {
        self.chunks.resize(self.chunks.len().max(chunk + 1), None);
        self.chunks[chunk].insert(Box::new([T::default(); CHUNK]))
    }
}
