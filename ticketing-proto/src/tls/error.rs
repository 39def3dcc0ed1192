use alloc::boxed::Box;
use core::fmt;

use super::cause::CertificateCause;
use crate::address::PROXY_HINT;

/// Describes the CAs whose signatures the [provider](super) can verify, for error messages.
#[doc(hidden)]
pub const SUPPORTED_AUTHORITY: &str = "a CA whose key is P-256, P-384, Ed25519, or RSA of 2048 to 8192 bits";

/// The alert with which a server answers bytes that are not TLS.
const DECODE_ERROR: u8 = 50;

/// A TLS connection error. If it occurs before authentication, the client has sent no request.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TlsError {
    /// The peer sent plaintext or another protocol.
    #[error("the peer does not speak TLS")]
    NotTls,
    /// The server's certificate is not signed by a trusted CA.
    #[error("the server's certificate is not signed by a trusted CA")]
    UnknownIssuer,
    /// The server's certificate does not match the server name.
    #[error("the server's certificate does not match the server name")]
    WrongName,
    /// A certificate in the server's chain has expired.
    #[error("the server's certificate has expired")]
    Expired,
    /// A certificate in the server's chain is not valid yet.
    #[error("the server's certificate is not valid yet")]
    NotValidYet,
    /// The certificate does not allow server authentication.
    #[error("the server's certificate does not allow server authentication (serverAuth)")]
    WrongPurpose,
    /// The server presented a CA certificate (`CA:TRUE`) as its own. `openssl req -x509` creates these by
    /// default.
    #[error("the server's certificate is a CA certificate (CA:TRUE); issue one with CA:FALSE")]
    AuthorityCertificate,
    /// A signature is invalid. The named CA did not sign the certificate or has a short RSA key, or the server lacks
    /// its private key.
    #[error(
        "invalid signature: the server's certificate was not signed by the CA it names, does not match its key, or \
         has a CA whose RSA key is shorter than 2048 bits"
    )]
    BadSignature,
    /// A certificate in the server's chain is signed with an unsupported algorithm, such as ECDSA with SHA-512.
    #[error(
        "the signature algorithm of the server's certificate is unsupported; have it signed with SHA-256 or SHA-384, \
         by {SUPPORTED_AUTHORITY}"
    )]
    UnsupportedSignature,
    /// A CA in the server's chain has an ECDSA key on the curve P-521.
    #[error(
        "the CA of the server's certificate has a key on the unsupported curve P-521; use {SUPPORTED_AUTHORITY}"
    )]
    P521Authority,
    /// A CA in the server's chain has another unsupported type of key.
    #[error("the CA of the server's certificate has an unsupported key or curve; use {SUPPORTED_AUTHORITY}")]
    UnsupportedAuthority,
    /// The server's certificate has no subject alternative name. Its common name is not used.
    #[error("the server's certificate has no subjectAltName; reissue it with one for the server's name")]
    NoName,
    /// The certificate is invalid for another reason.
    #[error("the server's certificate or its chain is invalid or unsupported: {0}")]
    BadCertificate(CertificateCause),
    /// The peers have no TLS version, cipher suite or key type in common.
    #[error("no TLS version, cipher suite or key type in common with the peer")]
    Incompatible,
    /// The peer sent a fatal alert.
    #[error("the peer sent TLS alert {alert} ({}){}", alert_name(*alert), if *alert == DECODE_ERROR { PROXY_HINT } else { "" })]
    Refused {
        /// The alert code.
        alert: u8,
    },
    /// A record can't be decrypted.
    #[error("a TLS record is damaged or forged")]
    BadRecord,
    /// The peer violated the TLS protocol.
    #[error("TLS protocol violation by the peer")]
    Malformed,
    /// The connection reached the record limit of its TLS 1.2 keys.
    #[error("TLS 1.2 record limit reached; reconnect or use TLS 1.3")]
    KeysUsedUp,
    /// The random source or the wall clock is unavailable.
    #[error("the random source or system time is unavailable for TLS")]
    NoMeans,
    /// Any other error, such as one caused by a custom rustls configuration.
    #[error("TLS failed")]
    Other,
}

impl TlsError {
    /// Returns whether the client rejected the server's certificate. Retrying will not help until the
    /// certificate or the trust roots change.
    #[must_use]
    pub const fn is_about_certificate(self) -> bool {
        matches!(
            self,
            Self::UnknownIssuer
                | Self::WrongName
                | Self::Expired
                | Self::NotValidYet
                | Self::WrongPurpose
                | Self::AuthorityCertificate
                | Self::BadSignature
                | Self::UnsupportedSignature
                | Self::P521Authority
                | Self::UnsupportedAuthority
                | Self::NoName
                | Self::BadCertificate(_)
        )
    }
}

