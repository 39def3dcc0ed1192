//! An acquire that may have been partly sent is never resent on any connection (CA-3), unless a redirect
//! showed that it was not executed (CA-10).

use std::collections::{BTreeMap, BTreeSet};

use super::{Invariant, Verdict, must};
use crate::engine::facts::{Event, Facts, LinkNo, ProcessNo};
use crate::engine::wire::Frame;

#[derive(Default)]
pub(crate) struct Retransmission {
    /// The link on which each acquire was last sent.
    sent: BTreeMap<(ProcessNo, u64), LinkNo>,
    redirected: BTreeSet<LinkNo>,
}

impl Invariant for Retransmission {
    fn name(&self) -> &'static str {
        "retransmission"
    }

    fn check(&mut self, _: &Facts, event: &Event) -> Verdict {
        match event {
            Event::Begun { link, process, frame: Frame::Acquire { owner, .. }, .. } => {
                if let Some(earlier) = self.sent.insert((*process, *owner), *link) {
                    must!(
                        earlier != *link && self.redirected.contains(&earlier),
                        "owner {owner} of process {process} went over link {earlier}, and now over {link}"
                    );
                }
            }
            Event::ClientReceived { link, frame: Frame::Error(reason), .. } if &**reason != "bad_lease" => {
                self.redirected.insert(*link);
            }
            Event::ClientReceived { link, frame: Frame::Moved(_), .. } => _ = self.redirected.insert(*link),
            _ => {}
        }
        Ok(())
    }
}
