//! The server holds every key of a valid ticket with the ticket's token (XA-5, XA-6, XR-1, XR-4). Unlike
//! `one_ticket`, this detects a hold that ends early even if no other client wants its key.

use super::{Invariant, Verdict, must};
use crate::engine::facts::{Event, Facts};

pub(crate) struct Backed;

impl Invariant for Backed {
    fn name(&self) -> &'static str {
        "backed"
    }

    fn check(&mut self, facts: &Facts, event: &Event) -> Verdict {
        let Event::Inspected { call, holders } = event else { return Ok(()) };
        let call = &facts.calls[*call];
        let token = call.ticket.expect("only tickets are inspected").token;
        must!(
            facts.was_forgotten(token) || holders.iter().all(|tokens| tokens.contains(&token)),
            "the keys of {call:?} are held by {holders:?}"
        );
        Ok(())
    }
}
