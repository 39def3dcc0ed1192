use alloc::vec::Vec;
use core::fmt;
use core::marker::PhantomData;

use super::negotiation::Features;
use super::reason::Reason;
use crate::wire::auth::HANDSHAKE_REFUSED;
use crate::wire::prefixed::{HEAD_LEN, Splitter};
use crate::wire::{FromClient, FromServer};

/// The maximum length of a frame's body in bytes (`XF-1`).
pub const MAX_BODY_LEN: usize = 2304;

/// A protocol violation after which the connection must be closed (`XF-3`).
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Malformed {
    /// The op is unknown.
    #[error("unknown op 0x{op:02x}")]
    UnknownOp {
        /// The op.
        op: u8,
    },
    /// The declared length exceeds [`MAX_BODY_LEN`].
    #[error("the frame body has {len} bytes; the limit is {MAX_BODY_LEN}")]
    TooLong {
        /// The declared length.
        len: u16,
    },
    /// The body is shorter or longer than its fields.
    #[error("the frame's length does not match its fields")]
    Length,
    /// The frame ID is 0.
    #[error("invalid frame ID 0; IDs start at 1")]
    ZeroId,
    /// The stream closed or timed out in the middle of a frame.
    #[error("the frame ends after {len} bytes")]
    Truncated {
        /// The number of bytes received of the frame.
        len: u16,
    },
    /// A grant has token 0.
    #[error("invalid token 0; tokens start at 1")]
    ZeroToken,
    /// An `M` or `L` frame has an invalid address.
    #[error("the leader address is not host:port")]
    BadAddress,
    /// A `C` reply has an unknown effect.
    #[error("unknown cancel effect {effect}")]
    UnknownEffect {
        /// The value received.
        effect: u8,
    },
    /// A `D` or `O` reply has an invalid key, label, limit or count.
    #[error("the description of a key's holders has an invalid key, label, limit or count")]
    BadHolders,
    /// A `V` or `J` reply has an invalid number, time, label or result.
    #[error("the checkpoint has an invalid number, time, label or result")]
    BadCheckpoint,
    /// The server sent the base protocol's error for a malformed handshake response (`AU-4`), so it never saw the
    /// selection of the extension.
    #[error("{HANDSHAKE_REFUSED}")]
    HandshakeRefused,
}

impl Malformed {
    /// Returns the reason that a server sends before it closes the connection.
    #[must_use]
    pub const fn reason(self) -> Reason {
        match self {
            Self::UnknownOp { .. } => Reason::BadOp,
            Self::TooLong { .. } | Self::HandshakeRefused => Reason::FrameTooLong,
            _ => Reason::BadRequest,
        }
    }
}

/// A delimited but unparsed frame. `Debug` omits the body, which may contain a request ID.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Frame<'a, D> {
    op: u8,
    body: &'a [u8],
    direction: PhantomData<fn() -> D>,
}

impl<'a, D> Frame<'a, D> {
    const fn new((op, body): (u8, &'a [u8])) -> Self {
        Self { op, body, direction: PhantomData }
    }

    /// Returns the op.
    #[must_use]
    pub const fn op(&self) -> u8 {
        self.op
    }

    /// Returns the body.
    #[must_use]
    pub const fn body(&self) -> &'a [u8] {
        self.body
    }

    pub(super) const fn fields(&self) -> Fields<'a> {
        Fields(self.body)
    }
}

impl<D> fmt::Debug for Frame<'_, D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Frame").field("op", &char::from(self.op)).field("len", &self.body.len()).finish()
    }
}

/// An incremental frame decoder for the direction [`FromClient`] or [`FromServer`].
///
/// Complete frames borrow from the input. A buffer is allocated only while a frame is partial. Errors are
/// permanent.
#[derive(Clone, Debug)]
pub struct Decoder<D> {
    splitter: Splitter<Malformed>,
    selected: Features,
    /// Whether a reply has been decoded, which shows that the server has accepted the handshake.
    has_reply: bool,
    direction: PhantomData<fn() -> D>,
}

impl<D> Decoder<D> {
    /// Creates an empty decoder for [`Features::EXTENDED`].
    #[must_use]
    pub const fn new() -> Self {
        Self::with_features(Features::EXTENDED)
    }

    /// Creates an empty decoder that accepts the ops of the selected features.
    #[must_use]
    pub const fn with_features(selected: Features) -> Self {
        Self { splitter: Splitter::new(), selected, has_reply: false, direction: PhantomData }
    }

    /// Returns whether the connection selected [`Features::SHARING`].
    #[must_use]
    pub const fn has_sharing(&self) -> bool {
        self.selected.contains(Features::SHARING)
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
        self.splitter.finish(|len| Malformed::Truncated { len: len as u16 })
    }
}

impl<D> Default for Decoder<D> {
    fn default() -> Self {
        Self::new()
    }
}

impl Decoder<FromClient> {
    /// Consumes and returns the next request frame of `input`, or `None` if more input is needed.
    ///
    /// # Errors
    /// Returns [`Malformed`] as soon as an invalid op or length is read.
    #[inline]
    pub fn next<'a, 'input: 'a>(
        &'a mut self,
        input: &mut &'input [u8],
    ) -> Result<Option<Frame<'a, FromClient>>, Malformed> {
        let selected = self.selected;
        Ok(self
            .splitter
            .next(input, move |bytes| frame_len(bytes, b"ARKCWP", b"GOX", selected))?
            .map(Frame::new))
    }
}

