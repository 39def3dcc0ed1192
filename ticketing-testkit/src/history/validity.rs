//! Rejects a history whose check would prove nothing.

use std::collections::HashSet;

use super::events::{Call, Event};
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
        let plain_keys: HashSet<&String> = self.operations.iter().map(|operation| &operation.key).collect();
        let mut ids = HashSet::new();
        for event in &self.events {
            let (began, ended) = event.span();
            if ended < began {
                return Err(format!("a record ends before it begins: {event:?}"));
            }
            let Event::Call(call) = event else { continue };
            let Call { id, keys, work, .. } = call;
            if !ids.insert(id) {
                return Err(format!("two calls have the id {id}"));
            }
            if keys.is_empty() {
                return Err(format!("call {id} has no key"));
            }
            if let Some(key) = keys.iter().find(|key| plain_keys.contains(key)) {
                return Err(format!("the key {key:?} has both calls and plain operations; use one form"));
            }
            if work.is_some_and(|work| work.from < began || work.until < work.from) {
                return Err(format!("the times of the work of call {id} are out of order"));
            }
        }
        Ok(())
    }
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
            (good.clone() + plain, "one form"),
        ] {
            let error = load(&text).unwrap_err();
            assert!(error.contains(cause), "{error}");
        }
    }
}