const fn alert_name(alert: u8) -> &'static str {
    match alert {
        10 => "unexpected message",
        20 => "bad record",
        22 => "record overflow",
        40 => "handshake failure",
        42 => "bad certificate",
        43 => "unsupported certificate",
        44 => "certificate revoked",
        45 => "certificate expired",
        46 => "certificate unknown",
        47 => "illegal parameter",
        48 => "unknown CA",
        49 => "access denied",
        DECODE_ERROR => "decode error",
        51 => "decrypt error",
        70 => "protocol version",
        71 => "insufficient security",
        80 => "internal error",
        109 => "missing extension",
        112 => "unrecognised name",
        116 => "certificate required",
        _ => "other",
    }
}

/// An invalid certificate, key or TLS configuration.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TlsConfigError {
    /// The PEM is malformed.
    #[error("{input}: {fault}")]
    MalformedPem {
        /// The affected input.
        input: PemInput,
        /// The syntax error.
        fault: PemFault,
    },
    /// There is no certificate.
    #[error("{input}: no `BEGIN CERTIFICATE` block")]
    NoCertificate {
        /// The affected input.
        input: PemInput,
    },
    /// A certificate block is invalid or unsupported.
    #[error("{input}: certificate number {number} is invalid or unsupported: {cause}")]
    BadCertificate {
        /// The affected input.
        input: PemInput,
        /// The position of the certificate, starting at 1.
        number: usize,
        /// What is wrong with it.
        cause: CertificateCause,
    },
    /// There is no key.
    #[error("the key has no `BEGIN PRIVATE KEY`, `BEGIN RSA PRIVATE KEY` or `BEGIN EC PRIVATE KEY` block")]
    NoPrivateKey,
    /// The key is protected by a password.
    #[error("the key is encrypted with a password; provide an unencrypted key")]
    EncryptedKey,
    /// The key is not RSA of 2048, 3072 or 4096 bits, ECDSA on P-256 or P-384, or Ed25519. An ECDSA key must also name
    /// its curve, and include its uncompressed public key.
    #[error(
        "unsupported key; the supported types are RSA of 2048, 3072 or 4096 bits, ECDSA on P-256 or P-384, and \
         Ed25519; convert an ECDSA key from Java's keytool, or one with explicit curve parameters, with \
         `openssl ec -in key.pem -param_enc named_curve -out new.pem`; for explicit parameters, also reissue the \
         certificate for the new key"
    )]
    UnsupportedKey,
    /// The private key does not match the certificate.
    #[error("the key does not match the first certificate in the chain")]
    KeyMismatch,
    /// None of the certificates is usable as a trust root.
    #[error("none of the {given} certificates is a usable CA certificate")]
    NoRoots {
        /// The number of certificates supplied.
        given: usize,
    },
    /// The server name is not a DNS name or IP address.
    #[error("`{name}` is neither a DNS name nor an IP address")]
    BadServerName {
        /// The name.
        name: Box<str>,
    },
    /// A custom configuration's `max_fragment_size` is out of range.
    #[error("the configuration's `max_fragment_size` is out of range")]
    BadFragmentSize,
    /// A custom configuration is invalid, or its crypto provider lacks a required algorithm.
    #[error("the TLS configuration is invalid")]
    Unusable,
}

/// The purpose of a PEM input.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[non_exhaustive]
pub enum PemInput {
    /// The server certificate and any intermediates.
    CertificateChain,
    /// The server's private key.
    Key,
    /// The CA certificates that a client trusts.
    Roots,
}

impl fmt::Display for PemInput {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::CertificateChain => "the certificate chain",
            Self::Key => "the key",
            Self::Roots => "the CA certificates",
        })
    }
}

/// A PEM syntax error.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PemFault {
    /// A malformed `BEGIN` line.
    #[error("a malformed `BEGIN` line")]
    Begin,
    /// A block without its `END` line.
    #[error("a block has no `END` line")]
    End,
    /// A block that is not base64.
    #[error("a block is not base64")]
    Base64,
    /// A certificate that does not start with a plain `BEGIN CERTIFICATE` line.
    #[error(
        "a certificate lacks its `BEGIN CERTIFICATE` or `END CERTIFICATE` line; copy it again, or convert it with \
         `openssl x509` or `openssl pkcs7 -print_certs`"
    )]
    Skipped,
    /// The text has NUL bytes, as after files in different formats were joined.
    #[error("part of it is DER or UTF-16; convert each file to PEM in UTF-8 before you join them")]
    Binary,
}
