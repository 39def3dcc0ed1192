//! Connections beyond the connection limit (`XC`).

use ticketing_proto::limits::Limits;
use ticketing_proto::lock::Checkpoints;
use ticketing_proto::server::{CloseReason, Connection, Hub, NotReady, Refused};
use ticketing_test_support::messages::{acquire, advance, cancel, query, release, renew, replies};

use crate::server::forwarding::{SECRET, output, respond};
use crate::server::rig::{self, START, config, millis, secs};

/// The mask that selects sharing and the cause of a restriction.
const INFORMED: &str = "AN";

/// Returns a hub, its only ordinary connection, and the token with which request 1 holds `k`.
fn full() -> (Hub, Connection, u64) {
    let mut hub = Hub::new(START, config(SECRET, Limits { connections: 1, ..Limits::default() })).unwrap();
    hub.offer_extension(true);
    hub.enable_reserve();
    let mut first = connect(&mut hub, Hub::accept, "AF");
    let granted = ask(&mut hub, &mut first, &[acquire(1, 1, "k")]).concat();
    let token = granted.split([' ', '=']).nth(4).unwrap().parse().unwrap();
    (hub, first, token)
}

type Accept = fn(&mut Hub, ticketing_proto::time::Instant, [u8; 32]) -> Result<Connection, Refused>;

fn connect(hub: &mut Hub, accept: Accept, mask: &str) -> Connection {
    let connection = accept(hub, START, [0; 32]).unwrap();
    respond(hub, connection, SECRET, mask)
}

fn ask(hub: &mut Hub, connection: &mut Connection, requests: &[Vec<u8>]) -> Vec<String> {
    hub.receive(START, connection, &requests.concat());
    replies(&output(connection))
}

#[test]
fn a_connection_over_the_limit_serves_only_holders() {
    for accept in [Hub::accept, Hub::accept_forwarded] {
        for (mask, reason) in [(INFORMED, "too_many_connections"), ("AF", "not_active")] {
            let (mut hub, _first, token) = full();
            let mut late = connect(&mut hub, accept, mask);
            let requests = [
                acquire(1, 2, "free"),
                query(2, "k", None, 0),
                renew(3, 1, token, "k"),
                cancel(4, 3),
                release(5, token, "k"),
            ];
            let refused = |id| format!("error id={id} reason={reason}");
            assert_eq!(
                ask(&mut hub, &mut late, &requests),
                [&refused(1), &refused(2), "renewed id=3", "cancelled id=4 effect=0", "released id=5"]
            );
            assert_eq!(hub.readiness(START), Err(NotReady::TooManyConnections));
            assert_eq!(hub.statistics().refused_connections, 1);
        }
    }
}

#[test]
fn a_connection_over_the_limit_can_advance() {
    let (mut hub, _first, token) = full();
    hub.with(START, |table| table.keep_checkpoints(Checkpoints::default()));
    let mut late = connect(&mut hub, Hub::accept, "AV");
    assert!(late.is_restricted() && ask(&mut hub, &mut late, &[advance(1, 1, token, "k", 3)]).is_empty());
    assert_eq!(hub.statistics().checkpoints_raised, 1);
}

#[test]
fn a_base_client_over_the_limit_can_release_and_is_sent_away_when_it_acquires() {
    let (mut hub, _first, token) = full();
    let mut late = connect(&mut hub, Hub::accept, "");
    let release = [b"R", &token.to_be_bytes()[..], b"k\n"].concat();
    hub.receive(START, &mut late, &[release.clone(), rig::acquire(0, 5, 1, "free")].concat());
    assert_eq!(output(&mut late), [&release[..], b"Enot_active\n"].concat());
    assert_eq!(hub.usage().keys.used, 0);
}

#[test]
fn a_restricted_connection_takes_the_next_free_slot() {
    let (mut hub, first, _) = full();
    let mut late = [(); 2].map(|()| connect(&mut hub, Hub::accept, INFORMED));
    hub.disconnect(START, first);
    assert_eq!(hub.readiness(START), Ok(()));
    assert!(ask(&mut hub, &mut late[1], &[acquire(1, 2, "a")])[0].starts_with("acquired"));
    assert!(ask(&mut hub, &mut late[0], &[acquire(1, 3, "b")])[0].ends_with("too_many_connections"));
}

#[test]
fn gateways_and_forwarded_clients_are_never_refused_and_leave_the_reserve_free() {
    let (mut hub, _first, _) = full();
    let accepts: [Accept; 2] = [Hub::accept_local, Hub::accept_forwarded];
    // More than the limit on unauthenticated connections.
    let open =
        accepts.map(|accept| Vec::from_iter((0..2000).map(|_| accept(&mut hub, START, [0; 32]).unwrap())));
    let [gateways, forwarded] = open;
    assert!(
        !gateways.iter().any(Connection::is_restricted) && forwarded.iter().all(Connection::is_restricted)
    );
    assert!(connect(&mut hub, Hub::accept, INFORMED).is_restricted());
}

#[test]
fn only_sockets_count_towards_the_limit_on_handshakes() {
    let mut hub =
        Hub::new(START, config(SECRET, Limits { unauthenticated: 1, ..Limits::default() })).unwrap();
    let accepts: [Accept; 2] = [Hub::accept_local, Hub::accept_forwarded];
    let [gateway, forwarded] = accepts.map(|accept| accept(&mut hub, START, [0; 32]).unwrap());
    let socket = hub.accept(START, [0; 32]).unwrap();
    let _gateway = respond(&mut hub, gateway, SECRET, "");
    hub.disconnect(START, forwarded);
    assert_eq!(hub.accept(START, [0; 32]).err(), Some(Refused::Unauthenticated { limit: 1 }));
    hub.disconnect(START, socket);
    assert!(hub.accept(START, [0; 32]).is_ok());
}

#[test]
fn idle_connections_cannot_keep_a_holder_out_of_the_reserve() {
    for (is_authenticated, grace) in [(true, millis(250)), (false, secs(2))] {
        let (mut hub, _first, _) = full();
        let open = |_| match is_authenticated {
            true => connect(&mut hub, Hub::accept, INFORMED),
            false => hub.accept(START, [0; 32]).unwrap(),
        };
        let mut idle: Vec<_> = (0..16).map(open).collect();
        let refused = Some(Refused::Connections { limit: 1 });
        assert_eq!(hub.accept(START + (grace - millis(1)), [0; 32]).err(), refused);
        assert_eq!(hub.poll_wake(), None);

        let (now, mut oldest) = (START + grace, idle.remove(0));
        assert_eq!(hub.accept(now, [0; 32]).err(), refused, "the evicted socket is still open");
        assert_eq!((hub.poll_wake(), hub.poll_wake()), (Some(oldest.id()), None));
        hub.update(now, &mut oldest);
        assert_eq!(oldest.close_reason(), Some(CloseReason::Evicted));
        hub.disconnect(now, oldest);
        assert!(hub.accept(now, [0; 32]).unwrap().is_restricted());
    }
}
