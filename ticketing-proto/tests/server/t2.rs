//! The T2 protocol (`conformance/WIRES.md`).

use std::assert_matches;

use ticketing_proto::limits::{LeaseSecs, Limits};
use ticketing_proto::server::{CloseReason, NodeNames, Nodes, Role, Wire, Wires};
use ticketing_proto::wire::Reason;

use crate::server::rig::{Rig, acquired, busy, config, error, not_held, release, released, secs, timed_out};

pub(crate) fn acquire(wait: u16, lease: u16, owner: u64, key: &str) -> Vec<u8> {
    let header = [&wait.to_be_bytes()[..], &lease.to_be_bytes(), &owner.to_be_bytes()].concat();
    [b"A", &header[..], key.as_bytes(), b"\n"].concat()
}

#[test]
fn w2_2_wait_of_0_is_unlimited_and_counts_as_a_waiter() {
    let mut rig = Rig::with_limits(Limits { waiters_per_key: 2, ..Limits::default() });
    let id = rig.login_over(Wire::T2);
    rig.send(id, &[acquire(0, 250, 1, "k"), acquire(0, 9, 2, "k"), acquire(250, 250, 3, "l")].concat());
    rig.send(id, &[acquire(65535, 9, 4, "k"), acquire(0, 9, 5, "k")].concat());
    assert_eq!(rig.take(id), [acquired(1, 1, "k"), acquired(2, 3, "l"), busy(5, "k")].concat());
    rig.advance(secs(249));
    assert_eq!(rig.take(id), []);
    rig.advance(secs(1));
    assert_eq!(rig.take(id), acquired(3, 2, "k"), "with the end of the lease");
    rig.expect_no_leaks();
}

#[test]
fn w2_3_excessive_lease_times_out_immediately_and_is_reported_once() {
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
fn w2_4_retry_takes_over_the_hold_after_the_old_connection_closes() {
    let mut rig = Rig::new();
    let [lost, next, other] = [(); 3].map(|()| rig.login_over(Wire::T2));
    rig.send(lost, &acquire(9, 30, 1, "k"));
    rig.send(other, &acquire(9, 30, 7, "k"));
    rig.send(next, &acquire(9, 30, 1, "k"));
    assert_eq!((rig.take(lost), rig.take(next)), (acquired(1, 1, "k"), busy(1, "k")));
    rig.reset(lost);
    rig.send(next, &acquire(9, 30, 1, "k"));
    assert_eq!(
        (rig.take(next), rig.take(other)),
        (acquired(2, 1, "k"), vec![]),
        "the retry precedes other waiters"
    );
    rig.expect_no_leaks();
}

/// Processes forked after importing the Python package all generate the same owner IDs.
#[test]
fn w2_4_superseded_waiter_gets_busy_and_may_retry() {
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
    rig.expect_no_leaks();
}

#[test]
fn w2_5_invalid_requests_get_a_reply() {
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
    rig.expect_close(id, &error(Reason::BadOp));
}

/// The server omits errors that would make T2 clients reconnect immediately.
#[test]
fn w2_6_auth_and_role_errors_are_silent_except_redirects() {
    let mut rig = Rig::with(config("correct horse battery staple", Limits::default()));
    let wrong = rig.try_connect_over(Wire::T2).unwrap();
    rig.take(wrong);
    rig.send(wrong, &[&[b'x'; 43][..], b"\n"].concat());
    rig.expect_close(wrong, &[]);
    assert_eq!(rig.socket(wrong).closed, Some(CloseReason::AuthFailed));

    let name = |at: u8| NodeNames {
        client: format!("node-{at}:5225").into(),
        client_t2: Some(format!("node-{at}:5227").into()),
    };
    let nodes = Some(Nodes { fingerprint: [0; 32], nodes: (1..=3).map(name).collect() });
    rig.server.change(rig.now, |hub| hub.set_wires(Wires { nodes, ..Wires::default() }));
    let moved = Role::Moved { leader: "node-3:5225".into() };
    for (role, final_frame) in
        [(Role::NotActive, &b""[..]), (Role::NoLeader, b""), (moved, b"Mnode-3:5227\n")]
    {
        let ids = [Wire::T2, Wire::T2].map(|wire| rig.login_over(wire));
        let [waiting, asking] = ids;
        rig.send(asking, &acquire(9, 30, 1, "k"));
        rig.send(waiting, &acquire(9, 30, 2, "k"));
        rig.take(asking);
        rig.server.change(rig.now, |hub| hub.set_role(rig.now, role));
        rig.pump();
        rig.expect_close(waiting, final_frame);
        let announced = rig.take(asking);
        assert_matches!(announced.first(), None | Some(b'L'));
        rig.send(asking, &release(1, "k"));
        rig.expect_close(asking, final_frame);
        rig.server.change(rig.now, |hub| hub.set_role(rig.now, Role::Active));
        rig.advance(secs(30));
    }
}

#[test]
fn all_protocols_share_tokens_and_queues() {
    let mut rig = Rig::new();
    let [text, t2, v3] = [Wire::Text, Wire::T2, Wire::V3].map(|wire| rig.login_over(wire));
    rig.send(t2, &acquire(0, 30, 1, "k"));
    rig.send(text, &crate::server::rig::acquire(9, 30, 1, "k"));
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
    rig.expect_no_leaks();
}
