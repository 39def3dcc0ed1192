//! Durations in the cluster file.

use serde::Deserialize;
use ticketing_host::input::parse_duration;

/// A number of seconds, written as a number or as a string with a unit.
#[derive(Deserialize)]
#[serde(try_from = "RawSeconds")]
pub(super) struct Seconds(pub(super) f64);

#[derive(Deserialize)]
#[serde(untagged, expecting = "expected seconds, or a duration such as \"1500ms\"")]
enum RawSeconds {
    Number(f64),
    Text(String),
}

impl TryFrom<RawSeconds> for Seconds {
    type Error = String;

    fn try_from(raw: RawSeconds) -> Result<Self, String> {
        Ok(Self(match raw {
            RawSeconds::Number(seconds) => seconds,
            RawSeconds::Text(text) => parse_duration(&text)?.as_secs_f64(),
        }))
    }
}
