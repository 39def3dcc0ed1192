//! The TLS crypto provider.

use alloc::sync::Arc;

use rustls::crypto::{CryptoProvider, ring};

/// Returns the provider that this crate's TLS configurations use.
///
/// It is ring, which is small and easy to cross-compile but has no post-quantum key exchange. The default of rustls,
/// aws-lc-rs, costs each process about 50 ms at its start, and can abort the process on a new VM. To use another
/// provider, build a rustls configuration yourself.
#[must_use]
#[allow(deprecated, clippy::allow_attributes, reason = "rustls 0.23.48 and later deprecate ring")]
pub fn crypto_provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

impl super::TlsError {
    /// Explains why no algorithm verifies a signature with this type of key.
    #[doc(hidden)]
    #[must_use]
    pub fn of_key(key_type: &[u8]) -> Self {
        let algorithms = crypto_provider().signature_verification_algorithms.all;
        if algorithms.iter().any(|algorithm| *algorithm.public_key_alg_id() == *key_type) {
            // The key is supported, so a key of another type has signed.
            Self::BadSignature
        } else if *rustls::pki_types::alg_id::ECDSA_P521 == *key_type {
            Self::P521Authority
        } else {
            Self::UnsupportedAuthority
        }
    }
}
