//! Generates test certificates, and provides a fixed time for validating them.

use std::sync::Arc;
use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    PKCS_ECDSA_P256_SHA256, SignatureAlgorithm, date_time_ymd,
};
use ticketing_proto::tls::rustls::pki_types::UnixTime;
use ticketing_proto::tls::rustls::time_provider::TimeProvider;
use ticketing_proto::tls::{ClientTls, Roots, ServerTls};

/// A fixed wall-clock time.
#[derive(Clone, Copy, Debug)]
pub struct Calendar(u64);

impl Calendar {
    /// Returns 1 January 2030.
    pub const fn valid() -> Self {
        Self(1_893_456_000)
    }

    /// Returns 1 January 1970, before any generated certificate is valid.
    pub const fn early() -> Self {
        Self(0)
    }

    pub fn provider(self) -> Arc<dyn TimeProvider> {
        Arc::new(self)
    }
}

impl TimeProvider for Calendar {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(Duration::from_secs(self.0)))
    }
}

/// A test CA.
pub struct Authority(CertifiedIssuer<'static, KeyPair>);

/// A certificate and its key, in PEM.
pub struct Identity {
    pub certificate: String,
    pub key: String,
}

impl Authority {
    pub fn new(name: &str) -> Self {
        Self::with_key(name, &PKCS_ECDSA_P256_SHA256)
    }

    pub fn with_key(name: &str, kind: &'static SignatureAlgorithm) -> Self {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate_for(kind).expect("a key");
        Self(CertifiedIssuer::self_signed(params, key).expect("a certificate"))
    }

    pub fn pem(&self) -> String {
        self.0.pem()
    }

    /// Returns a client configuration that trusts only this CA.
    pub fn trust(&self, time: Arc<dyn TimeProvider>) -> ClientTls {
        ClientTls::with_roots(Roots::Pem(self.pem().as_bytes()), time).expect("an authority")
    }

    /// Issues a server certificate for these names or IP addresses, valid from 1975 to 4096.
    pub fn identity(&self, names: &[&str]) -> Identity {
        self.sign(names, |_| {})
    }

    /// Issues a certificate that authenticates `host` as both a server and a client.
    pub fn peer(&self, host: &str) -> Identity {
        self.sign(&[host], |params| params.extended_key_usages.clear())
    }

    /// Issues a certificate that expired in 2000.
    pub fn expired(&self, names: &[&str]) -> Identity {
        self.sign(names, |params| params.not_after = date_time_ymd(2000, 1, 1))
    }

    /// Issues a server certificate after applying `edit` to its parameters.
    pub fn sign(&self, names: &[&str], edit: impl FnOnce(&mut CertificateParams)) -> Identity {
        let names: Vec<String> = names.iter().map(|&name| name.into()).collect();
        let mut params = CertificateParams::new(names).expect("good names");
        params.distinguished_name.push(DnType::CommonName, "a server of a test");
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        edit(&mut params);
        let key = KeyPair::generate().expect("a key");
        let certificate = params.signed_by(&key, &self.0).expect("a certificate");
        Identity { certificate: certificate.pem(), key: key.serialize_pem() }
    }
}

impl Identity {
    pub fn server(&self, time: Arc<dyn TimeProvider>) -> ServerTls {
        ServerTls::from_pem(self.certificate.as_bytes(), self.key.as_bytes(), time)
            .expect("a certificate and its key")
    }
}
