//! The cluster's CA.

use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, SerialNumber, date_time_ymd,
};
use ticketing_program::input::read_pem;
use ticketing_program::{Credentials, SecretSource};
use ticketing_proto::tls::rustls::RootCertStore;
use ticketing_proto::tls::rustls::client::verify_server_cert_signed_by_trust_anchor;
use ticketing_proto::tls::rustls::pki_types::UnixTime;
use ticketing_proto::tls::rustls::server::ParsedCertificate;
use ticketing_proto::tls::{PemInput, crypto_provider, pem};

use super::files;
use crate::exit::Failure;

const DAY: Duration = Duration::from_hours(24);
/// Twenty years, so that the longest node certificate can be renewed once.
const CA_DAYS: u32 = 7305;

pub(super) struct Authority {
    key: KeyPair,
    /// In PEM.
    certificate: String,
    /// The expiry, as the time since the Unix epoch.
    end: Duration,
}

impl Authority {
    pub(super) fn generate(now: SystemTime) -> Result<Self, Failure> {
        let key = KeyPair::generate().map_err(Failure::internal)?;
        let now = since_epoch(now);
        let mut params = ca_params(&key);
        let end = now + DAY * CA_DAYS;
        set_validity(&mut params, now, end);
        let certificate = params.self_signed(&key).map_err(Failure::internal)?.pem();
        Ok(Self { key, certificate, end })
    }

    /// Reads a CA that [`generate`](Self::generate) created.
    pub(super) fn read(certificate: &Path, key: &Path) -> Result<Self, Failure> {
        // This also checks that the key belongs to the certificate.
        let loaded =
            Credentials::new(SecretSource::None, Some(certificate.into()), Some(key.into()))?.read()?;
        let end = loaded.certificate_end.map(Duration::from_secs).ok_or_else(|| {
            Failure::usage(format_args!("{}: cannot read the certificate's expiry", certificate.display()))
        })?;
        let pair = KeyPair::from_pem(&files::read(key)?)
            .map_err(|error| Failure::usage(format_args!("{}: {error}", key.display())))?;
        Ok(Self { key: pair, certificate: files::read(certificate)?, end })
    }

    pub(super) fn certificate(&self) -> String {
        self.certificate.clone()
    }

    pub(super) fn key(&self) -> String {
        self.key.serialize_pem()
    }

    /// Returns whether the file `certificate` is one that this CA issued for the file `key`, even if it has expired.
    pub(super) fn has_certified(&self, certificate: &Path, key: &Path) -> bool {
        let loaded = Credentials::new(SecretSource::None, Some(certificate.into()), Some(key.into()))
            .and_then(|credentials| credentials.read());
        let Some(end) = loaded.ok().and_then(|loaded| loaded.certificate_end) else { return false };
        read_pem(certificate).is_ok_and(|pem| is_signed_by(&pem, &self.certificate, Duration::from_secs(end)))
    }

    /// Returns a certificate for all ports of node `id`, and whether it expires before `days` have passed.
    ///
    /// It never outlives the CA, so monitoring the nodes' certificates also covers the CA.
    pub(super) fn issue(
        &self,
        id: u64,
        names: Vec<String>,
        key: &str,
        now: SystemTime,
        days: u16,
    ) -> Result<(String, bool), String> {
        let now = since_epoch(now);
        if self.end <= now {
            return Err("the CA has expired, or this host's clock is wrong".to_owned());
        }
        let key = KeyPair::from_pem(key).map_err(|error| format!("invalid private key: {error}"))?;
        let mut params = CertificateParams::new(names).map_err(|error| error.to_string())?;
        params.distinguished_name.push(DnType::CommonName, format!("Ticketing node {id}"));
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        // Python 3.13 requires this extension.
        params.use_authority_key_identifier_extension = true;
        // The default is derived from the key, which a renewal keeps.
        let mut serial = [0; 16];
        getrandom::fill(&mut serial).map_err(|error| error.to_string())?;
        params.serial_number = Some(SerialNumber::from_slice(&serial));
        let end = now + DAY * days.into();
        set_validity(&mut params, now, end.min(self.end));
        let signed = params.signed_by(&key, &Issuer::new(ca_params(&self.key), &self.key));
        Ok((signed.map_err(|error| error.to_string())?.pem(), end > self.end))
    }
}

