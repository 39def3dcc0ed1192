use std::iter;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use rcgen::{CertificateParams, KeyPair};
use ticketing_proto::client::{Broker, BrokerConfig, ConfigError};
use ticketing_proto::tls::rustls::pki_types::CertificateDer;
use ticketing_proto::tls::{
    CertificateCause, ClientTls, PemFault, PemInput, Roots, ServerTls, TlsConfigError,
};
use ticketing_test_support::certificates::{Authority, Calendar, Identity};
use ticketing_test_support::tls::{START, World};
use yasna::models::TaggedDerValue;

fn server(certificate: &str, key: &str) -> Result<ServerTls, TlsConfigError> {
    ServerTls::from_pem(certificate.as_bytes(), key.as_bytes(), Calendar::valid().provider())
}

fn roots(roots: Roots<'_>) -> Result<(), TlsConfigError> {
    ClientTls::with_roots(roots, Calendar::valid().provider()).map(drop)
}

fn identity() -> Identity {
    Authority::new("authority").identity(&["server"])
}

#[test]
fn chain_and_key_load_despite_other_file_content() {
    let authority = Authority::new("authority");
    let Identity { certificate, key } = authority.identity(&["server"]);
    let chain = format!("Some text.\n{certificate}{key}# more\r\n{}", authority.pem());
    let one = server(&chain, &chain).expect("chain and key in one file");
    assert_eq!(one, one.clone());
    let encrypted =
        "-----BEGIN RSA PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\nAAAA\n-----END RSA PRIVATE KEY-----";
    server(&format!("{encrypted}\n{certificate}\0"), &key).expect("another key and a terminator");
    assert_ne!(one, server(&certificate, &key).expect("two files"), "sessions are not shared");
}

/// Returns a key in PEM with the secret that `change` makes of the original one.
#[expect(
    clippy::redundant_closure_for_method_calls,
    reason = "the method fixes a lifetime that yasna leaves open"
)]
fn with_secret(key: &KeyPair, is_sec1: bool, change: impl Fn(&[u8]) -> Vec<u8>) -> String {
    let read = |der: &[u8]| {
        yasna::parse_der(der, |reader| reader.collect_sequence_of(|field| field.read_tagged_der())).unwrap()
    };
    let write = |fields: &[TaggedDerValue]| {
        yasna::construct_der(|der| {
            der.write_sequence(|all| fields.iter().for_each(|field| all.next().write_tagged_der(field)));
        })
    };
    let mut outer = read(key.serialized_der());
    let mut inner = read(outer[2].as_bytes().unwrap());
    inner[1] = TaggedDerValue::from_octetstring(change(inner[1].as_bytes().unwrap()));
    outer[2] = TaggedDerValue::from_octetstring(write(&inner));
    let (label, fields) = if is_sec1 { ("EC PRIVATE KEY", inner) } else { ("PRIVATE KEY", outer) };
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", BASE64_STANDARD.encode(write(&fields)))
}

#[test]
fn the_secret_of_an_ecdsa_key_may_be_encoded_like_an_integer() {
    for algorithm in [&rcgen::PKCS_ECDSA_P256_SHA256, &rcgen::PKCS_ECDSA_P384_SHA384] {
        let generate = || KeyPair::generate_for(algorithm).unwrap();
        let is_short = |key: &KeyPair| {
            let without_zero = with_secret(key, true, |secret| secret.trim_prefix(&[0]).to_vec());
            without_zero != with_secret(key, true, <[u8]>::to_vec)
        };
        for key in [generate(), iter::repeat_with(generate).find(is_short).unwrap()] {
            let certificate = CertificateParams::default().self_signed(&key).unwrap().pem();
            for is_sec1 in [true, false] {
                let load = |change: fn(&[u8]) -> Vec<u8>| {
                    server(&certificate, &with_secret(&key, is_sec1, change)).map(drop)
                };
                assert_eq!(load(<[u8]>::to_vec), Ok(()));
                assert_eq!(load(|secret| [&[0], secret].concat()), Ok(()));
                assert_eq!(load(|secret| secret.trim_prefix(&[0]).to_vec()), Ok(()));
                let unsupported = Err(TlsConfigError::UnsupportedKey);
                assert_eq!(load(|secret| [&[1], secret].concat()), unsupported);
                assert_eq!(load(|secret| secret[..secret.len() - 1].to_vec()), unsupported);
                assert_eq!(load(|_| Vec::new()), unsupported);
            }
        }
    }
}

#[test]
fn no_certificate_is_skipped() {
    let Identity { certificate, key } = identity();
    let wide: String = certificate.chars().flat_map(|character| [character, '\0']).collect();
    for (second, fault) in [
        (certificate[1..].to_owned(), PemFault::Skipped),
        (format!("{}\n{key}", &certificate[..92]), PemFault::End),
        (certificate.replace("-----BEGIN", "\u{a0}-----BEGIN"), PemFault::Skipped),
        (certificate.replace("CERTIFICATE", "TRUSTED CERTIFICATE"), PemFault::Skipped),
        (certificate.replace("CERTIFICATE", "PKCS7"), PemFault::Skipped),
        (wide, PemFault::Binary),
    ] {
        let error = TlsConfigError::MalformedPem { input: PemInput::CertificateChain, fault };
        assert_eq!(server(&format!("{certificate}{second}"), &key), Err(error), "{second}");
    }
}

