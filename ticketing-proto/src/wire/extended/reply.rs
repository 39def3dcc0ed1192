use alloc::vec::Vec;

use super::frame::{Fields, Frame, Malformed, encode};
use super::holders::{EncodedBlocker, EncodedKeyState};
use super::job::EncodedJob;
use super::reason::Reason;
use crate::checkpoint::MAX_NUMBER;
use crate::id::{Position, Token};
use crate::label::MAX_LABEL_LEN;
use crate::wire::{FromServer, is_address};

/// The effect of a cancel or a withdrawal.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[non_exhaustive]
pub enum Cancelled {
    /// Nothing changed.
    Nothing = 0,
    /// The waiter was removed.
    Waiter = 1,
    /// The hold was released.
    Hold = 2,
}

/// A reply or notification from the server (`XF-1`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Reply<'a> {
    /// `A`: the lock was granted, or its hold was found and renewed.
    Acquired {
        /// The ID of the frame that this answers.
        id: u64,
        /// The fencing token.
        token: Token,
        /// A lower bound on the milliseconds from the receipt of the acquire to the lease start (`XA-6`).
        queued_ms: u32,
    },
    /// `Q`: the acquire is waiting. A final reply follows.
    Queued {
        /// The ID of the frame that this answers.
        id: u64,
        /// The position to present when resuming (`XA-7`).
        position: Position,
    },
    /// `T`: the wait expired, or the acquire was withdrawn.
    TimedOut {
        /// The ID of the frame that this answers.
        id: u64,
    },
    /// `B`: the server is at capacity, or cannot persist the lease.
    Busy {
        /// The ID of the frame that this answers.
        id: u64,
    },
    /// `F`: the request ID is finished and holds nothing (`XA-4`).
    Finished {
        /// The ID of the frame that this answers.
        id: u64,
    },
    /// `U`: another copy of the acquire has the queue position (`XA-2`).
    Superseded {
        /// The ID of the frame that this answers.
        id: u64,
    },
    /// `S`: the acquire was not executed because its stamp is stale (`XA-4`).
    Stale {
        /// The ID of the frame that this answers.
        id: u64,
        /// The connection's current stamp.
        stamp: u32,
    },
    /// `R`: the hold was released.
    Released {
        /// The ID of the frame that this answers.
        id: u64,
    },
    /// `K`: the hold was renewed.
    Renewed {
        /// The ID of the frame that this answers.
        id: u64,
    },
    /// `N`: no hold matches the release, renewal, advance or report.
    NotHeld {
        /// The ID of the frame that this answers.
        id: u64,
    },
    /// `C`: the cancel or withdrawal was executed.
    Cancelled {
        /// The ID of the frame that this answers.
        id: u64,
        /// What changed.
        effect: Cancelled,
    },
    /// `P`: the reply to a ping.
    Pong {
        /// The ID of the frame that this answers.
        id: u64,
    },
    /// `I`: the outcome is indeterminate.
    Unknown {
        /// The ID of the frame that this answers.
        id: u64,
    },
    /// `M`: a redirect to the leader. The frame was not executed.
    Moved {
        /// The ID of the frame that this answers.
        id: u64,
        /// The leader's `host:port`.
        leader: &'a str,
    },
    /// `E`: the frame was not executed (`XF-2`), or the connection is closing (`XF-3`).
    Error {
        /// The ID of the frame that this answers, or 0 for a connection error.
        id: u64,
        /// The cause.
        reason: Reason,
    },
    /// `L`: the leader has changed (`RD-3`).
    LeaderChanged {
        /// The leader's `host:port`, or `None` if no leader is known.
        leader: Option<&'a str>,
    },
    /// `G`: [`Acquired`](Self::Acquired) with a slot (`SH-12`). [`Reply::acquired`] chooses between the two.
    AcquiredSlot {
        /// The ID of the frame that this answers.
        id: u64,
        /// The fencing token.
        token: Token,
        /// A lower bound on the milliseconds from the receipt of the acquire to the lease start (`XA-6`).
        queued_ms: u32,
        /// The hold's slot (`SH-4`).
        slot: u16,
    },
    /// `D`: [`TimedOut`](Self::TimedOut) with its cause (`SH-13`). A server writes it with
    /// [`encode_blocked`](super::encode_blocked).
    Blocked {
        /// The ID of the frame that this answers.
        id: u64,
        /// The cause.
        blocker: EncodedBlocker<'a>,
    },
    /// `O`: the reply to a query (`WA-1`). A server writes it with [`encode_holders`](super::encode_holders).
    Holders {
        /// The ID of the frame that this answers.
        id: u64,
        /// The key's holders and queue.
        state: EncodedKeyState<'a>,
    },
    /// `V`: the [`Checkpoint`](crate::checkpoint::Checkpoint) after an advance (`CP-8`).
    Checkpoint {
        /// The ID of the frame that this answers.
        id: u64,
        /// The highest number that was recorded.
        number: u64,
        /// The token of the hold that recorded it.
        token: Option<Token>,
        /// When it was recorded, in seconds since the Unix epoch.
        time: u64,
        /// The label of that hold, at most [`MAX_LABEL_LEN`] bytes.
        label: &'a str,
    },
    /// `J`: the checkpoint after a report (`JB-16`). A server writes it with [`encode_job`](super::encode_job).
    Job {
        /// The ID of the frame that this answers.
        id: u64,
        /// The checkpoint, with its job fields.
        checkpoint: EncodedJob<'a>,
    },
}

