//! The V3 protocol (`conformance/WIRES.md`).

use std::time::Duration;

use ticketing_proto::limits::Limits;
use ticketing_proto::lock::{Outcome, RequestKind};
use ticketing_proto::server::{CloseReason, Connection, NodeNames, Nodes, Role, Wire, Wires};
use ticketing_proto::wire::auth::Secret;
use ticketing_proto::wire::v3::{Greeting, PROOF_LEN, Place};

use crate::server::deferred::{Node, transmit};
use crate::server::rig::{Id, Rig, START, config, millis, secs};

fn frame(op: u8, parts: &[&[u8]]) -> Vec<u8> {
    let body = parts.concat();
    [&[op][..], &(body.len() as u16).to_be_bytes(), &body].concat()
}

pub(crate) fn acquire(id: u64, wait: u8, key: &str) -> Vec<u8> {
    frame(b'A', &[&id.to_be_bytes(), &[wait, 30], key.as_bytes()])
}

fn release(id: u64, token: u64, key: &str) -> Vec<u8> {
    frame(b'R', &[&id.to_be_bytes(), &token.to_be_bytes(), key.as_bytes()])
}

/// Encodes a key set with one key per letter.
fn letters(keys: &str) -> Vec<u8> {
    let records = keys.bytes().flat_map(|letter| [1, letter]);
    [keys.len() as u8].into_iter().chain(records).collect()
}

fn acquire_set(id: u64, wait: u8, keys: &str) -> Vec<u8> {
    frame(b'S', &[&id.to_be_bytes(), &[wait, 30], &letters(keys)])
}

fn release_set(id: u64, token: u64, keys: &str) -> Vec<u8> {
    frame(b'G', &[&id.to_be_bytes(), &token.to_be_bytes(), &letters(keys)])
}

/// Encodes a grant.
fn acquired(op: u8, id: u64, token: u64) -> Vec<u8> {
    frame(op, &[&id.to_be_bytes(), &token.to_be_bytes()])
}

/// Encodes a reply without a token. `byte` is the optional field after the ID.
fn reply(op: u8, id: u64, byte: &[u8]) -> Vec<u8> {
    frame(op, &[&id.to_be_bytes(), byte])
}

fn login(rig: &mut Rig) -> Id {
    rig.login_over(Wire::V3)
}

#[test]
fn w3_3_only_a_wrong_proof_gets_a_rejection() {
    let mut rig = Rig::with(config("correct horse battery staple", Limits::default()));
    login(&mut rig);
    let wrong = rig.try_connect_over(Wire::V3).unwrap();
    rig.take(wrong);
    rig.send(wrong, &[7; PROOF_LEN - 1]);
    assert_eq!(rig.take(wrong), []);
    rig.send(wrong, &[7]);
    rig.expect_close(wrong, &[0]);
    assert_eq!(rig.socket(wrong).closed, Some(CloseReason::AuthFailed));

    // A TLS client, a slow client and one interrupted by shutdown get no rejection, so they can reconnect.
    let [tls, slow, late] = [(); 3].map(|()| rig.try_connect_over(Wire::V3).unwrap());
    for id in [tls, slow, late] {
        rig.take(id);
    }
    rig.send(tls, &[&[0x16, 3, 1][..], &[0; 200]].concat());
    rig.expect_close(tls, &[]);
    rig.advance(secs(9));
    rig.server.shut_down(rig.now);
    rig.pump();
    assert_eq!((rig.take(slow), rig.take(late)), (vec![], vec![]));
    assert!(rig.socket(late).closed.is_some());
}

/// Clients without a secret compute their proof from the empty one.
#[test]
fn w3_2_server_without_a_secret_accepts_only_the_empty_secret() {
    let mut rig = Rig::new();
    login(&mut rig);
    let other = rig.try_connect_over(Wire::V3).unwrap();
    rig.take(other);
    rig.send(other, &[7; PROOF_LEN]);
    rig.expect_close(other, &[0]);
}

#[test]
fn w3_8_wait_times_out_early_by_the_configured_margin() {
    for early in [100, 0, 999] {
        let mut rig = Rig::new();
        let wires = Wires { v3_early_timeout: millis(early), ..Wires::default() };
        rig.server.change(rig.now, |hub| hub.set_wires(wires));
        let id = login(&mut rig);
        rig.send(id, &[acquire(1, 0, "k"), acquire(2, 0, "k"), acquire(3, 1, "k")].concat());
        assert_eq!(rig.take(id), [acquired(b'A', 1, 1), reply(b'T', 2, &[])].concat(), "0 is one try");
        rig.advance(Duration::from_nanos(1_000_000_000 - early * 1_000_000 - 1));
        assert_eq!(rig.take(id), []);
        rig.advance(Duration::from_nanos(1));
        assert_eq!(rig.take(id), reply(b'T', 3, &[]));
    }
}

#[test]
fn w3_5_errors_are_per_request_and_w3_6_framing_errors_close_silently() {
    let mut rig = Rig::new();
    let id = login(&mut rig);
    let wrong = [
        (acquire(1, 0, "a b"), 1),
        (frame(b'A', &[&1_u64.to_be_bytes(), &[0, 251], b"k"]), 2),
        (acquire_set(1, 0, "ba"), 5),
        (acquire_set(1, 0, "aa"), 5),
        (release_set(1, 0, "ab"), 7),
    ];
    for (request, code) in wrong {
        rig.send(id, &request);
        assert_eq!(rig.take(id), reply(b'E', 1, &[code]), "{request:02x?}");
    }
    rig.send(id, &[release(2, 9, "k"), acquire(0, 0, "k"), release(3, 9, "k")].concat());
    rig.expect_close(id, &reply(b'N', 2, &[]));

    let slow = login(&mut rig);
    rig.send(slow, &acquire(1, 0, "k")[..12]);
    rig.advance(secs(5));
    rig.expect_close(slow, &[]);
    rig.expect_no_leaks();
}

