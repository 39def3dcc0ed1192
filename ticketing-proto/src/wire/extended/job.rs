//! The body of the reply to a report (`JB-16`).

use alloc::vec::Vec;

use super::frame::{Fields, Malformed, encode, push_prefixed, set_len};
use crate::checkpoint::Checkpoint;
use crate::id::Token;
use crate::label::Label;

/// A validated checkpoint with its job fields, which borrows from its frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EncodedJob<'a>(pub(super) &'a [u8]);

impl<'a> EncodedJob<'a> {
    #[cold]
    pub(super) fn parse(bytes: &'a [u8]) -> Result<Self, Malformed> {
        read(bytes).map(|_| Self(bytes))
    }

    /// Returns the checkpoint.
    #[must_use]
    pub fn decode(self) -> Checkpoint {
        read(self.0).unwrap_or_default()
    }
}

fn read(bytes: &[u8]) -> Result<Checkpoint, Malformed> {
    let mut fields = Fields::new(bytes);
    let checkpoint = Checkpoint {
        number: fields.u64()?,
        token: Token::new(fields.u64()?),
        time: fields.u64()?,
        label: Label::from_bytes(fields.prefixed()?).map_err(|_| Malformed::BadCheckpoint)?,
        ..Checkpoint::default()
    };
    let mut rest = fields.rest();
    let checkpoint = checkpoint.read_job_fields(&mut rest).ok_or(Malformed::BadCheckpoint)?;
    Fields::new(rest).finish()?;
    Ok(checkpoint)
}

/// Appends the frame of [`Reply::Job`](super::Reply::Job).
pub fn encode_job(id: u64, checkpoint: &Checkpoint, out: &mut Vec<u8>) {
    let start = out.len();
    let numbers = [id, checkpoint.number, checkpoint.token.map_or(0, Token::value), checkpoint.time];
    encode(out, b'J', [numbers.map(u64::to_be_bytes).as_flattened()]);
    push_prefixed(out, checkpoint.label.as_bytes());
    checkpoint.write_job_fields(out);
    set_len(out, start);
}