/// Returns whether the first certificate in `chain` was valid at `time` under the first one in `authority`.
fn is_signed_by(chain: &[u8], authority: &str, time: Duration) -> bool {
    let first = |input, text| pem::certificates(input, text).ok()?.into_iter().next();
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(first(PemInput::Roots, authority.as_bytes()));
    let Some(certificate) = first(PemInput::CertificateChain, chain) else { return false };
    let Ok(parsed) = ParsedCertificate::try_from(&certificate) else { return false };
    let algorithms = crypto_provider().signature_verification_algorithms.all;
    let time = UnixTime::since_unix_epoch(time);
    verify_server_cert_signed_by_trust_anchor(&parsed, &roots, &[], time, algorithms).is_ok()
}

/// Returns a new ECDSA P-256 key in PEM.
pub(super) fn new_key() -> Result<String, Failure> {
    KeyPair::generate().map(|key| key.serialize_pem()).map_err(Failure::internal)
}

/// Derives the CA's subject from its key. Existing CAs can sign only as long as this derivation is unchanged.
fn ca_params(key: &KeyPair) -> CertificateParams {
    let suffix: String =
        key.public_key_raw().iter().rev().take(8).map(|byte| format!("{byte:02x}")).collect();
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, format!("Ticketing CA {suffix}"));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

/// Starts the validity a day early, for hosts whose clocks are behind.
fn set_validity(params: &mut CertificateParams, now: Duration, end: Duration) {
    let epoch = date_time_ymd(1970, 1, 1);
    params.not_before = epoch + now.saturating_sub(DAY);
    params.not_after = epoch + end;
}

fn since_epoch(time: SystemTime) -> Duration {
    Duration::from_secs(time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// Writes a certificate and its key, and reads them as a CA.
    fn reread(certificate: &str, key: &str) -> Authority {
        let directory = tempfile::tempdir().expect("a directory");
        let paths = ["certificate", "key"].map(|name| directory.path().join(name));
        fs::write(&paths[0], certificate).and(fs::write(&paths[1], key)).expect("written");
        Authority::read(&paths[0], &paths[1]).expect("a certificate and its key")
    }

    #[test]
    fn an_expired_certificate_still_shows_that_its_key_was_certified() {
        let past = UNIX_EPOCH + DAY * 15_000;
        let [own, other] = [(); 2].map(|()| Authority::generate(past).expect("a CA"));
        let key = new_key().expect("a key");
        let (certificate, _) = own.issue(1, vec!["a".into()], &key, past, 1).expect("issued");
        let directory = tempfile::tempdir().expect("a directory");
        let write = |name: &str, text: &str| {
            fs::write(directory.path().join(name), text).expect("written");
            directory.path().join(name)
        };
        let certificate = write("certificate", &certificate);
        let key = write("key", &key);
        assert!(own.has_certified(&certificate, &key));
        assert!(!other.has_certified(&certificate, &key));
        assert!(!own.has_certified(&certificate, &write("other", &new_key().expect("a key"))));
    }

    #[test]
    fn a_certificate_never_outlives_the_ca() {
        let start = UNIX_EPOCH + DAY * 20_000;
        let generated = Authority::generate(start).expect("a CA");
        let authority = reread(&generated.certificate(), &generated.key());
        let key = new_key().expect("a key");
        let last_day = |age| {
            let (certificate, is_shortened) =
                authority.issue(1, vec!["a".into()], &key, start + DAY * age, 365)?;
            let days = (reread(&certificate, &key).end - since_epoch(start)).as_secs() / DAY.as_secs();
            Ok::<_, String>((days, is_shortened))
        };
        assert_eq!(last_day(10), Ok((375, false)));
        assert_eq!(last_day(CA_DAYS - 10), Ok((CA_DAYS.into(), true)));
        assert!(last_day(CA_DAYS).is_err_and(|why| why.contains("the CA has expired")));
    }
}