#[test]
fn w3_7_set_is_acquired_and_released_as_one_hold() {
    let mut rig = Rig::new();
    let [one, other] = [(); 2].map(|()| login(&mut rig));
    rig.send(one, &acquire_set(1, 0, "ab"));
    assert_eq!(rig.take(one), acquired(b'S', 1, 1));
    rig.send(other, &[acquire_set(1, 9, "bc"), acquire(2, 0, "c"), acquire_set(3, 0, "d")].concat());
    assert_eq!(
        rig.take(other),
        [reply(b'T', 2, &[]), acquired(b'S', 3, 2)].concat(),
        "the waiting set reserves c"
    );
    rig.send(one, &[release(2, 1, "a"), release_set(3, 1, "abc"), release_set(4, 1, "ab")].concat());
    let others_keys = [reply(b'E', 2, &[6]), reply(b'E', 3, &[6])].concat();
    assert_eq!(rig.take(one), [others_keys, reply(b'G', 4, &[])].concat());
    assert_eq!(rig.take(other), acquired(b'S', 1, 3));
    rig.expect_no_leaks();
}

#[test]
fn w3_9_shutdown_rejects_waiters_and_executes_releases() {
    let mut rig = Rig::new();
    let id = login(&mut rig);
    rig.send(id, &[acquire(1, 0, "k"), acquire(2, 9, "k"), acquire(3, 9, "k")].concat());
    assert_eq!(rig.take(id), acquired(b'A', 1, 1));
    rig.arrive(id, &[release(4, 1, "k"), acquire(5, 0, "k")].concat());
    rig.server.shut_down(rig.now);
    rig.pump();
    let waiters = [reply(b'E', 2, &[3]), reply(b'E', 3, &[3])].concat();
    rig.expect_close(id, &[waiters, reply(b'R', 4, &[]), reply(b'E', 5, &[3])].concat());
    assert!(rig.server.is_drained());
}

const FINGERPRINT: [u8; 32] = [9; 32];

/// Returns the second of three nodes, with an authenticated V3 connection.
fn second_of_three() -> (Node, Connection) {
    let name = |at: u8| NodeNames { client: format!("node-{at}:5225").into(), client_t2: None };
    let nodes = Nodes { fingerprint: FINGERPRINT, nodes: (1..=3).map(name).collect() };
    let mut node = Node::new();
    node.hub.set_wires(Wires { nodes: Some(nodes), ..Wires::default() });
    node.hub.set_address("node-2:5225".into());
    node.set_role(Role::NoLeader, &mut []);
    node.set_role(Role::Active, &mut []);
    let mut peer = node.hub.accept_over(START, Wire::V3, [5; 32]).unwrap();
    assert_eq!(transmit(&mut peer)[10..12], [1, 1], "cluster mode, slot 1");
    let place = Place::Node { slot: 1, fingerprint: FINGERPRINT };
    let proof = Greeting::new(place, [5; 16]).proof(&Secret::default());
    node.receive(&mut peer, &proof);
    (node, peer)
}

/// The proof may be valid for an older node list, and a rejected client never reconnects.
#[test]
fn w3_3_cluster_node_closes_silently_on_a_wrong_proof() {
    let (mut node, _) = second_of_three();
    let mut peer = node.hub.accept_over(START, Wire::V3, [5; 32]).unwrap();
    transmit(&mut peer);
    let earlier = Place::Node { slot: 1, fingerprint: [8; 32] };
    node.receive(&mut peer, &Greeting::new(earlier, [5; 16]).proof(&Secret::default()));
    assert_eq!((transmit(&mut peer), peer.close_reason()), (Vec::new(), Some(CloseReason::OtherCluster)));
}

#[test]
fn w3_5_leader_change_keeps_connections_open() {
    let (mut node, mut peer) = second_of_three();
    assert_eq!(transmit(&mut peer), [&[1][..], &frame(b'L', &[&[1]])].concat(), "this node is the leader");
    node.receive(&mut peer, &[acquire(1, 0, "a"), acquire(2, 9, "k")].concat());
    node.queue(&peer);
    node.set_role(Role::Moved { leader: "node-3:5225".into() }, &mut [&mut peer]);
    assert_eq!(transmit(&mut peer), [reply(b'M', 2, &[2]), frame(b'L', &[&[2]])].concat());
    node.answer(&mut peer, RequestKind::Acquire, 1, Outcome::Unknown);
    assert_eq!(transmit(&mut peer), reply(b'I', 1, &[]));
    node.receive(&mut peer, &[acquire(3, 0, "k"), release(4, 1, "k")].concat());
    assert_eq!(transmit(&mut peer), [reply(b'M', 3, &[2]), reply(b'M', 4, &[2])].concat());

    // A leader that is missing from the clients' node list has no slot.
    node.set_role(Role::Moved { leader: "node-4:5225".into() }, &mut [&mut peer]);
    node.receive(&mut peer, &acquire(5, 0, "k"));
    assert_eq!(transmit(&mut peer), [frame(b'L', &[&[255]]), reply(b'E', 5, &[4])].concat());
    node.set_role(Role::NotActive, &mut [&mut peer]);
    node.receive(&mut peer, &acquire(6, 0, "k"));
    assert_eq!(transmit(&mut peer), reply(b'E', 6, &[3]));
    assert_eq!(peer.close_reason(), None);
    assert_eq!(node.revoked([peer]), []);
}
