//! Parses PEM certificates and keys.

use alloc::vec::Vec;

use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::error::{PemFault, PemInput, TlsConfigError};
use super::normalize::normalize_pem;

const UTF_16_MARKER: &[u8] = b"-\0-\0-\0-\0-";

/// Returns all certificates in order, skipping other blocks.
///
/// # Errors
/// Fails if the text is malformed or has no certificate.
pub fn certificates(input: PemInput, text: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsConfigError> {
    if contains(text, UTF_16_MARKER) {
        return Err(TlsConfigError::MalformedPem { input, fault: PemFault::Utf16 });
    }
    let text = normalize_pem(text);
    let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&text).collect();
    let certificates = certificates.map_err(|error| {
        malformed(&error).map_or(TlsConfigError::NoCertificate { input }, |fault| {
            TlsConfigError::MalformedPem { input, fault }
        })
    })?;
    if certificates.is_empty() {
        return Err(TlsConfigError::NoCertificate { input });
    }
    // The parser skips a certificate with another label, or with a damaged or missing marker.
    if count_markers(&text, b"-----BEGIN ").max(count_markers(&text, b"-----END ")) > certificates.len() {
        return Err(TlsConfigError::MalformedPem { input, fault: PemFault::Skipped });
    }
    Ok(certificates)
}

/// Counts the lines that begin with `start` and mark certificates in any format.
fn count_markers(text: &[u8], start: &[u8]) -> usize {
    let markers = text.split(|&byte| byte == b'\n').filter(|line| line.starts_with(start));
    markers.filter(|line| line.ends_with(b"CERTIFICATE-----") || line.ends_with(b"PKCS7-----")).count()
}

/// Returns the first private key, skipping other blocks.
///
/// # Errors
/// Fails if the text is malformed, or has no unencrypted key.
pub fn private_key(text: &[u8]) -> Result<PrivateKeyDer<'static>, TlsConfigError> {
    // The parser would report an encrypted key as missing or as invalid base64.
    if contains(text, b"-----BEGIN ENCRYPTED PRIVATE KEY-----") || contains(text, b"Proc-Type: 4,ENCRYPTED") {
        return Err(TlsConfigError::EncryptedKey);
    }
    PrivateKeyDer::from_pem_slice(&normalize_pem(text)).map_err(|error| {
        malformed(&error).map_or(TlsConfigError::NoPrivateKey, |fault| TlsConfigError::MalformedPem {
            input: PemInput::Key,
            fault,
        })
    })
}

/// Returns the syntax error, or `None` if the text merely has no matching block. The parser's own message
/// lists the bytes of a line, which may be part of a key.
const fn malformed(error: &pem::Error) -> Option<PemFault> {
    match error {
        pem::Error::NoItemsFound => None,
        pem::Error::IllegalSectionStart { .. } => Some(PemFault::Begin),
        pem::Error::MissingSectionEnd { .. } => Some(PemFault::End),
        _ => Some(PemFault::Base64),
    }
}

fn contains(text: &[u8], marker: &[u8]) -> bool {
    text.windows(marker.len()).any(|window| window == marker)
}