impl<'a> Reply<'a> {
    /// Returns the reply for a grant: `A` for slot 0, and `G` for any other (`SH-12`).
    #[must_use]
    #[inline]
    pub const fn acquired(id: u64, token: Token, queued_ms: u32, slot: u16) -> Self {
        match slot {
            0 => Self::Acquired { id, token, queued_ms },
            _ => Self::AcquiredSlot { id, token, queued_ms, slot },
        }
    }

    /// Parses a frame.
    ///
    /// # Errors
    /// Returns [`Malformed`] if the length or a field is invalid.
    #[inline]
    pub fn parse(frame: Frame<'a, FromServer>) -> Result<Self, Malformed> {
        let mut fields = frame.fields();
        let reply = match frame.op() {
            b'L' if fields.is_empty() => Self::LeaderChanged { leader: None },
            b'L' => Self::LeaderChanged { leader: Some(address(&mut fields)?) },
            b'E' => Self::Error { id: fields.u64()?, reason: Reason::from_bytes(fields.rest()) },
            b'A' => Self::Acquired {
                id: fields.id()?,
                token: Token::new(fields.u64()?).ok_or(Malformed::ZeroToken)?,
                queued_ms: fields.u32()?,
            },
            b'G' => Self::AcquiredSlot {
                id: fields.id()?,
                token: Token::new(fields.u64()?).ok_or(Malformed::ZeroToken)?,
                queued_ms: fields.u32()?,
                slot: fields.u16()?,
            },
            b'D' => Self::Blocked { id: fields.id()?, blocker: EncodedBlocker::parse(fields.rest())? },
            b'O' => Self::Holders { id: fields.id()?, state: EncodedKeyState::parse(fields.rest())? },
            b'V' => Self::parse_checkpoint(&mut fields)?,
            b'J' => Self::Job { id: fields.id()?, checkpoint: EncodedJob::parse(fields.rest())? },
            b'Q' => Self::Queued { id: fields.id()?, position: Position::from_bytes(fields.array()?) },
            b'S' => Self::Stale { id: fields.id()?, stamp: fields.u32()? },
            b'M' => Self::Moved { id: fields.id()?, leader: address(&mut fields)? },
            b'C' => Self::Cancelled {
                id: fields.id()?,
                effect: match fields.u8()? {
                    0 => Cancelled::Nothing,
                    1 => Cancelled::Waiter,
                    2 => Cancelled::Hold,
                    effect => return Err(Malformed::UnknownEffect { effect }),
                },
            },
            b'T' => Self::TimedOut { id: fields.id()? },
            b'B' => Self::Busy { id: fields.id()? },
            b'F' => Self::Finished { id: fields.id()? },
            b'U' => Self::Superseded { id: fields.id()? },
            b'R' => Self::Released { id: fields.id()? },
            b'K' => Self::Renewed { id: fields.id()? },
            b'N' => Self::NotHeld { id: fields.id()? },
            b'P' => Self::Pong { id: fields.id()? },
            b'I' => Self::Unknown { id: fields.id()? },
            op => return Err(Malformed::UnknownOp { op }),
        };
        fields.finish()?;
        Ok(reply)
    }

    #[cold]
    fn parse_checkpoint(fields: &mut Fields<'a>) -> Result<Self, Malformed> {
        let id = fields.id()?;
        let number = fields.u64()?;
        let token = Token::new(fields.u64()?);
        let time = fields.u64()?;
        match str::from_utf8(fields.prefixed()?) {
            Ok(label) if label.len() <= MAX_LABEL_LEN && number.max(time) <= MAX_NUMBER => {
                Ok(Self::Checkpoint { id, number, token, time, label })
            }
            _ => Err(Malformed::BadCheckpoint),
        }
    }

