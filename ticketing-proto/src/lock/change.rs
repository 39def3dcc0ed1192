//! Log commands, including those of the extended protocol.

use alloc::vec::Vec;
use core::time::Duration;

use super::checkpoints::{format_of, read_checkpoint, write_checkpoint};
use super::command::Command;
use super::encoding::{Format, Input, Malformed, Millis, write_bytes, write_keys, write_label};
use crate::checkpoint::Checkpoint;
use crate::id::{RequestId, Token};
use crate::key::{KeyRef, Keys};
use crate::label::Label;
use crate::limits::LeaseSecs;
use crate::sharing::Limit;

const GRANT: u8 = b'G';
const RENEW: u8 = b'K';
const EXPIRE: u8 = b'E';
const FINISH: u8 = b'F';
const SHARE: u8 = b'S';
const CHECKPOINT: u8 = b'V';
const FORGET: u8 = b'D';

/// Any change to [`Holds`](super::Holds): a [`Command`], or a command of the extended protocol.
///
/// An extended command is encoded as its [`Format`] (u8), its kind (u8), and its fields in the order below.
/// The kinds are `G`, `K` and `E` in format 2, `F` in format 3, `S` in format 4, `V` and `D` in format 5, and `V` in
/// format 6.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Change<'a> {
    /// A command that every [`Format`] has.
    Base(Command<Keys<'a>>),
    /// Grants a renewable hold if all keys are free and the request has no other hold.
    Grant {
        /// The keys to acquire.
        keys: Keys<'a>,
        /// The first lease.
        lease: LeaseSecs,
        /// The id of the acquire.
        request: RequestId,
        /// The holder's label.
        label: Option<Label>,
    },
    /// Starts a new lease for a renewable hold.
    ///
    /// The renewal is numbered with the next value of the token counter. A replica that knows when the
    /// counter reached each value therefore knows when every current lease started (`XR-3`).
    Renew {
        /// Any key of the hold.
        key: KeyRef<'a>,
        /// The hold's token, which does not change.
        token: Token,
        /// The new lease. The leader makes it at least as long as the rest of the previous one.
        lease: LeaseSecs,
        /// The time from the grant to the new deadline, encoded as 48 bits of milliseconds.
        total: Duration,
    },
    /// Ends a renewed hold, unless it has been renewed again.
    ///
    /// If `renewal` equals `token`, it has no effect, and marks the release that follows as an operator's break.
    Expire {
        /// The keys to release.
        keys: Keys<'a>,
        /// The hold's token.
        token: Token,
        /// The number of the renewal whose lease expired.
        renewal: Token,
    },
    /// Records a request id as finished (`XA-4`). It has no effect if the id is already recorded.
    Finish {
        /// The id that must not be granted again.
        request: RequestId,
        /// How many of the oldest finished ids to forget first. The leader decides this by its own clock.
        evict: u8,
    },
    /// Like [`Grant`](Self::Grant), for a hold that can share its key. It is granted if no limit is exceeded, and
    /// gets the lowest free slot (`SH-2`, `SH-4`).
    Share {
        /// The key to acquire.
        key: KeyRef<'a>,
        /// The first lease.
        lease: LeaseSecs,
        /// The id of the acquire.
        request: RequestId,
        /// The holder's label.
        label: Option<Label>,
        /// The hold's limit, which is above 1.
        limit: Limit,
    },
    /// Creates or replaces a key's checkpoint. The leader has checked the hold, the number and the limit.
    Checkpoint {
        /// The key.
        key: KeyRef<'a>,
        /// The new checkpoint, encoded as its number, token or 0, time and label. If it has job fields, they follow
        /// as in `JB-16`, and the format is 6.
        checkpoint: Checkpoint,
    },
    /// Removes a key's checkpoint (`CP-6`).
    Forget {
        /// The key.
        key: KeyRef<'a>,
    },
}

impl<'a> Change<'a> {
    /// Returns the change that leaves `key` with this checkpoint, or with none.
    pub(super) fn of_checkpoint(key: KeyRef<'a>, checkpoint: Option<Checkpoint>) -> Self {
        checkpoint.map_or(Self::Forget { key }, |checkpoint| Self::Checkpoint { key, checkpoint })
    }

