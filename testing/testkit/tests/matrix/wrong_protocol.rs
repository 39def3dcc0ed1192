//! Silent peers, foreign protocols and shutdown, on ports with and without TLS.

use std::io::{ErrorKind, Read, Write as _};
use std::thread;
use std::time::{Duration, Instant};

use ticketing_tokio::tls::TlsError;

use super::clients::Client;
use super::raw::{Raw, tcp};
use super::refusals::tls_error;
use super::servers::ServerKind;
use super::{OPTIONS, Pair, SECOND, Security, trust, with_each};

/// The handshake timeout (`TR-7`).
const HANDSHAKE: Duration = Duration::from_secs(10);
const ALERT: u8 = 21;

/// Reads until EOF or a reset.
fn rest(stream: &mut impl Read) -> Vec<u8> {
    let mut bytes = Vec::new();
    if let Err(error) = stream.read_to_end(&mut bytes) {
        assert_eq!(error.kind(), ErrorKind::ConnectionReset);
    }
    bytes
}

/// N04, N06: silent connections do not block others, and are closed after 10 s. A plaintext client is silent
/// too, because it waits for the challenge, so its acquire times out.
#[test]
#[ignore = "waits for the 10 s handshake timeout"]
fn silent_connections_do_not_block_others_and_close_after_10_s() {
    with_each(Pair::with(|security| security == Security::Tls), |pair| {
        let (server, good) = pair.start();
        let began = Instant::now();
        let silent: Vec<_> = (0..20).map(|_| tcp(server.address())).collect();
        let ticket = good.acquire("k", OPTIONS).expect("the key is free");
        let plain = Client::connect(pair.client, server.address(), "", None);
        let error = plain.acquire("k", OPTIONS.wait(SECOND)).err();
        assert!(error.as_ref().is_some_and(|error| error.unreached().is_some()), "{error:?}");
        for mut stream in silent {
            assert_eq!(rest(&mut stream), b"", "the server sends no plaintext");
        }
        // The timeout starts at the accept, which is after `began`.
        assert!(began.elapsed() >= HANDSHAKE, "{:?}", began.elapsed());
        drop(ticket);
        server.logs("not authenticated within 10 s");
    });
}

/// N06: input that is not TLS gets an alert, and the connection is closed.
#[test]
fn other_protocols_are_closed_and_logged() {
    with_each(ServerKind::all(), |kind| {
        let server = kind.start(Security::Tls.settings());
        for words in ["GET / HTTP/1.1\r\nHost: locks.example\r\n\r\n", &format!("{}\n", "x".repeat(43))] {
            let mut stream = tcp(server.address());
            stream.write_all(words.as_bytes()).expect("the connection is open");
            let heard = rest(&mut stream);
            assert!(heard.is_empty() || heard[0] == ALERT, "{heard:?}");
        }
        server.logs("the peer does not speak TLS");
    });
}

/// N06
#[test]
fn a_tls_client_detects_a_plaintext_server() {
    with_each(Pair::with(|security| security == Security::Plain), |pair| {
        let server = pair.server.start(pair.security.settings());
        let client = Client::connect(pair.client, server.address(), "", Some(trust()));
        assert_eq!(tls_error(&client), TlsError::NotTls);
    });
}

/// N06: a plaintext port treats a ClientHello as an invalid handshake line.
#[test]
fn a_client_hello_on_a_plaintext_port_gets_a_plaintext_error() {
    with_each(ServerKind::all(), |kind| {
        let server = kind.start(Security::Plain.settings());
        let mut stream = tcp(server.address());
        let hello = [&b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03"[..], &[7; 506]].concat();
        stream.write_all(&hello).expect("the connection is open");
        let heard = String::from_utf8(rest(&mut stream)).expect("plain text");
        let (challenge, fault) = heard.split_once('\n').expect("a challenge");
        assert!(challenge.starts_with("sha256 "), "{challenge}");
        assert_eq!(fault, "Eline_too_long\n");
        server.logs("the peer speaks TLS, and the server has no certificate");
    });
}

/// N12: connections that are in the TLS handshake or unauthenticated do not delay a shutdown. Authenticated
/// peers are notified over TLS.
#[test]
fn shutdown_does_not_wait_for_handshakes() {
    with_each(ServerKind::all(), |kind| {
        let server = kind.start(Security::Tls.settings());
        let silent: Vec<_> = (0..10).map(|_| tcp(server.address())).collect();
        let mut half = tcp(server.address());
        half.write_all(b"\x16\x03\x01\x02\x00\x01").expect("the connection is open");
        let mut behind = Raw::connect(server.address(), Security::Tls);
        behind.read_exact(&mut [0; 51]).expect("the challenge");
        let mut peer = Raw::authenticated(server.address(), Security::Tls);
        // A reply to any request shows that the peer is authenticated.
        peer.write_all(b"R\0\0\0\0\0\0\0\x01k\n").expect("the connection is open");
        let mut reply = [0; 11];
        peer.read_exact(&mut reply).expect("a reply");
        assert_eq!(reply[0], b'N');
        let receiving = thread::spawn(move || rest(&mut peer));
        let began = Instant::now();
        server.end();
        assert!(
            began.elapsed() < HANDSHAKE,
            "the shutdown took {:?}, as long as the handshake timeout",
            began.elapsed()
        );
        assert_eq!(receiving.join().expect("the reader reaches EOF"), b"Enot_active\n");
        drop((silent, half, behind));
    });
}
