//! Rejects a history whose check would prove nothing.

use std::collections::HashSet;

use super::events::{Call, CallResult, Event};
use super::{History, Outcome};

impl History {
    /// Checks that the records are consistent.
    ///
    /// # Errors
    /// Returns what is wrong with the first unusable record.
    pub fn validate(&self) -> Result<(), String> {
        for operation in &self.operations {
            if operation.ended < operation.began {
                return Err(format!("a record ends before it begins: {operation:?}"));
            }
            if matches!(operation.outcome, Outcome::Granted { lease: 0, .. }) {
                return Err(format!(
                    "a grant has no lease; use a long one for a lock that never expires: {operation:?}"
                ));
            }
        }
        let is_checked = |event: &Event| !matches!(event, Event::Fault { .. });
        if !self.operations.is_empty() && self.events.iter().any(is_checked) {
            return Err("the history has both plain operations and events; use one form".to_owned());
        }
        let mut ids = HashSet::new();
        for event in &self.events {
            let (began, ended) = event.span();
            if ended < began {
                return Err(format!("a record ends before it begins: {event:?}"));
            }
            let Event::Call(call) = event else { continue };
            if !ids.insert(call.id) {
                return Err(format!("two calls have the id {}", call.id));
            }
            validate_call(call).map_err(|mistake| format!("call {} {mistake}", call.id))?;
        }
        for event in &self.events {
            if let Event::RejectedWrite(write) = event
                && !ids.contains(&write.call)
            {
                return Err(format!("no call has the id {} of a rejected write", write.call));
            }
        }
        Ok(())
    }
}

fn validate_call(call: &Call) -> Result<(), &'static str> {
    if call.keys.is_empty() {
        return Err("has no key");
    }
    if call.keys.iter().collect::<HashSet<_>>().len() < call.keys.len() {
        return Err("repeats a key");
    }
    if call.limit == 0 {
        return Err("has the limit 0");
    }
    if call.wait < 0.0 {
        return Err("has a negative wait");
    }
    let is_job_result =
        matches!(call.result, CallResult::AlreadyDone | CallResult::Unrecorded | CallResult::NotRun);
    if is_job_result && call.job.is_none() {
        return Err("has the result of a job, but no job");
    }
    let Some(work) = call.work else { return Ok(()) };
    if call.lease <= 0.0 {
        return Err("has work, but no lease");
    }
    if work.from < call.began || work.until < work.from {
        return Err("has work whose times are out of order");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::check_events;
    use super::*;

    /// Returns the example in the documentation of the events.
    fn documented() -> String {
        let lines = include_str!("events.rs").lines().filter_map(|line| line.strip_prefix("//! {"));
        lines.map(|line| format!("{{{line}\n")).collect()
    }

    fn load(text: &str) -> Result<History, String> {
        let mut history = History::default();
        history.read(text.as_bytes()).map_err(|error| error.to_string())?;
        history.validate()?;
        Ok(history)
    }

    #[test]
    fn the_documented_example_passes() {
        let history = load(&(documented() + "\n")).unwrap();
        assert_eq!(history.events.len(), 2);
        assert_eq!(check_events(&history.events), []);
    }

    #[test]
    fn plain_operations_may_have_annotations() {
        load(r#"{"client":3,"key":"k","began":1,"ended":2,"outcome":"refused","node":"a"}"#).unwrap();
    }

    #[test]
    fn unbounded_waits_and_leases_do_not_overflow() {
        let call = documented().replace(r#""wait":5,"lease":4"#, r#""wait":1e18,"lease":1e18"#);
        let others = r#"
            {"event":"call","id":8,"client":4,"keys":["k"],"began":1,"ended":2,"wait":1e18,"lease":4,"result":"refused"}
            {"event":"break","token":17,"began":8000,"ended":8050}
            {"event":"rejected_write","call":7,"at":18446744073709551615}"#;
        assert_eq!(check_events(&load(&(call + others)).unwrap().events), []);
    }

    #[test]
    fn unusable_histories_are_rejected() {
        let good = documented();
        let plain = r#"{"client":3,"key":"k","began":1,"ended":2,"outcome":"refused"}"#;
        for (text, cause) in [
            (good.repeat(2), "two calls"),
            (good.replace(r#"["k"]"#, "[]"), "no key"),
            (good.replace("work", "wrok"), "unknown field"),
            (good.replace("1900", "1100"), "out of order"),
            (good.replace("7000", "1000"), "ends before"),
            (plain.replace(":1,", ":9,"), "ends before"),
            (plain.replace(r#""refused""#, r#""granted","lease":0,"token":1"#), "no lease"),
            (good.clone() + &plain.replace(r#""k""#, r#""j""#), "one form"),
            (good.replace(r#"["k"]"#, r#"["k","k"]"#), "repeats a key"),
            (good.replace(r#""wait""#, r#""limit":0,"wait""#), "limit 0"),
            (good.replace(r#""wait":5"#, r#""wait":-5"#), "negative wait"),
            (good.replace(r#""lease":4"#, r#""lease":0"#), "no lease"),
            (good.replace(r#""ok""#, r#""already_done""#), "no job"),
            (good.replace(r#""wait""#, r#""job":{"number":1,"atMostOnce":true},"wait""#), "unknown field"),
            (r#"{"event":"break","token":1,"began":1,"end":2}"#.to_owned(), "unknown field"),
            (
                r#"{"event":"promise","of":"order","clinet":1,"began":1,"ended":2}"#.to_owned(),
                "unknown field",
            ),
            (r#"{"event":"rejected_write","call":8,"at":1}"#.to_owned(), "no call has the id 8"),
            (plain.replace(r#""key""#, r#""limit":2,"key""#), "`limit`"),
            (plain.replace(r#""key""#, r#""token":2,"key""#), "`token`"),
        ] {
            let error = load(&text).unwrap_err();
            assert!(error.contains(cause), "{error}");
        }
    }
}
