use alloc::boxed::Box;
use alloc::vec::Vec;
use core::time::Duration;

use crate::id::Owner;
use crate::limits::{DEFAULT_PORT, DurationField, Lease, UnsupportedDuration};
use crate::tls::ClientTls;
use crate::wire::auth::Secret;
use crate::wire::is_address;

/// The number of connections if only one address is configured (`CC-1`).
const CONNECTIONS_TO_ONE_ADDRESS: usize = 2;
/// The maximum response grace period (`CA-12`).
pub const MAX_RESPONSE_GRACE: Duration = Duration::from_secs(10);
/// The default limit on in-flight acquires (`CC-5`).
pub const DEFAULT_MAX_IN_FLIGHT: usize = 1024;

/// Configuration for a [`Broker`](super::Broker).
#[derive(Clone, Debug)]
pub struct BrokerConfig {
    /// The `host:port` of every node, including nodes that will join later (`CC-1`).
    pub addresses: Vec<Box<str>>,
    /// The shared secret, or an empty one if the server has none (`AU-2`).
    pub secret: Secret,
    /// If set, all connections use TLS (`TR-2`).
    pub tls: Option<ClientTls>,
    /// The maximum number of in-flight acquires across all connections (`CC-5`). Must be at least 1.
    pub max_in_flight: usize,
    /// The default for [`AcquireOptions::response_grace`], from 0 to 10 s (`CA-12`). It is 0 (a strict
    /// deadline) here and 1 s in the adapters' clients. A [`Scope`](super::Scope) uses 1 s in place of 0.
    pub response_grace: Duration,
    /// The seed for reconnect jitter (`CC-3`). Use a different random value for each client.
    pub jitter_seed: u64,
    /// The first owner ID. Later acquires increment it (`CO-1`).
    pub first_owner: Owner,
}

impl BrokerConfig {
    /// Creates a configuration for `addresses`, with no secret and no TLS.
    #[must_use]
    pub fn new(addresses: impl IntoIterator<Item = impl Into<Box<str>>>, jitter_seed: u64) -> Self {
        Self {
            addresses: addresses.into_iter().map(Into::into).collect(),
            secret: Secret::default(),
            tls: None,
            max_in_flight: DEFAULT_MAX_IN_FLIGHT,
            response_grace: Duration::ZERO,
            jitter_seed,
            first_owner: Owner::FIRST,
        }
    }

    /// Validates the configuration.
    ///
    /// # Errors
    /// Returns the first [`ConfigError`] found.
    pub fn check(&self) -> Result<(), ConfigError> {
        if self.addresses.is_empty() {
            return Err(ConfigError::NoAddress);
        }
        if self.max_in_flight == 0 {
            return Err(ConfigError::NothingInFlight);
        }
        check_grace(self.response_grace)?;
        for (index, address) in self.addresses.iter().enumerate() {
            if !is_address(address) {
                return Err(ConfigError::BadAddress { address: address.clone() });
            }
            if self.tls.as_ref().is_some_and(|tls| !tls.has_server_name_for(address)) {
                return Err(ConfigError::NoServerName { address: address.clone() });
            }
            if self.addresses.iter().skip(index + 1).any(|other| other.eq_ignore_ascii_case(address)) {
                return Err(ConfigError::SameAddress { address: address.clone() });
            }
        }
        Ok(())
    }

    /// Returns the address index of each connection: two connections for a single address, otherwise one per
    /// address (`CC-1`).
    pub(super) fn connections(&self) -> impl Iterator<Item = usize> + use<> {
        let each = if self.addresses.len() == 1 { CONNECTIONS_TO_ONE_ADDRESS } else { 1 };
        (0..self.addresses.len()).flat_map(move |address| core::iter::repeat_n(address, each))
    }
}

/// An invalid client configuration.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// The address list is empty.
    #[error("no address is configured; at least one `host:port` is needed")]
    NoAddress,
    /// An address is not `host:port`.
    #[error(
        "the address `{address}` is not `host:port`; use a port from 1 to 65535, and brackets around an IPv6 address"
    )]
    BadAddress {
        /// The address.
        address: Box<str>,
    },
    /// TLS is enabled without a server name, and the host is not a DNS name or IP address.
    #[error("the host in `{address}` is neither a DNS name nor an IP address; set a TLS server name")]
    NoServerName {
        /// The address.
        address: Box<str>,
    },
    /// An address appears twice, ignoring ASCII case (`CC-2`). The adapters' builders remove repeats instead.
    #[error("the address `{address}` is configured twice; remove the duplicate")]
    SameAddress {
        /// The address.
        address: Box<str>,
    },
    /// A builder from the environment has no address, and found a sign that `127.0.0.1` is the wrong one.
    #[error(
        "refusing the default server 127.0.0.1:{DEFAULT_PORT}, because {sign}; set TICKETING_SERVERS to the servers \
         that you mean"
    )]
    WrongDefault {
        /// The variable or file that suggests another server.
        sign: Box<str>,
    },
    /// `max_in_flight` is 0.
    #[error("`max_in_flight` is 0; at least 1 acquire must be allowed in flight")]
    NothingInFlight,
    /// [`BrokerConfig::response_grace`] is too long (`CA-12`).
    #[error(transparent)]
    UnsupportedDuration(#[from] UnsupportedDuration),
}

