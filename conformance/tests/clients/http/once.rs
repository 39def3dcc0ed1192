//! Jobs of the model HTTP client. They are too short to need a renewal.

use std::time::Duration;

use serde_json::{Value, json};

use super::calls::Operation;
use super::fault::Fault;
use super::ticket::Ticket;
use super::transport::Outcome;

impl Operation<'_> {
    pub(super) fn once(&self, work: impl Fn()) -> Result<&'static str, &'static str> {
        let ticket = self.acquire()?;
        let result = self.run_locked(&ticket, work);
        ticket.release();
        result
    }

    fn run_locked(&self, ticket: &Ticket, work: impl Fn()) -> Result<&'static str, &'static str> {
        let number = self.command["number"].as_u64().expect("a number");
        if self.advance(ticket, 0)?["number"].as_u64()
            >= Some(number + u64::from(self.has(Fault::RepeatsJob)))
        {
            return Ok("already_done");
        }
        if self.command["at_most_once"] == true {
            let checkpoint = self.advance(ticket, number).map_err(|_| "not_run")?;
            if checkpoint["token"] != ticket.token && !self.has(Fault::IgnoresAdvanceToken) {
                return Ok("already_done");
            }
            work();
        } else {
            work();
            self.advance(ticket, number).map_err(|_| "unrecorded")?;
        }
        Ok("ran")
    }

    fn advance(&self, ticket: &Ticket, number: u64) -> Result<Value, &'static str> {
        let hold = &ticket.renewal;
        let body = json!({"key": hold["key"], "token": ticket.token, "request_id": hold["request_id"], "number": number});
        let mut call = self.transport.call("advance", || ticket.remaining().is_zero());
        while !call.is_interrupted() {
            match call.send(&body, Duration::ZERO) {
                Outcome::Success(checkpoint) => return Ok(checkpoint),
                Outcome::Error(code, _) if code == "not_found" => {
                    call.next_address();
                    if call.has_tried_all() || self.has(Fault::StopsAtOldNode) {
                        return Err("unsupported");
                    }
                }
                Outcome::Error(code, _) => return Err(self.result_of(&code)),
                Outcome::Failed | Outcome::Unsent if self.has(Fault::AdvancesOnce) => break,
                Outcome::Failed | Outcome::Unsent => {}
            }
        }
        Err("unavailable")
    }
}
