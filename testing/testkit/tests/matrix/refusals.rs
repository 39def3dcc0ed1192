//! Rejected secrets and certificates, and the errors that clients report.

use std::thread;
use std::time::{Duration, Instant};

use ticketing_testkit::certificates::{Authority, Identity};
use ticketing_tokio::tls::{ClientTls, TlsError, system_time};
use ticketing_tokio::{AcquireError, Failure, ProtocolError, Released};

use super::clients::Client;
use super::servers::Settings;
use super::{AUTHORITY, IDENTITY, OPTIONS, Pair, SECOND, Security, TEST_TIMEOUT, trust, with_each};

#[test]
fn a_wrong_secret_is_refused_and_reported() {
    with_each(Pair::with(|security| !security.secret().is_empty()), |pair| {
        let server = pair.server.start(pair.security.settings());
        for secret in ["", "wrong"] {
            let client = Client::connect(pair.client, server.address(), secret, pair.security.trust());
            assert_eq!(client.acquire("k", OPTIONS).err(), Some(AcquireError::Auth));
            assert_eq!(client.last_failure(), Some(Failure::Auth));
        }
        // Other clients are not affected.
        assert!(pair.connect(&server).acquire("k", OPTIONS).is_ok());
    });
}

/// Returns the TLS error with which the client's acquires fail, and checks that `last_failure` reports it
/// first. Retries on a timeout, because a busy machine may not finish the handshake within one wait.
pub(crate) fn tls_error(client: &Client) -> TlsError {
    let start = Instant::now();
    while !matches!(client.last_failure(), Some(Failure::Tls(_))) && start.elapsed() < TEST_TIMEOUT {
        thread::sleep(Duration::from_millis(1));
    }
    let said = client.last_failure();
    loop {
        match client.acquire("k", OPTIONS.wait(SECOND)).err() {
            Some(AcquireError::Protocol(ProtocolError::Tls(fault))) => {
                assert_eq!((said, client.last_failure()), (Some(Failure::Tls(fault)), said));
                return fault;
            }
            Some(AcquireError::Timeout { .. }) if start.elapsed() < TEST_TIMEOUT => {}
            other => panic!("expected a TLS error: {other:?}"),
        }
    }
}

fn assert_refused(identity: &Identity, trust: impl Fn() -> ClientTls + Sync, reason: TlsError) {
    with_each(Pair::with(Security::has_tls), |pair| {
        let server = pair.server.start(Settings { identity: Some(identity), ..pair.security.settings() });
        let client = Client::connect(pair.client, server.address(), pair.security.secret(), Some(trust()));
        assert_eq!(tls_error(&client), reason);
    });
}

#[test]
fn a_certificate_from_another_ca_is_refused() {
    let other = Authority::new("other");
    assert_refused(&IDENTITY, || other.trust(system_time()), TlsError::UnknownIssuer);
}

#[test]
fn a_certificate_for_another_host_is_refused() {
    assert_refused(&AUTHORITY.identity(&["locks.example"]), trust, TlsError::WrongName);
}

#[test]
fn a_certificate_without_the_overriding_name_is_refused() {
    let trust = || trust().server_name("locks.example").expect("a valid server name");
    assert_refused(&IDENTITY, trust, TlsError::WrongName);
}

#[test]
fn an_expired_certificate_is_refused() {
    assert_refused(&AUTHORITY.expired(&["127.0.0.1"]), trust, TlsError::Expired);
}

#[test]
fn a_name_override_or_disabled_verification_accepts_the_certificate() {
    let elsewhere = AUTHORITY.identity(&["locks.example"]);
    let expired = AUTHORITY.expired(&["127.0.0.1"]);
    let anything =
        || ClientTls::dangerous_without_verification(system_time()).expect("supported TLS versions");
    with_each(Pair::with(Security::has_tls), |pair| {
        for (identity, trust) in [
            (&elsewhere, trust().server_name("locks.example").expect("a valid server name")),
            (&expired, anything()),
        ] {
            let server = pair.server.start(Settings { identity: Some(identity), ..pair.security.settings() });
            let client = Client::connect(pair.client, server.address(), pair.security.secret(), Some(trust));
            let ticket = client.acquire("k", OPTIONS).expect("the key is free");
            assert_eq!(ticket.release(), Ok(Released::Released));
        }
    });
}