/// Options for one acquire.
///
/// ```
/// use core::time::Duration;
/// use ticketing_proto::client::AcquireOptions;
///
/// let options = AcquireOptions::new(Duration::from_secs(5))
///     .wait(Duration::from_secs(20))
///     .lease(Duration::from_secs(30));
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct AcquireOptions {
    /// See [`AcquireOptions::new`].
    pub min_work_budget: Duration,
    /// See [`AcquireOptions::wait`].
    pub wait: Duration,
    /// See [`AcquireOptions::lease`].
    pub lease: Duration,
    /// See [`AcquireOptions::response_grace`]. `None` uses the client's default.
    pub response_grace: Option<Duration>,
}

impl AcquireOptions {
    /// Creates options with no wait, a 30 s lease (`CD-4`) and the client's default grace period.
    ///
    /// `min_work_budget` is the lease time that must remain when the caller receives the ticket (`CD-2`).
    /// Allow for the critical section, expected pauses, and the database commit or rollback. It ranges from 0
    /// to 250 s, is not rounded, and must not exceed the lease.
    #[must_use]
    pub const fn new(min_work_budget: Duration) -> Self {
        Self { min_work_budget, wait: Duration::ZERO, lease: Lease::DEFAULT.duration(), response_grace: None }
    }

    /// Sets the timeout for the whole acquire (`CA-1`): 0 to 255 s, rounded up to whole seconds.
    ///
    /// Zero makes one attempt without queueing, with a 5 s transport timeout (`CA-6`).
    #[must_use]
    pub const fn wait(self, wait: Duration) -> Self {
        Self { wait, ..self }
    }

    /// Sets the lease duration: 1 to 250 s, rounded up to whole seconds (`CD-1`).
    ///
    /// With the extended protocol, waiting does not use up the lease (`XA-6`).
    ///
    /// The base protocol does not report when a waiter was granted. The client then counts the lease from
    /// when it sent the request, minus 0.1% (1000 ppm) for clock drift, and waiting reduces the usable lease.
    /// **To use the full wait, set `lease > wait + min_work_budget`** (`CD-3`).
    #[must_use]
    pub const fn lease(self, lease: Duration) -> Self {
        Self { lease, ..self }
    }

    /// Sets how long a sent acquire waits past its deadline for a definite reply (`CA-12`): 0 to 10 s.
    ///
    /// The default is [`BrokerConfig::response_grace`], which is 1 s in the adapters' clients and 0 in a bare
    /// [`Broker`](super::Broker).
    ///
    /// The wait is rounded up on the wire, so the server's timeout reply usually arrives just after the
    /// deadline. With no grace period, an ordinary timeout becomes `Indeterminate`. It also closes a base
    /// connection, which affects its other requests (`CA-5`). Use zero only if you need a strict deadline. A
    /// grant that arrives after the deadline is never returned, whatever the grace period.
    ///
    /// With a grace period, a reply on the extended protocol can move the deadline of a short wait: to 5 s after
    /// the call during a leader change, or to 1.5 s after the acquire was queued (`XA-3`).
    #[must_use]
    pub const fn response_grace(self, response_grace: Duration) -> Self {
        Self { response_grace: Some(response_grace), ..self }
    }
}

/// Validates a response grace period (`CA-12`).
pub(super) fn check_grace(given: Duration) -> Result<Duration, UnsupportedDuration> {
    if given > MAX_RESPONSE_GRACE {
        return Err(UnsupportedDuration { field: DurationField::ResponseGrace, given });
    }
    Ok(given)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_address_has_two_connections_and_several_have_one_each() {
        let one = BrokerConfig::new(["a:1"], 0);
        assert!(one.connections().eq([0, 0]));
        let three = BrokerConfig::new(["a:1", "b:1", "c:1"], 0);
        assert!(three.connections().eq([0, 1, 2]));
    }

    #[test]
    fn invalid_configurations_are_rejected() {
        let none: [&str; 0] = [];
        assert_eq!(BrokerConfig::new(none, 0).check(), Err(ConfigError::NoAddress));
        let bad = BrokerConfig::new(["localhost"], 0).check();
        assert_eq!(bad, Err(ConfigError::BadAddress { address: "localhost".into() }));
        let twice = BrokerConfig::new(["a:1", "A:1"], 0).check();
        assert_eq!(twice, Err(ConfigError::SameAddress { address: "a:1".into() }));
        let idle = BrokerConfig { max_in_flight: 0, ..BrokerConfig::new(["a:1"], 0) };
        assert_eq!(idle.check(), Err(ConfigError::NothingInFlight));
        let given = MAX_RESPONSE_GRACE + Duration::from_nanos(1);
        let long_grace = BrokerConfig { response_grace: given, ..BrokerConfig::new(["a:1"], 0) };
        let too_long = UnsupportedDuration { field: DurationField::ResponseGrace, given };
        assert_eq!(long_grace.check(), Err(ConfigError::UnsupportedDuration(too_long)));
    }
}
