//! Detects servers with persistent connection errors, such as a rejected secret or a TLS error.

use std::fmt;

use ticketing_program::Escaped;
use ticketing_proto::client::Failure;

use crate::exit::NO_SECRET;

/// The address and last failure of each of a client's connections.
pub(crate) type Failures = [(Box<str>, Option<Failure>)];

/// A server whose connections have all failed with a persistent error.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Unusable {
    address: Box<str>,
    failure: Failure,
    has_secret: bool,
}

impl Unusable {
    /// Returns each unusable server once. Unreachable servers are excluded, because they may be about to
    /// start.
    pub(crate) fn among(failures: &Failures, has_secret: bool) -> Vec<Self> {
        let mut found: Vec<Self> = Vec::new();
        for (address, failure) in failures {
            let all = failures
                .iter()
                .filter(|(other, _)| other == address)
                .all(|(_, failure)| failure.is_some_and(Failure::is_persistent));
            if let (Some(failure), true) =
                (*failure, all && found.iter().all(|known| known.address != *address))
            {
                found.push(Self { address: address.clone(), failure, has_secret });
            }
        }
        found
    }
}

impl Unusable {
    pub(crate) const fn refuses_secret(&self) -> bool {
        matches!(self.failure, Failure::Auth)
    }

    /// Returns whether the server rejected the secret, or the client rejected the server's certificate.
    pub(crate) const fn is_refusal(&self) -> bool {
        match self.failure {
            Failure::Auth => true,
            Failure::Tls(error) => error.is_about_certificate(),
            _ => false,
        }
    }
}

impl fmt::Display for Unusable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: ", Escaped(&self.address))?;
        match self.failure {
            Failure::Auth if !self.has_secret => f.write_str(NO_SECRET),
            failure => failure.fmt(f),
        }
    }
}

/// Returns whether every server's certificate was rejected, so that retrying would not help.
pub(crate) fn are_all_certificates_rejected(failures: &Failures) -> bool {
    let is_refused = |failure| matches!(failure, Some(Failure::Tls(error)) if error.is_about_certificate());
    failures.iter().all(|&(_, failure)| is_refused(failure))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ticketing_proto::tls::TlsError;

    const EXPIRED: Option<Failure> = Some(Failure::Tls(TlsError::Expired));
    const NOT_TLS: Option<Failure> = Some(Failure::Tls(TlsError::NotTls));

    fn failures(list: &[(&str, Option<Failure>)]) -> Vec<(Box<str>, Option<Failure>)> {
        list.iter().map(|&(address, failure)| (address.into(), failure)).collect()
    }

    #[test]
    fn a_server_is_unusable_when_all_its_connections_are() {
        let shown = |list: &[_]| {
            let unusable = Unusable::among(&failures(list), false);
            unusable.iter().map(ToString::to_string).collect::<Vec<_>>()
        };
        assert_eq!(shown(&[("a:1", EXPIRED), ("a:1", None)]), [""; 0]);
        assert_eq!(shown(&[("a:1", Some(Failure::Lost))]), [""; 0]);
        let both = [("a:1", EXPIRED), ("a:1", EXPIRED), ("b:2", Some(Failure::Auth)), ("c:3", None)];
        let expected = [format!("a:1: {}", Failure::Tls(TlsError::Expired)), format!("b:2: {NO_SECRET}")];
        assert_eq!(shown(&both), expected);
    }

    #[test]
    fn retrying_stops_only_if_every_certificate_is_rejected() {
        assert!(are_all_certificates_rejected(&failures(&[("a:1", EXPIRED), ("b:2", EXPIRED)])));
        for other in [None, NOT_TLS, Some(Failure::Lost), Some(Failure::Auth)] {
            assert!(
                !are_all_certificates_rejected(&failures(&[("a:1", EXPIRED), ("b:2", other)])),
                "{other:?}"
            );
        }
    }
}
