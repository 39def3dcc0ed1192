//! Keeps the name that rustls gives to a certificate's fault, in a form that errors can copy.

use core::fmt;

/// Defines [`CertificateCause`] from variants of the errors of rustls and of its verifier, webpki.
macro_rules! causes {
    (rustls: $($own:ident),+; webpki: $($verifier:ident),+;) => {
        /// The reason that rustls gives for refusing a certificate. Each variant has the name of one in
        /// `rustls::CertificateError` or `webpki::Error`, where it is described.
        #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
        #[non_exhaustive]
        pub enum CertificateCause {
            $(#[doc = concat!("`rustls::CertificateError::", stringify!($own), "`")] $own,)+
            $(#[doc = concat!("`webpki::Error::", stringify!($verifier), "`")] $verifier,)+
            /// The peer sent no certificate.
            NoCertificatesPresented,
            /// Any other reason, such as that of a custom verifier.
            Other,
        }

        #[cfg(feature = "tls")]
        impl CertificateCause {
            /// Returns the cause of an error from parsing or verifying a certificate.
            #[doc(hidden)]
            #[must_use]
            pub fn of(error: &rustls::Error) -> Self {
                use rustls::CertificateError;
                use rustls::Error::{InvalidCertificate, NoCertificatesPresented};

                match error {
                    NoCertificatesPresented => Self::NoCertificatesPresented,
                    $(InvalidCertificate(CertificateError::$own) => Self::$own,)+
                    InvalidCertificate(CertificateError::Other(other)) => match other.0.downcast_ref() {
                        $(Some(webpki::Error::$verifier) => Self::$verifier,)+
                        _ => Self::Other,
                    },
                    _ => Self::Other,
                }
            }
        }
    };
}

causes! {
    rustls: ApplicationVerificationFailure, BadEncoding, Expired, InvalidOcspResponse, Revoked, UnhandledCriticalExtension,
        UnknownRevocationStatus;
    webpki: CaUsedAsEndEntity, CertDistrusted, EmptyEkuExtension, EndEntityUsedAsCa, ExtensionValueInvalid,
        InvalidNetworkMaskConstraint, InvalidSerialNumber, MalformedDnsIdentifier, MalformedExtensions,
        MalformedNameConstraint, MaximumNameConstraintComparisonsExceeded, MaximumPathBuildCallsExceeded,
        MaximumPathDepthExceeded, MaximumSignatureChecksExceeded, NameConstraintViolation, PathLenConstraintViolated,
        SignatureAlgorithmMismatch, UnsupportedCertVersion, UnsupportedCriticalExtension, UnsupportedNameType;
}

impl fmt::Display for CertificateCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Other => f.write_str("the verifier gives no known cause"),
            _ => write!(f, "rustls reports {self:?}"),
        }
    }
}
