use alloc::vec::Vec;
use core::fmt::Debug;

/// Receives each change to a table's holds just before it is applied.
pub trait Journal: Debug {
    /// Records one change. Call `write` to append the encoded [`Change`](super::Change), or ignore it to
    /// skip the encoding.
    fn append(&mut self, write: impl FnOnce(&mut Vec<u8>));
}

/// Discards all changes.
impl Journal for () {
    #[inline]
    fn append(&mut self, _: impl FnOnce(&mut Vec<u8>)) {}
}
