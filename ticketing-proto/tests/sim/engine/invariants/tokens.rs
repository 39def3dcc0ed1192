//! Within a server incarnation, tokens increase strictly across all keys (FI-6). The grants of one turn are
//! reported in token order.

use super::{Invariant, Verdict, must};
use crate::engine::facts::{Event, Facts};
use crate::engine::wire::Frame;

#[derive(Default)]
pub(crate) struct Tokens {
    /// The highest token of the current incarnation.
    latest: u64,
}

impl Invariant for Tokens {
    fn name(&self) -> &'static str {
        "tokens"
    }

    fn check(&mut self, _: &Facts, event: &Event) -> Verdict {
        match event {
            Event::Started { first_token, .. } => self.latest = first_token - 1,
            Event::Shown { frame: frame @ Frame::Acquired { token, .. }, .. } => {
                must!(self.latest < *token, "{frame:?} follows {}", self.latest);
                self.latest = *token;
            }
            _ => {}
        }
        Ok(())
    }
}
