//! The encoding of a checkpoint's job fields, which replies (`JB-16`), log commands and snapshots share.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::num::NonZeroU32;

use super::{Checkpoint, Failure};
use crate::id::Token;
use crate::label::Label;

impl Checkpoint {
    /// Appends the due time, the last success, the started flag, the number of failures and the latest one.
    pub(crate) fn write_job_fields(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.due.to_be_bytes());
        out.extend_from_slice(&self.last_success().to_be_bytes());
        out.push(self.is_started.into());
        let count = self.failure.as_ref().map_or(0, |failure| failure.count.get());
        out.extend_from_slice(&count.to_be_bytes());
        let Some(failure) = &self.failure else { return };
        out.extend_from_slice(&failure.token.map_or(0, Token::value).to_be_bytes());
        out.extend_from_slice(&failure.time.to_be_bytes());
        for text in [&failure.label, &failure.reason] {
            out.push(text.as_bytes().len() as u8);
            out.extend_from_slice(text.as_bytes());
        }
    }

    /// Adds the job fields at the start of `input`, and advances past them. Returns `None` if they are invalid.
    pub(crate) fn read_job_fields(mut self, input: &mut &[u8]) -> Option<Self> {
        self.due = number(input)?;
        self.earlier_success = Some(number(input)?).filter(|&success| success != self.time);
        self.is_started = match array(input)? {
            [0] => false,
            [1] => true,
            _ => return None,
        };
        if let Some(count) = NonZeroU32::new(u32::from_be_bytes(array(input)?)) {
            self.failure = Some(Box::new(Failure {
                count,
                token: Token::new(number(input)?),
                time: number(input)?,
                label: label(input)?,
                reason: label(input)?,
            }));
        }
        self.is_in_range().then_some(self)
    }
}

fn array<const N: usize>(input: &mut &[u8]) -> Option<[u8; N]> {
    input.split_off(..N)?.try_into().ok()
}

fn number(input: &mut &[u8]) -> Option<u64> {
    array(input).map(u64::from_be_bytes)
}

fn label(input: &mut &[u8]) -> Option<Label> {
    let [len] = array(input)?;
    Label::from_bytes(input.split_off(..usize::from(len))?).ok()
}
