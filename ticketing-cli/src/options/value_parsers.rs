//! Parses the values of flags and environment variables.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

pub(crate) use ticketing_program::input::parse_duration as seconds;
use ticketing_program::input::parse_server_address;
use ticketing_program::words;
use ticketing_proto::sharing::Limit;

/// One or more values, separated by commas or whitespace.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct List<T>(pub(crate) Vec<T>);

impl<T> FromStr for List<T>
where
    T: FromStr,
    T::Err: fmt::Display,
{
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let values: Vec<T> = words(text)
            .map(|word| word.parse().map_err(|error: T::Err| error.to_string()))
            .collect::<Result<_, _>>()?;
        if values.is_empty() { Err("expected at least one value".to_owned()) } else { Ok(Self(values)) }
    }
}

/// The address of a server to connect to: `host:port`, `host` for the default port, or a loopback port.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ServerAddress(pub(crate) String);

impl FromStr for ServerAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        parse_server_address(text).map(Self)
    }
}

/// The maximum `ping --timeout`, which keeps deadlines from overflowing.
const MAX_STEP_TIMEOUT: Duration = Duration::from_hours(1);

/// Parses `ping --timeout`.
pub(crate) fn step_timeout(text: &str) -> Result<Duration, String> {
    let timeout = seconds(text)?;
    if timeout.is_zero() || timeout > MAX_STEP_TIMEOUT {
        return Err(format!(
            "the timeout is {text}; it must be above 0 and at most {} s",
            MAX_STEP_TIMEOUT.as_secs()
        ));
    }
    Ok(timeout)
}

/// Parses `--limit`.
pub(crate) fn limit(text: &str) -> Result<Limit, String> {
    let limit = text.parse().ok().and_then(Limit::new);
    limit.ok_or_else(|| format!("expected a whole number from 1 to {}", Limit::SHARED))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_step_timeout_is_positive_and_at_most_an_hour() {
        assert_eq!(step_timeout("3600"), Ok(Duration::from_secs(3600)));
        assert_eq!(step_timeout("0.5"), Ok(Duration::from_millis(500)));
        for wrong in ["0", "0.0", "3600.5", "2h"] {
            let why = step_timeout(wrong).expect_err(wrong);
            assert!(why.contains(wrong) && why.contains("3600 s"), "{why}");
        }
    }

    #[test]
    fn a_list_is_separated_by_commas_or_whitespace() {
        let list: List<ServerAddress> = " a:1, b:2\n[::1]:3 ,".parse().expect("three addresses");
        let texts: Vec<_> = list.0.into_iter().map(|address| address.0).collect();
        assert_eq!(texts, ["a:1", "b:2", "[::1]:3"]);
        assert!(" , ".parse::<List<ServerAddress>>().is_err());
        assert!("a:1,b:x".parse::<List<ServerAddress>>().is_err());
    }

    #[test]
    fn the_port_of_a_server_may_be_left_out() {
        let address = |text: &str| text.parse::<ServerAddress>().map(|address| address.0);
        assert_eq!(address("db1"), Ok("db1:5225".to_owned()));
        assert_eq!(address("192.0.2.1"), Ok("192.0.2.1:5225".to_owned()));
        assert_eq!(address("[::1]"), Ok("[::1]:5225".to_owned()));
        assert_eq!(address("::1"), Ok("[::1]:5225".to_owned()));
        assert_eq!(address("17001"), Ok("127.0.0.1:17001".to_owned()));
        assert_eq!(address("db1:7"), Ok("db1:7".to_owned()));
        for wrong in ["", ":", "db1:", "db1:70000", ":5225", "a b"] {
            assert!(address(wrong).is_err(), "{wrong}");
        }
    }
}
