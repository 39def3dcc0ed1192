//! Mutual TLS between peers, with certificates from a shared CA (`CL-17`).

use std::collections::BTreeSet;
use std::fmt;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use sha2::{Digest as _, Sha256};
use ticketing_host::calendar::utc;
use ticketing_proto::address::host_of;
use ticketing_proto::tls::{CertificateCause, PemInput, TlsConfigError, TlsError, crypto_provider, pem};
use tokio_rustls::rustls::client::WebPkiServerVerifier;
use tokio_rustls::rustls::client::danger::ServerCertVerifier as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use tokio_rustls::rustls::{
    self, AlertDescription, CertificateError, ClientConfig, RootCertStore, ServerConfig, version::TLS13,
};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::network::Stream;

/// The start of the year 10000 in Unix seconds. Every certificate has expired by then.
const END_OF_TIME: u64 = 253_402_300_800;

/// The names of the inputs in [`PeerTlsError::Malformed`].
const CERTIFICATE: &str = "certificate";
const KEY: &str = "key";
const AUTHORITY: &str = "CA certificate";

/// A node's TLS configuration for incoming and outgoing peer connections.
pub struct PeerTls(Mutex<Arc<Loaded>>);

/// A clone does not follow reloads, so nodes that start from one configuration stay independent.
impl Clone for PeerTls {
    fn clone(&self) -> Self {
        Self(Mutex::new(self.loaded()))
    }
}

