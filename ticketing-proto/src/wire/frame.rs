use alloc::vec::Vec;
use core::marker::PhantomData;

use crate::key::{InvalidKey, KeyRef};
use crate::limits::MAX_FRAME_LEN;
use crate::scan;

const LF: u8 = b'\n';

/// The direction of a stream, which determines its opcodes and header lengths.
pub trait Direction {
    /// Returns the fixed header length for `op`, or `None` for an unknown opcode.
    fn header_len(op: u8) -> Option<usize>;
}

/// The client-to-server direction, which carries requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FromClient {}

/// The server-to-client direction, which carries replies.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FromServer {}

impl Direction for FromClient {
    fn header_len(op: u8) -> Option<usize> {
        match op {
            b'A' => Some(10),
            b'R' => Some(8),
            _ => None,
        }
    }
}

impl Direction for FromServer {
    fn header_len(op: u8) -> Option<usize> {
        match op {
            b'A' => Some(16),
            b'T' | b'B' | b'R' | b'N' => Some(8),
            b'M' | b'L' | b'E' => Some(0),
            _ => None,
        }
    }
}

/// A fatal framing error.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DecodeError {
    /// The opcode is unknown, so the frame cannot be delimited (`FR-8`).
    #[error("unknown op 0x{op:02x}")]
    UnknownOp {
        /// The opcode.
        op: u8,
    },
    /// The frame exceeds 192 bytes (`FR-5`).
    #[error("more than {MAX_FRAME_LEN} bytes before the line feed")]
    LineTooLong,
    /// The stream closed or timed out in the middle of a frame (`FR-7`).
    #[error("the frame ends after {len} bytes without its line feed")]
    Truncated {
        /// The number of bytes received of the frame.
        len: usize,
    },
}

/// A delimited but unparsed frame. The [`Decoder`] guarantees that `op` is valid and `header` has the right
/// length.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Frame<'a, D> {
    /// The opcode.
    pub op: u8,
    /// The fixed header.
    pub header: &'a [u8],
    /// The bytes between the fixed header and the LF.
    pub body: &'a [u8],
    /// Whether [`scan::first_non_plain`] finds nothing in the body.
    is_plain: bool,
    direction: PhantomData<fn() -> D>,
}

impl<'a, D: Direction> Frame<'a, D> {
    /// Splits off the first frame of `bytes`. Returns `None` if it is incomplete or invalid.
    #[cfg_attr(not(ticketing_small), inline(always))]
    fn split(bytes: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let (&op, rest) = bytes.split_first()?;
        // The binary header may contain LF (`FR-2`), so the search starts after it.
        let (header, rest) = rest.split_at_checked(D::header_len(op)?)?;
        let non_plain = scan::first_non_plain(rest)?;
        let (body, rest) = rest.split_at_checked(non_plain)?;
        match rest.split_first()? {
            (&LF, rest) if header.len().saturating_add(non_plain) < MAX_FRAME_LEN => {
                Some((Self { op, header, body, is_plain: true, direction: PhantomData }, rest))
            }
            _ => Self::split_non_plain(bytes, header.len()),
        }
    }
}

impl<'a, D> Frame<'a, D> {
    /// The slow path of `split`, for a body that is not plain ASCII.
    #[cold]
    fn split_non_plain(bytes: &'a [u8], header_len: usize) -> Option<(Self, &'a [u8])> {
        let (&op, rest) = bytes.split_first()?;
        let (header, rest) = rest.split_at_checked(header_len)?;
        let (body, rest) = rest.split_at_checked(scan::position(rest, LF)?)?;
        let (_, rest) = rest.split_first()?;
        let len = header_len.saturating_add(body.len());
        (len < MAX_FRAME_LEN)
            .then_some((Self { op, header, body, is_plain: false, direction: PhantomData }, rest))
    }

    /// Validates the body as a key.
    #[inline]
    pub(super) fn key(self) -> Result<KeyRef<'a>, InvalidKey> {
        KeyRef::new_scanned(self.body, self.is_plain)
    }
}

/// An incremental frame decoder (`FR-1` to `FR-5`).
///
/// It never allocates. Complete frames borrow from the input, and at most one partial frame is buffered
/// inline. Errors are permanent (`FR-9`).
#[derive(Clone, Debug)]
pub struct Decoder<D> {
    /// Buffers a partial frame. The extra byte is for the LF.
    carry: [u8; MAX_FRAME_LEN + 1],
    len: u8,
    /// Whether `carry` holds a frame that was already returned.
    spent: bool,
    fault: Option<CompactError>,
    direction: PhantomData<fn() -> D>,
}

const _: () = assert!(MAX_FRAME_LEN < u8::MAX as usize);

/// A compact [`DecodeError`], which keeps the per-connection decoder small.
#[derive(Clone, Copy, Debug)]
enum CompactError {
    UnknownOp(u8),
    LineTooLong,
    /// The decoder's `len` is the truncated length.
    Truncated,
}

impl<D: Direction> Decoder<D> {
    /// Creates an empty decoder.
    #[must_use]
    pub const fn new() -> Self {
        Self { carry: [0; MAX_FRAME_LEN + 1], len: 0, spent: false, fault: None, direction: PhantomData }
    }

