//! Finds what rustls would reject in a server's chain, whichever CAs a client trusts.

use ticketing_proto::tls::crypto_provider;
use ticketing_proto::tls::rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, ServerName, SignatureVerificationAlgorithm,
    TrustAnchor, UnixTime,
};
use webpki::{EndEntityCert, Error, KeyUsage, anchor_from_trusted_cert};

use super::CertificateFault;

/// A public key with an empty algorithm and no bits, which only an [`UnknownKey`] matches.
const UNKNOWN_KEY: &[u8] = &[0x30, 0, 0x03, 1, 0];

/// Returns a fault if the server certificate can match no name.
pub(super) fn name_fault(chain: &[CertificateDer<'_>]) -> Option<CertificateFault> {
    let certificate = EndEntityCert::try_from(chain.first()?).ok()?;
    let Err(Error::CertNotValidForName(names)) =
        certificate.verify_is_valid_for_subject_name(&ServerName::try_from("name.invalid").ok()?)
    else {
        return None;
    };
    let is_host = |name: &String| name.starts_with("DnsName") || name.starts_with("IpAddress");
    (!names.presented.iter().any(is_host)).then_some(CertificateFault::NoName)
}

/// Returns the first certificate, counted from 1, through which no client can build a path.
pub(super) fn first_fault(chain: &[CertificateDer<'_>], now: UnixTime) -> Option<(usize, CertificateFault)> {
    // A client needs only one path.
    if verify(chain, now) == Some(Ok(())) {
        return None;
    }
    (1..=chain.len()).find_map(|number| Some((number, verify(&chain[..number], now)?.err()?)))
}

/// Verifies `chain` like a client that trusts the issuer of its last certificate. `None` proves nothing.
fn verify(chain: &[CertificateDer<'_>], now: UnixTime) -> Option<Result<(), CertificateFault>> {
    let (first, rest) = chain.split_first()?;
    let last = EndEntityCert::try_from(chain.last()?).ok()?;
    // A root has the issuer's key, and nobody verifies its own signature.
    let is_rooted = last.issuer() == last.subject();
    let (intermediates, key) = match rest {
        [below @ .., root] if is_rooted => {
            (below, anchor_from_trusted_cert(root).ok()?.subject_public_key_info)
        }
        _ => (rest, UNKNOWN_KEY.into()),
    };
    let issuer =
        [TrustAnchor { subject: last.issuer().into(), subject_public_key_info: key, name_constraints: None }];
    let supported = crypto_provider().signature_verification_algorithms.all;
    let stand_ins: Vec<_> = supported.iter().copied().map(UnknownKey).collect();
    let mut algorithms = supported.to_vec();
    algorithms.extend(stand_ins.iter().map(|it| it as &dyn SignatureVerificationAlgorithm));
    let first = EndEntityCert::try_from(first).ok()?;
    let usage = KeyUsage::server_auth();
    let fault = match first.verify_for_usage(&algorithms, &issuer, intermediates, now, usage, None, None) {
        Ok(_) => return Some(Ok(())),
        Err(Error::UnsupportedSignatureAlgorithmContext(_)) => CertificateFault::UnsupportedSignature,
        Err(Error::UnsupportedSignatureAlgorithmForPublicKeyContext(_)) => {
            CertificateFault::Chain { cause: "its key or curve is unsupported, or did not sign".to_owned() }
        }
        // A client may not need the certificate, and each one's own faults are reported separately.
        Err(Error::UnknownIssuer | Error::CertExpired { .. } | Error::CertNotValidYet { .. }) => return None,
        // A client may trust another root with the same name.
        Err(_) if rest.is_empty() || is_rooted => return None,
        Err(error) => CertificateFault::Chain { cause: error.to_string() },
    };
    Some(Err(fault))
}

/// Accepts any signature of one supported algorithm by a CA that is not in the chain.
#[derive(Debug)]
struct UnknownKey(&'static dyn SignatureVerificationAlgorithm);

impl SignatureVerificationAlgorithm for UnknownKey {
    fn verify_signature(&self, _: &[u8], _: &[u8], _: &[u8]) -> Result<(), InvalidSignature> {
        Ok(())
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        AlgorithmIdentifier::from_slice(&[])
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.0.signature_alg_id()
    }
}
