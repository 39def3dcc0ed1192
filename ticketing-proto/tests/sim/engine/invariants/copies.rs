//! No delayed copy is granted after its acquire has definitely failed or has become a ticket (XA-4).

use std::collections::BTreeSet;

use ticketing_proto::client::AcquireError;
use ticketing_proto::lock::Status;

use super::{Invariant, Verdict, must};
use crate::engine::facts::{CallNo, Event, Facts};

#[derive(Default)]
pub(crate) struct Copies {
    failed: BTreeSet<CallNo>,
}

impl Invariant for Copies {
    fn name(&self) -> &'static str {
        "copies"
    }

    fn check(&mut self, facts: &Facts, event: &Event) -> Verdict {
        match event {
            // This error only promises that the grant's release has started.
            Event::Claimed { outcome: Err(AcquireError::InsufficientLease { .. }), .. } => {}
            Event::Claimed { call, outcome: Err(error), .. } if error.is_certain() => {
                self.failed.insert(*call);
            }
            Event::Executed {
                call: number,
                status: status @ (Status::Granted { .. } | Status::Found(_)),
            } => {
                let call = &facts.calls[*number];
                must!(!self.failed.contains(number), "{status:?} after the definite failure of {call:?}");
                let has_ticket = call.ticket.is_some_and(|ticket| !facts.was_forgotten(ticket.token));
                must!(
                    !has_ticket || matches!(status, Status::Found(_)),
                    "{call:?} is granted again: {status:?}"
                );
            }
            _ => {}
        }
        Ok(())
    }
}
