//! Mutual TLS between peers, with certificates from a shared CA (`CL-17`).

use std::fmt;
use std::io;
use std::sync::Arc;

use ticketing_proto::tls::normalize_pem;
use tokio_rustls::rustls::client::WebPkiServerVerifier;
use tokio_rustls::rustls::client::danger::ServerCertVerifier as _;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::{
    self, CertificateError, ClientConfig, RootCertStore, ServerConfig, crypto::ring, version::TLS13,
};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::network::Stream;

/// A node's TLS configuration for incoming and outgoing peer connections.
#[derive(Clone)]
pub struct PeerTls {
    connector: TlsConnector,
    acceptor: TlsAcceptor,
    chain: Arc<[CertificateDer<'static>]>,
    server_verifier: Arc<WebPkiServerVerifier>,
    client_verifier: Arc<dyn ClientCertVerifier>,
}

/// An invalid peer certificate, key or CA certificate.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PeerTlsError {
    /// A certificate or key is missing or malformed.
    #[error("failed to parse the {what}: {why}")]
    Malformed {
        /// The affected input: the certificate, the key or the CA certificate.
        what: &'static str,
        /// The parse error.
        why: String,
    },
    /// The inputs do not form a valid TLS configuration, for example because the key does not match.
    #[error("invalid certificate, key or CA: {0}")]
    Unusable(String),
    /// Peers would reject the certificate, for example for its issuer, names or extended key usage.
    #[error("peers will reject this certificate: {0}")]
    Rejected(String),
    /// The certificate has expired or is not valid yet, according to the local clock.
    #[error("{0}; renew the certificate or correct the system clock")]
    OutsideValidity(String),
}

impl PeerTls {
    /// Creates the configuration from the node's certificate chain, its key and the CA certificates, all in
    /// PEM.
    ///
    /// Use [`check`](Self::check) to find out whether peers will accept the certificate.
    ///
    /// # Errors
    /// Fails if an input is malformed or the key does not match the certificate.
    pub fn from_pem(certificate: &[u8], key: &[u8], authority: &[u8]) -> Result<Self, PeerTlsError> {
        let chain = certificates(certificate, "certificate")?;
        let key = PrivateKeyDer::from_pem_slice(&normalize_pem(key))
            .map_err(|error| PeerTlsError::Malformed { what: "key", why: error.to_string() })?;
        let mut roots = RootCertStore::empty();
        for authority in certificates(authority, "CA certificate")? {
            roots.add(authority).map_err(unusable)?;
        }
        let roots = Arc::new(roots);
        #[allow(deprecated, clippy::allow_attributes, reason = "rustls 0.23.48 and later deprecate ring")]
        let provider = Arc::new(ring::default_provider());
        let client_verifier =
            WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider))
                .build()
                .map_err(unusable)?;
        let server_verifier = WebPkiServerVerifier::builder_with_provider(roots, Arc::clone(&provider))
            .build()
            .map_err(unusable)?;
        let server = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&TLS13])
            .map_err(unusable)?
            .with_client_cert_verifier(Arc::clone(&client_verifier))
            .with_single_cert(chain.clone(), key.clone_key())
            .map_err(unusable)?;
        let client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])
            .map_err(unusable)?
            .with_webpki_verifier(Arc::clone(&server_verifier))
            .with_client_auth_cert(chain.clone(), key)
            .map_err(unusable)?;
        Ok(Self {
            connector: Arc::new(client).into(),
            acceptor: Arc::new(server).into(),
            chain: chain.into(),
            server_verifier,
            client_verifier,
        })
    }

    /// Verifies the node's own certificate as a peer would, in both the server and the client role.
    ///
    /// # Errors
    /// Fails unless the certificate is currently valid, chains to the CA, allows both `serverAuth` and
    /// `clientAuth`, and has a subject alternative name for the host in `address`, the node's peer address.
    pub fn check(&self, address: &str) -> Result<(), PeerTlsError> {
        let name = server_name(address).map_err(|error| unusable(format_args!("{address}: {error}")))?;
        // `from_pem` rejects an empty chain.
        let (leaf, intermediates) = (&self.chain[0], &self.chain[1..]);
        let now = UnixTime::now();
        self.server_verifier
            .verify_server_cert(leaf, intermediates, &name, &[], now)
            .and_then(|_| self.client_verifier.verify_client_cert(leaf, intermediates, now))
            .map(drop)
            .map_err(|error| rejected(error, &name))
    }

    /// Secures a connection that this node has opened to an address.
    pub(super) async fn connect(&self, address: &str, stream: Stream) -> io::Result<Stream> {
        Ok(Box::new(self.connector.connect(server_name(address)?, stream).await?))
    }

    /// Secures a connection that was opened to this node.
    pub(super) async fn accept(&self, stream: Stream) -> io::Result<Stream> {
        Ok(Box::new(self.acceptor.accept(stream).await?))
    }
}

fn server_name(address: &str) -> io::Result<ServerName<'static>> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
    ServerName::try_from(host).map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))
}

/// Adds the remedy to a verification error.
fn rejected(error: rustls::Error, name: &ServerName<'_>) -> PeerTlsError {
    use CertificateError as E;

    let rustls::Error::InvalidCertificate(error) = error else { return unusable(error) };
    let remedy = match error {
        E::Expired | E::ExpiredContext { .. } | E::NotValidYet | E::NotValidYetContext { .. } => {
            return PeerTlsError::OutsideValidity(error.to_string());
        }
        E::NotValidForName | E::NotValidForNameContext { .. } => {
            format!("reissue it with a subjectAltName for {}", name.to_str())
        }
        E::InvalidPurpose | E::InvalidPurposeContext { .. } => {
            "reissue it with extendedKeyUsage=serverAuth,clientAuth".to_owned()
        }
        _ => {
            "use an end-entity certificate issued by the CA in `ca`, and append any intermediates".to_owned()
        }
    };
    PeerTlsError::Rejected(format!("{error}; {remedy}"))
}

fn certificates(pem: &[u8], what: &'static str) -> Result<Vec<CertificateDer<'static>>, PeerTlsError> {
    let malformed = |why: String| PeerTlsError::Malformed { what, why };
    let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&normalize_pem(pem)).collect();
    let certificates = certificates.map_err(|error| malformed(error.to_string()))?;
    if certificates.is_empty() {
        Err(malformed("no PEM certificate found".to_owned()))
    } else {
        Ok(certificates)
    }
}

fn unusable(error: impl fmt::Display) -> PeerTlsError {
    PeerTlsError::Unusable(error.to_string())
}
