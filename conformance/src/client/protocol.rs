//! The shim protocol: one JSON object per line in each direction.

use serde::{Deserialize, Deserializer, Serialize};

use crate::show::Show;

/// A command to the shim.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[serde(tag = "do", rename_all = "snake_case")]
pub(super) enum Command {
    /// Creates the client.
    Open {
        id: u64,
        #[serde(flatten)]
        options: ClientOptions,
    },
    /// Acquires a lock.
    Acquire(Acquire),
    /// Releases the ticket of the acquire with id `of`.
    Release { id: u64, of: u64 },
    /// Drops that ticket without waiting for its release.
    Drop { id: u64, of: u64 },
    /// Queries that ticket's remaining validity.
    Remaining { id: u64, of: u64 },
    /// Watches the holders of a key.
    Watch { id: u64, key: String },
    /// For HTTP: runs work that reports `started`, unless the key's checkpoint has reached `number`.
    Once {
        id: u64,
        key: String,
        number: u64,
        lease_ms: u64,
        #[serde(flatten)]
        options: JobOptions,
    },
    /// Cancels the acquire or watch with id `of`.
    Cancel { id: u64, of: u64 },
    /// Checks that the shim supports an optional feature.
    Require { id: u64, feature: &'static str },
    /// Closes the client.
    Close { id: u64 },
}

/// The options of a client. `None` selects the client's default.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize)]
pub(super) struct ClientOptions {
    /// `host:port` of every node, or its base URL for HTTP.
    pub(super) addresses: Vec<String>,
    /// The shared secret (`AU-2`).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) secret: Option<String>,
    /// The limit on acquires in flight (`CC-5`).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) max_in_flight: Option<usize>,
    /// The owner of the first acquire (`CO-1`). It is a decimal string, because some JSON libraries lack
    /// 64-bit integers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) first_owner: Option<String>,
    /// Enables TLS, trusting only these PEM CA certificates (`TR-2`).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) ca: Option<String>,
    /// For HTTP: a file with the secret (`HT-5`).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) secret_file: Option<String>,
    /// For HTTP: a file with the trusted PEM CA certificates (`HT-6`).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) ca_file: Option<String>,
    /// For HTTP: the duration of a long poll (`HA-4`).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) poll_ms: Option<u64>,
}

/// The options of a job.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize)]
pub(super) struct JobOptions {
    pub(super) at_most_once: bool,
    /// Makes the work fail with an error that has this text (`HC-4`).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) fail: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) expect_next_ms: Option<u64>,
}

/// The parameters of an acquire. `None` selects the client's default.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub(super) struct Acquire {
    pub(super) id: u64,
    #[serde(flatten)]
    pub(super) keys: Keys,
    pub(super) min_work_budget_ms: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) wait_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) lease_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) response_grace_ms: Option<u64>,
    /// Fail instead of waiting for an in-flight slot (`CC-5`).
    #[serde(rename = "try", skip_serializing_if = "core::ops::Not::not")]
    pub(super) is_try: bool,
    #[serde(flatten)]
    pub(super) hold: HoldOptions,
}

/// The key or key set of an acquire.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub(super) enum Keys {
    #[serde(rename = "key")]
    One(String),
    #[serde(rename = "keys")]
    Set(Vec<String>),
}

/// The parameters of an acquire that the base protocol cannot express.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize)]
pub(super) struct HoldOptions {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) label: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) limit: Option<u32>,
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub(super) shared: bool,
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub(super) auto_renew: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) max_hold_ms: Option<u64>,
}

