//! The declared limits of the server under test.

use std::fmt;
use std::str::FromStr;

/// The limits that the server was started with (`AD-1`, `AD-3`, `AD-4`, `AU-8`). The cases for a limit are
/// not run if it is `None`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Limits {
    /// The maximum number of held keys.
    pub keys: Option<u32>,
    /// The maximum number of waiters across all queues.
    pub waiters: Option<u32>,
    /// The maximum number of waiters per key.
    pub per_key: Option<u32>,
    /// The maximum number of acquires in flight.
    pub in_flight: Option<u32>,
    /// The maximum number of acquires in flight per connection.
    pub per_connection: Option<u32>,
    /// The maximum number of connections.
    pub connections: Option<u32>,
    /// The maximum number of unauthenticated connections.
    pub unauthenticated: Option<u32>,
}

impl Limits {
    /// Returns each limit with its name and the minimum value that leaves enough capacity for the other
    /// cases, which run concurrently.
    fn named(&mut self) -> [(&'static str, u32, &mut Option<u32>); 7] {
        [
            ("keys", 400, &mut self.keys),
            ("waiters", 400, &mut self.waiters),
            ("per_key", 110, &mut self.per_key),
            ("in_flight", 400, &mut self.in_flight),
            ("per_connection", 30, &mut self.per_connection),
            ("connections", 200, &mut self.connections),
            ("unauthenticated", 60, &mut self.unauthenticated),
        ]
    }

    /// Checks that the limits are high enough to run the rest of the suite.
    ///
    /// # Errors
    /// Returns a [`LimitsError`] for the first limit that is too low.
    pub fn check(mut self) -> Result<Self, LimitsError> {
        for (name, minimum, value) in self.named() {
            if value.is_some_and(|value| value < minimum) {
                return Err(LimitsError(format!("{name} must be at least {minimum} to run the suite")));
            }
        }
        Ok(self)
    }
}

/// Parses a list such as `keys=400,waiters=500`.
impl FromStr for Limits {
    type Err = LimitsError;

    fn from_str(text: &str) -> Result<Self, LimitsError> {
        let mut limits = Self::default();
        for part in text.split(',') {
            let (name, value) = part
                .split_once('=')
                .ok_or_else(|| LimitsError(format!("invalid limit `{part}`: expected NAME=NUMBER")))?;
            let value = value.parse().map_err(|_| {
                LimitsError(format!("invalid limit value `{value}`: expected an unsigned 32-bit integer"))
            })?;
            let mut named = limits.named();
            let Some((.., field)) = named.iter_mut().find(|(known, ..)| *known == name) else {
                let known: Vec<_> = named.iter().map(|(name, ..)| *name).collect();
                return Err(LimitsError(format!(
                    "unknown limit `{name}`: expected one of {}",
                    known.join(", ")
                )));
            };
            **field = Some(value);
        }
        limits.check()
    }
}

/// A limit is malformed, unknown or too low to run the suite.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LimitsError(String);

impl fmt::Display for LimitsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for LimitsError {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_parsed_by_name_and_low_values_rejected() {
        let limits = Limits { keys: Some(400), per_key: Some(110), ..Limits::default() };
        assert_eq!("keys=400,per_key=110".parse(), Ok(limits));
        for (text, error) in [
            ("keys", "invalid limit `keys`: expected NAME=NUMBER"),
            ("keys=many", "invalid limit value `many`: expected an unsigned 32-bit integer"),
            ("keys=399", "keys must be at least 400 to run the suite"),
            (
                "locks=400",
                "unknown limit `locks`: expected one of keys, waiters, per_key, in_flight, per_connection, connections, unauthenticated",
            ),
        ] {
            assert_eq!(text.parse::<Limits>().unwrap_err().to_string(), error);
        }
    }
}
