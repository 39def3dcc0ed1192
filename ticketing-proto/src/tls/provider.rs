//! The TLS crypto provider.

use alloc::sync::Arc;

use rustls::crypto::{CryptoProvider, ring};

/// Returns the provider that this crate's TLS configurations use.
///
/// It is ring, which is small and easy to cross-compile but has no post-quantum key exchange. To use another
/// provider, build a rustls configuration yourself.
#[must_use]
#[allow(deprecated, clippy::allow_attributes, reason = "rustls 0.23.48 and later deprecate ring")]
pub fn crypto_provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}