/// A response from the shim.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
pub(super) struct ShimResponse {
    /// The response as it was read.
    #[serde(skip)]
    pub(super) line: String,
    /// The id of the command.
    pub(super) id: u64,
    /// The name of the result, in `snake_case`.
    pub(super) result: String,
    /// Whether the client reports the result as certain.
    #[serde(default)]
    pub(super) certain: Option<bool>,
    /// For `ticket`: the token, as a number or a decimal string.
    #[serde(default, deserialize_with = "number_or_text")]
    pub(super) token: Option<u64>,
    /// For `ticket` and `remaining`: the remaining validity, in milliseconds.
    #[serde(default)]
    pub(super) remaining_ms: Option<u64>,
    /// For `unsupported_duration`: `wait`, `lease`, `min_work_budget` or `response_grace`.
    #[serde(default)]
    pub(super) field: Option<String>,
    /// For `unsupported_duration`: the field's maximum.
    #[serde(default)]
    pub(super) max_ms: Option<u64>,
    /// For `invalid_key`: `empty`, `too_long`, `space`, `lf` or `cr`.
    #[serde(default)]
    pub(super) rule: Option<String>,
    /// For `invalid_key` with `too_long`: the key length in bytes.
    #[serde(default)]
    pub(super) bytes: Option<u64>,
    /// For `ticket`: the slot.
    #[serde(default)]
    pub(super) slot: Option<u16>,
    /// For `lost`: `expired`, `not_held` or `max_hold`.
    #[serde(default)]
    pub(super) reason: Option<String>,
    /// For `holders`: the holders, oldest first.
    #[serde(default)]
    pub(super) holders: Option<Vec<Holder>>,
    /// For `holders`: the number of waiters.
    #[serde(default)]
    pub(super) waiting: Option<u32>,
}

/// A holder that a watch reports.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
pub(super) struct Holder {
    #[serde(deserialize_with = "number_or_text")]
    pub(super) token: Option<u64>,
    pub(super) slot: u16,
    pub(super) limit: u16,
    pub(super) label: String,
}

impl Show for Holder {
    fn show(&self) -> String {
        let Self { token, slot, limit, label } = self;
        format!("(token {}, slot {slot}, limit {limit}, label {})", token.show(), label.show())
    }
}

/// Reads a token from a number or a decimal string.
pub(super) fn number_or_text<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u64>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Either {
        Number(u64),
        Text(String),
    }
    match Either::deserialize(deserializer)? {
        Either::Number(number) => Ok(Some(number)),
        Either::Text(text) => text.parse().map(Some).map_err(serde::de::Error::custom),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_lines_of_json() {
        let acquire = Acquire {
            id: 1,
            keys: Keys::One("k".into()),
            min_work_budget_ms: 0,
            wait_ms: Some(2000),
            lease_ms: None,
            response_grace_ms: None,
            is_try: false,
            hold: HoldOptions::default(),
        };
        let text = |command: &Command| serde_json::to_string(command).expect("plain data");
        assert_eq!(
            text(&Command::Acquire(acquire)),
            r#"{"do":"acquire","id":1,"key":"k","min_work_budget_ms":0,"wait_ms":2000}"#,
        );
        let options = ClientOptions {
            addresses: vec!["a:1".into()],
            first_owner: Some(u64::MAX.to_string()),
            ..ClientOptions::default()
        };
        assert_eq!(
            text(&Command::Open { id: 1, options }),
            r#"{"do":"open","id":1,"addresses":["a:1"],"first_owner":"18446744073709551615"}"#,
        );
        assert_eq!(text(&Command::Drop { id: 2, of: 1 }), r#"{"do":"drop","id":2,"of":1}"#);
    }

    #[test]
    fn a_token_is_a_number_or_text() {
        let token = |text: &str| serde_json::from_str::<ShimResponse>(text).map(|answer| answer.token).ok();
        assert_eq!(token(r#"{"id":1,"result":"ticket","token":7}"#), Some(Some(7)));
        assert_eq!(
            token(r#"{"id":1,"result":"ticket","token":"18446744073709551615"}"#),
            Some(Some(u64::MAX))
        );
        assert_eq!(token(r#"{"id":1,"result":"ticket","token":"-1"}"#), None);
        assert_eq!(token(r#"{"id":1,"result":"timeout"}"#), Some(None));
    }
}
