use super::MAX_FRAME_LEN;
use crate::wire::prefixed::{HEAD_LEN, Splitter};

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
    splitter: Splitter<Malformed>,
}

impl Decoder {
    /// Creates an empty decoder.
    #[must_use]
    pub const fn new() -> Self {
        Self { splitter: Splitter::new() }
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
        Ok(self.splitter.next(input, frame_len)?.map(|(op, body)| Frame { op, body }))
    }

    /// Returns whether a partial frame is buffered, in which case the frame timeout applies (`FR-6`).
    #[must_use]
    pub const fn is_mid_frame(&self) -> bool {
        self.splitter.is_mid_frame()
    }

    /// Reports end of stream or a timeout. This never completes a frame.
    ///
    /// # Errors
    /// Returns [`Malformed::Truncated`] for a partial frame, or the decoder's earlier error.
    pub fn finish(&mut self) -> Result<(), Malformed> {
        self.splitter.finish(|len| Malformed::Truncated { len })
    }
}

/// Returns the total length of the frame at the start of `bytes`, once it is known.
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
