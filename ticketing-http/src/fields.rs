//! Parses request bodies. Errors name the field but never quote its value, which may be a secret.

use std::fmt::{self, Display};
use std::time::Duration;

use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::Value;
use ticketing_host::input::parse_duration;
use ticketing_proto::id::{Position, RequestId, Token};
use ticketing_proto::key::{Key, KeyRef, MAX_KEYS};
use ticketing_proto::label::MAX_LABEL_LEN;
use ticketing_proto::limits::Lease;
use ticketing_proto::sharing::Version;

use crate::problem::{Code, Problem};

/// The members of a JSON object. A member whose value is `null` counts as absent.
pub(crate) struct Fields(Vec<(String, Value)>);

impl Fields {
    /// Parses an object that has only `known` members, each at most once.
    pub(crate) fn parse(body: &[u8], known: &[&str]) -> Result<Self, Problem> {
        let body = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body);
        let fields: Self = serde_json::from_slice(body).map_err(|error| {
            // serde's message for a data error quotes the input, which may contain a secret.
            let cause = if error.is_data() { "found another JSON type".into() } else { error.to_string() };
            let example = format_args!(r#"{{"{}": "..."}}"#, known[0]).to_string();
            Problem::new(
                Code::InvalidBody,
                format_args!("the body must be a JSON object like {example}: {cause}"),
            )
        })?;
        for (index, (name, _)) in fields.0.iter().enumerate() {
            if !known.contains(&name.as_str()) {
                let reason = format!("unknown field; the fields are {}", known.join(", "));
                return Err(Problem::of_field(Code::UnknownField, name, reason));
            }
            if fields.0[..index].iter().any(|(earlier, _)| earlier == name) {
                return Err(invalid(name, "appears more than once"));
            }
        }
        Ok(fields)
    }

    pub(crate) fn optional<T>(&self, name: &str, parse: Parser<T>) -> Result<Option<T>, Problem> {
        let member = self.0.iter().find(|(given, value)| given == name && !value.is_null());
        member.map(|(_, value)| parse(value).map_err(|reason| invalid(name, reason))).transpose()
    }

    pub(crate) fn required<T>(&self, name: &str, parse: Parser<T>) -> Result<T, Problem> {
        self.optional(name, parse)?.ok_or_else(|| invalid(name, "this field is required"))
    }

    /// Returns the value of `key` or `keys`, exactly one of which must be present.
    pub(crate) fn key_set(&self) -> Result<Vec<Key>, Problem> {
        match (self.optional("key", key)?, self.optional("keys", keys)?) {
            (Some(key), None) => Ok(vec![key]),
            (None, Some(keys)) => Ok(keys),
            (Some(_), Some(_)) => Err(invalid("keys", "cannot be combined with `key`")),
            (None, None) => Err(invalid("key", "either `key` or `keys` is required")),
        }
    }
}

/// Unlike `serde_json::Map`, this keeps duplicate members so that they can be rejected.
impl<'de> Deserialize<'de> for Fields {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self(Vec::new()))
    }
}

impl<'de> Visitor<'de> for Fields {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(member) = map.next_entry()? {
            self.0.push(member);
        }
        Ok(self)
    }
}

fn invalid(field: &str, reason: impl Display) -> Problem {
    Problem::of_field(Code::InvalidField, field, reason)
}

type Parser<T> = fn(&Value) -> Result<T, String>;

pub(crate) fn key(value: &Value) -> Result<Key, String> {
    let text = value.as_str().ok_or("must be a string")?;
    KeyRef::for_client(text).map(KeyRef::to_key).map_err(|error| error.to_string())
}

fn keys(value: &Value) -> Result<Vec<Key>, String> {
    let items = value.as_array().filter(|items| (1..=MAX_KEYS).contains(&items.len()));
    let items = items.ok_or_else(|| format!("must be an array of 1 to {MAX_KEYS} keys"))?;
    let parse = |(index, item)| key(item).map_err(|reason| format!("at index {index}: {reason}"));
    items.iter().enumerate().map(parse).collect()
}

/// Parses a number of seconds, or a string in the CLI's duration syntax, and rounds it up.
fn whole_seconds(value: &Value) -> Option<Duration> {
    let seconds = match value {
        Value::String(text) => parse_duration(text).ok()?.as_secs_f64(),
        _ => value.as_f64().filter(|seconds| *seconds >= 0.0)?,
    };
    Duration::try_from_secs_f64(seconds.ceil()).ok()
}

pub(crate) fn wait(value: &Value) -> Result<Duration, String> {
    let wait = whole_seconds(value).filter(|wait| wait.as_secs() <= u16::MAX.into());
    Ok(wait.ok_or(r#"must be from 0 to 65535 seconds, such as 10 or "2m""#)?)
}

pub(crate) fn lease(value: &Value) -> Result<Lease, String> {
    let lease = whole_seconds(value).and_then(|lease| Lease::new(lease).ok());
    Ok(lease.ok_or(r#"must be from 1 to 250 seconds, such as 30 or "30s""#)?)
}

pub(crate) fn poll(value: &Value) -> Result<Duration, String> {
    Ok(wait(value)
        .ok()
        .filter(|poll| !poll.is_zero())
        .ok_or("must be a number of seconds from 1 to 65535")?)
}

pub(crate) fn position(value: &Value) -> Result<Position, String> {
    let digits = value.as_str().filter(|text| text.len() == 32 && !text.starts_with('+'));
    let position = digits.and_then(|digits| u128::from_str_radix(digits, 16).ok());
    Ok(Position::from_bytes(
        position.ok_or("must be the `position` of a `still_waiting` response")?.to_be_bytes(),
    ))
}

pub(crate) fn version(value: &Value) -> Result<Version, String> {
    Ok(value
        .as_str()
        .and_then(|text| text.parse().ok())
        .ok_or("must be the `version` of an earlier response")?)
}

pub(crate) fn limit(value: &Value) -> Result<u32, String> {
    let limit = value.as_f64().or_else(|| value.as_str()?.parse::<u16>().ok().map(f64::from));
    let limit = limit.filter(|limit| limit.fract() == 0.0 && (1.0..=u16::MAX.into()).contains(limit));
    Ok(limit.ok_or("must be an integer from 1 to 65535")? as u32)
}

pub(crate) fn flag(value: &Value) -> Result<bool, String> {
    Ok(value.as_bool().ok_or("must be true or false")?)
}

pub(crate) fn label(value: &Value) -> Result<String, String> {
    let label = value.as_str().filter(|label| label.len() <= MAX_LABEL_LEN);
    label.map(str::to_owned).ok_or_else(|| format!("must be a string of at most {MAX_LABEL_LEN} bytes"))
}

/// Also accepts a string of digits, for languages that cannot write every 64-bit integer as a JSON number.
pub(crate) fn token(value: &Value) -> Result<Token, String> {
    let digits = value.as_str().filter(|text| !text.starts_with(['+', '0']));
    let token = value.as_u64().or_else(|| digits?.parse().ok()).and_then(Token::new);
    Ok(token.ok_or("must be the integer that the acquire returned, without a fraction or exponent")?)
}

pub(crate) fn request_id(value: &Value) -> Result<RequestId, String> {
    Ok(value.as_str().and_then(|text| text.parse().ok()).ok_or("must be a random UUID")?)
}