    /// Appends the encoded change to `out`.
    pub fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Base(command) => command.write(out),
            Self::Grant { keys, lease, request, label } => {
                out.extend_from_slice(&[Format::Extended as u8, GRANT]);
                write_keys(keys.as_slice().iter().map(|key| key.as_bytes()), out);
                out.extend_from_slice(&lease.secs().to_be_bytes());
                out.extend_from_slice(&request.expose());
                write_label(label.as_ref(), out);
            }
            Self::Renew { key, token, lease, total } => {
                out.extend_from_slice(&[Format::Extended as u8, RENEW]);
                write_bytes(key.as_bytes(), out);
                out.extend_from_slice(&token.value().to_be_bytes());
                out.extend_from_slice(&lease.secs().to_be_bytes());
                out.extend_from_slice(&Millis::new(*total).0);
            }
            Self::Expire { keys, token, renewal } => {
                out.extend_from_slice(&[Format::Extended as u8, EXPIRE]);
                write_keys(keys.as_slice().iter().map(|key| key.as_bytes()), out);
                out.extend_from_slice(&token.value().to_be_bytes());
                out.extend_from_slice(&renewal.value().to_be_bytes());
            }
            Self::Finish { request, evict } => {
                out.extend_from_slice(&[Format::FinishedIds as u8, FINISH]);
                out.extend_from_slice(&request.expose());
                out.push(*evict);
            }
            Self::Share { key, lease, request, label, limit } => {
                out.extend_from_slice(&[Format::Sharing as u8, SHARE]);
                write_bytes(key.as_bytes(), out);
                out.extend_from_slice(&lease.secs().to_be_bytes());
                out.extend_from_slice(&request.expose());
                write_label(label.as_ref(), out);
                out.extend_from_slice(&limit.get().to_be_bytes());
            }
            Self::Checkpoint { key, checkpoint } => {
                out.extend_from_slice(&[format_of(checkpoint) as u8, CHECKPOINT]);
                write_checkpoint(*key, checkpoint, out);
            }
            Self::Forget { key } => {
                out.extend_from_slice(&[Format::Checkpoints as u8, FORGET]);
                write_bytes(key.as_bytes(), out);
            }
        }
    }

    /// Decodes one change and advances `bytes` past it.
    ///
    /// # Errors
    /// Returns [`Malformed`] for the first invalid field.
    #[inline]
    pub fn read(bytes: &mut &'a [u8]) -> Result<Self, Malformed> {
        let mut input = Input(bytes);
        let format = input.format()?;
        if format == Format::Base {
            return Command::read(bytes).map(Self::Base);
        }
        let change = match (format, input.array()?) {
            (Format::Extended, [GRANT]) => Self::Grant {
                keys: input.keys()?,
                lease: input.lease()?,
                request: input.request()?,
                label: input.label()?,
            },
            (Format::Extended, [RENEW]) => Self::Renew {
                key: input.key()?,
                token: input.token()?,
                lease: input.lease()?,
                total: Millis(input.array()?).duration(),
            },
            (Format::Extended, [EXPIRE]) => {
                Self::Expire { keys: input.keys()?, token: input.token()?, renewal: input.token()? }
            }
            (Format::FinishedIds, [FINISH]) => {
                Self::Finish { request: input.request()?, evict: u8::from_be_bytes(input.array()?) }
            }
            (Format::Sharing, [SHARE]) => Self::Share {
                key: input.key()?,
                lease: input.lease()?,
                request: input.request()?,
                label: input.label()?,
                limit: input.limit()?,
            },
            (Format::Checkpoints | Format::Jobs, [CHECKPOINT]) => {
                // A copy keeps `input` in registers for the other commands.
                let mut rest = Input(input.0);
                let (key, checkpoint) = read_checkpoint(&mut rest, format)?;
                input = rest;
                Self::Checkpoint { key, checkpoint }
            }
            (Format::Checkpoints, [FORGET]) => Self::Forget { key: input.key()? },
            (_, [found]) => return Err(Malformed::Op { found }),
        };
        *bytes = input.0;
        Ok(change)
    }
}
