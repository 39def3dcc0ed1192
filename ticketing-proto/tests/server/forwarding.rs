//! A follower that forwards connections to the leader (`XP`).

use ticketing_proto::limits::{Limits, READ_BUFFER_LEN};
use ticketing_proto::server::{CloseReason, Connection, Credential, Credentials, Hub, Refused, Role};
use ticketing_proto::wire::auth::{self, Secret};
use ticketing_test_support::messages::{acquire, replies};

use crate::server::rig::{START, config, secs};

pub(crate) const SECRET: &str = "secret";

fn follower(limits: Limits) -> Hub {
    let mut hub = Hub::new(START, config(SECRET, limits)).unwrap();
    hub.offer_extension(true);
    hub.offer_forwarding(true);
    hub.set_role(START, Role::Moved { leader: "leader:1".into() });
    hub
}

pub(crate) fn output(connection: &mut Connection) -> Vec<u8> {
    let mut out = Vec::new();
    let mut before = 0;
    while connection.poll_transmit(&mut out) {
        connection.handle_transmitted(START, out.len() - before);
        before = out.len();
    }
    out
}

pub(crate) fn respond(hub: &mut Hub, mut connection: Connection, secret: &str, mask: &str) -> Connection {
    let challenge = output(&mut connection);
    let nonce = auth::parse_challenge(challenge.trim_ascii_end()).unwrap();
    let response = auth::respond(&Secret::new(secret.as_bytes()), nonce);
    let space: &[u8] = if mask.is_empty() { b"" } else { b" " };
    hub.receive(START, &mut connection, &[&response[..], space, mask.as_bytes(), b"\n"].concat());
    connection
}

fn select(hub: &mut Hub, secret: &str) -> Connection {
    let connection = hub.accept(START, [0; 32]).unwrap();
    respond(hub, connection, secret, "AD")
}

/// Returns a connection that has carried the leader's challenge.
fn forwarded() -> (Hub, Connection) {
    let mut hub = follower(Limits::default());
    let mut connection = select(&mut hub, SECRET);
    connection.handle_leader_data(START, b"challenge\n");
    assert_eq!(output(&mut connection), b"challenge\n");
    (hub, connection)
}

#[test]
fn only_a_follower_that_knows_the_leader_offers_forwarding() {
    let offers = |connection: Result<Connection, Refused>| {
        output(&mut connection.unwrap()).starts_with(b"sha256 Tkt-Ext_CX")
    };
    let mut hub = follower(Limits::default());
    assert!(offers(hub.accept(START, [0; 32])));
    assert!(!offers(hub.accept_local(START, [0; 32])) && !offers(hub.accept_forwarded(START, [0; 32])));
    hub.offer_forwarding(false);
    assert!(!offers(hub.accept(START, [0; 32])));
    hub.offer_forwarding(true);
    for role in [Role::Active, Role::NoLeader, Role::NotActive] {
        hub.set_role(START, role);
        assert!(!offers(hub.accept(START, [0; 32])));
    }
}

#[test]
fn a_wrong_secret_is_not_forwarded() {
    let mut connection = select(&mut follower(Limits::default()), "wrong");
    assert!(!connection.is_forwarded());
    assert_eq!(output(&mut connection), b"Eauth_failed\n");
}

#[test]
fn bytes_pass_unchanged_and_each_direction_waits_for_its_reader() {
    let (mut hub, mut connection) = forwarded();
    let bytes: Vec<u8> = (0..=255).cycle().take(READ_BUFFER_LEN).collect();
    hub.receive(START, &mut connection, &bytes);
    connection.handle_forwarded(7);
    assert_eq!((connection.forwarded_input(), connection.wants_read()), (&bytes[7..], false));
    connection.handle_forwarded(bytes.len() - 7);
    connection.handle_leader_data(START, &bytes);
    assert!(connection.wants_read() && !connection.wants_leader_data());
    assert_eq!(output(&mut connection), bytes);
    assert!(connection.wants_leader_data());
    assert_eq!(connection.poll_timeout(), None);
}

#[test]
fn a_client_that_does_not_read_is_closed() {
    let (mut hub, mut connection) = forwarded();
    connection.handle_leader_data(START, b"reply");
    hub.handle_connection_timeout(START + secs(10), &mut connection);
    assert_eq!(connection.close_reason(), Some(CloseReason::WriteStalled));
}

#[test]
fn an_unreachable_leader_is_reported_in_place_of_its_challenge() {
    let mut connection = select(&mut follower(Limits::default()), SECRET);
    connection.handle_leader_closed(START);
    assert_eq!(output(&mut connection), b"Eno_leader\n");
    assert!(connection.poll_shutdown_write());
}

/// Any frame from the follower could claim that a request which the leader executed had no effect.
#[test]
fn the_follower_adds_nothing_to_the_stream() {
    let closers: [fn(&mut Hub, &mut Connection); 3] = [
        |_, connection| connection.handle_leader_closed(START),
        |hub, _| hub.shut_down(START),
        |hub, _| {
            let other = Credential::new("other", Secret::new(*b"other"), ["a/"]).unwrap();
            hub.set_credentials(Secret::default(), Some(Credentials::new(vec![other]).unwrap()));
        },
    ];
    for close in closers {
        let (mut hub, mut connection) = forwarded();
        for role in [Role::NoLeader, Role::Active, Role::Moved { leader: "other:1".into() }] {
            hub.set_role(START, role);
            hub.receive(START, &mut connection, &acquire(1, 1, "k"));
        }
        connection.handle_leader_data(START, b"last reply");
        close(&mut hub, &mut connection);
        hub.update(START, &mut connection);
        hub.handle_connection_timeout(START, &mut connection);
        assert_eq!(output(&mut connection), b"last reply");
        assert!(connection.poll_shutdown_write());
        assert_eq!(hub.usage().keys.used, 0);
    }
}

#[test]
fn the_leader_limits_a_forwarded_client_like_a_direct_one() {
    let mut hub = follower(Limits { acquires_per_connection: 1, ..Limits::default() });
    hub.set_role(START, Role::Active);
    let connection = hub.accept_forwarded(START, [0; 32]).unwrap();
    let mut connection = respond(&mut hub, connection, SECRET, "AB");
    hub.receive(START, &mut connection, &[acquire(1, 1, "a"), acquire(2, 2, "b")].concat());
    assert_eq!(replies(&output(&mut connection))[1], "busy id=2");
}
