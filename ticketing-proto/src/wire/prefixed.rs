//! Length-prefixed framing, shared by V3 and the extended protocol: an op, a u16 length and a body.

use alloc::vec::Vec;
use core::fmt;

/// The length of the op and the length field.
pub(super) const HEAD_LEN: usize = 3;

/// Splits a stream into frames. It allocates only while a frame is partial, and its errors are permanent.
#[derive(Clone)]
pub(super) struct Splitter<E> {
    carry: Vec<u8>,
    /// Whether `carry` is a complete frame that was already returned.
    spent: bool,
    error: Option<E>,
}

impl<E: Copy> Splitter<E> {
    pub(super) const fn new() -> Self {
        Self { carry: Vec::new(), spent: false, error: None }
    }

    /// Consumes the next frame of `input` and returns its op and body, or `None` if more input is needed.
    ///
    /// `frame_len` validates the head of a frame and returns the frame's total length, once it is known.
    #[inline]
    pub(super) fn next<'a, 'input: 'a>(
        &'a mut self,
        input: &mut &'input [u8],
        frame_len: impl Fn(&[u8]) -> Result<Option<usize>, E>,
    ) -> Result<Option<(u8, &'a [u8])>, E> {
        if let Some(error) = self.error {
            return Err(error);
        }
        if self.spent {
            self.spent = false;
            self.carry = Vec::new();
        }
        if self.carry.is_empty() {
            let len = frame_len(input).map_err(|error| self.fail(error))?;
            if let Some((frame, rest)) = len.and_then(|len| input.split_at_checked(len)) {
                *input = rest;
                return Ok(op_and_body(frame));
            }
        }
        self.next_carried(input, frame_len)
    }

    fn next_carried(
        &mut self,
        input: &mut &[u8],
        frame_len: impl Fn(&[u8]) -> Result<Option<usize>, E>,
    ) -> Result<Option<(u8, &[u8])>, E> {
        loop {
            let len = frame_len(&self.carry).map_err(|error| self.fail(error))?;
            let missing = len.unwrap_or(HEAD_LEN).saturating_sub(self.carry.len());
            if missing == 0 {
                self.spent = true;
                return Ok(op_and_body(&self.carry));
            }
            let (fresh, rest) = input.split_at_checked(missing).unwrap_or((input, &[]));
            *input = rest;
            if fresh.is_empty() {
                return Ok(None);
            }
            self.carry.reserve_exact(missing);
            self.carry.extend_from_slice(fresh);
        }
    }

    pub(super) const fn is_mid_frame(&self) -> bool {
        !self.carry.is_empty() && !self.spent
    }

    /// Handles end of stream. `truncated` makes the error for a partial frame from its length.
    pub(super) fn finish(&mut self, truncated: fn(usize) -> E) -> Result<(), E> {
        if self.error.is_none() && self.is_mid_frame() {
            self.error = Some(truncated(self.carry.len()));
        }
        self.error.map_or(Ok(()), Err)
    }

    fn fail(&mut self, error: E) -> E {
        self.carry = Vec::new();
        self.error = Some(error);
        error
    }
}

impl<E: Copy> Default for Splitter<E> {
    fn default() -> Self {
        Self::new()
    }
}

/// Omits the buffered bytes, which may contain a request ID.
impl<E: fmt::Debug> fmt::Debug for Splitter<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Splitter").field("buffered", &self.carry.len()).field("error", &self.error).finish()
    }
}

#[inline]
fn op_and_body(frame: &[u8]) -> Option<(u8, &[u8])> {
    let (&[op, _, _], body) = frame.split_first_chunk()?;
    Some((op, body))
}