    /// Returns the ID of the frame that this answers, or `None` for `L` and for a connection error.
    #[must_use]
    pub const fn id(&self) -> Option<u64> {
        match *self {
            Self::LeaderChanged { .. } | Self::Error { id: 0, .. } => None,
            Self::Acquired { id, .. }
            | Self::AcquiredSlot { id, .. }
            | Self::Blocked { id, .. }
            | Self::Holders { id, .. }
            | Self::Checkpoint { id, .. }
            | Self::Job { id, .. }
            | Self::Queued { id, .. }
            | Self::Stale { id, .. }
            | Self::Cancelled { id, .. }
            | Self::Moved { id, .. }
            | Self::Error { id, .. }
            | Self::TimedOut { id }
            | Self::Busy { id }
            | Self::Finished { id }
            | Self::Superseded { id }
            | Self::Released { id }
            | Self::Renewed { id }
            | Self::NotHeld { id }
            | Self::Pong { id }
            | Self::Unknown { id } => Some(id),
        }
    }

    /// Appends the frame. An address must satisfy [`is_address`].
    #[cfg_attr(not(ticketing_small), inline(always))]
    pub fn encode(&self, out: &mut Vec<u8>) {
        match *self {
            Self::Acquired { id, token, queued_ms } => {
                let mut frame = [0; 23];
                frame[..11].copy_from_slice(&head(b'A', 20, id));
                frame[11..19].copy_from_slice(&token.value().to_be_bytes());
                frame[19..].copy_from_slice(&queued_ms.to_be_bytes());
                out.extend(frame);
            }
            Self::AcquiredSlot { id, token, queued_ms, slot } => {
                let token = token.value().to_be_bytes();
                encode(out, b'G', [&id.to_be_bytes(), &token, &queued_ms.to_be_bytes(), &slot.to_be_bytes()]);
            }
            Self::Blocked { id, blocker } => with_id(out, b'D', id, blocker.0),
            Self::Holders { id, state } => with_id(out, b'O', id, state.0),
            Self::Checkpoint { id, number, token, time, label } => {
                let numbers = [id, number, token.map_or(0, Token::value), time].map(u64::to_be_bytes);
                encode(out, b'V', [numbers.as_flattened(), &[label.len() as u8], label.as_bytes()]);
            }
            Self::Job { id, checkpoint } => with_id(out, b'J', id, checkpoint.0),
            Self::Queued { id, position } => with_id(out, b'Q', id, &position.to_bytes()),
            Self::Stale { id, stamp } => with_id(out, b'S', id, &stamp.to_be_bytes()),
            Self::Cancelled { id, effect } => with_id(out, b'C', id, &[effect as u8]),
            Self::Moved { id, leader } => with_id(out, b'M', id, leader.as_bytes()),
            Self::Error { id, reason } => with_id(out, b'E', id, reason.as_str().as_bytes()),
            Self::LeaderChanged { leader } => encode(out, b'L', [leader.unwrap_or_default().as_bytes()]),
            Self::TimedOut { id } => out.extend(head(b'T', 8, id)),
            Self::Busy { id } => out.extend(head(b'B', 8, id)),
            Self::Finished { id } => out.extend(head(b'F', 8, id)),
            Self::Superseded { id } => out.extend(head(b'U', 8, id)),
            Self::Released { id } => out.extend(head(b'R', 8, id)),
            Self::Renewed { id } => out.extend(head(b'K', 8, id)),
            Self::NotHeld { id } => out.extend(head(b'N', 8, id)),
            Self::Pong { id } => out.extend(head(b'P', 8, id)),
            Self::Unknown { id } => out.extend(head(b'I', 8, id)),
        }
    }
}

/// Returns the start of a frame whose body has `len` bytes. Appending one array is faster than appending fields.
#[inline]
const fn head(op: u8, len: u8, id: u64) -> [u8; 11] {
    let [a, b, c, d, e, f, g, h] = id.to_be_bytes();
    [op, 0, len, a, b, c, d, e, f, g, h]
}

fn with_id(out: &mut Vec<u8>, op: u8, id: u64, rest: &[u8]) {
    encode(out, op, [&id.to_be_bytes(), rest]);
}

fn address<'a>(fields: &mut Fields<'a>) -> Result<&'a str, Malformed> {
    str::from_utf8(fields.rest()).ok().filter(|text| is_address(text)).ok_or(Malformed::BadAddress)
}