/// One certificate, key and set of CAs. It has its own session caches, so no session outlives a reload.
struct Loaded {
    connector: TlsConnector,
    acceptor: TlsAcceptor,
    chain: Arc<[CertificateDer<'static>]>,
    server_verifier: Arc<WebPkiServerVerifier>,
    client_verifier: Arc<dyn ClientCertVerifier>,
    expiry: Option<u64>,
    /// A hash of the set of CAs.
    authorities: [u8; 32],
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

impl PeerTlsError {
    /// Adds the path of the malformed input.
    pub(crate) fn in_files(self, certificate: &Path, key: &Path, authority: &Path) -> Self {
        let Self::Malformed { what, why } = self else { return self };
        let path = match what {
            CERTIFICATE => certificate,
            KEY => key,
            _ => authority,
        };
        Self::Malformed { what, why: format!("{}: {why}", path.display()) }
    }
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
        let chain = pem::certificates(PemInput::CertificateChain, certificate)
            .map_err(|error| malformed(CERTIFICATE, &error))?;
        ParsedCertificate::try_from(&chain[0]).map_err(|error| damaged(CERTIFICATE, 0, &error))?;
        let key = pem::private_key(key).map_err(|error| malformed(KEY, &error))?;
        let authorities =
            pem::certificates(PemInput::Roots, authority).map_err(|error| malformed(AUTHORITY, &error))?;
        let mut roots = RootCertStore::empty();
        let mut encoded = BTreeSet::new();
        for (index, authority) in authorities.into_iter().enumerate() {
            encoded.insert(authority.to_vec());
            roots.add(authority).map_err(|error| damaged(AUTHORITY, index, &error))?;
        }
        let roots = Arc::new(roots);
        let provider = crypto_provider();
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
            .map_err(|error| match error {
                rustls::Error::InconsistentKeys(_) => unusable(TlsConfigError::KeyMismatch),
                _ => PeerTlsError::Malformed {
                    what: KEY,
                    why: format!("damaged or {}", TlsConfigError::UnsupportedKey),
                },
            })?;
        let client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])
            .map_err(unusable)?
            .with_webpki_verifier(Arc::clone(&server_verifier))
            .with_client_auth_cert(chain.clone(), key)
            .map_err(unusable)?;
        Ok(Self(Mutex::new(Arc::new(Loaded {
            connector: Arc::new(client).into(),
            acceptor: Arc::new(server).into(),
            expiry: expiry(&chain, &*client_verifier),
            authorities: Sha256::digest(encoded.into_iter().flatten().collect::<Vec<u8>>()).into(),
            chain: chain.into(),
            server_verifier,
            client_verifier,
        }))))
    }

    /// Verifies the node's own certificate as a peer would, in both the server and the client role.
    ///
    /// # Errors
    /// Fails unless the certificate is currently valid, chains to the CA, allows both `serverAuth` and
    /// `clientAuth`, and has a subject alternative name for the host in `address`, the node's peer address.
    pub fn check(&self, address: &str) -> Result<(), PeerTlsError> {
        self.check_certificate_of(self, address)
    }

    /// Like [`check`](Self::check), for the certificate of `other` and the CAs of `self`.
    pub(crate) fn check_certificate_of(&self, other: &Self, address: &str) -> Result<(), PeerTlsError> {
        let name = server_name(address).map_err(|error| unusable(format_args!("{address}: {error}")))?;
        let Loaded { server_verifier, client_verifier, .. } = &*self.loaded();
        let Loaded { chain, .. } = &*other.loaded();
        // `from_pem` rejects an empty chain.
        let leaf = &chain[0];
        let intermediates = &chain[1..];
        let now = UnixTime::now();
        server_verifier
            .verify_server_cert(leaf, intermediates, &name, &[], now)
            .and_then(|_| client_verifier.verify_client_cert(leaf, intermediates, now))
            .map(drop)
            .map_err(|error| rejected(error, &name))
    }

    /// Uses the certificate, key and CAs of `new` for all later connections.
    pub(crate) fn replace(&self, new: &Self) {
        let new = new.loaded();
        *self.0.lock().expect("not poisoned") = new;
    }

    /// Returns a hash of the set of trusted CAs.
    pub(crate) fn authorities(&self) -> [u8; 32] {
        self.loaded().authorities
    }

    /// Returns when the certificate or an intermediate that it needs expires, in Unix seconds.
    pub(crate) fn expiry(&self) -> Option<u64> {
        self.loaded().expiry
    }

    /// Returns a message with the remedy if the certificate has expired.
    pub(crate) fn expiry_warning(&self) -> Option<String> {
        let end = self.expiry().filter(|&end| end < UnixTime::now().as_secs())?;
        Some(format!(
            "this node's certificate expired on {}, so new peer connections fail; renew it and reload",
            utc(end)
        ))
    }

    fn loaded(&self) -> Arc<Loaded> {
        Arc::clone(&self.0.lock().expect("not poisoned"))
    }

    /// Secures a connection that this node has opened to an address.
    pub(super) async fn connect(&self, address: &str, stream: Stream) -> io::Result<Stream> {
        Ok(Box::new(self.loaded().connector.connect(server_name(address)?, stream).await?))
    }

    /// Secures a connection that was opened to this node.
    pub(super) async fn accept(&self, stream: Stream) -> io::Result<Stream> {
        Ok(Box::new(self.loaded().acceptor.accept(stream).await?))
    }
}

/// Finds the expiry by verifying the chain at the last moment that no earlier attempt has ruled out.
fn expiry(chain: &[CertificateDer<'_>], verifier: &dyn ClientCertVerifier) -> Option<u64> {
    let mut end = END_OF_TIME;
    while let Err(rustls::Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. })) =
        verifier.verify_client_cert(
            &chain[0],
            &chain[1..],
            UnixTime::since_unix_epoch(Duration::from_secs(end)),
        )
        && not_after.as_secs() < end
    {
        end = not_after.as_secs();
    }
    (end < END_OF_TIME).then_some(end)
}

/// Explains a handshake that failed because either side's certificate is outside its validity period.
///
/// Unlike the messages of rustls, these omit the current time, so a repeated failure is logged once.
pub(super) fn explain_validity(error: &io::Error) -> Option<String> {
    Some(match error.get_ref()?.downcast_ref()? {
        rustls::Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. }) => {
            format!("the peer's certificate expired on {}", utc(not_after.as_secs()))
        }
        rustls::Error::InvalidCertificate(CertificateError::NotValidYetContext { not_before, .. }) => {
            format!("the peer's certificate is not valid before {}", utc(not_before.as_secs()))
        }
        rustls::Error::AlertReceived(AlertDescription::CertificateExpired) => {
            "the peer rejected this node's certificate as expired or not yet valid".to_owned()
        }
        _ => return None,
    })
}