impl Decoder<FromServer> {
    /// Consumes and returns the next reply frame of `input`, or `None` if more input is needed.
    ///
    /// # Errors
    /// Returns [`Malformed`] as soon as an invalid op or length is read.
    #[inline]
    pub fn next<'a, 'input: 'a>(
        &'a mut self,
        input: &mut &'input [u8],
    ) -> Result<Option<Frame<'a, FromServer>>, Malformed> {
        let selected = self.selected;
        let is_first = !self.has_reply;
        let reply_len = move |bytes: &[u8]| {
            frame_len(bytes, b"ARKQTBFUSNCPIMEL", b"GDO", selected).map_err(|error| match bytes {
                // The starts of `Ebad_request` and `Eline_too_long`, whose letters exceed any frame's length.
                // After a reply, they are only a damaged stream, whose requests may have been executed (`FR-10`).
                [b'E', b'b', b'a', ..] | [b'E', b'l', b'i', ..] if is_first => Malformed::HandshakeRefused,
                _ => error,
            })
        };
        let frame = self.splitter.next(input, reply_len)?;
        self.has_reply |= frame.is_some();
        Ok(frame.map(Frame::new))
    }
}

#[inline]
fn frame_len(
    bytes: &[u8],
    ops: &[u8],
    sharing_ops: &[u8],
    selected: Features,
) -> Result<Option<usize>, Malformed> {
    let is_added = |op| match op {
        b'V' => selected.contains(Features::CHECKPOINTS),
        b'J' => selected.contains(Features::JOBS),
        _ => selected.contains(Features::SHARING) && sharing_ops.contains(&op),
    };
    match *bytes {
        [op, ..] if ops.iter().all(|&known| known != op) && !is_added(op) => Err(Malformed::UnknownOp { op }),
        [_, high, low, ..] => match u16::from_be_bytes([high, low]) {
            len if usize::from(len) > MAX_BODY_LEN => Err(Malformed::TooLong { len }),
            len => Ok(Some(usize::from(len).saturating_add(HEAD_LEN))),
        },
        _ => Ok(None),
    }
}

/// The unread part of a body.
#[derive(Clone, Copy)]
pub(super) struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    pub(super) const fn new(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    #[inline]
    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        let (field, rest) = self.0.split_first_chunk().ok_or(Malformed::Length)?;
        self.0 = rest;
        Ok(*field)
    }

    #[inline]
    pub(super) fn u8(&mut self) -> Result<u8, Malformed> {
        self.array().map(u8::from_be_bytes)
    }

    #[inline]
    pub(super) fn u16(&mut self) -> Result<u16, Malformed> {
        self.array().map(u16::from_be_bytes)
    }

    #[inline]
    pub(super) fn u32(&mut self) -> Result<u32, Malformed> {
        self.array().map(u32::from_be_bytes)
    }

    #[inline]
    pub(super) fn u64(&mut self) -> Result<u64, Malformed> {
        self.array().map(u64::from_be_bytes)
    }

    #[inline]
    pub(super) fn id(&mut self) -> Result<u64, Malformed> {
        match self.u64()? {
            0 => Err(Malformed::ZeroId),
            id => Ok(id),
        }
    }

    /// Reads a u8 length and that many bytes.
    #[inline]
    pub(super) fn prefixed(&mut self) -> Result<&'a [u8], Malformed> {
        let len = self.u8()?;
        self.slice(len.into())
    }

    #[inline]
    pub(super) fn slice(&mut self, len: usize) -> Result<&'a [u8], Malformed> {
        self.0.split_off(..len).ok_or(Malformed::Length)
    }

    pub(super) fn rest(&mut self) -> &'a [u8] {
        core::mem::take(&mut self.0)
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) const fn finish(self) -> Result<(), Malformed> {
        if self.is_empty() { Ok(()) } else { Err(Malformed::Length) }
    }
}

/// Appends a frame whose body is the concatenation of `fields`.
#[inline]
pub(super) fn encode<const N: usize>(out: &mut Vec<u8>, op: u8, fields: [&[u8]; N]) {
    let len: usize = fields.iter().map(|field| field.len()).sum();
    let [high, low] = (len as u16).to_be_bytes();
    out.reserve(len.saturating_add(HEAD_LEN));
    out.extend_from_slice(&[op, high, low]);
    for field in fields {
        out.extend_from_slice(field);
    }
}

/// Appends a u8 length and `bytes`.
#[inline]
pub(super) fn push_prefixed(out: &mut Vec<u8>, bytes: &[u8]) {
    out.push(bytes.len() as u8);
    out.extend_from_slice(bytes);
}

/// Updates the length of the last frame, which begins at `start`, after more fields were appended.
pub(super) fn set_len(out: &mut [u8], start: usize) {
    if let Some([_, high, low, body @ ..]) = out.get_mut(start..) {
        [*high, *low] = (body.len() as u16).to_be_bytes();
    }
}
