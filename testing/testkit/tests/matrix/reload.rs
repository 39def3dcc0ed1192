//! Reloading certificates and secrets while the server runs.

use std::assert_matches;
use std::mem::DropGuard;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use ticketing_proto::tls::crypto_provider;
use ticketing_testkit::adapter::Adapter;
use ticketing_tokio::tls::ClientTls;
use ticketing_tokio::tls::rustls::client::WebPkiServerVerifier;
use ticketing_tokio::tls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use ticketing_tokio::tls::rustls::pki_types::pem::PemObject as _;
use ticketing_tokio::tls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use ticketing_tokio::tls::rustls::{ClientConfig, DigitallySignedStruct, Error, SignatureScheme};
use ticketing_tokio::{AcquireError, Failure, Released};

use super::clients::Client;
use super::raw::roots;
use super::servers::{ServerKind, Settings};
use super::{AUTHORITY, OPTIONS, Pair, Security, eventually, trust, with_each};

const SECRET: &str = Security::TlsAndSecret.secret();
const LONG: Duration = Duration::from_secs(250);

/// The last certificate that a client verified.
type Seen = Arc<Mutex<Vec<u8>>>;

/// A verifier that performs the standard checks and records the certificate.
#[derive(Debug)]
struct RecordingVerifier {
    verifier: Arc<WebPkiServerVerifier>,
    seen: Seen,
}

impl ServerCertVerifier for RecordingVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verified = self.verifier.verify_server_cert(certificate, others, name, ocsp, now)?;
        *self.seen.lock().expect("not poisoned") = certificate.to_vec();
        Ok(verified)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.verifier.supported_verify_schemes()
    }
}

/// Returns a client configuration with its own session cache, and the last certificate that it verified.
fn recording_tls() -> (ClientTls, Seen) {
    let provider = crypto_provider();
    let verifier =
        WebPkiServerVerifier::builder_with_provider(Arc::new(roots()), Arc::clone(&provider)).build();
    let seen = Seen::default();
    let recording_tls = RecordingVerifier { verifier: verifier.expect("a test CA"), seen: Arc::clone(&seen) };
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("supported TLS versions")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(recording_tls))
        .with_no_client_auth();
    (ClientTls::new(Arc::new(config)), seen)
}

/// The clients reconnect for every operation and cache TLS sessions. Each must see every new certificate, and
/// no acquire may fail.
#[test]
fn certificates_change_while_clients_reconnect() {
    for kind in ServerKind::all() {
        with_each(vec![kind], |kind| change_certificates(kind, Adapter::ALL.len(), 2));
    }
}

#[test]
#[ignore = "saturates the CPU with TLS handshakes"]
fn certificates_change_under_load() {
    // Test one server at a time, because each saturates the CPU.
    for kind in ServerKind::all() {
        with_each(vec![kind], |kind| change_certificates(kind, 64, 10));
    }
}

fn change_certificates(kind: ServerKind, clients: usize, changes: usize) {
    let first = AUTHORITY.identity(&["127.0.0.1"]);
    let server = kind.start(Settings { secret: SECRET, identity: Some(&first) });
    let address = server.address();
    let holder = Client::connect(Adapter::Tokio, address, SECRET, Some(trust()));
    let held = holder.acquire("held", OPTIONS.lease(LONG)).expect("the key is free");
    // On a busy machine, the first handshakes can time out (`CC-8`).
    eventually("the holder has both connections", || holder.sessions() >= 2);
    let failed = holder.failed_sessions();

    let is_over = &AtomicBool::new(false);
    thread::scope(|scope| {
        let mut witnesses = Vec::new();
        let mut threads = Vec::new();
        for (number, kind) in Adapter::ALL.into_iter().cycle().take(clients).enumerate() {
            let (tls, seen) = recording_tls();
            witnesses.push(seen);
            threads.push(scope.spawn(move || {
                while !is_over.load(Ordering::Relaxed) {
                    let start = Instant::now();
                    let client = Client::connect(kind, address, SECRET, Some(tls.clone()));
                    let ticket = client.acquire(&format!("k{number}"), OPTIONS).expect("the key is free");
                    assert_eq!(ticket.release(), Ok(Released::Released));
                    // A client replaces a connection whose handshake takes 2 s (`CC-8`).
                    let may_have_stalled = start.elapsed() >= Duration::from_secs(2);
                    assert!(client.failed_sessions() == 0 || may_have_stalled, "{:?}", client.last_failure());
                    client.close();
                }
            }));
        }
        // Stop the clients even on a panic, or the scope would never return.
        let _end = DropGuard::new(is_over, |flag| flag.store(true, Ordering::Relaxed));
        for _ in 0..changes {
            let next = AUTHORITY.identity(&["127.0.0.1"]);
            let expected = CertificateDer::from_pem_slice(next.certificate.as_bytes()).expect("PEM");
            server.change(Settings { secret: SECRET, identity: Some(&next) });
            eventually("every client has seen the new certificate", || {
                assert!(threads.iter().all(|thread| !thread.is_finished()), "a client thread exited early");
                witnesses.iter().all(|seen| **seen.lock().expect("no panic") == *expected)
            });
        }
    });
    // The connections from before the reloads are still open.
    assert_eq!(held.release(), Ok(Released::Released));
    assert_eq!(holder.failed_sessions(), failed);
}

#[test]
fn a_new_secret_applies_only_to_new_connections() {
    with_each(Pair::with(|security| !security.secret().is_empty()), |pair| {
        let (server, before) = pair.start();
        let held = before.acquire("held", OPTIONS.lease(LONG)).expect("the key is free");
        eventually("the client has both connections", || before.sessions() >= 2);
        let failed = before.failed_sessions();
        server.change(Settings { secret: "another-horse-battery", ..pair.security.settings() });
        let connect = |secret| Client::connect(pair.client, server.address(), secret, pair.security.trust());
        eventually("the old secret is refused", || {
            let late = connect(pair.security.secret());
            let refused = late.acquire("k", OPTIONS).err();
            assert_matches!(refused, None | Some(AcquireError::Auth));
            refused.is_some() && late.last_failure() == Some(Failure::Auth)
        });
        drop(connect("another-horse-battery").acquire("k", OPTIONS).expect("the key is free"));
        assert_eq!(held.release(), Ok(Released::Released));
        assert_eq!(before.failed_sessions(), failed);
    });
}

/// Switches new connections from plaintext to TLS and back. The binaries are excluded because they reload
/// only the files that they started with.
#[test]
fn tls_can_be_enabled_and_disabled_by_a_reload() {
    let is_one =
        |pair: &Pair| !matches!(pair.server, ServerKind::Program(_)) && pair.security == Security::Plain;
    with_each(Pair::all().into_iter().filter(is_one).collect(), |pair| {
        let server = pair.server.start(pair.security.settings());
        for security in [Security::Plain, Security::Tls, Security::Plain] {
            server.change(security.settings());
            let ticket =
                Pair { security, ..pair }.connect(&server).acquire("k", OPTIONS).expect("the key is free");
            assert_eq!(ticket.release(), Ok(Released::Released));
        }
    });
}
