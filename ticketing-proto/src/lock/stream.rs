//! Writes and reads a checksummed encoding in chunks, so that it never has to be in memory as a whole.

use alloc::vec::Vec;

use sha2::{Digest, Sha256};

use super::encoding::{Format, Input, Malformed};

const CHECKSUM_LEN: usize = 32;
/// The size of a chunk. It exceeds that of any hold or checkpoint, together with the checksum.
pub(super) const CHUNK_LEN: usize = 8 * 1024;

/// Receives the chunks of an encoding, in order.
pub type Spill<'a> = &'a mut dyn FnMut(&[u8]);

/// Appends items and then their SHA-256 to a buffer.
pub(super) struct Writer<'a, 'b> {
    out: &'a mut Vec<u8>,
    /// The offset in `out` of the first byte that is not in `digest`.
    start: usize,
    digest: Sha256,
    spill: Option<Spill<'b>>,
}

impl<'a, 'b> Writer<'a, 'b> {
    /// Creates a writer. With `spill`, only the last chunk stays in `out`.
    pub(super) fn new(out: &'a mut Vec<u8>, spill: Option<Spill<'b>>) -> Self {
        Self { start: out.len(), out, digest: Sha256::new(), spill }
    }

    /// Returns the buffer to append the next item to.
    pub(super) fn item(&mut self) -> &mut Vec<u8> {
        if let Some(spill) = &mut self.spill
            && self.out.len() - self.start >= CHUNK_LEN
        {
            self.digest.update(&self.out[self.start..]);
            spill(&self.out[self.start..]);
            self.out.truncate(self.start);
        }
        self.out
    }

    pub(super) fn finish(self) {
        let checksum = self.digest.chain_update(&self.out[self.start..]).finalize();
        self.out.extend_from_slice(&checksum);
    }
}

/// Decodes the items of a [`Writer`]. They are unverified until [`finish`](Self::finish) succeeds.
pub(super) struct Reader<'a> {
    /// Appends the next bytes of the input, or nothing at its end.
    fill: &'a mut dyn FnMut(&mut Vec<u8>),
    is_ended: bool,
    buffer: Vec<u8>,
    /// The number of decoded bytes in `buffer`. They are not yet in `digest`.
    decoded: usize,
    digest: Sha256,
}

impl<'a> Reader<'a> {
    pub(super) fn new(fill: &'a mut dyn FnMut(&mut Vec<u8>)) -> Self {
        Self { fill, is_ended: false, buffer: Vec::new(), decoded: 0, digest: Sha256::new() }
    }

    /// Decodes the format version, even if the input is too short for a checksum.
    pub(super) fn format(&mut self) -> Result<Format, Malformed> {
        self.refill();
        let format = Input(&self.buffer[self.decoded..]).format()?;
        self.decoded += 1;
        Ok(format)
    }

    /// Decodes the next item.
    pub(super) fn item<T>(
        &mut self,
        decode: impl FnOnce(&mut Input<'_>) -> Result<T, Malformed>,
    ) -> Result<T, Malformed> {
        let content = self.content();
        let mut input = Input(content);
        let item = decode(&mut input)?;
        let len = content.len() - input.0.len();
        self.decoded += len;
        Ok(item)
    }

    #[expect(clippy::redundant_closure_for_method_calls, reason = "the method is not general over lifetimes")]
    pub(super) fn number(&mut self) -> Result<u64, Malformed> {
        self.item(|input| input.number())
    }

    /// Verifies the checksum, and returns the number of bytes before it that were not decoded.
    pub(super) fn finish(mut self) -> Result<usize, Malformed> {
        let mut skipped = 0_usize;
        while let len @ 1.. = self.content().len() {
            skipped = skipped.saturating_add(len);
            self.decoded += len;
        }
        let (content, checksum) = self.buffer.split_at(self.decoded);
        if checksum.len() < CHECKSUM_LEN {
            return Err(Malformed::Truncated);
        }
        if self.digest.chain_update(content).finalize()[..] != *checksum {
            return Err(Malformed::Checksum);
        }
        Ok(skipped)
    }

    /// Returns the next bytes that are certain to precede the checksum.
    fn content(&mut self) -> &[u8] {
        self.refill();
        let rest = &self.buffer[self.decoded..];
        &rest[..rest.len().saturating_sub(CHECKSUM_LEN)]
    }

    fn refill(&mut self) {
        while !self.is_ended && self.buffer.len() - self.decoded < CHUNK_LEN {
            self.digest.update(&self.buffer[..self.decoded]);
            self.buffer.drain(..self.decoded);
            self.decoded = 0;
            let before = self.buffer.len();
            (self.fill)(&mut self.buffer);
            self.is_ended = self.buffer.len() == before;
        }
    }
}
