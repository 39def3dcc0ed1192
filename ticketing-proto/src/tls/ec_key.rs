//! Gives the secret of an ECDSA key the fixed length that RFC 5915 and ring require.
//!
//! GnuTLS encodes the secret like an integer: with a leading zero byte if its top bit is set, and otherwise without any.

#![expect(
    clippy::redundant_closure_for_method_calls,
    reason = "the methods fix a lifetime that yasna leaves open"
)]

use alloc::vec;
use alloc::vec::Vec;

use rustls::pki_types::PrivateKeyDer;
use yasna::Tag;
use yasna::models::TaggedDerValue;

/// Returns `key` with a secret of the curve's length. Any other key is returned unchanged, for the provider to judge.
pub(super) fn with_fixed_length(key: PrivateKeyDer<'static>) -> PrivateKeyDer<'static> {
    let fixed = match &key {
        PrivateKeyDer::Sec1(der) => {
            fix_sec1(der.secret_sec1_der()).map(|der| PrivateKeyDer::Sec1(der.into()))
        }
        PrivateKeyDer::Pkcs8(der) => {
            fix_pkcs8(der.secret_pkcs8_der()).map(|der| PrivateKeyDer::Pkcs8(der.into()))
        }
        _ => None,
    };
    fixed.unwrap_or(key)
}

/// Rewrites a `PrivateKeyInfo`: a version, an algorithm, and an `ECPrivateKey` in an octet string.
fn fix_pkcs8(der: &[u8]) -> Option<Vec<u8>> {
    let mut fields = read_sequence(der)?;
    let key = fields.get_mut(2)?;
    *key = TaggedDerValue::from_octetstring(fix_sec1(key.as_bytes()?)?);
    Some(write_sequence(&fields))
}

/// Rewrites an `ECPrivateKey`: a version, the secret, an optional curve, and the public key.
///
/// This cannot turn a damaged key into a valid one, because ring checks the secret against the public key.
fn fix_sec1(der: &[u8]) -> Option<Vec<u8>> {
    let mut fields = read_sequence(der)?;
    let public = fields.iter().find(|field| field.tag() == Tag::context(1))?;
    let (point, _) = yasna::parse_der(public.value(), |reader| reader.read_bitvec_bytes()).ok()?;
    // An uncompressed point is one byte and two coordinates, each as long as the secret.
    let len = point.len() / 2;
    let secret = fields.get_mut(1)?;
    let digits = secret.as_bytes()?.trim_prefix(&[0]);
    let mut padded = vec![0; len.checked_sub(digits.len())?];
    padded.extend_from_slice(digits);
    *secret = TaggedDerValue::from_octetstring(padded);
    Some(write_sequence(&fields))
}

fn read_sequence(der: &[u8]) -> Option<Vec<TaggedDerValue>> {
    yasna::parse_der(der, |reader| reader.collect_sequence_of(|field| field.read_tagged_der())).ok()
}

fn write_sequence(fields: &[TaggedDerValue]) -> Vec<u8> {
    yasna::construct_der(|writer| {
        writer.write_sequence(|sequence| {
            for field in fields {
                sequence.next().write_tagged_der(field);
            }
        });
    })
}
