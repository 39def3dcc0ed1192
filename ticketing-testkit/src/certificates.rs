//! Test certificates generated at run time.

use std::sync::Arc;

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    date_time_ymd,
};
use ticketing_proto::tls::rustls::time_provider::TimeProvider;
use ticketing_proto::tls::{ClientTls, Roots, ServerTls};

/// A test CA.
pub struct Authority(CertifiedIssuer<'static, KeyPair>);

/// A certificate and its key, in PEM.
pub struct Identity {
    pub certificate: String,
    pub key: String,
}

impl Authority {
    pub fn new(name: &str) -> Self {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().expect("a key");
        Self(CertifiedIssuer::self_signed(params, key).expect("a certificate"))
    }

    pub fn pem(&self) -> String {
        self.0.pem()
    }

    /// Returns a client configuration that trusts only this CA.
    pub fn trust(&self, time: Arc<dyn TimeProvider>) -> ClientTls {
        ClientTls::with_roots(Roots::Pem(self.pem().as_bytes()), time).expect("a test CA")
    }

    /// Issues a server certificate for these names and addresses, valid from 1975 to 4096.
    pub fn identity(&self, names: &[&str]) -> Identity {
        self.sign(names, |_| {})
    }

    /// Issues a server certificate that expired in 2000.
    pub fn expired(&self, names: &[&str]) -> Identity {
        self.sign(names, |params| params.not_after = date_time_ymd(2000, 1, 1))
    }

    /// Issues a server certificate with the parameter changes made by `edit`.
    pub fn sign(&self, names: &[&str], edit: impl FnOnce(&mut CertificateParams)) -> Identity {
        let names: Vec<String> = names.iter().map(|&name| name.into()).collect();
        let mut params = CertificateParams::new(names).expect("valid names");
        params.distinguished_name.push(DnType::CommonName, "test server");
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
