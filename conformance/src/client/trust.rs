//! Valid and invalid server certificates for the TLS cases.

#[cfg(feature = "tls")]
use super::certificates::Authority;
use super::socket::Security;
use crate::case::Stop;

/// The certificate that a server presents.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Certificate {
    /// The server does not use TLS.
    None,
    Valid,
    UntrustedCa,
    WrongName,
    Expired,
}

/// The CA that the client trusts, and one that it does not.
pub(super) struct Trust {
    #[cfg(feature = "tls")]
    trusted: Authority,
    #[cfg(feature = "tls")]
    other: Authority,
}

#[cfg(feature = "tls")]
impl Trust {
    pub(super) fn new() -> Result<Self, Stop> {
        let authority = || Authority::new().map_err(|error| not_run(&*error));
        Ok(Self { trusted: authority()?, other: authority()? })
    }

    pub(super) fn ca(&self) -> String {
        self.trusted.pem()
    }

    /// Returns the TLS configuration for a node at `host`.
    pub(super) fn security(&self, host: &str, certificate: Certificate) -> Result<Security, Stop> {
        let server = match certificate {
            Certificate::None => return Ok(Security::default()),
            Certificate::Valid => self.trusted.server(host, false),
            Certificate::UntrustedCa => self.other.server(host, false),
            Certificate::WrongName => self.trusted.server("elsewhere.example", false),
            Certificate::Expired => self.trusted.server(host, true),
        };
        Ok(Security { tls: Some(server.map_err(|error| not_run(&*error))?) })
    }
}

#[cfg(feature = "tls")]
fn not_run(error: &dyn std::error::Error) -> Stop {
    Stop::not_run(format!("cannot generate test certificates: {error}"))
}

#[cfg(not(feature = "tls"))]
impl Trust {
    pub(super) fn new() -> Result<Self, Stop> {
        Err(Stop::not_run("requires a build with the `tls` feature"))
    }

    pub(super) fn ca(&self) -> String {
        String::new()
    }

    pub(super) fn security(&self, _: &str, _: Certificate) -> Result<Security, Stop> {
        Ok(Security::default())
    }
}
