//! Deprecated names of the server and lock APIs.

#![expect(deprecated, reason = "tests the deprecated API")]

use ticketing_proto::key::KeyRef;
use ticketing_proto::limits::{Lease, LeaseSecs, Limits};
use ticketing_proto::lock::{self, Holds, MalformedHolds, NotGranted, Table, TokenRange, Verdict};
use ticketing_proto::server::{CloseReason, Hub, Server, ServerConfig, ServerEvent, ServerTimeoutReason};

use crate::server::rig::*;

fn login() -> Vec<u8> {
    [&[b'x'; 43][..], b"\n"].concat()
}

fn key() -> KeyRef<'static> {
    KeyRef::new(b"k").unwrap()
}

#[test]
fn server_methods_forward_to_the_hub() {
    let tokens = TokenRange { next: token(1), last: token(3) };
    let mut server = Server::new(START, ServerConfig { tokens, ..config("old", Limits::default()) }).unwrap();
    server.set_secret(Default::default());
    server.set_tls(None);
    server.extend_tokens(token(10));
    let id = server.accept(START, [0; 32]).unwrap();
    assert_eq!((server.connections(), server.unauthenticated()), (1, 1));
    server.handle_data(START, id, &[login(), acquire(0, 5, 1, "k")].concat());
    assert_eq!((server.unauthenticated(), server.usage().keys.used, server.tokens_left()), (0, 1, 9));
    assert!(matches!(server.timeout_reason(), Some(ServerTimeoutReason::Table)));
}

#[test]
fn connections_time_out_when_the_loop_ignores_overdue_events() {
    let mut server = Server::new(START, config("", Limits::default())).unwrap();
    for start in [START, START + secs(100)] {
        let connection = server.accept(start, [0; 32]).unwrap();
        let mut last = None;
        while let Some(now) = server.poll_timeout() {
            server.handle_timeout(now);
            last = std::iter::from_fn(|| server.poll_event()).last().map(|event| (now, event));
        }
        let close = ServerEvent::Close { connection, reason: CloseReason::HandshakeTimedOut };
        assert_eq!(last, Some((start + secs(11), close)));
    }
}

#[test]
fn attend_handles_timeouts_and_shutdown() {
    let mut hub = Hub::new(START, config("", Limits::default())).unwrap();
    let mut silent = hub.accept(START, [0; 32]).unwrap();
    let now = START + secs(10);
    hub.attend(now, &mut silent);
    assert_eq!(silent.close_reason(), Some(CloseReason::HandshakeTimedOut));
    hub.disconnect(now, silent);

    let mut open = hub.accept(now, [1; 32]).unwrap();
    hub.receive(now, &mut open, &login());
    hub.shut_down(now);
    assert_eq!(hub.poll_mail(), Some(open.id()));
    hub.attend(now, &mut open);
    assert_eq!(open.close_reason(), Some(CloseReason::NotActive));
}

#[test]
fn table_methods_work_without_importing_the_trait() {
    let mut table = Table::new(START, config("", Limits::default()).table());
    let tokens = table.tokens_left();
    for (id, wait) in [(1, 0), (2, 1), (3, 9)] {
        let lease = LeaseSecs::new(2).unwrap();
        let request = lock::Acquire { connection: Id::new(1), id, wait: Some(secs(wait)), lease };
        lock::Locks::acquire(&mut table, START, request, key());
    }
    assert_eq!(table.poll_timeout(), Some(START + secs(1)));
    table.settle(START + secs(1));
    assert_eq!(table.poll_answer().unwrap().verdict(), Some(Verdict::TimedOut));
    table.handle_timeout(START + secs(2));
    assert!(matches!(table.poll_answer().unwrap().verdict(), Some(Verdict::Granted(_))));
    table.refuse();
    table.answered(3);
    assert_eq!((table.usage().acquires.used, table.tokens_left()), (1, tokens - 2));
}

#[test]
fn holds_grant_and_end() {
    let last = token(u64::MAX);
    let mut holds: Holds = Holds::new(last, [1, 2]);
    assert_eq!(holds.tokens_left(), 1);
    assert_eq!(holds.grant(START, key(), Lease::DEFAULT), Ok(last));
    assert_eq!(holds.grant(START, key(), Lease::DEFAULT), Err(NotGranted::Held { token: last }));
    assert_eq!([0, 1, u64::MAX].map(|token| holds.end(token, key())), [false, false, true]);
    assert_eq!(holds.grant(START, key(), Lease::DEFAULT), Err(NotGranted::OutOfTokens));
}

#[test]
fn holds_decode_from_the_legacy_format() {
    let encode = |tokens: &[u64]| {
        let mut bytes = [&[1][..], &9_u64.to_be_bytes(), &(tokens.len() as u64).to_be_bytes()].concat();
        bytes.extend(tokens.iter().flat_map(|token| [&token.to_be_bytes()[..], b"\x1e\x01k"].concat()));
        bytes
    };
    let bytes = encode(&[7]);
    let holds = Holds::read_legacy(&bytes, [1, 2]).unwrap();
    let hold = holds.hold(key()).unwrap();
    assert_eq!((holds.last_given(), hold.token, hold.lease.secs()), (9, token(7), 30));

    let error = |bytes: &[u8]| Holds::read_legacy(bytes, [1, 2]).unwrap_err();
    (0..bytes.len()).for_each(|len| assert_eq!(error(&bytes[..len]), MalformedHolds::Truncated));
    assert_eq!(error(&encode(&[10])), MalformedHolds::Token { token: 10 });
    assert_eq!(error(&encode(&[7, 8])), MalformedHolds::Twice { first: token(7), second: token(8) });
}
