//! The T2 protocol (`conformance/WIRES.md`).

use ticketing_proto::limits::{LeaseSecs, Limits};
use ticketing_proto::server::{CloseReason, NodeNames, Nodes, Role, Wire, Wires};
use ticketing_proto::wire::Reason;

use crate::rig::{Rig, acquired, busy, config, error, not_held, release, released, secs, timed_out};

fn acquire(wait: u16, lease: u16, owner: u64, key: &str) -> Vec<u8> {
    let header = [&wait.to_be_bytes()[..], &lease.to_be_bytes(), &owner.to_be_bytes()].concat();
    [b"A", &header[..], key.as_bytes(), b"\n"].concat()
}

#[test]
fn w2_2_a_wait_of_0_never_ends_and_is_one_waiter_under_each_limit() {
    let mut rig = Rig::with_limits(Limits { waiters_per_key: 2, ..Limits::default() });
    let id = rig.login_over(Wire::T2);
    rig.send(id, &[acquire(0, 250, 1, "k"), acquire(0, 9, 2, "k"), acquire(250, 250, 3, "l")].concat());
    rig.send(id, &[acquire(65535, 9, 4, "k"), acquire(0, 9, 5, "k")].concat());
    assert_eq!(rig.take(id), [acquired(1, 1, "k"), acquired(2, 3, "l"), busy(5, "k")].concat());
    rig.advance(secs(249));
    assert_eq!(rig.take(id), []);
    rig.advance(secs(1));
    assert_eq!(rig.take(id), acquired(3, 2, "k"), "with the end of the lease");
    rig.expect_nothing_left();
}

#[test]
fn w2_3_a_longer_lease_than_allowed_times_out_at_once_and_is_told_once() {
    let mut rig = Rig::new();
    let id = rig.login_over(Wire::T2);
    rig.send(id, &[acquire(9, 250, 1, "k"), acquire(9, 251, 2, "l"), acquire(0, 999, 3, "l")].concat());
    assert_eq!(rig.take(id), [acquired(1, 1, "k"), timed_out(2, "l"), timed_out(3, "l")].concat());
    assert_eq!(rig.socket(id).long_lease, Some(999));
    rig.send(id, &acquire(0, 999, 4, "l"));

    let wires = Wires { t2_max_lease: LeaseSecs::new(u16::MAX).unwrap(), ..Wires::default() };
    rig.server.change(rig.now, |hub| hub.set_wires(wires));
    let id = rig.login_over(Wire::T2);
    rig.send(id, &acquire(9, u16::MAX, 1, "long"));
    rig.advance(secs(65534));
    rig.send(id, &release(2, "long"));
    assert_eq!(rig.take(id), [acquired(2, 1, "long"), released(2, "long")].concat());
}

#[test]
fn w2_4_the_same_owner_again_has_what_it_had_once_the_earlier_connection_is_gone() {
    let mut rig = Rig::new();
    let [lost, next, other] = [(); 3].map(|()| rig.login_over(Wire::T2));
    rig.send(lost, &acquire(9, 30, 1, "k"));
    rig.send(other, &acquire(9, 30, 7, "k"));
    rig.send(next, &acquire(9, 30, 1, "k"));
    assert_eq!((rig.take(lost), rig.take(next)), (acquired(1, 1, "k"), busy(1, "k")));
    rig.reset(lost);
    rig.send(next, &acquire(9, 30, 1, "k"));
    assert_eq!((rig.take(next), rig.take(other)), (acquired(2, 1, "k"), vec![]), "ahead of who waits");
    rig.expect_nothing_left();
}

/// Processes forked after importing the Python package all generate the same owner IDs.
#[test]
fn w2_4_who_has_lost_its_place_to_the_same_owner_is_told_and_may_ask_again() {
    let mut rig = Rig::new();
    let [holder, first, second] = [(); 3].map(|()| rig.login_over(Wire::T2));
    rig.send(holder, &acquire(0, 30, 7, "k"));
    rig.send(first, &acquire(0, 30, 1, "k"));
    rig.send(second, &acquire(0, 30, 1, "k"));
    assert_eq!((rig.take(first), rig.take(second)), (busy(1, "k"), vec![]));
    rig.send(first, &acquire(0, 30, 1, "k"));
    assert_eq!((rig.take(first), rig.take(second)), (vec![], busy(1, "k")));
    rig.send(holder, &release(1, "k"));
    rig.send(second, &acquire(0, 30, 1, "k"));
    assert_eq!((rig.take(first), rig.take(second)), (acquired(2, 1, "k"), busy(1, "k")), "one at a time");
    rig.expect_nothing_left();
}

