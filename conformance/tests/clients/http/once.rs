//! Jobs of the model HTTP client. They are too short to need a renewal.

use std::time::Duration;

use serde_json::{Value, json};

use super::calls::Operation;
use super::fault::Fault;
use super::ticket::Ticket;
use super::transport::Outcome;

/// The model's wall clock, in Unix seconds.
const NOW: u64 = 1_800_000_000;

impl Operation<'_> {
    pub(super) fn once(&self, work: impl Fn()) -> Result<&'static str, &'static str> {
        let ticket = self.acquire()?;
        let result = self.run_locked(&ticket, work);
        ticket.release();
        result
    }

    fn run_locked(&self, ticket: &Ticket, work: impl Fn()) -> Result<&'static str, &'static str> {
        let number = self.command["number"].as_u64().expect("a number");
        let checkpoint = self.advance(ticket, json!({"number": 0}))?;
        let has_results = checkpoint["due"].is_u64();
        let expect_next = self.command["expect_next_ms"].as_u64();
        if expect_next.is_some() && !has_results && !self.has(Fault::DropsDueTime) {
            return Err("unsupported");
        }
        let origin = if self.has(Fault::RelativeDueTime) { 0 } else { NOW };
        let due = expect_next.filter(|_| has_results).map(|millis| origin + millis / 1000);
        if due.is_some() && checkpoint["due"] == 0 {
            self.advance(ticket, json!({"number": 0, "time": NOW, "due": due}))?;
        }
        if checkpoint["number"].as_u64() >= Some(number + u64::from(self.has(Fault::RepeatsJob))) {
            return Ok("already_done");
        }
        let report = |result: Option<&str>, reason: Option<&str>| {
            let fields =
                json!({"number": number, "time": NOW, "due": due, "result": result, "reason": reason});
            self.advance(ticket, fields)
        };
        let is_at_most_once = self.command["at_most_once"] == true;
        if is_at_most_once {
            let starts = (has_results || self.has(Fault::AssumesResults)) && !self.has(Fault::NeverStarts);
            let checkpoint = report(starts.then_some("start"), None).map_err(|_| "not_run")?;
            if checkpoint["token"] != ticket.token && !self.has(Fault::IgnoresAdvanceToken) {
                return Ok("already_done");
            }
        }
        work();
        let error = self.command["fail"].as_str();
        let reported = match error {
            None if !is_at_most_once => return report(None, None).map(|_| "ran").map_err(|_| "unrecorded"),
            _ if !has_results && !self.has(Fault::AlwaysReports) => Ok(Value::Null),
            None => report(None, None),
            Some(_) if self.has(Fault::HidesFailure) => Ok(Value::Null),
            Some(text) if self.has(Fault::RevealsErrorText) => report(Some("failure"), Some(text)),
            Some(_) => report(Some("failure"), Some("Error")),
        };
        if self.has(Fault::ReportChangesResult) {
            reported?;
        }
        Ok(if error.is_some() { "failed" } else { "ran" })
    }

    fn advance(&self, ticket: &Ticket, mut body: Value) -> Result<Value, &'static str> {
        body["key"] = ticket.renewal["key"].clone();
        body["token"] = ticket.token.into();
        body["request_id"] = ticket.renewal["request_id"].clone();
        let mut call = self.transport.call("advance", || ticket.remaining().is_zero());
        while !call.is_interrupted() {
            match call.send(&body, Duration::ZERO) {
                Outcome::Success(checkpoint) => return Ok(checkpoint),
                Outcome::Error(code, _) => return Err(self.result_of(&code)),
                Outcome::Failed | Outcome::Unsent if self.has(Fault::AdvancesOnce) => break,
                Outcome::Failed | Outcome::Unsent => {}
            }
        }
        Err("unavailable")
    }
}