#[test]
fn errors_identify_missing_or_malformed_input() {
    let Identity { certificate, key } = identity();
    let (chain, key_input) = (PemInput::CertificateChain, PemInput::Key);
    let cut = |text: &str| text[..text.len() - 12].to_owned();
    let cases = [
        ("", &*key, TlsConfigError::NoCertificate { input: chain }),
        (&*key, &*key, TlsConfigError::NoCertificate { input: chain }),
        (&*cut(&certificate), &*key, TlsConfigError::MalformedPem { input: chain, fault: PemFault::End }),
        (
            &*certificate.replace("CERTIFICATE-----\n", "CERTIFICATE--\n"),
            &*key,
            TlsConfigError::MalformedPem { input: chain, fault: PemFault::Begin },
        ),
        (
            &*certificate.replacen("MII", "!!!", 1),
            &*key,
            TlsConfigError::MalformedPem { input: chain, fault: PemFault::Base64 },
        ),
        (
            &*format!("{certificate}-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"),
            &*key,
            TlsConfigError::BadCertificate { input: chain, number: 2, cause: CertificateCause::BadEncoding },
        ),
        (&*certificate, "", TlsConfigError::NoPrivateKey),
        (&*certificate, &*certificate, TlsConfigError::NoPrivateKey),
        (&*certificate, &*cut(&key), TlsConfigError::MalformedPem { input: key_input, fault: PemFault::End }),
        (
            &*certificate,
            "-----BEGIN PRIVATE KEY-----\nAAAA\n-----END PRIVATE KEY-----\n",
            TlsConfigError::UnsupportedKey,
        ),
        (
            &*certificate,
            "-----BEGIN ENCRYPTED PRIVATE KEY-----\nAAAA\n-----END ENCRYPTED PRIVATE KEY-----\n",
            TlsConfigError::EncryptedKey,
        ),
        (
            &*certificate,
            "-----BEGIN RSA PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\nDEK-Info: AES-256-CBC,00\n\nAAAA\n\
             -----END RSA PRIVATE KEY-----\n",
            TlsConfigError::EncryptedKey,
        ),
        (&*certificate, &*identity().key, TlsConfigError::KeyMismatch),
    ];
    for (certificate, key, error) in cases {
        assert_eq!(server(certificate, key).err(), Some(error.clone()), "{error}");
    }
}

#[test]
fn ca_file_must_be_valid_but_system_roots_may_be_skipped() {
    let authority = Authority::new("authority");
    let input = PemInput::Roots;
    assert_eq!(roots(Roots::Pem(authority.pem().as_bytes())), Ok(()));
    assert_eq!(roots(Roots::Pem(b"")), Err(TlsConfigError::NoCertificate { input }));
    let junk = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
    let mixed = format!("{}{junk}", authority.pem());
    assert_eq!(
        roots(Roots::Pem(mixed.as_bytes())),
        Err(TlsConfigError::BadCertificate { input, number: 2, cause: CertificateCause::BadEncoding })
    );
    let junk = || CertificateDer::from(vec![0; 3]);
    assert_eq!(roots(Roots::Certificates(vec![junk(), junk()])), Err(TlsConfigError::NoRoots { given: 2 }));
    assert_eq!(roots(Roots::Certificates(Vec::new())), Err(TlsConfigError::NoRoots { given: 0 }));
}

#[test]
fn custom_configuration_is_validated_on_construction() {
    let world = World::new();
    let mut config = (*world.server_config()).clone();
    config.max_fragment_size = Some(1);
    assert_eq!(ServerTls::new(config.into()).err(), Some(TlsConfigError::BadFragmentSize));
    assert!(ServerTls::new(world.server_config()).is_ok());
}

#[test]
fn address_needs_a_valid_server_name_or_an_override() {
    let tls = World::new().client_tls();
    let check = |address: &str, tls: &ClientTls| {
        let config = BrokerConfig { tls: Some(tls.clone()), ..BrokerConfig::new([address], 0) };
        Broker::new(START, config).map(drop)
    };
    for address in ["localhost:1", "locks.example:5225", "127.0.0.1:1", "[::1]:1", "[fe80::1%eth0]:1"] {
        assert_eq!(check(address, &tls), Ok(()), "{address}");
    }
    for address in ["a..b:1", "a%b:1", "[::1::]:1", "-:1"] {
        let refused = Err(ConfigError::NoServerName { address: address.into() });
        assert_eq!(check(address, &tls), refused, "{address}");
    }
    assert_eq!(
        tls.clone().server_name("no name").err(),
        Some(TlsConfigError::BadServerName { name: "no name".into() })
    );
    let named = tls.server_name("locks.example").expect("a name");
    assert_eq!(check("a..b:1", &named), Ok(()));
}

#[test]
fn debug_output_omits_keys_and_certificates() {
    let world = World::new();
    assert_eq!(format!("{:?}", world.server_tls()), "ServerTls(..)");
    let client = format!("{:?}", world.client_tls());
    assert!(client.len() < 100, "{client}");
}
