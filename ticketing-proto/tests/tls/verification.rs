//! The errors that client and server report for rejected certificates.

use std::assert_matches;

use rcgen::{BasicConstraints, ExtendedKeyUsagePurpose, IsCa, PKCS_ECDSA_P256_SHA256, PKCS_ED25519};
use ticketing_proto::client::{AcquireError, Broker, Failure, ProtocolError};
use ticketing_proto::id::ConnectionId;
use ticketing_proto::server::{CloseReason, Server};
use ticketing_proto::tls::{ClientTls, ServerTls, TlsError};
use ticketing_test_support::certificates::{Authority, Calendar, Identity};
use ticketing_test_support::tls::{
    START, World, broker, broker_of, close_reason, failure, offered, options, polled, secs, server, wanted,
};

/// Exchanges bytes between a client and a server until both are idle.
fn carry(client: &mut Broker, here: ConnectionId, server: &mut Server, there: ConnectionId) {
    loop {
        let up = offered(client, START, here);
        if !up.is_empty() {
            client.handle_transmitted(START, here, up.len());
            server.handle_data(START, there, &up);
        }
        let down = polled(server, there);
        if !down.is_empty() {
            server.handle_transmitted(START, there, down.len());
            client.handle_data(START, here, &down);
        }
        if up.is_empty() && down.is_empty() {
            return;
        }
    }
}

/// Connects and returns the client's and the server's close reasons. Asserts that a TLS error also fails the
/// client's acquire.
fn connect_and_close(server_tls: ServerTls, client_tls: ClientTls) -> (Option<Failure>, Option<CloseReason>) {
    let mut server = server(Some(server_tls));
    let mut client = broker(Some(client_tls));
    let mut ends = (None, None);
    let asked = client.acquire(START, "k", options(1)).expect("valid arguments");
    for here in wanted(&mut client) {
        let there = server.accept(START, [7; 32]).expect("enough capacity");
        client.handle_connected(START, here);
        carry(&mut client, here, &mut server, there);
        let failed = failure(&mut client, here);
        server.handle_eof(START, there);
        let final_output = polled(&mut server, there).len();
        server.handle_transmitted(START, there, final_output);
        ends = (failed, close_reason(&mut server, there));
    }
    let outcome = client.claim(START, asked);
    let Some(Failure::Tls(reason)) = ends.0 else {
        assert_matches!(outcome, Some(Ok(_)));
        return ends;
    };
    assert_eq!(outcome, None);
    client.handle_timeout(START + secs(1));
    let error = AcquireError::Protocol(ProtocolError::Tls(reason));
    assert!(error.is_certain());
    assert_eq!(client.claim(START + secs(1), asked), Some(Err(error)));
    ends
}

fn refused(alert: u8) -> Option<CloseReason> {
    Some(CloseReason::Tls(TlsError::Refused { alert }))
}

#[test]
fn each_certificate_error_is_reported_on_both_sides() {
    let world = World::new();
    let (time, authority) = (|| world.calendar.provider(), &world.authority);
    let client = || world.client_tls();

    let untrusted = Authority::new("stranger").identity(&["server"]);
    let ends = connect_and_close(untrusted.server(time()), client());
    assert_eq!(ends, (Some(Failure::Tls(TlsError::UnknownIssuer)), refused(48)));

    let other = authority.identity(&["other"]);
    let ends = connect_and_close(other.server(time()), client());
    assert_eq!(ends.0, Some(Failure::Tls(TlsError::WrongName)));
    assert_matches!(ends.1, Some(CloseReason::Tls(TlsError::Refused { .. })), "{ends:?}");

    let for_clients = authority.sign(&["server"], |params| {
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    });
    let ends = connect_and_close(for_clients.server(time()), client());
    assert_eq!(ends.0, Some(Failure::Tls(TlsError::WrongPurpose)));

    let signer =
        authority.sign(&["server"], |params| params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained));
    let ends = connect_and_close(signer.server(time()), client());
    assert_eq!(ends.0, Some(Failure::Tls(TlsError::AuthorityCertificate)));

    // A CA with the trusted name but a different key signs the certificate.
    for algorithm in [&PKCS_ECDSA_P256_SHA256, &PKCS_ED25519] {
        let impostor = Authority::with_key("authority", algorithm).identity(&["server"]);
        let ends = connect_and_close(impostor.server(time()), client());
        assert_eq!(ends.0, Some(Failure::Tls(TlsError::BadSignature)));
    }

    let expired = authority.expired(&["server"]);
    let ends = connect_and_close(expired.server(time()), client());
    assert_eq!(ends, (Some(Failure::Tls(TlsError::Expired)), refused(45)));
}

#[test]
fn a_certificate_of_the_future_is_not_valid_yet() {
    let world = World::new();
    let early = Calendar::early().provider();
    let ends = connect_and_close(world.server_tls(), world.authority.trust(early));
    assert_eq!(ends.0, Some(Failure::Tls(TlsError::NotValidYet)));
}

#[test]
fn server_name_overrides_the_address() {
    let world = World::new();
    let other = world.authority.identity(&["other"]);
    let named = world.client_tls().server_name("other").expect("a name");
    assert_eq!(
        connect_and_close(other.server(world.calendar.provider()), named.clone()),
        (None, Some(CloseReason::Ended))
    );
    let ends = connect_and_close(world.server_tls(), named);
    assert_eq!(ends.0, Some(Failure::Tls(TlsError::WrongName)));
}

/// Covers IPv4, and IPv6 with and without a zone.
#[test]
fn certificate_can_match_ip_addresses() {
    let world = World::new();
    let numbers = world.authority.identity(&["127.0.0.1", "::1", "fe80::1"]);
    for (address, is_accepted) in [
        ("127.0.0.1:5225", true),
        ("[::1]:5225", true),
        ("[0:0:0:0:0:0:0:1]:5225", true),
        ("[fe80::1%eth0]:5225", true),
        ("[::2]:5225", false),
        ("127.0.0.2:5225", false),
    ] {
        let mut server = server(Some(numbers.server(world.calendar.provider())));
        let mut client = broker_of([address], Some(world.client_tls()));
        let here = wanted(&mut client)[0];
        let there = server.accept(START, [7; 32]).expect("enough capacity");
        client.handle_connected(START, here);
        carry(&mut client, here, &mut server, there);
        assert_eq!(client.is_ready(), is_accepted, "{address}");
        let reason = failure(&mut client, here);
        assert_eq!(reason, (!is_accepted).then_some(Failure::Tls(TlsError::WrongName)), "{address}");
    }
}

#[test]
fn disabled_verification_accepts_any_certificate() {
    let world = World::new();
    let Identity { certificate, key } = Authority::new("stranger").identity(&["elsewhere"]);
    let untrusted =
        ServerTls::from_pem(certificate.as_bytes(), key.as_bytes(), world.calendar.provider()).expect("PEM");
    let client = ClientTls::dangerous_without_verification(world.calendar.provider()).expect("a client");
    assert_eq!(connect_and_close(untrusted, client), (None, Some(CloseReason::Ended)));
}
