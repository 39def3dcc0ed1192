//! A renewal never revives a hold (XR-1) or a ticket, and loss is reported once and on time (XR-4).

use ticketing_proto::client::Loss;

use super::{Invariant, Verdict, must};
use crate::engine::facts::{Event, Facts};

pub(crate) struct Renewals;

impl Invariant for Renewals {
    fn name(&self) -> &'static str {
        "renewals"
    }

    fn check(&mut self, facts: &Facts, event: &Event) -> Verdict {
        let ticket_of = |call: usize| facts.calls[call].ticket.expect("only tickets are renewed or lost");
        match *event {
            Event::HoldRenewed { token, ref holders } => {
                must!(holders.contains(&token), "{token} was renewed while its key was held by {holders:?}");
            }
            Event::Renewed { call, time, valid_until } => {
                let ticket = ticket_of(call);
                must!(!ticket.is_given_up && time < ticket.valid_until, "{ticket:?} was revived");
                must!(ticket.valid_until <= valid_until, "{ticket:?} was shortened to {valid_until:?}");
            }
            Event::Lost { call, time, resumed, reason } => {
                let ticket = ticket_of(call);
                must!(!ticket.is_given_up, "{ticket:?} was lost after it had ended");
                must!(time <= ticket.valid_until.max(resumed), "the loss of {ticket:?} was reported late");
                let was_forgotten = reason == Loss::NotHeld && facts.was_forgotten(ticket.token);
                must!(was_forgotten || ticket.valid_until <= time, "{ticket:?} was lost early: {reason}");
            }
            _ => {}
        }
        Ok(())
    }
}
