use alloc::vec::Vec;

use super::MAX_FRAME_LEN;

/// What stands before a frame's body: the op, and the body's length.
const HEAD_LEN: usize = 3;

/// A fatal framing error. V3 has no reply for it, so the server closes the connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Malformed {
    /// The opcode is unknown.
    #[error("unknown op 0x{op:02x}")]
    UnknownOp {
        /// The opcode.
        op: u8,
    },
    /// The frame length is out of range.
    #[error("invalid frame length {len}; this op requires {least} to {most} bytes", most = MAX_FRAME_LEN - HEAD_LEN)]
    Length {
        /// The declared length.
        len: u16,
        /// The minimum length, which is that of the fields before the keys.
        least: u16,
    },
    /// The request ID is 0.
    #[error("invalid request ID 0; IDs start at 1")]
    ZeroId,
    /// The stream closed or timed out in the middle of a frame.
    #[error("the frame ends after {len} bytes")]
    Truncated {
        /// The number of bytes received of the frame.
        len: usize,
    },
}

/// A delimited but unparsed request. The [`Decoder`] guarantees a valid opcode and complete fixed fields.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Frame<'a> {
    pub(super) op: u8,
    pub(super) body: &'a [u8],
}

/// An incremental decoder for request frames.
///
/// Complete frames borrow from the input. A buffer is allocated only while a frame is partial. Errors are
/// permanent.
#[derive(Clone, Default, Debug)]
pub struct Decoder {
    carry: Vec<u8>,
    /// What is in `carry` has been given out.
    spent: bool,
    error: Option<Malformed>,
}

impl Decoder {
    /// Creates an empty decoder.
    #[must_use]
    pub const fn new() -> Self {
        Self { carry: Vec::new(), spent: false, error: None }
    }

    /// Consumes and returns the next frame of `input`, or `None` if more input is needed.
    ///
    /// # Errors
    /// Returns [`Malformed`] as soon as an invalid opcode or length is read.
    #[inline]
    pub fn next<'a, 'input: 'a>(
        &'a mut self,
        input: &mut &'input [u8],
    ) -> Result<Option<Frame<'a>>, Malformed> {
        if let Some(error) = self.error {
            return Err(error);
        }
        if self.spent {
            self.spent = false;
            self.carry = Vec::new();
        }
        if !self.carry.is_empty() {
            return self.next_carried(input);
        }
        let len = frame_len(input).map_err(|error| self.fail(error))?;
        if let Some((frame, rest)) = len.and_then(|len| input.split_at_checked(len)) {
            *input = rest;
            return Ok(Frame::of(frame));
        }
        self.keep(input, len);
        *input = &[];
        Ok(None)
    }

    fn next_carried<'a, 'input: 'a>(
        &'a mut self,
        input: &mut &'input [u8],
    ) -> Result<Option<Frame<'a>>, Malformed> {
        loop {
            let len = frame_len(&self.carry).map_err(|error| self.fail(error))?;
            let missing = len.unwrap_or(HEAD_LEN).saturating_sub(self.carry.len());
            if missing == 0 {
                self.spent = true;
                return Ok(Frame::of(&self.carry));
            }
            let (fresh, rest) = input.split_at_checked(missing).unwrap_or((input, &[]));
            *input = rest;
            if fresh.is_empty() {
                return Ok(None);
            }
            self.keep(fresh, len);
        }
    }

    /// Keeps a piece of a frame of that length, if it is known.
    fn keep(&mut self, piece: &[u8], len: Option<usize>) {
        let room = len.unwrap_or(HEAD_LEN).saturating_sub(self.carry.len());
        self.carry.reserve_exact(room);
        self.carry.extend_from_slice(piece);
    }

    /// Returns whether a partial frame is buffered, in which case the frame timeout applies (`FR-6`).
    #[must_use]
    pub const fn is_mid_frame(&self) -> bool {
        !self.carry.is_empty() && !self.spent
    }

    /// Reports end of stream or a timeout. This never completes a frame.
    ///
    /// # Errors
    /// Returns [`Malformed::Truncated`] for a partial frame, or the decoder's earlier error.
    pub fn finish(&mut self) -> Result<(), Malformed> {
        if self.error.is_none() && self.is_mid_frame() {
            self.error = Some(Malformed::Truncated { len: self.carry.len() });
        }
        self.error.map_or(Ok(()), Err)
    }

    fn fail(&mut self, error: Malformed) -> Malformed {
        self.carry = Vec::new();
        self.error = Some(error);
        error
    }
}

impl<'a> Frame<'a> {
    fn of(whole: &'a [u8]) -> Option<Self> {
        let (&[op, _, _], body) = whole.split_first_chunk()?;
        Some(Self { op, body })
    }
}

/// The length of the frame that begins there, once it is known.
#[inline]
fn frame_len(bytes: &[u8]) -> Result<Option<usize>, Malformed> {
    let Some(&op) = bytes.first() else { return Ok(None) };
    let least = match op {
        b'A' => 10,
        b'R' => 16,
        b'S' => 11,
        b'G' => 17,
        _ => return Err(Malformed::UnknownOp { op }),
    };
    let Some(&[_, high, low]) = bytes.first_chunk() else { return Ok(None) };
    let len = u16::from_be_bytes([high, low]);
    let whole = usize::from(len).saturating_add(HEAD_LEN);
    if len < least || whole > MAX_FRAME_LEN {
        return Err(Malformed::Length { len, least });
    }
    Ok(Some(whole))
}