fn server_name(address: &str) -> io::Result<ServerName<'static>> {
    let host = host_of(address).to_owned();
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
        E::UnsupportedSignatureAlgorithmContext { .. } => {
            return PeerTlsError::Rejected(TlsError::UnsupportedSignature.to_string());
        }
        E::UnsupportedSignatureAlgorithmForPublicKeyContext { ref public_key_algorithm_id, .. }
            if let reason = TlsError::of_key(public_key_algorithm_id)
                && reason != TlsError::BadSignature =>
        {
            return PeerTlsError::Rejected(reason.to_string());
        }
        _ => {
            "use an end-entity certificate issued by the CA in `ca`, and append any intermediates".to_owned()
        }
    };
    PeerTlsError::Rejected(format!("{error}; {remedy}"))
}

/// Describes why the input `what` cannot be parsed.
fn malformed(what: &'static str, error: &TlsConfigError) -> PeerTlsError {
    let why = match error {
        TlsConfigError::MalformedPem { fault, .. } => {
            format!("{fault}; the file may be truncated or damaged, so copy it again")
        }
        TlsConfigError::NoCertificate { .. } => "no PEM certificate found".to_owned(),
        error => error.to_string(),
    };
    PeerTlsError::Malformed { what, why }
}

fn damaged(what: &'static str, index: usize, error: &rustls::Error) -> PeerTlsError {
    let why = format!(
        "certificate number {} is damaged or unsupported: {}",
        index + 1,
        CertificateCause::of(error)
    );
    PeerTlsError::Malformed { what, why }
}

fn unusable(error: impl fmt::Display) -> PeerTlsError {
    PeerTlsError::Unusable(error.to_string())
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, date_time_ymd};

    use super::*;

    /// Returns a configuration whose certificate and intermediate expire at the start of these years.
    fn expiring(leaf: i32, intermediate: i32) -> PeerTls {
        let params = |name: &str, year, is_ca| {
            let mut params = CertificateParams::new([name.to_owned()]).expect("a name");
            params.distinguished_name.push(DnType::CommonName, name);
            (params.not_after, params.is_ca) = (date_time_ymd(year, 1, 1), is_ca);
            params
        };
        let ca = |name, year| params(name, year, IsCa::Ca(BasicConstraints::Unconstrained));
        let key = || KeyPair::generate().expect("a key");
        let root = CertifiedIssuer::self_signed(ca("root", 4000), key()).expect("a CA");
        let issuer = CertifiedIssuer::signed_by(ca("issuer", intermediate), key(), &root).expect("a CA");
        let key = key();
        let own = params("node", leaf, IsCa::NoCa).signed_by(&key, &issuer).expect("a certificate");
        let chain = own.pem() + &issuer.pem();
        PeerTls::from_pem(chain.as_bytes(), key.serialize_pem().as_bytes(), root.pem().as_bytes())
            .expect("valid")
    }

    #[test]
    fn the_earliest_expiry_in_the_chain_counts() {
        for tls in [expiring(2000, 3000), expiring(3000, 2000)] {
            assert_eq!(tls.expiry(), Some(946_684_800));
            assert!(tls.expiry_warning().is_some_and(|warning| warning.contains("expired on 2000-01-01")));
        }
        assert_eq!(expiring(3000, 3000).expiry_warning(), None);
    }

    #[test]
    fn a_reload_does_not_affect_clones() {
        let tls = expiring(2000, 3000);
        let clone = tls.clone();
        tls.replace(&expiring(3000, 3000));
        assert!(tls.expiry_warning().is_none() && clone.expiry_warning().is_some());
    }
}