#[test]
fn w2_5_what_cannot_be_served_is_answered() {
    let mut rig = Rig::new();
    let id = rig.login_over(Wire::T2);
    rig.send(
        id,
        &[
            acquire(9, 0, 1, "k"),
            acquire(9, 9, 2, "a b"),
            [&b"R"[..], &3_u64.to_be_bytes(), b"c d e\n"].concat(),
        ]
        .concat(),
    );
    let echoed = |op: u8, id: u64, key: &[u8]| [&[op][..], &id.to_be_bytes(), key, b"\n"].concat();
    let answers = [timed_out(1, "k"), echoed(b'T', 2, b"a b"), echoed(b'N', 3, b"c d e")].concat();
    assert_eq!(rig.take(id), answers);
    rig.send(id, b"?");
    rig.expect_end(id, &error(Reason::BadOp));
}

/// The server omits errors that would make T2 clients reconnect immediately.
#[test]
fn w2_6_of_the_last_words_clients_hear_only_who_leads() {
    let mut rig = Rig::with(config("correct horse battery staple", Limits::default()));
    let wrong = rig.try_connect_over(Wire::T2).unwrap();
    rig.take(wrong);
    rig.send(wrong, &[&[b'x'; 43][..], b"\n"].concat());
    rig.expect_end(wrong, &[]);
    assert_eq!(rig.socket(wrong).closed, Some(CloseReason::AuthFailed));

    let name = |at: u8| NodeNames {
        client: format!("node-{at}:5225").into(),
        client_t2: Some(format!("node-{at}:5227").into()),
    };
    let nodes = Some(Nodes { fingerprint: [0; 32], nodes: (1..=3).map(name).collect() });
    rig.server.change(rig.now, |hub| hub.set_wires(Wires { nodes, ..Wires::default() }));
    let moved = Role::Moved { leader: "node-3:5225".into() };
    for (role, word) in [(Role::NotActive, &b""[..]), (Role::NoLeader, b""), (moved, b"Mnode-3:5227\n")] {
        let ids = [Wire::T2, Wire::T2].map(|wire| rig.login_over(wire));
        let [waiting, asking] = ids;
        rig.send(asking, &acquire(9, 30, 1, "k"));
        rig.send(waiting, &acquire(9, 30, 2, "k"));
        rig.take(asking);
        rig.server.change(rig.now, |hub| hub.set_role(rig.now, role));
        rig.pump();
        rig.expect_end(waiting, word);
        let announced = rig.take(asking);
        assert!(matches!(announced.first(), None | Some(b'L')));
        rig.send(asking, &release(1, "k"));
        rig.expect_end(asking, word);
        rig.server.change(rig.now, |hub| hub.set_role(rig.now, Role::Active));
        rig.advance(secs(30));
    }
}

#[test]
fn a_token_is_good_over_each_wire_and_all_wait_in_one_queue() {
    let mut rig = Rig::new();
    let [text, t2, v3] = [Wire::Text, Wire::T2, Wire::V3].map(|wire| rig.login_over(wire));
    rig.send(t2, &acquire(0, 30, 1, "k"));
    rig.send(text, &crate::rig::acquire(9, 30, 1, "k"));
    rig.send(t2, &acquire(0, 30, 2, "k"));
    assert_eq!(rig.take(t2), acquired(1, 1, "k"));
    let release_over_v3 = |id: u8, token: u8| {
        [&[b'R', 0, 17, 0, 0, 0, 0, 0, 0, 0, id, 0, 0, 0, 0, 0, 0, 0, token][..], b"k"].concat()
    };
    rig.send(v3, &release_over_v3(1, 1));
    assert_eq!(rig.take(text), acquired(2, 1, "k"));
    rig.send(v3, &release_over_v3(2, 2));
    assert_eq!(rig.take(t2), acquired(3, 2, "k"));
    rig.send(text, &[release(3, "k"), release(3, "k")].concat());
    assert_eq!(rig.take(text), [released(3, "k"), not_held(3, "k")].concat());
    assert_eq!(rig.server.hub().statistics().over(Wire::T2).frames_in, 3);
    rig.expect_nothing_left();
}
