//! N06: TLS on a plaintext port and plaintext on a TLS port. Neither side waits indefinitely.

use ticketing_proto::client::{AcquireError, Failure, ProtocolError};
use ticketing_proto::server::{CloseReason, ServerEvent, ServerTimeoutReason, TimeoutReason};
use ticketing_proto::tls::TlsError;
use ticketing_proto::wire::Reason;
use ticketing_test_support::tls::{
    Peer, START, World, acquire, broker, close_reason, connect, exchange, failure, millis, offered, options,
    polled, secs, server, wanted,
};

const HTTP: &[u8] = b"GET / HTTP/1.1\r\nHost: server\r\n\r\n";

#[test]
fn plaintext_on_a_tls_port_gets_an_immediate_alert() {
    let world = World::new();
    for text in [HTTP, &[b'x'; 44], b"\n\n\n\n\n", b"R\0\0\0\0\0\0\0\x01k\n"] {
        let mut server = server(Some(world.server_tls()));
        let id = server.accept(START, [7; 32]).expect("enough capacity");
        assert_eq!(polled(&mut server, id), b"", "no challenge in plain text");
        server.handle_data(START, id, text);
        let alert = polled(&mut server, id);
        assert_eq!(alert[0], 21, "a TLS alert");
        assert!(TlsError::Refused { alert: alert[6] }.to_string().contains("PROXY header"));
        assert!(!alert.contains(&b' '), "no plaintext error");
        server.handle_transmitted(START, id, alert.len());
        server.handle_eof(START, id);
        assert_eq!(close_reason(&mut server, id), Some(CloseReason::Tls(TlsError::NotTls)));
        assert_eq!(server.hub().unauthenticated(), 0);
    }
}

/// TR-7: neither silence nor lingering lets an unauthenticated peer keep its slot longer.
#[test]
fn unauthenticated_peer_keeps_its_slot_for_at_most_10_s() {
    let world = World::new();
    for (at, bytes) in
        [(0, &b""[..]), (0, HTTP), (9900, HTTP), (9900, &[22, 3, 1]), (9900, &[22, 3, 1, 0, 1, 9])]
    {
        for is_taken in [false, true] {
            let mut server = server(Some(world.server_tls()));
            let id = server.accept(START, [7; 32]).expect("enough capacity");
            server.handle_timeout(START + millis(at));
            server.handle_data(START + millis(at), id, bytes);
            if is_taken {
                let alert = polled(&mut server, id).len();
                server.handle_transmitted(START + millis(at), id, alert);
            }
            while let Some(at) = server.poll_timeout() {
                assert!(at <= START + secs(10));
                server.handle_timeout(at);
                close_reason(&mut server, id);
            }
            assert!(server.is_drained(), "{at} ms, {bytes:?}");
        }
    }
}

#[test]
fn silent_peer_on_a_tls_port_is_closed_after_10_s() {
    let world = World::new();
    let mut server = server(Some(world.server_tls()));
    let id = server.accept(START, [7; 32]).expect("enough capacity");
    let reason = Some(ServerTimeoutReason::Connection { connection: id, reason: TimeoutReason::Handshake });
    assert_eq!((server.poll_timeout(), server.timeout_reason()), (Some(START + secs(10)), reason));
    server.handle_timeout(START + secs(10));
    assert_eq!(close_reason(&mut server, id), Some(CloseReason::HandshakeTimedOut));
}

#[test]
fn eof_during_the_tls_handshake_closes_the_connection() {
    let world = World::new();
    let mut server = server(Some(world.server_tls()));
    let id = server.accept(START, [7; 32]).expect("enough capacity");
    let hello = Peer::client(&world.client_config()).output();
    server.handle_data(START, id, &hello[..hello.len() / 2]);
    server.handle_eof(START, id);
    assert_eq!(polled(&mut server, id), b"");
    assert_eq!(close_reason(&mut server, id), Some(CloseReason::HandshakeEnded));
}

#[test]
fn tls_on_a_plaintext_port_is_rejected_and_identified() {
    let hello = Peer::client(&World::new().client_config()).output();
    for piece in [hello.len(), 1, 100] {
        let mut server = server(None);
        let id = server.accept(START, [7; 32]).expect("enough capacity");
        for piece in hello.chunks(piece) {
            server.handle_data(START, id, piece);
        }
        let text = polled(&mut server, id);
        server.handle_transmitted(START, id, text.len());
        let is_short = text.ends_with(b"Ebad_request\n");
        assert!(is_short || text.ends_with(b"Eline_too_long\n"));
        server.handle_eof(START, id);
        let reason = if is_short { Reason::BadRequest } else { Reason::LineTooLong };
        assert_eq!(close_reason(&mut server, id), Some(CloseReason::UnexpectedTls(reason)));
    }
}

