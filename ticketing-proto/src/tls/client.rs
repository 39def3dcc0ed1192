use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{ClientConfig, ClientConnection};
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::time_provider::TimeProvider;
use rustls::{ConfigBuilder, DigitallySignedStruct, RootCertStore, SignatureScheme, WantsVerifier};

use crate::address::HostPort;

use super::cause::CertificateCause;
use super::error::{PemInput, TlsConfigError, TlsError};
use super::pem;
use super::provider::crypto_provider;

/// The CA certificates that a client trusts.
#[derive(Clone, Debug)]
pub enum Roots<'a> {
    /// PEM certificates, all of which must be valid. Use this for a configured CA file.
    Pem(&'a [u8]),
    /// DER certificates, of which invalid ones are skipped. Use this for the system trust store.
    Certificates(Vec<CertificateDer<'static>>),
}

/// A client's TLS configuration: trust roots, server name and session cache.
///
/// Clones share the cache. `Debug` shows only the server name.
#[derive(Clone)]
pub struct ClientTls {
    config: Arc<ClientConfig>,
    server_name: Option<ServerName<'static>>,
}

impl ClientTls {
    /// Creates a configuration that verifies servers against `roots`. The certificate must match the
    /// address's host, or [`server_name`](Self::server_name) if set.
    ///
    /// # Errors
    /// Returns [`TlsConfigError`] if the roots are unusable.
    pub fn with_roots(roots: Roots<'_>, time: Arc<dyn TimeProvider>) -> Result<Self, TlsConfigError> {
        let mut store = RootCertStore::empty();
        match roots {
            Roots::Pem(text) => {
                let input = PemInput::Roots;
                for (index, certificate) in pem::certificates(input, text)?.into_iter().enumerate() {
                    store.add(certificate).map_err(|error| TlsConfigError::BadCertificate {
                        input,
                        number: index + 1,
                        cause: CertificateCause::of(&error),
                    })?;
                }
            }
            Roots::Certificates(certificates) => {
                let given = certificates.len();
                store.add_parsable_certificates(certificates);
                if store.is_empty() {
                    return Err(TlsConfigError::NoRoots { given });
                }
            }
        }
        let config = builder(crypto_provider(), time)?.with_root_certificates(store);
        Ok(Self::new(Arc::new(config.with_no_client_auth())))
    }

    /// Creates a configuration that accepts any certificate. It does not protect against man-in-the-middle
    /// attacks, so use it only for testing.
    ///
    /// # Errors
    /// Returns [`TlsConfigError::Unusable`] if rustls rejects the configuration.
    pub fn dangerous_without_verification(time: Arc<dyn TimeProvider>) -> Result<Self, TlsConfigError> {
        let provider = crypto_provider();
        let verifier = NoVerification(provider.signature_verification_algorithms);
        let config =
            builder(provider, time)?.dangerous().with_custom_certificate_verifier(Arc::new(verifier));
        Ok(Self::new(Arc::new(config.with_no_client_auth())))
    }

    /// Wraps an existing rustls configuration.
    #[must_use]
    pub const fn new(config: Arc<ClientConfig>) -> Self {
        Self { config, server_name: None }
    }

    /// Sets the DNS name or IP address to verify, instead of the address's host.
    ///
    /// # Errors
    /// Returns [`TlsConfigError::BadServerName`] if `name` is neither.
    pub fn server_name(self, name: &str) -> Result<Self, TlsConfigError> {
        match ServerName::try_from(name) {
            Ok(parsed) => Ok(Self { server_name: Some(parsed.to_owned()), ..self }),
            Err(_) => Err(TlsConfigError::BadServerName { name: name.into() }),
        }
    }

    /// Creates a raw rustls connection for `host:port`. Use [`TlsError::of`] to classify its errors.
    ///
    /// # Errors
    /// Returns [`TlsError::WrongName`] if the host is not a valid server name.
    pub fn connection(&self, address: &str) -> Result<ClientConnection, TlsError> {
        let name = self.name_at(address).ok_or(TlsError::WrongName)?;
        ClientConnection::new(Arc::clone(&self.config), name).map_err(|error| TlsError::of(&error, true))
    }

    /// Returns the rustls configuration, for reuse with another protocol.
    #[must_use]
    pub const fn config(&self) -> &Arc<ClientConfig> {
        &self.config
    }

    /// Returns the server name to verify for `host:port`, or `None` if the host is not a valid name.
    #[must_use]
    pub fn name_at(&self, address: &str) -> Option<ServerName<'static>> {
        if let Some(name) = &self.server_name {
            return Some(name.clone());
        }
        let HostPort { host, is_bracketed, .. } = HostPort::split(address)?;
        // Certificates name an IPv6 address without its zone.
        let host = match host.split_once('%') {
            Some((literal, _zone)) if is_bracketed => literal,
            _ => host,
        };
        ServerName::try_from(host).ok().map(|name| name.to_owned())
    }

    /// Returns whether `address` yields a valid server name.
    pub(crate) fn has_server_name_for(&self, address: &str) -> bool {
        self.name_at(address).is_some()
    }
}

impl fmt::Debug for ClientTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientTls").field("server_name", &self.server_name).finish_non_exhaustive()
    }
}

fn builder(
    provider: Arc<CryptoProvider>,
    time: Arc<dyn TimeProvider>,
) -> Result<ConfigBuilder<ClientConfig, WantsVerifier>, TlsConfigError> {
    ClientConfig::builder_with_details(provider, time)
        .with_safe_default_protocol_versions()
        .map_err(|_| TlsConfigError::Unusable)
}

/// Accepts any certificate, but still verifies handshake signatures.
#[derive(Debug)]
struct NoVerification(WebPkiSupportedAlgorithms);

impl ServerCertVerifier for NoVerification {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signed, &self.0)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signed, &self.0)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }
}
