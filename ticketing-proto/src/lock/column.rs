//! Optional data for the entries of a slab.

use alloc::vec::Vec;

use super::slab::{CHUNK, locate};

/// One value per slab index, stored beside the slab so that it costs nothing until it is used.
///
/// Chunks are allocated on the first write, and the first one grows like the slab's. Unwritten entries read
/// as the default value.
#[derive(Default, Debug)]
pub(super) struct Column<T> {
    chunks: Vec<Vec<T>>,
}

impl<T: Copy + Default> Column<T> {
    #[inline]
    pub(super) fn get(&self, index: u32) -> T {
        let (chunk, entry) = locate(index);
        self.chunks.get(chunk).and_then(|chunk| chunk.get(entry)).copied().unwrap_or_default()
    }

    #[inline]
    pub(super) fn set(&mut self, index: u32, value: T) {
        let (chunk, entry) = locate(index);
        match self.chunks.get_mut(chunk).and_then(|chunk| chunk.get_mut(entry)) {
            Some(stored) => *stored = value,
            None => *self.allocate(chunk, entry) = value,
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
    fn allocate(&mut self, chunk: usize, entry: usize) -> &mut T {
        self.chunks.resize_with(self.chunks.len().max(chunk + 1), Vec::new);
        let len = if chunk == 0 { (entry + 1).next_power_of_two() } else { CHUNK };
        self.chunks[chunk].resize(len, T::default());
        &mut self.chunks[chunk][entry]
    }
}
