//! Memory is bounded by the work in flight. A connection buffers at most 64 KiB plus the replies to one read
//! (AD-5). A client keeps no request beyond its deadline, grace and connection drain (CA-5, CA-11, CR-3).

use super::{Invariant, Verdict, must};
use crate::engine::facts::{Event, Facts};

/// 64 KiB plus the largest possible replies to 4096 bytes of requests.
const MAX_BUFFERED: usize = 64 * 1024 + 4096 / 10 * 146;
pub(crate) struct Memory;

impl Invariant for Memory {
    fn name(&self) -> &'static str {
        "memory"
    }

    fn check(&mut self, _: &Facts, event: &Event) -> Verdict {
        match event {
            Event::TurnEnds { max_buffered, .. } => {
                must!(*max_buffered <= MAX_BUFFERED, "a connection buffers {max_buffered} bytes");
            }
            // Extended clients also renew, and retry for longer. `drained` checks that they keep nothing in
            // the end.
            Event::ClientTurnEnds { process, outstanding, calls, releases, is_extended: false, .. } => {
                // A call may have a request and a compensation.
                must!(
                    *outstanding <= 2 * calls.len() + releases,
                    "process {process} keeps {outstanding} requests for {calls:?} and {releases} releases"
                );
            }
            _ => {}
        }
        Ok(())
    }
}
