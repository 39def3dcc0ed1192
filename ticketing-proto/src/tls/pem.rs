//! Parses PEM certificates and keys.

use alloc::vec::Vec;

use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::ec_key::with_fixed_length;
use super::error::{PemFault, PemInput, TlsConfigError};
use super::normalize::normalize_pem;

/// Returns all certificates in order, skipping other blocks.
///
/// # Errors
/// Fails if the text is malformed or has no certificate.
pub fn certificates(input: PemInput, text: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsConfigError> {
    let text = normalize_pem(text);
    let certificates: Result<Vec<_>, _> =
        CertificateDer::pem_slice_iter(&without_other_blocks(&text)).collect();
    let certificates = certificates.map_err(|error| {
        malformed(&error).map_or(TlsConfigError::NoCertificate { input }, |fault| {
            TlsConfigError::MalformedPem { input, fault }
        })
    })?;
    if certificates.is_empty() {
        return Err(TlsConfigError::NoCertificate { input });
    }
    if text.trim_suffix(b"\0\n").contains(&0) {
        return Err(TlsConfigError::MalformedPem { input, fault: PemFault::Binary });
    }
    // The parser skips a certificate with another label, or with a damaged or missing marker.
    if count_markers(&text, b"-----BEGIN ").max(count_markers(&text, b"-----END ")) > certificates.len() {
        return Err(TlsConfigError::MalformedPem { input, fault: PemFault::Skipped });
    }
    Ok(certificates)
}

/// Removes the blocks that are not certificates, some of which the parser rejects.
fn without_other_blocks(text: &[u8]) -> Vec<u8> {
    let mut is_kept = true;
    let mut kept = Vec::new();
    for line in text.split_inclusive(|&byte| byte == b'\n') {
        if line.starts_with(b"-----BEGIN ") {
            is_kept = line.starts_with(b"-----BEGIN CERTIFICATE");
        }
        if is_kept {
            kept.extend_from_slice(line);
        }
    }
    kept
}

/// Counts the lines that have `marker` for certificates in any format, except in comments.
fn count_markers(text: &[u8], marker: &[u8]) -> usize {
    let lines = text.split(|&byte| byte == b'\n');
    let markers = lines.filter(|line| !line.starts_with(b"#") && contains(line, marker));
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
    PrivateKeyDer::from_pem_slice(&normalize_pem(text)).map(with_fixed_length).map_err(|error| {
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
