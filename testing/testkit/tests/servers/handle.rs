//! The server handle: shutdown, reload and statistics.

use std::assert_matches;
use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use ticketing_conformance::wire::Reply;
use ticketing_proto::id::Token;
use ticketing_proto::key::KeyRef;
use ticketing_proto::server::{HandshakeFailure, NotReady};
use ticketing_proto::wire::auth::Secret;
use ticketing_testkit::adapter::Adapter;
use ticketing_testkit::on_each_adapter;
use ticketing_testkit::peer::{Peer, Received, TEST_TIMEOUT};
use ticketing_testkit::server::{Prepared, Running, config};

on_each_adapter! {
    a_handle_inspects_reloads_and_stops_its_server,
    a_stopped_server_refuses_to_break_a_hold,
}

/// Polls until the condition holds, and panics after `TEST_TIMEOUT`.
#[track_caller]
fn eventually(what: &str, is_so: impl Fn() -> bool) {
    let start = Instant::now();
    while !is_so() {
        assert!(start.elapsed() < TEST_TIMEOUT, "{what}");
        thread::sleep(Duration::from_millis(2));
    }
}

fn a_handle_inspects_reloads_and_stops_its_server(adapter: Adapter) {
    fn assert_shareable(_: &(impl Clone + Send + Sync + 'static)) {}

    for &flavour in adapter.flavours() {
        let local = SocketAddr::from(([127, 0, 0, 1], 0));
        let Prepared { addresses, handle, serve, .. } = flavour.prepare(&[local], config()).unwrap();
        assert_shareable(&handle);
        assert_eq!(handle.readiness(), Err(NotReady::NotServing), "the server is bound but not serving");
        let serving = thread::spawn(serve);
        eventually("the server serves", || handle.readiness() == Ok(()));

        let mut first = Peer::authenticated(addresses[0], &Secret::default());
        let token = first.acquire(0, 60, 1, "k");
        assert_eq!((handle.usage().keys.used, handle.connections()), (1, 1));
        let (new, other) = (Secret::new([7; 16]), Secret::new([8; 16]));
        handle.reload(None, new.clone());
        let mut wrong = Peer::authenticated(addresses[0], &other);
        assert_eq!(wrong.receive(), Received::error("auth_failed"));
        drop(wrong);
        Peer::authenticated(addresses[0], &new).sentinel("with the new secret");
        assert_matches!(
            first.release(token, "k"),
            Received::Reply(Reply::Released { .. }),
            "existing connections stay authenticated"
        );

        eventually("the other connections have closed", || handle.connections() == 1);
        let seen = handle.clone().statistics();
        assert_eq!((seen.granted_at_once, seen.released, seen.not_held), (1, 1, 1));
        assert_eq!((seen.holds.count(), seen.waits.count()), (1, 0));
        assert_eq!((seen.accepted, seen.handshake_failures_of(HandshakeFailure::WrongSecret)), (3, 1));
        // Two accepted handshake responses, one acquire and two releases.
        assert_eq!(seen.frames_in, 2 + 3);
        assert_eq!(handle.usage().keys.used, 0);

        handle.shut_down();
        assert_matches!(handle.readiness(), Err(NotReady::ShuttingDown | NotReady::NotServing));
        assert_eq!(first.receive_all(), [Received::error("not_active"), Received::End]);
        drop(first);
        serving.join().unwrap().unwrap();
        assert_eq!(handle.readiness(), Err(NotReady::NotServing));
        let last = handle.statistics();
        assert_eq!((last.accepted, handle.connections()), (3, 0));
        assert_eq!((last.frames_in, last.bytes_in), (seen.frames_in, seen.bytes_in));
        // Three challenges, three replies, two errors.
        assert_eq!(last.frames_out, 3 + 3 + 2);
    }
}

/// The hold may already be persisted, in which case a restart would restore it.
fn a_stopped_server_refuses_to_break_a_hold(adapter: Adapter) {
    for server in Running::of_each_flavour(adapter, config) {
        let mut peer = server.peer();
        let tokens = ["a", "b"].map(|key| Token::new(peer.acquire(0, 60, 1, key)).unwrap());
        let admin = server.handle.admin();
        let break_hold = |key: &[u8], token| admin.break_hold(KeyRef::new(key).unwrap(), token);
        assert_eq!(break_hold(b"a", tokens[0]), Ok(true));
        server.handle.shut_down();
        peer.receive_all();
        drop(peer);
        server.join().unwrap();
        assert_eq!(break_hold(b"b", tokens[1]), Err(NotReady::NotServing));
    }
}