#[test]
fn tls_client_detects_a_plaintext_server() {
    let world = World::new();
    let mut server = server(None);
    let mut client = broker(Some(world.client_tls()));
    let here = wanted(&mut client)[0];
    let asked = client.acquire(START, "k", options(3)).expect("valid arguments");
    let there = server.accept(START, [7; 32]).expect("enough capacity");
    client.handle_connected(START, here);
    let challenge = polled(&mut server, there);
    client.handle_data(START, here, &challenge);
    assert_eq!(failure(&mut client, here), None, "the alert is sent first");
    let alert = offered(&mut client, START, here);
    client.handle_transmitted(START, here, alert.len());
    assert_eq!(failure(&mut client, here), Some(Failure::Tls(TlsError::NotTls)));
    client.handle_timeout(START + secs(3));
    let error = AcquireError::Protocol(ProtocolError::Tls(TlsError::NotTls));
    assert_eq!(client.claim(START + secs(3), asked), Some(Err(error)));
}

#[test]
fn blocked_alert_does_not_delay_the_failure() {
    let world = World::new();
    let mut client = broker(Some(world.client_tls()));
    let here = wanted(&mut client)[0];
    client.handle_connected(START, here);
    client.handle_data(START, here, HTTP);
    assert!(client.wants_transmit(here));
    client.handle_timeout(START + secs(1));
    assert_eq!(failure(&mut client, here), Some(Failure::Tls(TlsError::NotTls)));
}

/// A TLS server sends nothing to a plaintext client, so the handshake timeout applies (CC-4).
#[test]
fn our_client_without_tls_gives_a_silent_server_10_s() {
    let mut client = broker(None);
    let here = wanted(&mut client)[0];
    let asked = client.acquire(START, "k", options(20)).expect("valid arguments");
    client.handle_connected(START, here);
    assert_eq!(offered(&mut client, START, here), b"", "it waits for the challenge");
    client.handle_timeout(START + secs(10));
    assert_eq!(failure(&mut client, here), Some(Failure::HandshakeTimeout));
    assert_eq!(client.last_failure(), Some(Failure::HandshakeTimeout));
    client.handle_timeout(START + secs(20));
    let error =
        client.claim(START + secs(20), asked).expect("an outcome").expect_err("no server is available");
    assert_eq!(error.unreached().and_then(|it| it.failure), Some(Failure::HandshakeTimeout));
}

/// CC-4: the TLS handshake counts towards the 10 s.
#[test]
fn our_client_with_tls_gives_a_silent_server_10_s() {
    let mut client = broker(Some(World::new().client_tls()));
    let here = wanted(&mut client)[0];
    client.handle_connected(START + secs(2), here);
    let hello = offered(&mut client, START + secs(2), here);
    client.handle_transmitted(START + secs(2), here, hello.len());
    client.handle_timeout(START + secs(10));
    assert_eq!(failure(&mut client, here), Some(Failure::HandshakeTimeout));
}

/// N04: silent peers do not delay other clients.
#[test]
fn fifty_silent_peers_do_not_keep_a_good_one_waiting() {
    let world = World::new();
    let mut server = server(Some(world.server_tls()));
    let silent: Vec<_> = (0..50).map(|_| server.accept(START, [7; 32]).expect("enough capacity")).collect();
    let (id, mut peer) = connect(&mut server, START + millis(1), &world.client_config());
    let request = peer.seal(&acquire(1, 0, "k"));
    server.handle_data(START + millis(1), id, &request);
    assert_eq!(exchange(&mut server, START + millis(1), id, &mut peer)[0], b'A');
    server.handle_timeout(START + secs(10));
    let mut closed = Vec::new();
    while let Some(event) = server.poll_event() {
        match event {
            ServerEvent::Overdue(id) => server.handle_overdue(START + secs(10), id),
            ServerEvent::Close { connection, reason: CloseReason::HandshakeTimedOut } => {
                closed.push(connection);
            }
            _ => {}
        }
    }
    assert_eq!(closed, silent);
    assert_eq!((server.hub().connections(), server.hub().unauthenticated()), (1, 0));
}