    /// Consumes and returns the next frame of `input`, or `None` if more input is needed. Skips lone LFs
    /// (`FR-4`).
    ///
    /// # Errors
    /// Returns [`DecodeError::UnknownOp`] at the opcode, or [`DecodeError::LineTooLong`] at byte 193.
    #[cfg_attr(not(ticketing_small), inline(always))]
    pub fn next<'a, 'input: 'a>(
        &'a mut self,
        input: &mut &'input [u8],
    ) -> Result<Option<Frame<'a, D>>, DecodeError> {
        // Fast path: the input starts with a complete frame.
        let frame = if self.len == 0
            && self.fault.is_none()
            && let Some((frame, rest)) = Frame::split(input)
        {
            *input = rest;
            frame
        } else {
            // Destructuring here lets the fast path keep its frame in registers.
            let Some(frame) = self.next_slow(input)? else { return Ok(None) };
            frame
        };
        Ok(Some(frame))
    }

    #[inline(never)]
    fn next_slow<'a, 'input: 'a>(
        &'a mut self,
        input: &mut &'input [u8],
    ) -> Result<Option<Frame<'a, D>>, DecodeError> {
        if let Some(fault) = self.fault {
            return Err(self.error(fault));
        }
        if self.spent {
            self.spent = false;
            self.len = 0;
        }
        if self.len == 0 { self.next_in_place(input) } else { self.next_carried(input) }
    }

    /// Returns whether a partial frame is buffered, in which case the frame timeout applies (`FR-6`).
    #[must_use]
    pub const fn is_mid_frame(&self) -> bool {
        self.len > 0 && !self.spent
    }

    /// Reports end of stream or a timeout (`FR-7`). This never completes a frame.
    ///
    /// # Errors
    /// Returns [`DecodeError::Truncated`] for a partial frame, or the decoder's earlier error.
    pub fn finish(&mut self) -> Result<(), DecodeError> {
        if self.fault.is_none() && self.is_mid_frame() {
            self.fault = Some(CompactError::Truncated);
        }
        self.fault.map_or(Ok(()), |fault| Err(self.error(fault)))
    }

    fn next_in_place<'a, 'input: 'a>(
        &'a mut self,
        input: &mut &'input [u8],
    ) -> Result<Option<Frame<'a, D>>, DecodeError> {
        let lone = input.iter().take_while(|&&byte| byte == LF).count();
        let bytes = input.get(lone..).unwrap_or_default();
        if let Some((frame, rest)) = Frame::split(bytes) {
            *input = rest;
            return Ok(Some(frame));
        }
        Self::find_end(bytes, 0).map_err(|fault| self.fail(fault))?;
        self.carry(bytes);
        *input = &[];
        Ok(None)
    }

    fn next_carried<'a, 'input: 'a>(
        &'a mut self,
        input: &mut &'input [u8],
    ) -> Result<Option<Frame<'a, D>>, DecodeError> {
        let old_len = usize::from(self.len);
        let taken = self.carry(input);
        let seen = self.carry.get(..usize::from(self.len)).unwrap_or_default();
        match Self::find_end(seen, old_len) {
            Ok(Some(end)) => {
                let whole = end.saturating_add(1);
                self.len = whole as u8;
                self.spent = true;
                *input = input.get(whole.saturating_sub(old_len)..).unwrap_or_default();
                Ok(Frame::split(self.carry.get(..whole).unwrap_or_default()).map(|(frame, _)| frame))
            }
            Ok(None) => {
                *input = input.get(taken..).unwrap_or_default();
                Ok(None)
            }
            Err(fault) => Err(self.fail(fault)),
        }
    }

    /// Returns the index of the frame's LF, if received. The first `known` bytes were already searched.
    fn find_end(bytes: &[u8], known: usize) -> Result<Option<usize>, CompactError> {
        let Some(&op) = bytes.first() else { return Ok(None) };
        let header_len = D::header_len(op).ok_or(CompactError::UnknownOp(op))?;
        let from = header_len.saturating_add(1).max(known);
        let window = bytes.get(from..bytes.len().min(MAX_FRAME_LEN.saturating_add(1))).unwrap_or_default();
        match scan::position(window, LF) {
            Some(at) => Ok(Some(from.saturating_add(at))),
            None if bytes.len() > MAX_FRAME_LEN => Err(CompactError::LineTooLong),
            None => Ok(None),
        }
    }

    /// Buffers as much of `bytes` as fits, and returns that length.
    fn carry(&mut self, bytes: &[u8]) -> usize {
        let dest = self.carry.get_mut(usize::from(self.len)..).unwrap_or_default();
        let taken = dest.len().min(bytes.len());
        for (dest, &byte) in dest.iter_mut().zip(bytes) {
            *dest = byte;
        }
        self.len = self.len.saturating_add(taken as u8);
        taken
    }

    #[cold]
    fn fail(&mut self, fault: CompactError) -> DecodeError {
        self.fault = Some(fault);
        self.error(fault)
    }

    #[cold]
    fn error(&self, fault: CompactError) -> DecodeError {
        match fault {
            CompactError::UnknownOp(op) => DecodeError::UnknownOp { op },
            CompactError::LineTooLong => DecodeError::LineTooLong,
            CompactError::Truncated => DecodeError::Truncated { len: self.len.into() },
        }
    }
}

impl<D: Direction> Default for Decoder<D> {
    fn default() -> Self {
        Self::new()
    }
}

/// Appends a frame: op and fixed header, body, LF.
#[inline]
pub(super) fn encode<const N: usize>(out: &mut Vec<u8>, op_and_header: [u8; N], body: &[u8]) {
    out.reserve(N.saturating_add(body.len()).saturating_add(1));
    out.extend_from_slice(&op_and_header);
    out.extend_from_slice(body);
    out.push(LF);
}
