//! Finds what rustls would reject in a server's chain, whichever CAs a client trusts.

use std::sync::OnceLock;

use ticketing_proto::tls::crypto_provider;
use ticketing_proto::tls::rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, ServerName, SignatureVerificationAlgorithm,
    TrustAnchor, UnixTime, alg_id,
};
use webpki::{EndEntityCert, Error, KeyUsage};

use super::CertificateFault;

/// A public key with an empty algorithm and no bits, which only an [`UnknownKey`] matches.
const UNKNOWN_KEY: &[u8] = &[0x30, 0, 0x03, 1, 0];
/// The length of the longest ECDSA signature on P-384, in bytes.
const MAX_ECDSA_SIGNATURE: usize = 104;

/// Returns a fault if the server certificate can match no name.
pub(super) fn name_fault(chain: &[CertificateDer<'_>]) -> Option<CertificateFault> {
    let certificate = EndEntityCert::try_from(chain.first()?).ok()?;
    let Err(Error::CertNotValidForName(names)) =
        certificate.verify_is_valid_for_subject_name(&ServerName::try_from("name.invalid").ok()?)
    else {
        return None;
    };
    names.presented.is_empty().then_some(CertificateFault::NoName)
}

/// Returns the first certificate, counted from 1, through which no client can build a path.
pub(super) fn first_fault(chain: &[CertificateDer<'_>], now: UnixTime) -> Option<(usize, CertificateFault)> {
    (1..=chain.len()).find_map(|number| Some((number, path_fault(&chain[..number], now)?)))
}

/// Verifies `chain` like a client that trusts the issuer of its last certificate.
fn path_fault(chain: &[CertificateDer<'_>], now: UnixTime) -> Option<CertificateFault> {
    let (first, intermediates) = chain.split_first()?;
    let last = EndEntityCert::try_from(chain.last()?).ok()?;
    // Nobody verifies the signature of a root.
    if !intermediates.is_empty() && last.issuer() == last.subject() {
        return None;
    }
    let issuer = [TrustAnchor {
        subject: last.issuer().into(),
        subject_public_key_info: UNKNOWN_KEY.into(),
        name_constraints: None,
    }];
    let supported = crypto_provider().signature_verification_algorithms.all;
    let fault = OnceLock::new();
    let stand_ins: Vec<_> =
        supported.iter().map(|&algorithm| UnknownKey { algorithm, fault: &fault }).collect();
    let mut algorithms = supported.to_vec();
    algorithms.extend(stand_ins.iter().map(|it| it as &dyn SignatureVerificationAlgorithm));
    let first = EndEntityCert::try_from(first).ok()?;
    let usage = KeyUsage::server_auth();
    match first.verify_for_usage(&algorithms, &issuer, intermediates, now, usage, None, None) {
        Ok(_) => fault.get().cloned(),
        Err(Error::UnsupportedSignatureAlgorithmContext(_)) => Some(CertificateFault::UnsupportedSignature),
        Err(Error::UnsupportedSignatureAlgorithmForPublicKeyContext(_)) => Some(CertificateFault::Chain {
            cause: "its key or curve is unsupported, or did not sign".to_owned(),
        }),
        // A client may not need the certificate, and each one's own faults are reported separately.
        Err(Error::UnknownIssuer | Error::CertExpired { .. } | Error::CertNotValidYet { .. }) => None,
        Err(_) if intermediates.is_empty() => None,
        Err(error) => Some(CertificateFault::Chain { cause: error.to_string() }),
    }
}

/// Accepts any signature by a CA that is not in the chain, and infers the size of its key from the signature's length.
#[derive(Debug)]
struct UnknownKey<'a> {
    algorithm: &'a dyn SignatureVerificationAlgorithm,
    fault: &'a OnceLock<CertificateFault>,
}

impl SignatureVerificationAlgorithm for UnknownKey<'_> {
    fn verify_signature(&self, _: &[u8], _: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let bits = 8 * signature.len();
        let key = match self.algorithm.public_key_alg_id() {
            alg_id::RSA_ENCRYPTION if !(2048..=8192).contains(&bits) => format!("RSA of {bits} bits"),
            alg_id::ECDSA_P256 | alg_id::ECDSA_P384 if signature.len() > MAX_ECDSA_SIGNATURE => {
                "P-521, or another curve above P-384".to_owned()
            }
            _ => return Ok(()),
        };
        _ = self.fault.set(CertificateFault::UnsupportedAuthority { key });
        Ok(())
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        AlgorithmIdentifier::from_slice(&[])
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.signature_alg_id()
    }
}
