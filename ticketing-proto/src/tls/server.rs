use alloc::sync::Arc;
use core::fmt;

use rustls::server::{ParsedCertificate, ServerConfig, ServerConnection, ServerSessionMemoryCache};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::time_provider::TimeProvider;

use super::cause::CertificateCause;
use super::error::{PemInput, TlsConfigError};
use super::pem;
use super::provider::crypto_provider;

/// The size of the session resumption cache.
const SESSIONS: usize = 4096;

/// A server's TLS configuration: certificate, private key and session cache.
///
/// Clones share this state, and only clones compare equal. `Debug` shows none of it.
#[derive(Clone)]
pub struct ServerTls(Arc<ServerConfig>);

impl ServerTls {
    /// Creates a configuration from a PEM certificate chain, leaf first, and its PEM private key. Client
    /// certificates are not requested (`TR-2`).
    ///
    /// # Errors
    /// Returns [`TlsConfigError`] if either input is invalid or they do not match.
    pub fn from_pem(
        certificate_chain: &[u8],
        key: &[u8],
        time: Arc<dyn TimeProvider>,
    ) -> Result<Self, TlsConfigError> {
        let input = PemInput::CertificateChain;
        let chain = pem::certificates(input, certificate_chain)?;
        let bad = |number, error: &rustls::Error| TlsConfigError::BadCertificate {
            input,
            number,
            cause: CertificateCause::of(error),
        };
        for (number, certificate) in (1..).zip(&chain) {
            ParsedCertificate::try_from(certificate).map_err(|error| bad(number, &error))?;
        }
        let provider = crypto_provider();
        let key = provider
            .key_provider
            .load_private_key(pem::private_key(key)?)
            .map_err(|_| TlsConfigError::UnsupportedKey)?;
        let certified = CertifiedKey::new(chain, key);
        certified.keys_match().map_err(|error| match error {
            rustls::Error::InconsistentKeys(_) => TlsConfigError::KeyMismatch,
            _ => bad(1, &error),
        })?;
        let mut config = ServerConfig::builder_with_details(provider, time)
            .with_safe_default_protocol_versions()
            .map_err(|_| TlsConfigError::Unusable)?
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(certified)));
        // Use a session cache, because rustls rotates stateless ticket keys on the system clock and ignores
        // the injected one.
        config.session_storage = ServerSessionMemoryCache::new(SESSIONS);
        // One ticket per connection is enough for one reconnect.
        config.send_tls13_tickets = 1;
        Self::new(Arc::new(config))
    }

    /// Wraps an existing rustls configuration.
    ///
    /// # Errors
    /// Returns [`TlsConfigError::BadFragmentSize`] or [`TlsConfigError::Unusable`].
    pub fn new(config: Arc<ServerConfig>) -> Result<Self, TlsConfigError> {
        match ServerConnection::new(Arc::clone(&config)) {
            Ok(_) => Ok(Self(config)),
            Err(rustls::Error::BadMaxFragmentSize) => Err(TlsConfigError::BadFragmentSize),
            Err(_) => Err(TlsConfigError::Unusable),
        }
    }

    /// Returns the rustls configuration, for reuse with another protocol.
    #[must_use]
    pub const fn config(&self) -> &Arc<ServerConfig> {
        &self.0
    }
}

impl PartialEq for ServerTls {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for ServerTls {}

impl fmt::Debug for ServerTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ServerTls(..)")
    }
}
