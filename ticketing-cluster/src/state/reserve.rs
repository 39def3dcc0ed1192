//! Counts the memory that the holds will need later as in use, so that a small node admits no more than it can end.
//!
//! A new leader copies the holds. A snapshot encodes them, and so does the log when many expire together. A node can
//! refuse none of those.

use ticketing_host::server::memory;
use ticketing_proto::lock::Holds;

/// The bytes of a copy of a hold, beside its key and label.
const COPY_LEN: usize = 80;
/// The approximate size of the largest encoded hold.
const MAX_ENCODED_LEN: usize = 320;

#[derive(Debug)]
pub(super) struct Reserve {
    held: usize,
    last_given: u64,
    /// The size of the encoded holds, estimated from the entries that added them.
    encoded_len: usize,
    counted: isize,
}

impl Reserve {
    /// Creates the reserve for the state of a snapshot with `len` bytes.
    pub(super) fn new(holds: &Holds, len: usize) -> Self {
        let mut reserve = Self { held: 0, last_given: holds.last_given(), encoded_len: 0, counted: 0 };
        reserve.update(holds, len);
        reserve
    }

    /// Follows `holds` after an entry of `len` bytes was applied.
    pub(super) fn update(&mut self, holds: &Holds, len: usize) {
        let held = holds.len();
        if held > self.held {
            let added = held - self.held;
            let granted = holds.last_given().saturating_sub(self.last_given) as usize;
            self.encoded_len += added * MAX_ENCODED_LEN.min(len / granted.max(added));
        } else if held < self.held {
            self.encoded_len = (self.encoded_len as u64 * held as u64 / self.held as u64) as usize;
        }
        self.held = held;
        self.last_given = holds.last_given();
        let bytes = (held * COPY_LEN + 2 * self.encoded_len + holds.checkpoints().size()).cast_signed();
        memory::count(bytes - self.counted);
        self.counted = bytes;
    }
}

impl Drop for Reserve {
    fn drop(&mut self) {
        memory::count(-self.counted);
    }
}
